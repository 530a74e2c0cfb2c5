//! Admin requests and their results.

use quorate_raft::level::Level;
use quorate_raft::membership::{AdminRefusal, Change};
use quorate_raft::types::{NodeId, Term};

use crate::error::WasApplied;

/// A change of the leader, the members, the time or the feature level. Any node accepts it; the
/// leader executes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AdminRequest {
    /// Transfers leadership to another voter (thesis 3.10).
    Transfer {
        /// The target. With `None`, the leader picks the voter likely to take over fastest.
        to: Option<NodeId>,
    },
    /// Changes the membership (thesis chapter 4).
    Change(Change),
    /// Adds a node, unless its binary does not support the cluster's feature level.
    Join {
        /// The membership change that adds the node, as a voter or as a learner.
        change: Change,
        /// The highest feature level the node supports.
        max_level: Level,
    },
    /// Lets log time follow the wall clocks after they have leapt ahead (ADR 7).
    ConfirmTime {
        /// The current time, in milliseconds since the Unix epoch.
        time_ms: u64,
    },
    /// Raises the feature level, if all members support it (ADR 12).
    RaiseLevel {
        /// The level that the cluster must at least have.
        level: Level,
    },
}

/// A pending admin request.
#[derive(Debug)]
pub(crate) struct AdminCall {
    pub(crate) request: AdminRequest,
    pub(crate) stage: AdminStage,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum AdminStage {
    /// Waiting for a leader or for the next attempt.
    Queued,
    /// Waiting for another membership change to complete.
    Blocked,
    /// Submitted to the local Raft core.
    Started,
    /// Forwarded to this leader.
    Sent(NodeId),
    /// This node gave up its leadership of this term. The request completes once a later term has a
    /// leader.
    SteppedDown(Term),
}

impl AdminCall {
    /// Whether the request certainly had no effect yet.
    pub(crate) fn is_unsent(&self) -> bool {
        matches!(self.stage, AdminStage::Queued | AdminStage::Blocked)
    }
}

/// The result of an admin request: the new leader after a transfer, or the added node, if any,
/// after a membership change. An added node votes only once it has caught up.
pub type AdminResult = Result<Option<NodeId>, ClusterError>;

/// Why a change of the leader, the members, the time or the feature level failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterError {
    /// No leader was found in time. Nothing was changed.
    #[error("no leader is known: nothing was changed")]
    NoLeader {
        /// The last known leader.
        leader: Option<NodeId>,
    },
    /// This node was removed from the cluster. Nothing was changed; try another node.
    #[error("this node was removed from the cluster: nothing was changed")]
    Removed,
    /// Too many requests are pending. Nothing was changed.
    #[error("too many pending admin requests: nothing was changed")]
    Overloaded,
    /// The leader refused the request, and a retry would have the same result. Nothing was changed.
    #[error("{0}")]
    Refused(AdminRefusal),
    /// A member cannot be added, because this node forms a new cluster whenever all initial members
    /// are empty, and would then overlook the added one. Nothing was changed.
    #[error(
        "a cluster that initializes itself cannot grow: restart its members with `NodeBuilder::init(false)`"
    )]
    ImplicitInit,
    /// The leader did not respond in time. The outcome is unknown; check the cluster status before
    /// retrying.
    #[error("timed out: the outcome is unknown")]
    TimedOut,
    /// The node is shutting down or has failed.
    #[error("the node has stopped{}", if *.sent { ": the outcome is unknown" } else { "" })]
    Stopped {
        /// Whether the leader may have received the request.
        sent: bool,
    },
}

impl ClusterError {
    /// Returns whether the request may have taken effect.
    pub fn applied(&self) -> WasApplied {
        match self {
            ClusterError::NoLeader { .. }
            | ClusterError::Overloaded
            | ClusterError::Removed
            | ClusterError::Refused(_)
            | ClusterError::ImplicitInit
            | ClusterError::Stopped { sent: false } => WasApplied::No,
            ClusterError::TimedOut | ClusterError::Stopped { sent: true } => WasApplied::Unknown,
        }
    }
}
