//! One replica that a test drives by hand.

use bytes::Bytes;
use quorate_raft::config::Config;
use quorate_raft::entry::Membership;
use quorate_raft::level::Level;
use quorate_raft::message::{Envelope, Message, PeerHealth};
use quorate_raft::raft::Raft;
use quorate_raft::ready::{Durable, RaftEvent};
use quorate_raft::stored::Stored;
use quorate_raft::types::{EntryId, Index, NodeId, Term};
use quorate_replica::admin::AdminResult;
use quorate_replica::apply::Applier;
use quorate_replica::apply::Divergence;
use quorate_replica::config::ReplicaConfig;
use quorate_replica::effect::{ApplyBatch, Effect, FetchPurpose, ProposalResponse};
use quorate_replica::error::{ProposeError, ReadError};
use quorate_replica::input::{Input, Now, Ticket};
use quorate_replica::replica::Replica;
use quorate_replica::request::RequestId;
use quorate_replica::session::SessionLimits;
use quorate_replica::trace::LeaderTrace;
use quorate_replica::wire::{ForwardResponse, PeerMessage};

use crate::apply::applier::{Tally, envelope};

/// A single replica, node 1, for which the test plays all peers. Its clock advances by a
/// millisecond with each batch of inputs.
pub(crate) struct SingleNode {
    pub(crate) replica: Replica,
    pub(crate) applier: Applier<Tally>,
    pub(crate) now_us: u64,
    /// Batches that the applier has not applied yet.
    pub(crate) batches: Vec<ApplyBatch>,
    /// Responses to local callers, in order.
    pub(crate) responses: Vec<(Ticket, ProposalResponse)>,
    /// Responses to reads, in order.
    pub(crate) reads: Vec<(Ticket, Result<Index, ReadError>)>,
    /// The time of the last read that was served, in milliseconds since 1970.
    pub(crate) read_ms: u64,
    pub(crate) sent: Vec<(NodeId, PeerMessage)>,
    /// The replica's responses to leadership transfers and membership changes, oldest first.
    pub(crate) admin_responses: Vec<(Ticket, AdminResult)>,
    /// The first and last index of each range of entries that the replica has asked to read from
    /// the log. `SingleNode` only records these requests; it does not serve them.
    pub(crate) fetches: Vec<(Index, Index)>,
    pub(crate) diverged: Vec<Divergence>,
    /// The reasons why messages of peers were refused, in order.
    pub(crate) ignored: Vec<&'static str>,
    /// The effects for snapshots, in order.
    pub(crate) snapshots: Vec<Effect>,
    /// The proposal traces that the replica has reported with `Effect::Traced`, in order.
    pub(crate) traces: Vec<LeaderTrace>,
    /// The replica's reactions when a peer refuses this node's start number, in order. `Some(n)`:
    /// use a number above `n` (`Effect::RaiseStartNumber`). `None`: stop the node
    /// (`Effect::Superseded`).
    pub(crate) starts: Vec<Option<u64>>,
}

pub(crate) const ME: NodeId = NodeId::new(1);
pub(crate) const PEER: NodeId = NodeId::new(2);

impl SingleNode {
    pub(crate) fn new(voters: u64, change: impl FnOnce(&mut ReplicaConfig)) -> SingleNode {
        // `max_used_id: 3` marks the node ids up to 3 as assigned. So the replica accepts messages
        // from nodes 2 and 3 even if they are not voters.
        let members = Membership::from_voters((1..=voters).map(NodeId::new));
        SingleNode::of(Stored::bootstrap(Membership { max_used_id: 3, ..members }), change)
    }

    pub(crate) fn of(stored: Stored, change: impl FnOnce(&mut ReplicaConfig)) -> SingleNode {
        SingleNode::with_raft(Raft::new(Config::new(ME), stored), change)
    }

    pub(crate) fn with_raft(raft: Raft, change: impl FnOnce(&mut ReplicaConfig)) -> SingleNode {
        let mut config = ReplicaConfig::new(77, 1);
        config.proposal_timeout_ticks = 1_000;
        config.read_timeout_ticks = 1_000;
        config.forward_retry_ticks = 100;
        change(&mut config);
        SingleNode {
            replica: Replica::new(config, raft)
                .with_command_type::<u64>()
                .with_replies_of::<Tally>(),
            applier: Applier::new(Tally::default(), Level::FIRST, SessionLimits::default()),
            now_us: 0,
            batches: Vec::new(),
            responses: Vec::new(),
            reads: Vec::new(),
            read_ms: 0,
            sent: Vec::new(),
            admin_responses: Vec::new(),
            fetches: Vec::new(),
            diverged: Vec::new(),
            ignored: Vec::new(),
            snapshots: Vec::new(),
            traces: Vec::new(),
            starts: Vec::new(),
        }
    }

