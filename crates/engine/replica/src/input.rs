//! Everything that can change a replica.

use std::time::Duration;

use bytes::Bytes;
use quorate_raft::entry::Entry;
use quorate_raft::level::Level;
use quorate_raft::snapshot::{SnapshotId, SnapshotMeta};
use quorate_raft::types::{EntryId, Index, NodeId, WriteNumber};

use crate::admin::AdminRequest;
use crate::apply::divergence::StateChecksum;
use crate::request::CommandEnvelope;
use crate::wire::PeerMessage;

/// Identifies a waiting caller. The runtime assigns tickets and never reuses one while the node
/// runs.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ticket(pub u64);

/// The clocks at the start of a turn.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub struct Now {
    /// The monotonic clock in microseconds, from an arbitrary origin.
    pub monotonic_us: u64,
    /// The wall clock in milliseconds since the Unix epoch.
    pub wall_ms: u64,
}

/// The result of reading a chunk of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Chunk {
    /// The chunk was read.
    Found {
        /// The snapshot that the chunk belongs to.
        name: SnapshotId,
        /// The zero-based chunk number.
        chunk: u64,
        /// The content of the snapshot chunk.
        bytes: Bytes,
    },
    /// The snapshot or chunk no longer exists.
    Gone,
    /// The chunk is corrupt on disk.
    Damaged,
}

