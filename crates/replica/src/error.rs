//! The errors of proposals and reads.

use quorate_raft::types::NodeId;

/// Whether a failed call may have taken effect. The commit status tells the caller whether a retry is safe.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum WasApplied {
    /// The call has not taken effect and never will: a retry is safe.
    No,
    /// The call may have taken effect, or may do so later: retry with the same request id only.
    Unknown,
    /// The call has taken effect.
    Yes,
}

/// The reason why a proposal has no reply of the state machine.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProposeError {
    /// No leader is known, or it was not reached in time. The proposal was never sent. Retry.
    #[error("no leader is known: the proposal was not accepted")]
    NoLeader {
        /// The last known leader.
        leader: Option<NodeId>,
    },
    /// A queue or a limit is full. Retry later.
    #[error("overloaded: the proposal was not accepted")]
    Overloaded,
    /// The disk of this node is full. Ask another node.
    #[error("the disk of this node is full: the proposal was not accepted")]
    DiskFull,
    /// This node was removed from the cluster and does not reach the leader. Ask another node.
    #[error("this node was removed from the cluster: the proposal was not accepted")]
    Removed,
    /// The command is above the size limit.
    #[error("the command has {bytes} bytes, the limit is {max_bytes}")]
    TooLarge {
        /// The size of the command, in bytes.
        bytes: usize,
        /// The largest allowed size of a command, in bytes.
        max_bytes: usize,
    },
    /// The proposal was sent and not answered in time. It may still be committed. Retry with the same request id.
    #[error("no answer in time: the outcome is unknown")]
    TimedOut,
    /// The request may have been applied before, and its answer evicted from the session tables. From now on the request is never applied.
    #[error(
        "the answer to this request is no longer kept: it may have been applied before and is not applied now"
    )]
    RequestIdExpired,
    /// The session was never opened, or the cluster has closed it. An earlier attempt may have been applied.
    #[error("the session is not open or has expired")]
    SessionUnknown,
    /// The request id was used for another command.
    #[error("this request id was used before with another command")]
    IdempotencyConflict,
    /// The command is invalid and changes nothing. Either it does not decode, or [`StateMachine::check`](crate::state_machine::StateMachine::check)
    /// refuses it, or all nodes skip its entry because `apply` panicked.
    ///
    /// The string gives the reason. It is not part of the replicated state.
    #[error("the command is not valid: {0}")]
    Malformed(String),
    /// The command was applied, but this node cannot deliver the reply: it does not decode, because the nodes run different versions, or it is
    /// too large to be sent from the leader to this node. Do not retry without a request id.
    #[error("the proposal was applied, but this node cannot return its reply: {0}")]
    ReplyMalformed(String),
    /// The node is stopping or has failed.
    #[error("the node has stopped{}", if *.sent { ": the outcome is unknown" } else { "" })]
    Stopped {
        /// Whether the proposal may have reached the log.
        sent: bool,
    },
}

impl ProposeError {
    /// Whether the failed proposal may have taken effect.
    pub fn applied(&self) -> WasApplied {
        match self {
            ProposeError::NoLeader { .. }
            | ProposeError::Overloaded
            | ProposeError::DiskFull
            | ProposeError::Removed
            | ProposeError::TooLarge { .. }
            | ProposeError::IdempotencyConflict
            | ProposeError::Malformed(_)
            | ProposeError::Stopped { sent: false } => WasApplied::No,
            ProposeError::TimedOut
            | ProposeError::RequestIdExpired
            | ProposeError::SessionUnknown
            | ProposeError::Stopped { sent: true } => WasApplied::Unknown,
            ProposeError::ReplyMalformed(_) => WasApplied::Yes,
        }
    }
}

/// The reason why a linearizable read was refused. A read changes nothing, so a retry is always safe.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReadError {
    /// No leader is known.
    #[error("no leader is known")]
    NoLeader {
        /// The last known leader.
        leader: Option<NodeId>,
    },
    /// Too many reads are waiting.
    #[error("overloaded: too many reads are waiting")]
    Overloaded,
    /// The disk of this node is full, so it does not receive the entries that the read must see. Ask another node.
    #[error("the disk of this node is full: it does not receive the entries that the read must see")]
    DiskFull,
    /// This node was removed from the cluster, so it does not receive new entries. Ask another node.
    #[error("this node was removed from the cluster: its state is outdated")]
    Removed,
    /// The leader was not confirmed by a quorum in time.
    #[error("no quorum answered in time")]
    TimedOut,
    /// The node is stopping or has failed.
    #[error("the node has stopped")]
    Stopped,
}
