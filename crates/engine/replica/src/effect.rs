//! What the runtime must do for a replica. Results come back as inputs; there are no callbacks.

use bytes::Bytes;
use quorate_raft::entry::Entry;
use quorate_raft::ready::{RaftEvent, Write};
use quorate_raft::types::{EntryId, Index, NodeId, Term};

use crate::admin::AdminResult;
use crate::apply::divergence::Divergence;
use crate::error::{ProposeError, ReadError};
use crate::input::Ticket;
use crate::trace::{LeaderTrace, Step, Trace};
use crate::wire::PeerMessage;

/// The result of a proposal: the encoded reply of the state machine, or an error.
pub type ProposeResult = Result<Bytes, ProposeError>;

/// An action for the runtime. Effects must be executed in order.
#[derive(Debug)]
pub enum Effect {
    /// Send a message. Delivery is best effort.
    Send {
        /// The peer that receives the message.
        to: NodeId,
        /// The message to send.
        message: PeerMessage,
    },
    /// Write to the log and fsync. Then release the write's barrier and feed `Input::Persisted`.
    Persist(Write),
    /// Apply these entries, respond to local waiters directly, and feed `Input::Applied`.
    Apply(ApplyBatch),
    /// Run this local read. All entries that it must see are in earlier batches.
    Read {
        /// Identifies the caller.
        ticket: Ticket,
        /// The read index: the read must see all entries up to it.
        index: Index,
        /// The time of the read on the log's clock, in milliseconds since the Unix epoch.
        time_ms: u64,
    },
    /// Read entries back from the log, without blocking the runtime. Then feed `Input::Fetched`.
    Fetch {
        /// To be copied into `Input::Fetched`.
        purpose: FetchPurpose,
        /// The index of the first entry to read.
        from: Index,
        /// The index of the last entry to read. The runtime may return fewer entries.
        through: Index,
        /// The most bytes of entries to read. At least one entry is read.
        max_bytes: usize,
    },
    /// Take a snapshot once all earlier batches are applied, and write it in the background. Then
    /// feed `Input::SnapshotTaken` or `Input::SnapshotFailed`.
    TakeSnapshot {
        /// The node's current term.
        term: Term,
    },
    /// Take a checkpoint immediately, even while earlier batches are held back. In the background,
    /// make its file durable and then save the state machine's changes. Then feed
    /// `Input::CheckpointTaken` or `Input::CheckpointFull`.
    TakeCheckpoint {
        /// The node's current term.
        term: Term,
    },
    /// Call `Applier::on_checkpoint_finished` immediately, and continue with the batches that were
    /// held back.
    CheckpointFinished {
        /// False if the disk was full.
        saved: bool,
    },
    /// Pin the newest checkpoint, so that peers can fetch it with the files of its storage. Then feed
    /// `Input::SnapshotTaken` or `Input::SnapshotFailed`.
    ExportSnapshot,
    /// Release a checkpoint that was pinned for peers.
    RemoveSnapshot {
        /// The last entry of the snapshot.
        last: EntryId,
    },
    /// Start a new log segment if the current one has entries up to `through`.
    CloseSegment {
        /// The last entry that must leave the disk.
        through: Index,
    },
    /// Remove whole log segments up to `through`, and old snapshots. Then feed `Input::Compacted`.
    Compact {
        /// The last index that may be removed.
        through: Index,
        /// The snapshots that must not be deleted, because peers are fetching them. The newest
        /// snapshot is always kept. On a node with checkpoints: only the newest complete checkpoint.
        keep: Vec<EntryId>,
    },
    /// Restore the state machine from this snapshot, after all earlier batches are applied. Then
    /// pass the `Input::Applied` from `Applier::restored` to the replica, or `Input::RestoreFull`.
    Restore {
        /// The last entry of the snapshot. `EntryId::ZERO` means `Applier::clear`.
        last: EntryId,
    },
    /// Read a chunk of a snapshot for a peer, without blocking the runtime. Then feed
    /// `Input::ChunkRead`.
    ReadChunk {
        /// The peer that requested this chunk of the snapshot file.
        to: NodeId,
        /// The last entry of the snapshot.
        last: EntryId,
        /// The zero-based chunk number.
        chunk: u64,
    },
    /// Store a chunk of the snapshot that this node fetches. Chunk 0 starts a new file. Then feed
    /// `Input::ChunkStored`, `Input::ChunkDiskFull` or `Input::ChunkInvalid`.
    StoreChunk {
        /// The zero-based chunk number.
        chunk: u64,
        /// The content of the snapshot chunk.
        bytes: Bytes,
    },
    /// Delete the stored chunks of the snapshot that this node fetched. It is not needed any more.
    DiscardSnapshot,
    /// Respond to a local proposal that failed, or that the leader completed.
    Respond {
        /// Identifies the caller.
        ticket: Ticket,
        /// The response.
        response: ProposalResponse,
    },
    /// Fail a local read.
    RejectRead {
        /// Identifies the caller.
        ticket: Ticket,
        /// The cause.
        error: ReadError,
    },
    /// This node's results differ from those of others. If it is outvoted it must stop; otherwise,
    /// report the mismatch.
    Diverged(Divergence),
    /// Use a start number above `known` in handshakes from now on.
    ///
    /// A peer rejected the current one because the data directory was rolled back. The rollback is
    /// now durably recorded, so the node may rejoin.
    RaiseStartNumber {
        /// The highest start number the peer has seen from this node.
        known: u64,
    },
    /// Stop the node: another process has started on a copy of its data directory, and peers accept
    /// only that one.
    Superseded {
        /// The peer that accepted this process before and rejects it now.
        by: NodeId,
    },
    /// Respond to a local admin request.
    RespondAdmin {
        /// Identifies the caller.
        ticket: Ticket,
        /// The result of the leadership transfer or membership change.
        result: AdminResult,
    },
    /// Export the trace of a proposal with a trace context. The runtime may drop it.
    Traced(Box<LeaderTrace>),
    /// An event that the runtime logs. Two events also need an action: after
    /// `RaftEvent::MembershipChanged` the runtime connects to the new members, and after
    /// `RaftEvent::InvalidMessage` it closes the connection of the peer that sent the ignored
    /// message.
    RaftEvent(RaftEvent),
}

