//! The traits an application implements: [`StateMachine`] and [`Codec`].

use std::io;

use bytes::Bytes;
pub use quorate_raft::types::on_disk::{
    Checkpoint, FileInfo, Files, KeyValue, OnDisk, PeerScan, Pinned, Snapshot, Storage,
};
use quorate_raft::types::{EntryId, Index};

pub use crate::database::Database;
use crate::request::{PrincipalId, RequestId, TraceParent};

/// A deterministic state machine that Quorate replicates.
///
/// Every node applies the same commands in the same order, so [`apply`](Self::apply) must depend
/// only on the state and its arguments: no clocks, randomness, hash map iteration order or I/O.
/// If it hits an error that other nodes may not hit, it must panic, which stops the node.
///
/// If the state has serde's traits, implement `SerdeStateMachine` instead, which needs only `apply`.
///
/// # Examples
///
/// A state machine is plain synchronous code, so it can be tested without a cluster:
///
/// ```
/// # mod quorate { pub use quorate_replica::state_machine::*; pub use quorate_raft::types::EntryId; }
/// use std::io;
/// use quorate::{Context, EntryId, Snapshot, StateMachine};
///
/// struct Counter(u64);
///
/// impl StateMachine for Counter {
///     type Command = u64;
///     type Reply = u64;
///
///     fn apply(&mut self, _: &Context, amount: u64) -> u64 {
///         self.0 = self.0.saturating_add(amount);
///         self.0
///     }
///
///     fn snapshot(&self, _level: u16) -> Snapshot {
///         let total = self.0;
///         Box::new(move |out| out.write_all(&total.to_le_bytes()))
///     }
///
///     fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
///         let mut bytes = [0; 8];
///         source.read_exact(&mut bytes)?;
///         self.0 = u64::from_le_bytes(bytes);
///         Ok(())
///     }
/// }
///
/// let context = Context::new(EntryId::new(1, 1), 1_700_000_000_000);
/// let mut counter = Counter(0);
/// assert_eq!(counter.apply(&context, 5), 5);
///
/// let mut saved = Vec::new();
/// counter.snapshot(context.level)(&mut saved)?;
/// let mut restored = Counter(0);
/// restored.restore(&mut saved.as_slice())?;
/// assert_eq!(restored.0, 5);
/// # Ok::<(), io::Error>(())
/// ```
pub trait StateMachine: Send + 'static {
    /// What clients propose.
    type Command: Codec;
    /// What applying a command returns to its proposer.
    type Reply: Codec;

    /// Returns the highest feature level this binary supports, at least 1.
    ///
    /// Increment it in each release that changes what `apply` does, and keep the old behaviour
    /// while [`Context::level`] is below the new value. Both releases can then run in one cluster.
    fn max_feature_level(&self) -> u16 {
        MIN_FEATURE_LEVEL
    }

    /// Returns whether this binary implements only its highest level, as Quorate's server does. All
    /// nodes must then stop for a new level; see [`quorate_raft::upgrade`].
    #[doc(hidden)]
    fn has_one_level(&self) -> bool {
        false
    }

    /// Returns the feature level that a command needs, at least 1.
    ///
    /// While the cluster's level is lower, the proposal fails with
    /// [`ProposeError::LevelTooLow`](crate::error::ProposeError::LevelTooLow). The command then
    /// never enters the log, so the nodes of an older release need not decode it.
    fn required_level(_command: &Self::Command) -> u16 {
        MIN_FEATURE_LEVEL
    }

    /// Validates a command on the node that receives it, before it enters the log.
    ///
    /// Use this to keep out commands that `apply` cannot handle. It has no access to the state,
    /// which may change before the command is applied; report such failures in the reply instead.
    /// `apply` must not rely on this check alone, since an older release may have admitted the
    /// command.
    ///
    /// # Errors
    ///
    /// The proposal fails with [`ProposeError::InvalidCommand`](crate::error::ProposeError::InvalidCommand),
    /// which carries the error's message.
    fn check(_command: &Self::Command) -> Result<(), BoxError> {
        Ok(())
    }

    /// Applies a committed command. Called once per command, in log order, on every node.
    ///
    /// # Panics
    ///
    /// A panic stops the node. Because the entry stays in the log, it also stops every other node,
    /// and does so again after each restart. The node's error names the entry. To recover, deploy a
    /// binary that handles the command, or call `NodeBuilder::skip_entry` on all nodes.
    fn apply(&mut self, context: &Context, command: Self::Command) -> Self::Reply;

    /// Returns whether a reply rejects its command only for now, as when a resource is busy. Such a
    /// command must have had no effect.
    ///
    /// The reply is not cached under the caller's request id, so a retry with that id is applied
    /// again. If the node has sent the proposal more than once, another copy may still be applied,
    /// and the caller receives [`ProposeError::TimedOut`](crate::error::ProposeError::TimedOut)
    /// instead. All nodes must give the same answer.
    fn is_transient(_reply: &Self::Reply) -> bool {
        false
    }

    /// Returns whether the commands of the current entry have done as much work as one entry may.
    ///
    /// It is called after each [`apply`](Self::apply). If it returns true, the remaining commands
    /// of a group (`Node::submit_group`) are not applied, and fail with
    /// [`ProposeError::EntryFull`](crate::error::ProposeError::EntryFull). Override it if a small
    /// command can take much time or memory, because a node cannot pause within an entry, not even
    /// for a checkpoint.
    ///
    /// All nodes must give the same answer. Add up a deterministic cost of the commands that share
    /// a [`Context::entry`]; never measure time or memory. Snapshots need not contain the sum.
    fn is_entry_full(&self) -> bool {
        false
    }

    /// Returns the index of the last entry that has asked for a compaction, or 0.
    ///
    /// It is called after every entry, and must depend only on the state. Return the index of the
    /// current entry once it has deleted data that must also leave the disk. That has the effect of
    /// `Node::compact_storage`.
    ///
    /// With a [`Database`], the node erases only from its log and its cached replies. It then calls
    /// [`commit`](Database::commit), in which you must erase from the files of the database.
    fn compaction_index(&self) -> Index {
        Index(0)
    }

    /// Removes data that has been erased since from a cached reply, and returns whether it has
    /// changed the reply. It must depend only on the state and the reply.
    ///
    /// It is called before a retry gets its cached reply, and for all cached replies when the storage
    /// is compacted (`Node::compact_storage`). The request still counts as applied.
    fn redact(&self, _reply: &mut Self::Reply) -> bool {
        false
    }

    /// Returns when the earliest timer is due, in milliseconds since the Unix epoch on the log's
    /// clock ([`Context::timestamp_ms`]).
    ///
    /// It must depend only on the state. It is called after every batch, so keep it cheap.
    fn wake_at_ms(&self) -> Option<u64> {
        None
    }

    /// Fires the timer reported by [`wake_at_ms`](Self::wake_at_ms).
    ///
    /// Every node calls this at the same log entry, and the rules of [`apply`](Self::apply) hold.
    /// If `wake_at_ms` is still in the past afterwards, another call follows shortly, so a large
    /// backlog can be processed in parts. While commands arrive, the leader waits twice as long as
    /// a call took, at most 250 ms, before the next one.
    ///
    /// A timer never fires early on the log's clock, which follows the wall clocks of a quorum and
    /// jumps forward if they do. It fires late if the cluster has no leader when it is due.
    ///
    /// # Panics
    ///
    /// A panic stops every node. The entry cannot simply be skipped, because the timer would still
    /// be due. So it takes a fixed binary, unless the work can be [suspended](Self::suspend).
    fn wake(&mut self, _context: &Context) {}

    /// Names the background work that was running when `apply` or `wake` panicked, if
    /// [`suspend`](Self::suspend) can stop that work. It is called only after such a panic.
    fn interrupted_work(&self) -> Option<&str> {
        None
    }

    /// Suspends the work that [`interrupted_work`](Self::interrupted_work) has named.
    ///
    /// A node that was started with `NodeBuilder::skip_entry` calls this just before it applies the
    /// entry that panicked. Keep the suspension in the state and its snapshots, leave the work out
    /// of [`wake_at_ms`](Self::wake_at_ms), and offer a command that resumes it.
    fn suspend(&mut self, _work: &str) {}

    /// Returns what must be the same on all nodes. A node whose digest differs from that of a
    /// running quorum stops with `NodeError::Diverged`. Without a digest, differences are only
    /// reported.
    ///
    /// It is called every 64 entries, so keep it cheap, for example by updating a sum in `apply`.
    fn digest(&self) -> Option<Digest> {
        None
    }

    /// Captures the current state. Another thread calls the result while `apply` continues.
    ///
    /// `level` is the cluster's feature level. Older members may receive this snapshot, so write a
    /// format that a binary at that level can read. Equal states should give equal bytes, because
    /// `Node::verify_storage` compares their hashes.
    fn snapshot(&self, level: u16) -> Snapshot;

    /// Replaces the state with one written by [`snapshot`](Self::snapshot). It must read `source`
    /// to the end.
    ///
    /// # Errors
    ///
    /// Fails if `source` cannot be read or is invalid. Return [`io::ErrorKind::Unsupported`] if a
    /// newer binary wrote it.
    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()>;

    /// Returns the machine's [`Database`], if it keeps its state in one of its own. It must always
    /// give the same answer.
    fn database(&mut self) -> Option<&mut dyn Database> {
        None
    }

    /// Returns the machine's `Table`, if it keeps its state in one from the crate `quorate-store`. It
    /// must always give the same answer.
    fn on_disk(&mut self) -> Option<&mut dyn OnDisk> {
        None
    }
}

