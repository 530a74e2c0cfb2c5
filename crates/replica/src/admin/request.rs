//! Cluster requests (leadership transfers and membership changes that an operator asks for), and their results.

use quorate_raft::level::Level;
use quorate_raft::membership::{AdminRefusal, Change};
use quorate_raft::types::{NodeId, Term};

use crate::error::WasApplied;

/// A request about the cluster. Any node accepts it, and the leader carries it out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AdminRequest {
    /// Hand the leadership over to another voter (thesis 3.10).
    Transfer {
        /// The next leader. `None`: the leader chooses the voter that is likely to take over fastest.
        to: Option<NodeId>,
    },
    /// Change the members (thesis chapter 4).
    Change(Change),
    /// Add a new node. It is refused if its binary does not understand the feature level of the cluster, because it would stop at once.
    Join {
        /// The membership change that adds the node, as a voter or as a learner.
        change: Change,
        /// The highest feature level that the node understands.
        max_level: Level,
    },
}

/// An unanswered request of an operator about the cluster.
#[derive(Debug)]
pub(crate) struct AdminCall {
    pub(crate) request: AdminRequest,
    pub(crate) stage: AdminStage,
}

/// The stage of a request.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum AdminStage {
    /// The request waits for a leader, or for the next attempt.
    Queued,
    /// The request waits until another membership change is complete.
    Blocked,
    /// This node leads, and has passed the request to its Raft core.
    Started,
    /// The request was sent to the given leader.
    Sent(NodeId),
    /// This node has handed over its leadership of the given term. The request is answered as soon as a leader of a later term is known.
    SteppedDown(Term),
}

impl AdminCall {
    /// Whether the request still waits in this node's queue, so that it has certainly had no effect.
    pub(crate) fn is_unsent(&self) -> bool {
        matches!(self.stage, AdminStage::Queued | AdminStage::Blocked)
    }
}

/// The result of a cluster request. On success, it holds the new leader after a leadership transfer, or the added node (if any) after a membership
/// change. An added node becomes a voter only after it has caught up.
pub type AdminResult = Result<Option<NodeId>, ClusterError>;

/// The reason why a request failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterError {
    /// No leader was found in time. Nothing was changed.
    #[error("no leader is known: nothing was changed")]
    NoLeader {
        /// The last known leader.
        leader: Option<NodeId>,
    },
    /// This node was removed from the cluster and does not reach the leader. Nothing was changed: ask another node.
    #[error("this node was removed from the cluster: nothing was changed")]
    Removed,
    /// Too many requests are waiting. Nothing was changed.
    #[error("too many pending admin requests: nothing was changed")]
    Overloaded,
    /// The leader refused the request, and a retry would have the same result. Nothing was changed.
    #[error("{0}")]
    Refused(AdminRefusal),
    /// The leader did not answer in time, so the outcome is unknown. Check the cluster status before you retry.
    #[error("timed out: the outcome is unknown")]
    TimedOut,
    /// The node is stopping or has failed.
    #[error("the node has stopped{}", if *.sent { ": the outcome is unknown" } else { "" })]
    Stopped {
        /// Whether the leader may have received the request.
        sent: bool,
    },
}

impl ClusterError {
    /// Whether the failed request may have taken effect.
    pub fn applied(&self) -> WasApplied {
        match self {
            ClusterError::NoLeader { .. }
            | ClusterError::Overloaded
            | ClusterError::Removed
            | ClusterError::Refused(_)
            | ClusterError::Stopped { sent: false } => WasApplied::No,
            ClusterError::TimedOut | ClusterError::Stopped { sent: true } => WasApplied::Unknown,
        }
    }
}
