//! The messages that nodes exchange.

use bytes::Bytes;
use quorate_raft::message::{Envelope, Message};
use quorate_raft::snapshot::SnapshotId;
use quorate_raft::types::{EntryId, Index, NodeId};

use crate::admin::{AdminRequest, AdminResult};
use crate::apply::divergence::StateChecksum;
use crate::effect::ProposalResponse;
use crate::input::Ticket;

/// One message between two nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerMessage {
    /// A Raft message.
    Raft(Envelope),
    /// To the leader: append these commands. Each has a request id, so it is harmless to send one
    /// twice.
    Forward {
        /// For each proposal: the sender's ticket, the encoded command envelope, and whether the
        /// caller wants a trace of the proposal's steps.
        proposals: Vec<(Ticket, Bytes, bool)>,
    },
    /// From the leader: responses to forwarded proposals, reads and admin requests.
    ForwardResponses {
        /// Each request's ticket and response.
        responses: Vec<(Ticket, ForwardResponse)>,
    },
    /// Asks the leader for the read index. Many linearizable reads may share one request.
    ForwardRead {
        /// Chosen by the sender, and echoed in the response.
        ticket: Ticket,
    },
    /// Asks a node for its status. Handled by the runtime, not the replica.
    StatusRequest {
        /// Chosen by the sender, and echoed in the response.
        ticket: Ticket,
    },
    /// The response to `StatusRequest`.
    StatusResponse {
        /// The ticket of the request.
        ticket: Ticket,
        /// The status, as the runtime has encoded it.
        status: Bytes,
    },
    /// Requests a chunk of a snapshot.
    SnapshotChunkRequest {
        /// The last entry of the snapshot.
        last: EntryId,
        /// The zero-based chunk number.
        chunk: u64,
    },
    /// One chunk of a snapshot, sent to the peer that requested it with `SnapshotChunkRequest`.
    SnapshotChunk {
        /// The snapshot that the chunk belongs to.
        name: SnapshotId,
        /// The zero-based chunk number.
        chunk: u64,
        /// The content of the chunk, with its checksum.
        bytes: Bytes,
    },
    /// The response to `SnapshotChunkRequest` if the snapshot does not exist any more.
    SnapshotGone {
        /// The last entry of the snapshot.
        last: EntryId,
    },
    /// To all peers: the sender fetches this snapshot or catches up after it, so they should keep
    /// the log entries that follow it.
    SnapshotInUse {
        /// The last entry of the snapshot.
        last: EntryId,
    },
    /// To all peers: withdraws `SnapshotInUse`, because the sender has caught up or cannot
    /// continue.
    SnapshotReleased {
        /// The last entry of the snapshot.
        last: EntryId,
    },
    /// To all members: the sender's newest state checksums.
    StateChecksums {
        /// Sorted by index.
        checksums: Vec<StateChecksum>,
    },
    /// To all members, from a node that seems to be outvoted: asks for one checksum again.
    ChecksumRequest {
        /// Identifies the round of requests.
        round: u64,
        /// The index of the checksum.
        index: Index,
    },
    /// Confirms that the sender is running, and has this checksum.
    ChecksumResponse {
        /// The round of the request.
        round: u64,
        /// The sender's checksum at the requested index.
        checksum: StateChecksum,
    },
    /// Tells a newly connected peer the addresses of all members. The runtime processes this
    /// message; the replica ignores it.
    MemberAddresses {
        /// The members with their addresses.
        members: Vec<(NodeId, String)>,
    },
    /// To the leader: an admin request. It is never retransmitted.
    AdminRequest {
        /// Chosen by the sender, and echoed in the response.
        ticket: Ticket,
        /// The requested leadership transfer or membership change.
        request: AdminRequest,
    },
    /// Asks for the first entries of the state with `from <= key < to`, to repair the sender's
    /// storage. Handled by the runtime, not the replica.
    ScanRequest {
        /// Chosen by the sender, and echoed in the response.
        ticket: Ticket,
        /// The maintenance entry at whose checkpoint to read.
        index: Index,
        /// The first key.
        from: Bytes,
        /// The key before which the range ends.
        to: Bytes,
    },
    /// The response to `ScanRequest`.
    ScanResponse {
        /// The ticket of the request.
        ticket: Ticket,
        /// Keys and values, or `None` if the node lacks the checkpoint or cannot read the range.
        entries: Option<Vec<(Bytes, Bytes)>>,
    },
}

impl PeerMessage {
    /// Whether this message uses the bulk connection, so that entries and transfers never delay a
    /// heartbeat or a vote.
    pub fn is_bulk(&self) -> bool {
        matches!(
            self,
            PeerMessage::Raft(Envelope { message: Message::AppendRequest { .. }, .. })
                | PeerMessage::Forward { .. }
                | PeerMessage::ForwardResponses { .. }
                | PeerMessage::SnapshotChunkRequest { .. }
                | PeerMessage::SnapshotChunk { .. }
                | PeerMessage::SnapshotGone { .. }
                | PeerMessage::ScanRequest { .. }
                | PeerMessage::ScanResponse { .. }
        )
    }
}

/// The leader's response to a forwarded request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ForwardResponse {
    /// The outcome of a proposal.
    Proposal(ProposalResponse),
    /// The read index.
    ReadIndex {
        /// The index that the read must see.
        index: Index,
        /// The timestamp that the leader would give to a new entry now, in milliseconds since the
        /// Unix epoch.
        time_ms: u64,
    },
    /// The result of an admin request.
    Admin(AdminResult),
    /// The node is not the leader, or lost leadership after appending the proposal. Retry at the
    /// next leader with the same request id.
    NotLeader,
    /// The leader is overloaded, so the request was not accepted.
    Overloaded,
}

impl ForwardResponse {
    /// The approximate size of the response in a message, in bytes.
    pub(crate) fn bytes_len(&self) -> usize {
        let ForwardResponse::Proposal(ProposalResponse { outcome, trace, .. }) = self else {
            return RESPONSE_BYTES;
        };
        let steps = trace.as_ref().map_or(0, Vec::len);
        RESPONSE_BYTES + outcome.as_ref().map_or(0, Bytes::len) + steps * STEP_BYTES
    }
}

const RESPONSE_BYTES: usize = 32;
const STEP_BYTES: usize = 33;