    /// Creates the leader of a cluster with one voter. The node has already opened the session that
    /// it uses for proposals without a request id.
    pub(crate) fn leader(change: impl FnOnce(&mut ReplicaConfig)) -> SingleNode {
        let mut driver = SingleNode::new(1, change);
        driver.turn(vec![Input::Campaign]);
        driver.turn(vec![propose(1_000_000, None, 0, false)]);
        while driver.responses.is_empty() {
            assert!(!driver.batches.is_empty(), "the first proposal is on its way to the applier");
            driver.apply();
        }
        assert_eq!(driver.responses.pop().map(|(ticket, _)| ticket), Some(Ticket(1_000_000)));
        driver
    }

    /// The leader of `voters` voters in term 1. Its own session is open.
    pub(crate) fn leader_of(voters: u64, change: impl FnOnce(&mut ReplicaConfig)) -> SingleNode {
        SingleNode::elect(SingleNode::new(voters, change), voters)
    }

    /// As `leader_of`, but the node takes checkpoints.
    pub(crate) fn checkpointing_leader_of(
        voters: u64,
        change: impl FnOnce(&mut ReplicaConfig),
    ) -> SingleNode {
        let stored = Stored::bootstrap(Membership::from_voters((1..=voters).map(NodeId::new)));
        let raft = Raft::new(Config { checkpoints: true, ..Config::new(ME) }, stored);
        SingleNode::elect(SingleNode::with_raft(raft, change), voters)
    }

    fn elect(mut driver: SingleNode, voters: u64) -> SingleNode {
        driver.turn(vec![Input::Campaign]);
        let vote = |peer| {
            raft(
                NodeId::new(peer),
                1,
                Message::VoteResponse { granted: true, wall_ms: 0, steady_ms: 0 },
            )
        };
        driver.turn((2..=voters).map(vote).collect());
        driver.turn(vec![propose(1_000_000, None, 0, false)]);
        while driver.responses.is_empty() {
            driver.acknowledge_all(voters);
            driver.apply();
        }
        driver.responses.clear();
        driver.sent.clear();
        driver
    }

    /// Node 2 reports to this leader that it has applied the whole log.
    pub(crate) fn report_caught_up(&mut self) {
        let mut response = heartbeat_response(0, 0);
        if let Message::HeartbeatResponse { health, .. } = &mut response {
            health.applied = self.replica.raft().last().index;
        }
        self.turn(vec![raft(PEER, 1, response)]);
    }

    /// All other voters acknowledge the log of this leader.
    pub(crate) fn acknowledge_all(&mut self, voters: u64) {
        let matched = self.replica.raft().last().index;
        let ack = |peer| raft(NodeId::new(peer), 1, Message::AppendResponse { matched });
        self.turn((2..=voters).map(ack).collect());
    }

    /// One of three voters, with node 2 as its leader in term 1.
    pub(crate) fn follower(change: impl FnOnce(&mut ReplicaConfig)) -> SingleNode {
        let mut driver = SingleNode::new(3, change);
        driver.turn(vec![raft(PEER, 1, heartbeat(1, 1))]);
        driver.sent.clear();
        driver
    }

    /// Runs a turn, and further turns for finished writes. The applier does nothing.
    pub(crate) fn turn(&mut self, inputs: Vec<Input>) {
        let mut inputs = inputs;
        loop {
            self.now_us += 1_000;
            self.replica
                .begin_turn(Now { monotonic_us: self.now_us, wall_ms: self.now_us / 1_000 });
            inputs.drain(..).for_each(|input| self.replica.step(input));
            for effect in self.replica.drain() {
                match effect {
                    Effect::Send { to, message } => self.sent.push((to, message)),
                    Effect::Persist(write) => {
                        inputs.push(Input::Persisted(write.number));
                        #[expect(clippy::disallowed_methods, reason = "the test plays the disk")]
                        let released = write.barrier.release(Durable::attest(write.number));
                        self.sent.extend(
                            released.into_iter().map(|out| (out.to, PeerMessage::Raft(out))),
                        );
                    }
                    Effect::Apply(batch) => self.batches.push(batch),
                    Effect::Read { ticket, index, time_ms } => {
                        self.reads.push((ticket, Ok(index)));
                        self.read_ms = time_ms;
                    }
                    Effect::RejectRead { ticket, error } => self.reads.push((ticket, Err(error))),
                    Effect::Respond { ticket, response } => self.responses.push((ticket, response)),
                    Effect::Fetch { purpose, from, through, .. } => {
                        assert_eq!(purpose, FetchPurpose::Apply, "no peer needs entries from disk");
                        self.fetches.push((from, through));
                    }
                    Effect::Diverged(divergence) => self.diverged.push(divergence),
                    effect @ (Effect::TakeSnapshot { .. }
                    | Effect::Compact { .. }
                    | Effect::TakeCheckpoint { .. }
                    | Effect::CheckpointFinished { .. }
                    | Effect::ExportSnapshot
                    | Effect::CloseSegment { .. }
                    | Effect::RemoveSnapshot { .. }
                    | Effect::Restore { .. }
                    | Effect::ReadChunk { .. }
                    | Effect::StoreChunk { .. }
                    | Effect::DiscardSnapshot) => self.snapshots.push(effect),
                    Effect::RespondAdmin { ticket, result } => {
                        self.admin_responses.push((ticket, result))
                    }
                    Effect::RaftEvent(RaftEvent::InvalidMessage { reason, .. }) => {
                        self.ignored.push(reason)
                    }
                    Effect::Traced(traced) => self.traces.push(*traced),
                    Effect::RaiseStartNumber { known } => self.starts.push(Some(known)),
                    Effect::Superseded { .. } => self.starts.push(None),
                    Effect::RaftEvent(_) => {}
                }
            }
            if inputs.is_empty() {
                return;
            }
        }
    }

