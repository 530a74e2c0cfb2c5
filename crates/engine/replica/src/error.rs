//! Errors of proposals and reads.

use quorate_raft::types::{Index, NodeId, Term};

use crate::state_machine::DecodeError;

/// Whether a failed request took effect, which determines whether it is safe to retry.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub enum WasApplied {
    /// It did not and never will. Retrying is safe.
    No,
    /// It may have, or still may. Retry only with the same request id.
    Unknown,
    /// It did.
    Yes,
}

/// Why a proposal returned no reply.
///
/// # Examples
///
/// Use [`applied`](Self::applied) rather than the variant to decide whether a retry is safe:
///
/// ```
/// # mod quorate { pub use quorate_replica::error::*; }
/// use quorate::{ProposeError, WasApplied};
///
/// fn is_safe_to_retry(error: &ProposeError, has_request_id: bool) -> bool {
///     has_request_id || error.applied() == WasApplied::No
/// }
///
/// assert!(is_safe_to_retry(&ProposeError::Overloaded, false));
/// assert!(!is_safe_to_retry(&ProposeError::TimedOut, false));
/// ```
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// No leader was found in time, so the proposal was never sent. Retry.
    #[error("no leader is known: the proposal was not accepted")]
    NoLeader {
        /// The last known leader.
        leader: Option<NodeId>,
    },
    /// A queue is full. Retry after a delay.
    #[error("overloaded: the proposal was not accepted")]
    Overloaded,
    /// This node's disk is full. Try another node.
    #[error("this node's disk is full: the proposal was not accepted")]
    DiskFull,
    /// This node was removed from the cluster. Try another node.
    #[error("this node was removed from the cluster: the proposal was not accepted")]
    Removed,
    /// The command exceeds the size limit.
    #[error("the command is {bytes} bytes, the limit is {max_bytes}")]
    TooLarge {
        /// The size of the encoded command.
        bytes: usize,
        /// The limit.
        max_bytes: usize,
    },
    /// The proposal was sent but timed out. It may still commit; retry with the same request id.
    #[error("timed out: the outcome is unknown")]
    TimedOut,
    /// The request id is too old to deduplicate. An earlier attempt may have been applied; this and
    /// later attempts are not.
    #[error(
        "the request id has expired: an earlier attempt may have been applied, this one was not"
    )]
    RequestIdExpired,
    /// The session was never opened, or has expired. An earlier attempt may have been applied.
    #[error("the session is not open or has expired")]
    SessionUnknown,
    /// The request id was already used for a different command.
    #[error("the request id was already used for a different command")]
    IdempotencyConflict,
    /// The command is invalid. Retrying will not help.
    #[error("invalid command: {0}")]
    InvalidCommand(CommandError),
    /// The command was applied, but its reply is unavailable. Do not retry without a request id.
    #[error("the proposal was applied, but this node cannot return its reply: {0}")]
    InvalidReply(ReplyError),
    /// The command was not applied, because the commands before it in its group used up the budget
    /// of their log entry. Propose it again, with the same request id if it has one. The first
    /// command of a group never gets this error.
    #[error("the log entry of its group was full: the command was not applied")]
    EntryFull,
    /// The cluster has not reached the command's
    /// [`required_level`](crate::state_machine::StateMachine::required_level). Propose it again
    /// after the upgrade, with the same request id if it has one.
    #[error("the command needs feature level {required}, but the cluster is at level {level}")]
    LevelTooLow {
        /// The feature level that the command needs.
        required: u16,
        /// The feature level of the cluster.
        level: u16,
    },
    /// The proposal is bound to a term that has ended. No attempt that is bound to that term was or
    /// will be applied, and the request id remains unused.
    #[error("the proposal is bound to term {}, but term {} has begun", expected.0, current.0)]
    TermChanged {
        /// The term of the proposal.
        expected: Term,
        /// The term in which it entered the log.
        current: Term,
    },
    /// The node is shutting down or has failed.
    #[error("the node has stopped{}", if *.sent { ": the outcome is unknown" } else { "" })]
    Stopped {
        /// Whether the proposal may have reached the log.
        sent: bool,
    },
}

