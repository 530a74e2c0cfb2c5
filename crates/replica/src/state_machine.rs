//! The interface that an application implements: a state, and commands that change it in the order of the log.

use std::io;

use bytes::Bytes;
use quorate_raft::types::EntryId;

use crate::request::RequestId;

/// The replicated state machine. `apply` must depend only on its arguments and on the state: no clock, no randomness, no hash map order, no I/O
/// that influences the result. If `apply` meets an error that other nodes may not have, it must panic: then the node stops.
pub trait StateMachine: Send + 'static {
    /// The type of the commands that clients propose and that `apply` receives.
    type Command: Codec;
    /// The type of answers to commands.
    type Reply: Codec;

    /// The highest feature level that this binary understands, at least 1.
    ///
    /// If a new release changes how `apply` treats a command, raise this number by one. Keep the old behaviour while [`Context::level`] is below the
    /// new number. The old and the new release can then run in the same cluster.
    fn max_feature_level(&self) -> u16 {
        MIN_FEATURE_LEVEL
    }

    /// Checks a command before it enters the log, on the node that receives the proposal. An error refuses the proposal
    /// ([`ProposeError::Malformed`](crate::error::ProposeError::Malformed)), and nothing has happened.
    ///
    /// Refuse here each command that `apply` cannot handle. The check does not see the state, because the state may have changed when the command
    /// is applied. If a command is not possible in the present state, `apply` rejects it in its reply. `apply` must not rely on this check alone:
    /// a node of an older release may have let the command into the log.
    ///
    /// # Errors
    /// The reason, for the caller.
    fn check(_command: &Self::Command) -> Result<(), String> {
        Ok(())
    }

    /// Applies one command. Called once for each committed command, in log order, on every node.
    ///
    /// # Panics
    /// A panic stops the node. It also stops every other node that applies the same command, at every start, because the entry stays in the log.
    /// The error of the node names the entry. There are two ways to continue: a binary whose `apply` handles the command, or
    /// `NodeBuilder::skip_entry` on all nodes.
    fn apply(&mut self, context: &Context, command: Self::Command) -> Self::Reply;

    /// The time at which [`wake`](Self::wake) must be called: that of the earliest timer, in milliseconds since 1970 by the clock of the log
    /// ([`Context::timestamp_ms`]). It must depend only on the state, and be fast, because it is called after each batch.
    fn wake_at_ms(&self) -> Option<u64> {
        None
    }

    /// Called when the time of [`wake_at_ms`](Self::wake_at_ms) has come: `context.timestamp_ms` is not before it. Every node calls it at the same
    /// entry of the log, and the rules of [`apply`](Self::apply) hold here too. Handle the timer and remove it. If `wake_at_ms` still returns a time
    /// that has passed, the next call follows a moment later, so that much work can be done in parts.
    ///
    /// A timer never fires early by the clock of the log, which follows the wall clocks of a quorum. If those clocks jump forward, so does the
    /// log (`docs/library.md`, "Timers"). A timer fires late if there is no leader at its time.
    ///
    /// # Panics
    /// A panic stops every node, at every start, until all nodes run a binary whose `wake` does not panic. The entry cannot be skipped, because the
    /// timer would still be due.
    fn wake(&mut self, _context: &Context) {}

    /// Returns a consistent copy or view of the state. Another thread saves this snapshot to disk while `apply` continues.
    ///
    /// `level` is the feature level of the cluster. While it is lower than [`max_feature_level`](Self::max_feature_level), members that run an older
    /// release may get this snapshot. So use a format that a binary of feature level `level` can read.
    fn snapshot(&self, level: u16) -> Snapshot;

    /// Replaces the state by one that `snapshot` wrote.
    ///
    /// # Errors
    /// If the source cannot be read or does not hold a state. The kind [`io::ErrorKind::Unsupported`] means that a newer binary wrote the state.
    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()>;
}

/// Writes the state as it was when `snapshot` was called.
pub type Snapshot = Box<dyn FnOnce(&mut dyn io::Write) -> io::Result<()> + Send>;

/// Information about the current entry, which `apply` gets together with the command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Context {
    /// Term and index of the entry.
    pub entry: EntryId,
    /// The leader's wall clock when it appended the entry, in milliseconds since 1970. Never falls along the log.
    pub timestamp_ms: u64,
    /// The user or system that sent the proposal, if the proposal names it.
    pub actor: Option<String>,
    /// The request id that the caller gave. `None` if the caller gave no id, even if a node generated an id for the proposal.
    pub request_id: Option<RequestId>,
    /// The feature level of the cluster at this entry, equal on all nodes. It rises when all members understand a higher one, and never falls.
    pub level: u16,
}

/// The feature level of a new cluster.
pub const MIN_FEATURE_LEVEL: u16 = 1;

/// The encoding of commands and replies. Applications can implement it without a serialization framework.
pub trait Codec: Sized + Send + 'static {
    /// Appends the value to `out`.
    fn encode(&self, out: &mut Vec<u8>);

    /// Decodes a value that fills all of `bytes`. Copy the data that your state machine stores. `bytes` is part of a larger buffer
    /// with other log entries, and a stored slice prevents the node from freeing this buffer.
    ///
    /// # Errors
    /// If the bytes are no such value. A command that does not decode is refused. So all binaries in a cluster must decode the same
    /// commands: propose a new kind of command only after the feature level has risen.
    fn decode(bytes: &Bytes) -> Result<Self, DecodeError>;
}

/// The bytes do not encode a value of the expected type.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{what}")]
pub struct DecodeError {
    /// A description of the error, such as "expected eight bytes, found 3 bytes".
    pub what: String,
}

impl Codec for () {
    fn encode(&self, _out: &mut Vec<u8>) {}

    fn decode(bytes: &Bytes) -> Result<(), DecodeError> {
        if bytes.is_empty() { Ok(()) } else { Err(DecodeError::expected("no bytes", bytes)) }
    }
}

impl Codec for Bytes {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn decode(bytes: &Bytes) -> Result<Bytes, DecodeError> {
        Ok(bytes.clone())
    }
}

impl Codec for Vec<u8> {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn decode(bytes: &Bytes) -> Result<Vec<u8>, DecodeError> {
        Ok(bytes.to_vec())
    }
}

impl Codec for String {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.as_bytes());
    }

    fn decode(bytes: &Bytes) -> Result<String, DecodeError> {
        let text = std::str::from_utf8(bytes).map_err(|_| DecodeError::expected("UTF-8", bytes))?;
        Ok(text.to_owned())
    }
}

impl Codec for u64 {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_le_bytes());
    }

    fn decode(bytes: &Bytes) -> Result<u64, DecodeError> {
        let number = bytes[..].try_into().map_err(|_| DecodeError::expected("eight bytes", bytes))?;
        Ok(u64::from_le_bytes(number))
    }
}

impl DecodeError {
    pub(crate) fn new(what: impl Into<String>) -> DecodeError {
        DecodeError { what: what.into() }
    }

    /// Builds the error "expected `what`, found N bytes". The content of `found` is not included.
    fn expected(what: &str, found: &Bytes) -> DecodeError {
        DecodeError { what: format!("expected {what}, found {} bytes", found.len()) }
    }
}