    /// Applies all batches.
    pub(crate) fn apply(&mut self) {
        let mut reports = Vec::new();
        for batch in std::mem::take(&mut self.batches) {
            let applied = self.applier.apply(batch);
            reports.push(applied.report);
            for response in applied.responses {
                self.responses.push((response.ticket, response.finish(self.now_us)));
            }
        }
        self.turn(reports);
    }

    pub(crate) fn tick(&mut self, elapsed: u64) {
        self.turn(vec![Input::Tick { elapsed }]);
    }

    /// Takes the forwarded proposals out of the sent messages.
    pub(crate) fn forwarded(&mut self) -> Vec<(NodeId, Ticket, Bytes)> {
        let mut found = Vec::new();
        for (to, message) in self.sent.drain(..) {
            if let PeerMessage::Forward { proposals } = message {
                found.extend(
                    proposals.into_iter().map(|(ticket, command, _)| (to, ticket, command)),
                );
            }
        }
        found
    }

    pub(crate) fn outcomes(&mut self) -> Vec<(u64, Result<u64, ProposeError>)> {
        let number = |bytes: Bytes| u64::from_le_bytes(bytes[..].try_into().unwrap());
        self.responses
            .drain(..)
            .map(|(ticket, response)| (ticket.0, response.outcome.map(number)))
            .collect()
    }
}

pub(crate) fn propose(
    ticket: u64,
    request_id: Option<RequestId>,
    amount: u64,
    explain: bool,
) -> Input {
    Input::Propose {
        ticket: Ticket(ticket),
        command: envelope(request_id, amount),
        explain,
        timeout_ticks: None,
    }
}

/// The response of a follower to the heartbeat of `round`. `wall_ms` is its wall clock, or 0 if
/// that is unknown.
pub(crate) fn heartbeat_response(round: u64, wall_ms: u64) -> Message {
    Message::HeartbeatResponse {
        round,
        health: PeerHealth::default(),
        wall_ms,
        features: Level::default(),
        promise_us: 0,
        rollback_id: 0,
        mac: 0,
    }
}

pub(crate) fn raft(from: NodeId, term: u64, message: Message) -> Input {
    let envelope = Envelope { from, to: ME, term: Term(term), message };
    Input::Received { from, message: PeerMessage::Raft(envelope) }
}

pub(crate) fn respond(from: NodeId, ticket: Ticket, response: ForwardResponse) -> Input {
    Input::Received {
        from,
        message: PeerMessage::ForwardResponses { responses: vec![(ticket, response)] },
    }
}

pub(crate) fn proposal_response(amount: u64) -> ForwardResponse {
    let outcome = Ok(Bytes::copy_from_slice(&amount.to_le_bytes()));
    ForwardResponse::Proposal(ProposalResponse { outcome, index: Index(7), trace: None })
}

pub(crate) fn key() -> Option<RequestId> {
    Some(RequestId::Key(Bytes::from_static(b"key")))
}

/// Builds a heartbeat that does not ask the follower to support a leader lease.
pub(crate) fn heartbeat(commit: u64, round: u64) -> Message {
    Message::Heartbeat {
        commit: Index(commit),
        round,
        requests_lease: false,
        last_acked: EntryId::ZERO,
        mac: 0,
        rollback: None,
        steady_ms: 0,
    }
}
