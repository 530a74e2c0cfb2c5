//! The unanswered proposals: those of local callers, and those that peers have forwarded to this node as the leader. A proposal may be sent many
//! times, always under the same request id, and is answered exactly once.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use quorate_raft::types::{EntryId, NodeId};

use crate::input::Ticket;
use crate::pending::{Origin, Pending, PendingRequests};
use crate::request::{CommandEnvelope, RequestId};
use crate::session::node_session::NodeSession;
use crate::trace::Trace;

/// All unanswered proposals.
#[derive(Debug)]
pub(crate) struct Proposals {
    pub(crate) callers: PendingRequests<PendingProposal>,
    /// Peer and ticket of each proposal that was forwarded to this node, so that a repeated message adds no duplicate.
    pub(crate) forwarded: BTreeSet<(NodeId, Ticket)>,
    /// The total size of the commands in unanswered proposals, in bytes. Proposals that peers have forwarded do not count.
    pub(crate) bytes: usize,
    /// Proposals that wait for the node's own session to open.
    pub(crate) awaiting_id: Vec<u64>,
    /// The session that gives a request id to proposals without one.
    pub(crate) session: NodeSession,
    /// The free part of the block into which local proposals are encoded. Consecutive entries share a block, so they need no allocation
    /// of their own, and the other threads read them from consecutive addresses.
    pub(crate) block: BytesMut,
}

#[derive(Debug)]
pub(crate) struct PendingProposal {
    pub(crate) command: Command,
    /// The size of the command's body. For a proposal of a peer, that of the encoded command.
    pub(crate) bytes: usize,
    pub(crate) stage: Stage,
    /// The peers to which the proposal was forwarded. Answers from other peers are ignored.
    pub(crate) sent_to: BTreeSet<NodeId>,
    /// Whether the proposal was ever forwarded to a leader or appended by this node. If so, it may still be applied.
    pub(crate) sent: bool,
    /// How many attempts in a row failed because the leader was overloaded.
    pub(crate) overloads: u8,
    /// When the replica accepted the proposal, on the monotonic clock in microseconds.
    pub(crate) admitted_us: u64,
    /// The recorded steps of the proposal so far, if the caller asked for them.
    pub(crate) trace: Option<Box<Trace>>,
}

/// The command of a proposal.
#[derive(Debug)]
pub(crate) enum Command {
    /// The command has no request id yet, and waits for one from the node's own session.
    AwaitingId(CommandEnvelope),
    /// The command has a request id and is encoded. Each attempt sends the same bytes.
    Encoded {
        /// The encoded envelope.
        bytes: Bytes,
        /// The session id and the sequence, if the proposal uses the node's own session. The command that opens the session has sequence 0.
        own: Option<(u128, u64)>,
    },
}

/// The stage of a proposal.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    /// The proposal was not sent yet.
    New,
    /// The proposal was refused, or its entry was replaced. It will be sent again.
    Rejected,
    /// The proposal was passed to the Raft core in this turn.
    Submitted,
    /// The proposal is in this node's log, with the given entry id.
    Appended(EntryId),
    /// The proposal's entry is committed and was handed to the applier, which reports the outcome to this replica.
    Dispatched(EntryId),
    /// The proposal was forwarded to the given leader. It is sent again if there is no answer.
    Forwarded(NodeId),
}

impl Proposals {
    pub(crate) fn new(session: u128) -> Proposals {
        Proposals {
            callers: PendingRequests::default(),
            forwarded: BTreeSet::new(),
            bytes: 0,
            awaiting_id: Vec::new(),
            session: NodeSession::new(session),
            block: BytesMut::with_capacity(BLOCK_BYTES),
        }
    }

    /// The number of unanswered local proposals, including the command that opens the node's own session.
    pub(crate) fn len(&self) -> usize {
        self.callers.len() - self.forwarded.len()
    }

    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut PendingProposal> {
        self.callers.get_mut(number).map(|caller| &mut caller.request)
    }

    /// Removes a proposal. The caller of this function must answer it. `None` if it was answered before.
    #[must_use = "a proposal that is taken out must be answered"]
    pub(crate) fn remove(&mut self, number: u64) -> Option<Pending<PendingProposal>> {
        let caller = self.callers.remove(number)?;
        match caller.origin {
            Origin::Peer(peer, ticket) => {
                assert!(self.forwarded.remove(&(peer, ticket)), "each has one ticket")
            }
            Origin::Local(_) | Origin::Node => self.bytes -= caller.request.bytes,
        }
        if let Command::Encoded { own: Some((session, sequence)), .. } = &caller.request.command {
            self.session.on_completed(*session, *sequence);
        }
        Some(caller)
    }

    /// Returns proposal `number` and its encoded command. A proposal without a request id first gets an id from the node's own session. If that
    /// session is not open yet, returns `None` and queues the proposal until the session opens.
    pub(crate) fn encoded(&mut self, number: u64) -> Option<(&mut PendingProposal, Bytes)> {
        let proposal = &mut self.callers.get_mut(number).expect("only waiting proposals are sent").request;
        let bytes = match &mut proposal.command {
            Command::Encoded { bytes, .. } => bytes.clone(),
            Command::AwaitingId(envelope) => {
                let Some((session, sequence, acknowledged)) = self.session.next_request() else {
                    self.awaiting_id.push(number);
                    return None;
                };
                envelope.request_id = Some(RequestId::Session { session, sequence, acknowledged });
                envelope.node_session = true;
                let bytes = envelope.encode_in(&mut self.block).expect("its limits were checked");
                proposal.command = Command::Encoded { bytes: bytes.clone(), own: Some((session, sequence)) };
                bytes
            }
        };
        Some((proposal, bytes))
    }
}

/// The usual size of a block of encoded proposals. It is small, because a block stays in memory until all its entries are dropped. A command
/// that exceeds this size gets a larger block, which later commands may use again.
const BLOCK_BYTES: usize = 8 << 10;
