//! The effects of a replica: everything that the runtime must do for it. The results come back as inputs; there are no callbacks.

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

/// A task for the runtime. Effects are carried out in their order.
#[derive(Debug)]
pub enum Effect {
    /// Send a message. It may get lost.
    Send {
        /// The peer that receives the message.
        to: NodeId,
        /// The message to send.
        message: PeerMessage,
    },
    /// Write to the log and fsync. Then send the messages that had to wait until this write is durable, and feed `Input::Persisted`.
    Persist(Write),
    /// Apply these entries in order, and answer local callers directly. Then feed `Input::Applied`.
    Apply(ApplyBatch),
    /// Run this local read. All entries that it must see are in earlier batches.
    Read {
        /// The ticket of the caller that waits for the read.
        ticket: Ticket,
        /// The read index: the read must see all entries up to it.
        index: Index,
        /// The time of the read, on the clock that gives entries their timestamps, in milliseconds since 1970.
        time_ms: u64,
    },
    /// Read entries back from the log, without blocking the runtime. Then feed `Input::Fetched`.
    Fetch {
        /// The purpose of this read from the log. The runtime copies this value into `Input::Fetched`.
        purpose: FetchPurpose,
        /// The index of the first entry to read.
        from: Index,
        /// The index of the last entry to read. The runtime may return fewer entries.
        through: Index,
        /// The most bytes of entries to read. At least one entry is read.
        max_bytes: usize,
    },
    /// Take a snapshot of the state machine after all earlier batches are applied. Write the snapshot to disk while further entries are applied. When
    /// the snapshot is durable, pass `Input::SnapshotTaken` to the replica. After an error, pass `Input::SnapshotFailed` instead.
    TakeSnapshot {
        /// The present term of the node.
        term: Term,
    },
    /// Remove whole log segments up to `through`, and old snapshots. Then feed `Input::Compacted`.
    Compact {
        /// The last index that may be removed.
        through: Index,
        /// The snapshots that must not be deleted, because peers are fetching them. The newest snapshot is always kept.
        keep: Vec<EntryId>,
    },
    /// Restore the state machine from this snapshot, after all earlier batches are applied. Then pass the `Input::Applied` from `Applier::restored`
    /// to the replica.
    Restore {
        /// The last entry of the snapshot.
        last: EntryId,
    },
    /// Read a chunk of a snapshot for a peer, without blocking the runtime. Then feed `Input::ChunkRead`.
    ReadChunk {
        /// The peer that requested this chunk of the snapshot file.
        to: NodeId,
        /// The last entry of the snapshot.
        last: EntryId,
        /// The position of the chunk within the snapshot, counted from 0.
        chunk: u64,
    },
    /// Store a chunk of the snapshot that this node fetches. Chunk 0 starts a new file. Then feed `Input::ChunkStored`, `Input::ChunkDiskFull` or
    /// `Input::ChunkInvalid`.
    StoreChunk {
        /// The position of the chunk within the snapshot, counted from 0.
        chunk: u64,
        /// The content of the snapshot chunk.
        bytes: Bytes,
    },
    /// Delete the stored chunks of the snapshot that this node fetched. It is not needed any more.
    DiscardSnapshot,
    /// A proposal of a local caller is refused, or the leader has answered it.
    Respond {
        /// The ticket of the caller that gets the answer.
        ticket: Ticket,
        /// The outcome of the proposal, and its trace if the caller asked for one.
        response: ProposalResponse,
    },
    /// A read of a local caller is refused.
    RejectRead {
        /// The ticket of the caller whose read is refused.
        ticket: Ticket,
        /// Why the read is refused.
        error: ReadError,
    },
    /// The state of this node differs from that of other nodes. If a quorum agrees on another state, the node must stop at once with an error.
    /// Otherwise the difference is only reported.
    Diverged(Divergence),
    /// From now on, send a start number greater than the field `known` in handshakes. The start number counts this node's starts.
    ///
    /// A peer has refused this node's start number as too low, because the node runs on an older copy of its data directory. The node may rejoin now,
    /// because it has durably recorded that it may lack entries.
    RaiseStartNumber {
        /// The highest start number of this node that the refusing peer has seen.
        known: u64,
    },
    /// Another process has started on a copy of the data directory, and the peers accept only that process. The node must stop at once with an
    /// error.
    Superseded {
        /// The peer that accepted this process before and refuses it now.
        by: NodeId,
    },
    /// Answer an operator's request for a leadership transfer or a membership change.
    RespondAdmin {
        /// The ticket of the caller that gets the answer.
        ticket: Ticket,
        /// The result of the leadership transfer or membership change.
        result: AdminResult,
    },
    /// The recorded steps of a proposal with a trace context, for distributed tracing. The runtime may drop them.
    Traced(Box<LeaderTrace>),
    /// An event that the runtime logs. Two facts also need an action: after `RaftEvent::MembershipChanged` the runtime connects to the new members, and after
    /// `RaftEvent::InvalidMessage` it closes the connection of the peer that sent the ignored message.
    RaftEvent(RaftEvent),
}

/// Committed entries, and the callers that wait for them.
#[derive(Debug)]
pub struct ApplyBatch {
    /// The committed entries to apply, in log order and without gaps.
    pub entries: Vec<Entry>,
    /// The callers that wait for entries of this batch, sorted by log index. Each entry has at most one caller.
    pub waiters: Vec<Waiter>,
}

/// A caller that waits for an entry to be applied.
#[derive(Debug)]
pub struct Waiter {
    /// The index of the entry.
    pub index: Index,
    /// The ticket of the waiting caller.
    pub ticket: Ticket,
    /// Whether the applier returns the outcome to the replica instead of answering a local caller. True for proposals that peers forwarded, and for
    /// the command that opens the node's own session.
    pub forwarded: bool,
    /// The proposal's trace so far (appended, committed and so on), if a local caller asked for a trace. Always `None` if `forwarded` is true; the
    /// replica then keeps the trace itself.
    pub trace: Option<Box<Trace>>,
}

/// Why entries are read back from the log on disk.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum FetchPurpose {
    /// The entries are sent to a peer that needs older entries than those in memory.
    Peer(NodeId),
    /// To send entries to a peer, so that the peer can repair its damaged log or, as a candidate that lacks these entries, become the leader.
    Repair(NodeId),
    /// The entries are read for this node's own state machine to apply, for example after a restart.
    Apply,
}

/// The answer to a proposal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProposalResponse {
    /// The reply or the error.
    pub outcome: ProposeResult,
    /// The recorded steps of the proposal, if the caller asked for a trace.
    pub trace: Option<Vec<Step>>,
}
