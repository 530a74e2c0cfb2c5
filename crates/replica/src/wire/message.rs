//! The messages between nodes: those of the Raft protocol, forwarded proposals and reads, snapshots, and requests of operators.

use bytes::Bytes;
use quorate_raft::message::Envelope;
use quorate_raft::snapshot::SnapshotId;
use quorate_raft::types::{EntryId, Index, NodeId};

use crate::admin::{AdminRequest, AdminResult};
use crate::apply::divergence::StateChecksum;
use crate::effect::ProposalResponse;
use crate::input::Ticket;

/// One message between two nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerMessage {
    /// A message of the Raft protocol.
    Raft(Envelope),
    /// To the leader: append these commands. Each has a request id, so it is harmless to send one twice.
    Forward {
        /// For each proposal: the sender's ticket, the encoded command envelope, and whether the caller wants a trace of the proposal's steps.
        proposals: Vec<(Ticket, Bytes, bool)>,
    },
    /// From the leader: the answers to forwarded proposals, reads and requests of operators.
    ForwardResponses {
        /// The ticket of each request, and its answer.
        responses: Vec<(Ticket, ForwardResponse)>,
    },
    /// Asks the leader for the read index. Many linearizable reads may share one request.
    ForwardRead {
        /// Identifies the request at the sender. The answer carries the same ticket.
        ticket: Ticket,
    },
    /// Asks a node for its status. The runtime answers, not the replica.
    StatusRequest {
        /// Identifies the request at the sender. The answer carries the same ticket.
        ticket: Ticket,
    },
    /// The answer to `StatusRequest`.
    StatusResponse {
        /// The ticket of the request.
        ticket: Ticket,
        /// The encoded status.
        status: Bytes,
    },
    /// Requests a chunk of a snapshot.
    SnapshotChunkRequest {
        /// The last entry of the snapshot.
        last: EntryId,
        /// The position of the chunk within the snapshot, counted from 0.
        chunk: u64,
    },
    /// One chunk of a snapshot, sent to the peer that requested it with `SnapshotChunkRequest`.
    SnapshotChunk {
        /// The snapshot that the chunk belongs to.
        name: SnapshotId,
        /// The position of the chunk within the snapshot, counted from 0.
        chunk: u64,
        /// The content of the chunk, with its checksum.
        bytes: Bytes,
    },
    /// The answer to `SnapshotChunkRequest` if the snapshot does not exist any more.
    SnapshotGone {
        /// The last entry of the snapshot.
        last: EntryId,
    },
    /// To the leader: the sender fetches this snapshot from another node, and the leader should keep the log entries after the snapshot.
    SnapshotFetching {
        /// The last entry of the snapshot.
        last: EntryId,
    },
    /// To all members: the sender's newest state hashes. The receiver compares them with its own hashes to detect diverged state machines.
    StateChecksums {
        /// The sender's state hashes, each with its log index, sorted by that index.
        checksums: Vec<StateChecksum>,
    },
    /// Tells a newly connected peer the addresses of all members. The runtime processes this message; the replica ignores it.
    MemberAddresses {
        /// The members with their addresses.
        members: Vec<(NodeId, String)>,
    },
    /// To the leader: a request of an operator. It is sent once and may get lost.
    AdminRequest {
        /// Identifies the request at the sender. The answer carries the same ticket.
        ticket: Ticket,
        /// The requested leadership transfer or membership change.
        request: AdminRequest,
    },
}

impl PeerMessage {
    /// Whether this message belongs to the transfer of a snapshot. Such messages use a connection of their own, so that they never delay a
    /// heartbeat.
    pub fn is_bulk(&self) -> bool {
        matches!(
            self,
            PeerMessage::SnapshotChunkRequest { .. }
                | PeerMessage::SnapshotChunk { .. }
                | PeerMessage::SnapshotGone { .. }
        )
    }
}

/// The answer of the leader to a request of a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ForwardResponse {
    /// The answer to a proposal: the outcome from the state machine or the session tables.
    Proposal(ProposalResponse),
    /// The answer to a read request: the read index.
    ReadIndex {
        /// The index that the read must see.
        index: Index,
        /// The timestamp that the leader would give to a new entry now, in milliseconds since 1970.
        time_ms: u64,
    },
    /// The answer to an operator's request for a leadership transfer or a membership change.
    Admin(AdminResult),
    /// The node does not lead, or has lost the leadership after it had appended the proposal. The outcome is unknown: ask the next leader, with the
    /// same request id.
    NotLeader,
    /// The leader is overloaded, so the request was not accepted.
    Overloaded,
}

impl ForwardResponse {
    /// The approximate size of the answer in a message, in bytes.
    pub(crate) fn bytes_len(&self) -> usize {
        let ForwardResponse::Proposal(ProposalResponse { outcome, trace }) = self else {
            return RESPONSE_BYTES;
        };
        let steps = trace.as_ref().map_or(0, Vec::len);
        RESPONSE_BYTES + outcome.as_ref().map_or(0, Bytes::len) + steps * STEP_BYTES
    }
}

const RESPONSE_BYTES: usize = 24;
const STEP_BYTES: usize = 33;