/// What nodes compare to decide that one of them must stop. See [`StateMachine::digest`].
///
/// # Examples
///
/// ```
/// # mod quorate { pub use quorate_replica::state_machine::*; }
/// # use quorate::Digest;
/// # struct Bank { total_cents: u64 }
/// # impl Bank {
/// fn digest(&self) -> Option<Digest> {
///     Some(Digest::State { version: 1, hash: self.total_cents })
/// }
/// # }
/// ```
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Digest {
    /// A summary of the state, or of the part that matters most.
    State {
        /// Raise it whenever a release computes `hash` differently. Only digests of one version are
        /// compared.
        version: u32,
        /// It must depend only on the state. `DefaultHasher` is unsuitable, because it may change
        /// with the compiler.
        hash: u64,
    },
    /// The node's hash of all encoded replies since the cluster was formed. The feature level is its
    /// version: use it only if no release has changed, or will change, a byte of a reply without a
    /// new level.
    Replies,
}

/// Abandons the current call because the state machine cannot read its storage.
///
/// In `apply` and `wake`, this stops the node. The command gets no result here, and the other nodes
/// apply it as usual. In a read or in writing a snapshot, only that operation fails.
pub fn storage_failed(error: io::Error) -> ! {
    std::panic::resume_unwind(Box::new(StorageFailure(error)))
}

