//! Proposals in flight, from local callers and, on the leader, from peers. A proposal may be sent
//! many times, always under the same request id.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use quorate_raft::types::{EntryId, NodeId};

use crate::input::Ticket;
use crate::pending::{Origin, PendingRequest, PendingRequests};
use crate::propose::level::LevelGuard;
use crate::request::{CommandEnvelope, RequestId};
use crate::session::node_session::NodeSession;
use crate::trace::Trace;

#[derive(Debug)]
pub(crate) struct Proposals {
    pub(crate) requests: PendingRequests<PendingProposal>,
    /// Detects a retransmitted forward.
    pub(crate) forwarded: BTreeSet<(NodeId, Ticket)>,
    /// The command bytes of pending local proposals.
    pub(crate) bytes: usize,
    /// Proposals that wait for the node's own session to open.
    pub(crate) awaiting_id: Vec<u64>,
    pub(crate) level_guard: LevelGuard,
    /// The session that gives a request id to proposals without one.
    pub(crate) session: NodeSession,
    /// Spare capacity for encoding local proposals. Consecutive entries share a block, which saves
    /// an allocation each and keeps them adjacent in memory.
    pub(crate) block: BytesMut,
}

#[derive(Debug)]
pub(crate) struct PendingProposal {
    pub(crate) command: ProposalCommand,
    /// The size of the body or, for a forwarded proposal, of the whole envelope.
    pub(crate) bytes: usize,
    /// The proposal is not sent below this feature level.
    pub(crate) required_level: u16,
    pub(crate) stage: Stage,
    /// Only these peers may respond.
    pub(crate) sent_to: BTreeSet<NodeId>,
    /// Whether the proposal was ever forwarded to a leader or appended by this node. If so, it may
    /// still be applied.
    pub(crate) sent: bool,
    /// Whether another attempt has followed one that was sent.
    pub(crate) resent: bool,
    /// How many attempts in a row failed because the leader was overloaded.
    pub(crate) overloads: u8,
    /// When the replica accepted the proposal, on the monotonic clock in microseconds.
    pub(crate) admitted_us: u64,
    /// The recorded steps of the proposal so far, if the caller asked for them.
    pub(crate) trace: Option<Box<Trace>>,
}

impl PendingProposal {
    /// Whether several copies were sent under a caller's id, which keeps no transient reply.
    pub(crate) fn may_be_repeated(&self) -> bool {
        self.resent && matches!(self.command, ProposalCommand::Encoded { own: None, .. })
    }
}

#[derive(Debug)]
pub(crate) enum ProposalCommand {
    /// Waiting for an id from the node's own session.
    AwaitingId(CommandEnvelope),
    /// Every attempt sends these same bytes.
    Encoded {
        /// The encoded envelope.
        bytes: Bytes,
        /// The session id and the sequence, if the proposal uses the node's own session. The
        /// command that opens the session has sequence 0.
        own: Option<(u128, u64)>,
    },
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    /// Not sent yet.
    New,
    /// Rejected or overwritten, and waiting to be resent.
    Rejected,
    /// Submitted to the Raft core in this turn.
    Submitted,
    /// In this node's log.
    Appended(EntryId),
    /// Committed and dispatched to the applier, which reports the outcome to the replica.
    Dispatched(EntryId),
    /// Forwarded to this leader, and resent if it does not respond.
    Forwarded(NodeId),
}

impl Proposals {
    pub(crate) fn new(session: u128) -> Proposals {
        Proposals {
            requests: PendingRequests::default(),
            forwarded: BTreeSet::new(),
            bytes: 0,
            awaiting_id: Vec::new(),
            level_guard: LevelGuard::default(),
            session: NodeSession::new(session),
            block: BytesMut::with_capacity(BLOCK_BYTES),
        }
    }

    /// The number of pending local proposals, including the node's own.
    pub(crate) fn len(&self) -> usize {
        self.requests.len() - self.forwarded.len()
    }

    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut PendingProposal> {
        self.requests.get_mut(number).map(|caller| &mut caller.request)
    }

    /// Removes a proposal. Returns `None` if it has already completed.
    #[must_use = "a removed proposal is owed a response"]
    pub(crate) fn remove(&mut self, number: u64) -> Option<PendingRequest<PendingProposal>> {
        let caller = self.requests.remove(number)?;
        match caller.origin {
            Origin::Peer(peer, ticket) => {
                assert!(self.forwarded.remove(&(peer, ticket)), "each has one ticket")
            }
            Origin::Local(_) | Origin::Node => self.bytes -= caller.request.bytes,
        }
        if let ProposalCommand::Encoded { own: Some((session, sequence)), .. } =
            &caller.request.command
        {
            self.session.on_completed(*session, *sequence);
        }
        Some(caller)
    }

    /// Returns a proposal and its encoded command, assigning a request id if it has none. Returns
    /// `None` and parks the proposal if the node's session is not open yet.
    pub(crate) fn encoded(&mut self, number: u64) -> Option<(&mut PendingProposal, Bytes)> {
        let proposal =
            &mut self.requests.get_mut(number).expect("only pending proposals are sent").request;
        let bytes = match &mut proposal.command {
            ProposalCommand::Encoded { bytes, .. } => bytes.clone(),
            ProposalCommand::AwaitingId(envelope) => {
                let Some((session, sequence, acknowledged)) = self.session.next_request() else {
                    self.awaiting_id.push(number);
                    return None;
                };
                envelope.request_id = Some(RequestId::Session { session, sequence, acknowledged });
                envelope.node_session = true;
                let bytes = envelope.encode_in(&mut self.block).expect("its limits were checked");
                proposal.command = ProposalCommand::Encoded {
                    bytes: bytes.clone(),
                    own: Some((session, sequence)),
                };
                bytes
            }
        };
        Some((proposal, bytes))
    }
}

/// Small, because a block stays in memory until all its entries are dropped. A larger command gets
/// a larger block.
const BLOCK_BYTES: usize = 8 << 10;