impl ProposeError {
    /// Returns whether the proposal may have taken effect.
    pub fn applied(&self) -> WasApplied {
        match self {
            ProposeError::NoLeader { .. }
            | ProposeError::Overloaded
            | ProposeError::DiskFull
            | ProposeError::Removed
            | ProposeError::TooLarge { .. }
            | ProposeError::IdempotencyConflict
            | ProposeError::InvalidCommand(_)
            | ProposeError::EntryFull
            | ProposeError::LevelTooLow { .. }
            | ProposeError::TermChanged { .. }
            | ProposeError::Stopped { sent: false } => WasApplied::No,
            ProposeError::TimedOut
            | ProposeError::RequestIdExpired
            | ProposeError::SessionUnknown
            | ProposeError::Stopped { sent: true } => WasApplied::Unknown,
            ProposeError::InvalidReply(_) => WasApplied::Yes,
        }
    }
}

/// Why a command is invalid. Messages are for humans and may differ between nodes.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CommandError {
    /// The command failed to decode, or its request id or actor is invalid.
    #[error(transparent)]
    Decode(DecodeError),
    /// [`StateMachine::check`](crate::state_machine::StateMachine::check) refused the command.
    #[error("{message}")]
    Check {
        /// The message of the error that `check` returned.
        message: String,
    },
    /// An operator skipped the command's entry, or it had an invalid request id in a group.
    #[error("it was skipped or rejected when it was first applied")]
    Skipped,
    /// The command decodes on this node but not on the leader, which probably runs another release.
    #[error("the leader cannot decode it: {0}")]
    LeaderCannotDecode(DecodeError),
}

impl From<CommandError> for ProposeError {
    fn from(error: CommandError) -> ProposeError {
        ProposeError::InvalidCommand(error)
    }
}

/// Why the reply to an applied command is unavailable.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReplyError {
    /// The reply failed to decode on this node.
    #[error("cannot decode it: {0}")]
    Decode(DecodeError),
    /// The reply is too large to send from the leader.
    #[error("it is {bytes} bytes, and the leader can send at most {max_bytes}")]
    TooLarge {
        /// The size of the encoded reply.
        bytes: usize,
        /// The limit.
        max_bytes: usize,
    },
}

/// Why a read failed. Reads are always safe to retry.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// No leader was found in time.
    #[error("no leader is known")]
    NoLeader {
        /// The last known leader.
        leader: Option<NodeId>,
    },
    /// Too many reads are pending.
    #[error("overloaded: too many pending reads")]
    Overloaded,
    /// This node's disk is full, so it cannot catch up to the read index. Try another node.
    #[error("this node's disk is full: it cannot catch up to serve the read")]
    DiskFull,
    /// This node was removed from the cluster. Try another node.
    #[error("this node was removed from the cluster: its state is stale")]
    Removed,
    /// The storage of this node's [`OnDisk`](crate::state_machine::OnDisk) state machine is missing
    /// or damaged, and no peer has replaced it yet. Try another node.
    #[error("this node has lost its state, and waits for a copy from a peer")]
    StateLost,
    /// This node has not caught up with its cluster since it started, so its state may be older than
    /// one that it has already shown. Wait for `Node::ready`, or try another node.
    #[error("this node has not caught up with its cluster since it started")]
    Recovering,
    /// This node has not applied the entry that the read asks for in time. Try another node.
    #[error("timed out waiting for this node to apply entry {index}")]
    Behind {
        /// The log index that the read asks for.
        index: Index,
    },
    /// The read needs data that this node cannot read from its storage, and has called
    /// [`storage_failed`](crate::state_machine::storage_failed). The node keeps running, and its log
    /// has the cause. Try another node.
    #[error("this node cannot read the data that the request needs from its storage")]
    Storage,
    /// A quorum did not confirm the leader in time.
    #[error("timed out waiting for a quorum")]
    TimedOut,
    /// The node is shutting down or has failed.
    #[error("the node has stopped")]
    Stopped,
}