/// Committed entries, and the callers that wait for them.
#[derive(Debug)]
pub struct ApplyBatch {
    /// The committed entries to apply, in log order and without gaps.
    pub entries: Vec<Entry>,
    /// At most one waiter per entry, sorted by index.
    pub waiters: Vec<Waiter>,
}

/// A caller that waits for an entry to be applied.
#[derive(Debug)]
pub struct Waiter {
    /// The index of the entry.
    pub index: Index,
    /// Identifies the caller.
    pub ticket: Ticket,
    /// Whether the outcome goes back to the replica rather than to a local caller. Set for
    /// forwarded proposals, and for opening the node's own session.
    pub forwarded: bool,
    /// Whether this node has sent an earlier copy of the proposal, which may still enter the log.
    pub resent: bool,
    /// The trace so far of a traced local proposal. For forwarded ones, the replica keeps the
    /// trace.
    pub trace: Option<Box<Trace>>,
}

/// Why entries are read back from the log on disk.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum FetchPurpose {
    /// To replicate entries that are no longer in memory to a peer.
    Peer(NodeId),
    /// To send entries to a peer that is repairing its log, or to a candidate that lacks them.
    Repair(NodeId),
    /// To apply them locally, for example after a restart.
    Apply,
}

/// The response to a proposal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProposalResponse {
    /// The reply or the error.
    pub outcome: ProposeResult,
    /// The index of the entry that has produced the outcome, or 0 if none has.
    pub index: Index,
    /// The recorded steps of the proposal, if the caller asked for a trace.
    pub trace: Option<Vec<Step>>,
}

impl ProposalResponse {
    /// The response to a proposal that has failed before an entry of it was applied here.
    pub fn failed(error: ProposeError) -> ProposalResponse {
        ProposalResponse { outcome: Err(error), index: Index(0), trace: None }
    }
}