/// The panic payload of [`storage_failed`].
#[derive(Debug)]
pub struct StorageFailure(pub io::Error);

/// Any error. Strings convert to it with `.into()`.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Metadata of the entry being applied. It is the same on every node.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Context {
    /// The entry's term and index. Concurrent proposals may share an entry, and the commands of a
    /// group (`Node::submit_group`) always do.
    pub entry: EntryId,
    /// The position of the command in its entry, from 0. The pair `(entry.index, offset)` is greater
    /// for each command than for the one before, so it can serve as an id or a fencing token.
    pub offset: u32,
    /// When the leader appended the entry, in milliseconds since the Unix epoch. It never decreases
    /// within a cluster. Only in a new cluster that was restored with
    /// `RestoreOptions::reset_time` can it be lower than a time in the restored state.
    pub timestamp_ms: u64,
    /// The user or system named by the proposal.
    pub actor: Option<String>,
    /// The principal named by the proposal, or the default one.
    pub principal: PrincipalId,
    /// The request id supplied by the caller. Ids that a node generated are not exposed.
    pub request_id: Option<RequestId>,
    /// The trace context of the proposal, if it is valid and sampled. Store it with work that is
    /// done later, so that the work can join the trace.
    pub trace: Option<TraceParent>,
    /// The cluster's feature level. It rises once all members support a higher one, and never
    /// decreases.
    pub level: u16,
    /// A random number that the leader of the entry's term drew when it was elected. Terms and
    /// indexes repeat after all nodes are restored from old copies of their disks, but epochs do
    /// not. A token that contains the epoch and the index therefore names one entry for ever.
    pub epoch: u64,
}