/// An input of a replica.
#[derive(Debug)]
pub enum Input {
    /// Advances the replica's clock by a number of ticks.
    Tick {
        /// The number of ticks that have passed.
        elapsed: u64,
    },
    /// A message from a peer.
    Received {
        /// The peer that sent the message. The handshake has verified its id.
        from: NodeId,
        /// The received message.
        message: PeerMessage,
    },
    /// A local proposal. It gets exactly one response, from the applier or through
    /// `Effect::Respond`.
    Propose {
        /// Identifies the caller.
        ticket: Ticket,
        /// The command. Without a request id, the replica uses the node's own session.
        command: CommandEnvelope,
        /// Whether the caller wants a trace of the proposal (`ProposalResponse::trace`).
        explain: bool,
        /// The caller's timeout, if shorter than the node's. The replica enforces it because only
        /// it knows whether the proposal was sent.
        timeout_ticks: Option<u64>,
    },
    /// A local linearizable read. It leads to exactly one `Effect::Read` or `Effect::RejectRead`.
    Read {
        /// Identifies the caller.
        ticket: Ticket,
    },
    /// All log writes up to the given write number are durable.
    Persisted(WriteNumber),
    /// The disk is full. The log write `from` and all later writes requested so far were discarded
    /// (`quorate_raft::ready::Input::DiskFull`).
    DiskFull {
        /// The number of the first log write that was discarded because the disk is full.
        from: WriteNumber,
    },
    /// The applier has applied a batch. This is `ApplyResult::report`, unchanged.
    Applied {
        /// The last index of the batch, or of the part before the entries that were held back.
        through: Index,
        /// Outcomes that the replica must handle: of proposals that peers forwarded, and of the
        /// command that opens the node's own session.
        forwarded: Vec<(Ticket, crate::effect::ProposeResult)>,
        /// The sessions for which local callers got `SessionUnknown` in this batch.
        unknown_sessions: Vec<u128>,
        /// The checksums taken during this batch.
        checksums: Vec<StateChecksum>,
        /// The feature level after the batch.
        level: Level,
        /// When the state machine wants to be woken, in milliseconds since the Unix epoch.
        wake_at_ms: Option<u64>,
        /// How long the wake entries of the batch took to apply.
        wake_time: Duration,
    },
    /// Entries were read back from the log.
    Fetched {
        /// Why the entries were read, copied from `Effect::Fetch`.
        purpose: crate::effect::FetchPurpose,
        /// Consecutive entries. Empty if the log was compacted in the meantime.
        entries: Vec<Entry>,
    },
    /// A snapshot of this node is durable. At startup, the runtime also reports the snapshot that
    /// it found on disk with this input, unless the node takes checkpoints.
    SnapshotTaken {
        /// Identifies the snapshot by its last entry, size and checksum.
        name: SnapshotId,
    },
    /// Writing a snapshot failed because the disk is full or the state machine returned an error.
    SnapshotFailed,
    /// A checkpoint is complete. At startup, the runtime also reports the one that it resumed from.
    CheckpointTaken {
        /// Identifies the checkpoint's file.
        name: SnapshotId,
    },
    /// A checkpoint failed because the disk is full.
    CheckpointFull,
    /// The state machine has many unsaved changes. This comes from `Applier::poll_checkpoint`.
    CheckpointWanted,
    /// Restoring or clearing a state machine on disk failed because the disk is full. This may also
    /// be the first input after a start.
    RestoreFull,
    /// Whether the storage of a state machine on disk is damaged. This comes from
    /// `Applier::poll_damage`.
    StateDamaged(bool),
    /// A saved checkpoint covers an entry that has asked for a compaction, so the log up to that
    /// entry must go as soon as peers allow it.
    CompactionWanted {
        /// The index of that entry.
        through: Index,
    },
    /// A segment of the log or the checkpoint file is damaged. The node takes a new checkpoint, and
    /// then compacts the log as soon as peers allow it. Only for a node that takes checkpoints.
    LogDamaged {
        /// The index through which the log must be compacted; 0 if a checkpoint is enough.
        through: Index,
    },
    /// Whether the disk is nearly full. The log then keeps no entries for peers that are down.
    SpaceLow(bool),
    /// Keep the entries after this index in the log, because the application still wants to read
    /// them, up to `max_snapshot_pin_log_bytes`. Only for a node that takes checkpoints.
    RetainLog(Option<Index>),
    /// Take a snapshot, or on a node with checkpoints one of those, if the newest does not cover the
    /// index `through`.
    SnapshotWanted {
        /// The index that the snapshot must cover. `u64::MAX` if the newest snapshot is damaged:
        /// then a new one is always taken.
        through: Index,
    },
    /// The log was compacted.
    Compacted {
        /// The last entry that was removed.
        base: EntryId,
    },
    /// A chunk of a snapshot was read for a peer.
    ChunkRead {
        /// The peer that requested this chunk of the snapshot file.
        to: NodeId,
        /// The last entry that the snapshot covers.
        last: EntryId,
        /// The requested chunk of the snapshot, or the reason why it could not be read.
        found: Chunk,
    },
    /// A chunk of the snapshot that this node fetches was stored.
    ChunkStored {
        /// The name of the snapshot, from its first chunk.
        name: SnapshotId,
        /// The number of the first snapshot chunk that is not stored yet.
        next: u64,
        /// The total number of chunks of the snapshot.
        chunks: u64,
        /// The metadata of the snapshot, once all chunks are durable.
        meta: Option<SnapshotMeta>,
    },
    /// A snapshot chunk was not stored, because the disk is full. The earlier chunks are kept.
    ChunkDiskFull,
    /// A received snapshot chunk was invalid, or the complete snapshot does not match the
    /// description in its first chunk.
    ChunkInvalid,
    /// A peer accepted a connection from this node. Earlier messages may have been lost.
    Connected {
        /// The peer that accepted the connection.
        peer: NodeId,
        /// The start number of this node that the peer accepted.
        start: u64,
    },
    /// A peer rejected the connection because it has seen a newer start of this node, whose data
    /// directory may have been rolled back.
    StaleStart {
        /// The peer.
        peer: NodeId,
        /// The newer start number of this node that the peer has seen.
        known: u64,
    },
    /// A peer has opened a new connection to this node. Its earlier messages may be lost.
    PeerConnected {
        /// The peer that opened the connection.
        peer: NodeId,
    },
    /// The connection to a peer was closed, and the reconnect was refused
    /// (`quorate_raft::ready::Input::ConnectionRefused`).
    ConnectionRefused {
        /// The peer whose process has probably died.
        peer: NodeId,
    },
    /// Messages to this peer were dropped.
    Dropped {
        /// The peer that did not receive the messages.
        peer: NodeId,
    },
    /// Start an election now (for tests and operators).
    Campaign,
    /// A local admin request. It leads to exactly one `Effect::RespondAdmin`.
    Admin {
        /// Identifies the caller.
        ticket: Ticket,
        /// The requested leadership transfer or membership change.
        request: AdminRequest,
    },
    /// An admin request could not be forwarded, because the link is down or its queue is full.
    AdminUnsent {
        /// The ticket of the request.
        ticket: Ticket,
    },
    /// Whether a quorum rejects this node's connections as coming from a non-member. This is how a
    /// node learns that it was removed while it was down.
    RejectedAsNonMember(bool),
}