impl Context {
    /// Creates a context at feature level 1, without actor or request id, for calling
    /// [`StateMachine::apply`] directly, such as in tests.
    pub fn new(entry: EntryId, timestamp_ms: u64) -> Context {
        let level = MIN_FEATURE_LEVEL;
        let principal = PrincipalId::default();
        Context {
            entry,
            offset: 0,
            timestamp_ms,
            actor: None,
            principal,
            request_id: None,
            trace: None,
            level,
            epoch: 0,
        }
    }

    /// Sets the actor.
    #[must_use]
    pub fn with_actor(self, actor: impl Into<Option<String>>) -> Context {
        Context { actor: actor.into(), ..self }
    }

    /// Sets the request id.
    #[must_use]
    pub fn with_request_id(self, request_id: impl Into<Option<RequestId>>) -> Context {
        Context { request_id: request_id.into(), ..self }
    }

    /// Sets the trace context.
    #[must_use]
    pub fn with_trace(self, trace: impl Into<Option<TraceParent>>) -> Context {
        Context { trace: trace.into(), ..self }
    }

    /// Sets the feature level.
    #[must_use]
    pub fn with_level(self, level: u16) -> Context {
        Context { level, ..self }
    }

    /// Sets the epoch.
    #[must_use]
    pub fn with_epoch(self, epoch: u64) -> Context {
        Context { epoch, ..self }
    }
}

/// The feature level of a new cluster.
pub const MIN_FEATURE_LEVEL: u16 = 1;

/// The binary encoding of commands and replies.
///
/// It is implemented for `()`, `u64`, `String`, `Vec<u8>` and [`Bytes`]. For serde types, see
/// `quorate::Json`.
///
/// # Examples
///
/// ```
/// # mod quorate { pub use quorate_replica::state_machine::*; pub use bytes::Bytes; }
/// use quorate::{Bytes, Codec, DecodeError};
///
/// #[derive(PartialEq, Debug)]
/// enum Switch { Off, On }
///
/// impl Codec for Switch {
///     fn encode(&self, out: &mut Vec<u8>) {
///         out.push(u8::from(*self == Switch::On));
///     }
///
///     fn decode(bytes: &Bytes) -> Result<Switch, DecodeError> {
///         match bytes[..] {
///             [0] => Ok(Switch::Off),
///             [1] => Ok(Switch::On),
///             _ => Err(DecodeError::new("expected one byte, 0 or 1")),
///         }
///     }
/// }
///
/// let mut bytes = Vec::new();
/// Switch::On.encode(&mut bytes);
/// assert_eq!(Switch::decode(&bytes.into()), Ok(Switch::On));
/// ```
pub trait Codec: Sized + Send + 'static {
    /// Appends the encoded value to `out`.
    fn encode(&self, out: &mut Vec<u8>);

    /// Decodes a value that spans all of `bytes`.
    ///
    /// Copy whatever the state machine keeps: `bytes` is a slice of a buffer shared with other
    /// entries, and holding on to it keeps that whole buffer alive.
    ///
    /// # Errors
    ///
    /// A new command that fails to decode is refused before it enters the log. A committed one stops
    /// the node, so keep reading the commands of earlier releases, and give a new kind of command a
    /// [`required_level`](StateMachine::required_level).
    fn decode(bytes: &Bytes) -> Result<Self, DecodeError>;
}

/// The bytes are not a valid encoding of the expected type.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[error("{message}")]
pub struct DecodeError {
    pub(crate) message: String,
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
        let number =
            bytes[..].try_into().map_err(|_| DecodeError::expected("eight bytes", bytes))?;
        Ok(u64::from_le_bytes(number))
    }
}

impl DecodeError {
    /// Creates an error with a message such as "expected eight bytes, found 3".
    pub fn new(message: impl Into<String>) -> DecodeError {
        DecodeError { message: message.into() }
    }

    fn expected(what: &str, found: &Bytes) -> DecodeError {
        DecodeError::new(format!("expected {what}, found {} bytes", found.len()))
    }
}
