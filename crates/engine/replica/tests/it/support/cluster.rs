//! A cluster in memory. It runs the real replicas and appliers over a network that loses, repeats
//! and delays messages, and over slow disks and appliers. The seed determines everything. The
//! checks are in `Clients`, which uses only what callers see.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;

use bytes::Bytes;
use quorate_raft::config::Config;
use quorate_raft::entry::{Entry, HardState, Membership};
use quorate_raft::level::Level;
use quorate_raft::raft::Raft;
use quorate_raft::ready::{Durable, Write};
use quorate_raft::stored::Stored;
use quorate_raft::types::NodeId;
use quorate_replica::apply::Applier;
use quorate_replica::config::ReplicaConfig;
use quorate_replica::effect::{ApplyBatch, Effect, ProposeResult};
use quorate_replica::error::{ProposeError, WasApplied};
use quorate_replica::input::{Input, Now, Ticket};
use quorate_replica::replica::Replica;
use quorate_replica::request::{CommandEnvelope, RequestId};
use quorate_replica::session::SessionLimits;
use quorate_replica::state_machine::{Context, Snapshot, StateMachine};
use quorate_replica::wire;
use quorate_replica::wire::PeerMessage;

use crate::support::rng::Rng;

/// A test state machine that appends each command to a list and replies with the command's
/// position. Each command is a unique number, so the state machine can detect a command that is
/// applied twice, and panics then.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) order: Vec<u64>,
    set: BTreeSet<u64>,
}

impl StateMachine for Ledger {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, _context: &Context, command: u64) -> u64 {
        assert!(self.set.insert(command), "command {command} was applied twice");
        self.order.push(command);
        self.order.len() as u64
    }

    fn snapshot(&self, _level: u16) -> Snapshot {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _source: &mut dyn io::Read) -> io::Result<()> {
        Ok(())
    }
}

/// The faults of a run, and the limits of the nodes.
#[derive(Clone, Debug)]
pub(crate) struct Faults {
    pub(crate) loss_percent: u64,
    pub(crate) repeat_percent: u64,
    pub(crate) max_delay_ms: u64,
    pub(crate) max_disk_ms: u64,
    pub(crate) max_apply_ms: u64,
    /// The chance in each millisecond that a node is isolated, in thousandths. The isolation lasts
    /// up to 400 ms.
    pub(crate) cut_permille: u64,
    /// The chance in each millisecond that a node crashes, in thousandths. It restarts after up to
    /// 300 ms.
    pub(crate) crash_permille: u64,
    pub(crate) limits: SessionLimits,
    pub(crate) proposal_timeout_ticks: u64,
    /// Messages that are always lost.
    pub(crate) lose: fn(&PeerMessage) -> bool,
    /// Uses small limits for batches and queues, so that they are reached.
    pub(crate) small: bool,
}

impl Faults {
    pub(crate) fn none() -> Faults {
        Faults {
            loss_percent: 0,
            repeat_percent: 0,
            max_delay_ms: 1,
            max_disk_ms: 1,
            max_apply_ms: 1,
            cut_permille: 0,
            crash_permille: 0,
            limits: SessionLimits::default(),
            proposal_timeout_ticks: 2_000,
            lose: |_| false,
            small: false,
        }
    }
}

pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) replica: Replica,
    pub(crate) applier: Applier<Ledger>,
    hard_state: HardState,
    log: Vec<Entry>,
    /// Writes that are not durable yet, each with the time at which it becomes durable.
    writes: VecDeque<(u64, Write)>,
    /// The queued jobs of the applier, each with the simulated time at which it finishes.
    applies: VecDeque<(u64, Work)>,
    pub(crate) inputs: Vec<Input>,
    /// The simulated time at which the crashed node will restart. `None` while the node is running.
    down_until: Option<u64>,
}

enum Work {
    Apply(ApplyBatch),
    Read(Ticket),
}

/// What callers know: their calls and the responses.
#[derive(Default)]
pub(crate) struct Clients {
    next_ticket: u64,
    next_command: u64,
    open: BTreeMap<Ticket, Call>,
    /// The highest position in the list of applied commands (`Ledger`) that any caller has seen in
    /// a response.
    highest_seen: u64,
    /// For each completed command: its reply, which is its position in the list of applied commands
    /// (`Ledger`).
    places: BTreeMap<u64, u64>,
    /// Commands that must never be applied, because their callers were told that they were not
    /// accepted.
    never: BTreeSet<u64>,
    /// Commands with a key and an unknown outcome. They are proposed again.
    again: Vec<u64>,
    pub(crate) counts: BTreeMap<&'static str, u64>,
}

#[derive(Debug)]
struct Call {
    node: NodeId,
    /// The highest position in the list of applied commands (`Ledger`) that any caller had seen
    /// when this call began.
    floor: u64,
    what: CallKind,
}

#[derive(Copy, Clone, Debug)]
enum CallKind {
    Add { command: u64, keyed: bool },
    Read,
}

pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) clients: Clients,
    pub(crate) rng: Rng,
    pub(crate) faults: Faults,
    pub(crate) now_ms: u64,
    /// Messages that were sent and have not arrived: time, number, sender, receiver, frame.
    network: BTreeMap<(u64, u64), (NodeId, NodeId, u8, Bytes)>,
    sent: u64,
    /// The isolated node, and the end of its isolation.
    pub(crate) cut: Option<(NodeId, u64)>,
    membership: Membership,
}

impl Cluster {
    pub(crate) fn new(seed: u64, faults: Faults) -> Cluster {
        let membership =
            Membership { voters: (1..=3).map(NodeId::new).collect(), ..Membership::default() };
        let mut cluster = Cluster {
            nodes: Vec::new(),
            clients: Clients::default(),
            rng: Rng::new(seed),
            faults,
            now_ms: 0,
            network: BTreeMap::new(),
            sent: 0,
            cut: None,
            membership,
        };
        for id in 1..=3 {
            let log = vec![Entry::bootstrap(cluster.membership.clone())];
            let node = cluster.start(NodeId::new(id), HardState::default(), log);
            cluster.nodes.push(node);
        }
        cluster
    }

    /// Starts a node from its disk.
    fn start(&mut self, id: NodeId, hard_state: HardState, log: Vec<Entry>) -> Node {
        let seed = self.rng.below(u64::MAX);
        let mut config = Config::new(id);
        config.seed = seed;
        config.election_timeout_ticks = 100;
        config.heartbeat_ticks = 20;
        let session =
            u128::from(self.rng.below(u64::MAX)) << 64 | u128::from(self.rng.below(u64::MAX));
        let mut replica = ReplicaConfig::new(session, seed);
        replica.proposal_timeout_ticks = self.faults.proposal_timeout_ticks;
        replica.read_timeout_ticks = self.faults.proposal_timeout_ticks;
        replica.forward_retry_ticks = 150;
        replica.retry_delay_ticks = 10;
        if self.faults.small {
            config.max_uncommitted_bytes = 1_000;
            config.max_append_bytes = 300;
            config.max_inflight_appends = 2;
            config.max_window_bytes = 2_000;
            replica.max_pending_len = 20;
            replica.max_forward_bytes = 100;
            replica.max_forwarded_len = 10;
            replica.max_reads_len = 10;
            replica.max_apply_batch_bytes = 300;
            replica.max_apply_batch_len = 3;
            replica.max_apply_inflight = 2;
            replica.max_apply_lag_len = 30;
        }
        let stored = Stored::from_entries(hard_state, log.clone());
        Node {
            id,
            replica: Replica::new(replica, Raft::new(config, stored)),
            applier: Applier::new(Ledger::default(), Level::FIRST, self.faults.limits.clone()),
            hard_state,
            log,
            writes: VecDeque::new(),
            applies: VecDeque::new(),
            inputs: Vec::new(),
            down_until: None,
        }
    }

    /// The position of the leader in `nodes`.
    pub(crate) fn leader_at(&self) -> usize {
        let leads = |node: &Node| {
            node.down_until.is_none() && node.replica.raft().leader() == Some(node.id)
        };
        self.nodes.iter().position(leads).expect("a leader has been elected")
    }

    /// Simulates `ms` milliseconds. In each millisecond, a new proposal is sent with a probability
    /// of `load_percent` percent. A read is half as likely as a new proposal.
    pub(crate) fn run(&mut self, ms: u64, load_percent: u64) {
        for _ in 0..ms {
            self.now_ms += 1;
            self.break_things();
            self.ask_things(load_percent);
            self.deliver();
            for at in 0..self.nodes.len() {
                self.turn(at);
            }
        }
    }

    /// Runs without faults and load until all calls have completed and all nodes have applied the
    /// same entries.
    pub(crate) fn settle(&mut self) {
        self.faults = Faults {
            limits: self.faults.limits.clone(),
            small: self.faults.small,
            ..Faults::none()
        };
        self.cut = None;
        for node in &mut self.nodes {
            node.down_until = node.down_until.map(|_| self.now_ms);
        }
        self.run(3_500, 0);
        // A last command at each node shows that all nodes work.
        let before = self.clients.counted("proposals succeeded");
        for at in 0..3 {
            self.clients.propose(&mut self.nodes[at], false);
        }
        self.run(600, 0);
        if self.faults.limits == SessionLimits::default() {
            assert_eq!(self.clients.counted("proposals succeeded"), before + 3, "all nodes serve");
        }
        assert!(self.clients.open.is_empty(), "each call has completed: {:?}", self.clients.open);
        let first = &self.nodes[0].applier;
        for node in &self.nodes[1..] {
            assert_eq!(first.state(), node.applier.state(), "all nodes have applied the same");
            assert_eq!(first.applied(), node.applier.applied());
            assert_eq!(first.state_hash(), node.applier.state_hash());
            assert_eq!(first.sessions(), node.applier.sessions());
        }
        let order = &first.state().order;
        for (command, place) in &self.clients.places {
            assert_eq!(
                order[usize::try_from(*place).unwrap() - 1],
                *command,
                "replies match the final state"
            );
        }
        assert!(
            order.iter().all(|command| !self.clients.never.contains(command)),
            "a command reported as not applied is never applied"
        );
    }

    fn break_things(&mut self) {
        if self.cut.is_some_and(|(_, until)| until <= self.now_ms) {
            self.cut = None;
        }
        if self.cut.is_none() && self.rng.below(1_000) < self.faults.cut_permille {
            let node = NodeId::new(1 + self.rng.below(3));
            self.cut = Some((node, self.now_ms + self.rng.below(400)));
        }
        if self.rng.below(1_000) < self.faults.crash_permille {
            let at = usize::try_from(self.rng.below(3)).unwrap();
            let down_ms = self.rng.below(300);
            self.crash(at, down_ms);
        }
        for at in 0..self.nodes.len() {
            if self.nodes[at].down_until.is_some_and(|until| until <= self.now_ms) {
                let id = self.nodes[at].id;
                let hard_state = self.nodes[at].hard_state;
                let log = std::mem::take(&mut self.nodes[at].log);
                self.nodes[at] = self.start(id, hard_state, log);
            }
        }
    }

    /// A node crashes. Writes that are not durable are lost, and its callers get no response.
    pub(crate) fn crash(&mut self, at: usize, down_ms: u64) {
        let node = &mut self.nodes[at];
        if node.down_until.is_none() {
            node.down_until = Some(self.now_ms + down_ms);
            node.writes.clear();
            node.applies.clear();
            node.inputs.clear();
            self.clients.on_crash(node.id);
        }
    }

    fn ask_things(&mut self, load_percent: u64) {
        let at = usize::try_from(self.rng.below(3)).unwrap();
        if self.nodes[at].down_until.is_some() {
            return;
        }
        if self.rng.percent(load_percent) {
            let keyed = self.rng.percent(30);
            self.clients.propose(&mut self.nodes[at], keyed);
        }
        if self.rng.percent(load_percent / 2) {
            self.clients.read(&mut self.nodes[at]);
        }
        if self.rng.percent(load_percent) {
            self.clients.propose_again(&mut self.nodes[at]);
        }
    }

    fn send(&mut self, from: NodeId, to: NodeId, message: &PeerMessage) {
        let (kind, body) = wire::encode(message);
        let copies = if (self.faults.lose)(message) || self.rng.percent(self.faults.loss_percent) {
            0
        } else {
            1 + u64::from(self.rng.percent(self.faults.repeat_percent))
        };
        for copy in 0..copies {
            // A repeated message may arrive very late, even after a restart or a change of the
            // leadership.
            let late = if copy == 0 { 1 } else { 100 };
            let at = self.now_ms + 1 + self.rng.below(self.faults.max_delay_ms * late);
            self.sent += 1;
            self.network.insert((at, self.sent), (from, to, kind, body.clone()));
        }
    }

    fn deliver(&mut self) {
        while let Some(entry) = self.network.first_entry()
            && entry.key().0 <= self.now_ms
        {
            let (from, to, kind, body) = entry.remove();
            let cut = self.cut.is_some_and(|(node, _)| node == from || node == to);
            let node = &mut self.nodes[usize::try_from(to.get()).unwrap() - 1];
            if !cut && node.down_until.is_none() {
                let message = wire::decode(kind, body).unwrap();
                node.inputs.push(Input::Received { from, message });
            }
        }
    }

    /// Runs one turn of node `at`: completes its due writes and batches, feeds it a tick and its
    /// queued inputs, and carries out the effects.
    fn turn(&mut self, at: usize) {
        let now_ms = self.now_ms;
        if self.nodes[at].down_until.is_some() {
            return;
        }
        self.sync(at);
        self.work(at);
        let node = &mut self.nodes[at];
        node.replica.begin_turn(Now { monotonic_us: now_ms * 1_000, wall_ms: 1_000_000 + now_ms });
        node.replica.step(Input::Tick { elapsed: 1 });
        for input in std::mem::take(&mut node.inputs) {
            node.replica.step(input);
        }
        let effects = node.replica.drain();
        let status = node.replica.status();
        assert!(node.replica.next_deadline_ticks() >= 1);
        if self.faults.small {
            assert!(status.apply_inflight <= 2, "batches at the applier are bounded");
            assert!(
                status.pending_len <= 21,
                "local proposals are bounded, with the opening of the own session"
            );
            assert!(
                status.forwarded_len <= 10 && status.reads_len <= 10,
                "pending forwards and reads are bounded"
            );
        }
        for effect in effects {
            self.carry_out(at, effect);
        }
    }

    fn sync(&mut self, at: usize) {
        let now_ms = self.now_ms;
        while self.nodes[at].writes.front().is_some_and(|(done, _)| *done <= now_ms) {
            let node = &mut self.nodes[at];
            let (_, write) = node.writes.pop_front().unwrap();
            node.hard_state = write.hard_state.unwrap_or(node.hard_state);
            if let Some(first) = write.entries.first() {
                node.log.truncate(usize::try_from(first.id.index.0).unwrap() - 1);
            }
            node.log.extend(write.entries);
            node.inputs.push(Input::Persisted(write.number));
            let from = node.id;
            #[expect(clippy::disallowed_methods, reason = "the test plays the disk")]
            for envelope in write.barrier.release(Durable::attest(write.number)) {
                self.send(from, envelope.to, &PeerMessage::Raft(envelope));
            }
        }
    }

    fn work(&mut self, at: usize) {
        let now_ms = self.now_ms;
        let node = &mut self.nodes[at];
        while node.applies.front().is_some_and(|(done, _)| *done <= now_ms) {
            match node.applies.pop_front().unwrap().1 {
                Work::Apply(batch) => {
                    let applied = node.applier.apply(batch);
                    for response in applied.responses {
                        let ticket = response.ticket;
                        self.clients.on_response(ticket, response.finish(now_ms * 1_000).outcome);
                    }
                    node.inputs.push(applied.report);
                }
                Work::Read(ticket) => {
                    self.clients.on_read(ticket, node.applier.state().order.len() as u64)
                }
            }
        }
    }

    fn carry_out(&mut self, at: usize, effect: Effect) {
        let now_ms = self.now_ms;
        let node = &mut self.nodes[at];
        match effect {
            Effect::Send { to, message } => {
                let from = node.id;
                self.send(from, to, &message);
            }
            Effect::Persist(write) => {
                let done = now_ms + 1 + self.rng.below(self.faults.max_disk_ms);
                node.writes.push_back((done, write));
            }
            Effect::Apply(batch) => {
                let done = now_ms + self.rng.below(self.faults.max_apply_ms + 1);
                node.applies.push_back((done, Work::Apply(batch)));
            }
            Effect::Read { ticket, .. } => node.applies.push_back((now_ms, Work::Read(ticket))),
            Effect::Fetch { purpose, from, through, max_bytes } => {
                let first = usize::try_from(from.0).unwrap() - 1;
                let last = usize::try_from(through.0).unwrap().min(node.log.len());
                let mut bytes = 0;
                let fits = |entry: &&Entry| {
                    let first = bytes == 0;
                    bytes += entry.encoded_len();
                    first || bytes <= max_bytes
                };
                let entries: Vec<Entry> =
                    node.log[first..last].iter().take_while(fits).cloned().collect();
                self.clients.count("entries read back");
                node.inputs.push(Input::Fetched { purpose, entries });
            }
            Effect::Respond { ticket, response } => {
                self.clients.on_response(ticket, response.outcome)
            }
            Effect::RejectRead { ticket, .. } => self.clients.on_read_refused(ticket),
            Effect::Diverged(divergence) => {
                panic!("all state machines do the same: {divergence:?}")
            }
            Effect::TakeSnapshot { .. }
            | Effect::Compact { .. }
            | Effect::TakeCheckpoint { .. }
            | Effect::CheckpointFinished { .. }
            | Effect::ExportSnapshot
            | Effect::CloseSegment { .. }
            | Effect::RemoveSnapshot { .. }
            | Effect::Restore { .. }
            | Effect::ReadChunk { .. }
            | Effect::StoreChunk { .. }
            | Effect::DiscardSnapshot => unreachable!("so few bytes make no snapshot due"),
            Effect::RespondAdmin { .. }
            | Effect::RaiseStartNumber { .. }
            | Effect::Superseded { .. }
            | Effect::Traced(_)
            | Effect::RaftEvent(_) => {}
        }
    }
}

impl Clients {
    pub(crate) fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    pub(crate) fn counted(&self, what: &'static str) -> u64 {
        self.counts.get(what).copied().unwrap_or(0)
    }

    fn ask(&mut self, node: &mut Node, what: CallKind) -> Ticket {
        self.next_ticket += 1;
        let ticket = Ticket(self.next_ticket);
        self.open.insert(ticket, Call { node: node.id, floor: self.highest_seen, what });
        ticket
    }

    pub(crate) fn propose(&mut self, node: &mut Node, keyed: bool) {
        self.next_command += 1;
        self.propose_command(node, self.next_command, keyed);
    }

    fn propose_again(&mut self, node: &mut Node) {
        if let Some(command) = self.again.pop() {
            self.count("asked again");
            self.propose_command(node, command, true);
        }
    }

    fn propose_command(&mut self, node: &mut Node, number: u64, keyed: bool) {
        let ticket = self.ask(node, CallKind::Add { command: number, keyed });
        let key = || RequestId::Key(Bytes::copy_from_slice(&number.to_le_bytes()));
        let command = CommandEnvelope {
            request_id: keyed.then(key),
            body: Bytes::copy_from_slice(&number.to_le_bytes()),
            ..CommandEnvelope::default()
        };
        node.inputs.push(Input::Propose {
            ticket,
            command,
            explain: number.is_multiple_of(7),
            timeout_ticks: None,
        });
    }

    pub(crate) fn read(&mut self, node: &mut Node) {
        let ticket = self.ask(node, CallKind::Read);
        node.inputs.push(Input::Read { ticket });
    }

    fn on_crash(&mut self, node: NodeId) {
        let gone: Vec<Ticket> = self
            .open
            .iter()
            .filter(|(_, asked)| asked.node == node)
            .map(|(ticket, _)| *ticket)
            .collect();
        for ticket in gone {
            if let Some(Call { what: CallKind::Add { command, keyed: true }, .. }) =
                self.open.remove(&ticket)
            {
                self.again.push(command);
            }
        }
    }

    /// Checks the response to a proposal. The reply is the command's position in the list of
    /// applied commands. The rules:
    /// - Each call completes only once.
    /// - A retry gets the same position again.
    /// - For a command without a request key, the position is higher than any position returned
    ///   before the call began.
    fn on_response(&mut self, ticket: Ticket, outcome: ProposeResult) {
        let asked = self.open.remove(&ticket).expect("each call completes once");
        let CallKind::Add { command, keyed } = asked.what else {
            panic!("a read does not get a proposal's response")
        };
        let error = match outcome {
            Ok(reply) => {
                let place = u64::from_le_bytes(reply[..].try_into().unwrap());
                let before = self.places.insert(command, place);
                match before {
                    None if !keyed => {
                        assert!(
                            place > asked.floor,
                            "a proposal comes after every reply seen before it"
                        )
                    }
                    None => {}
                    Some(before) => assert_eq!(place, before, "the first response stays"),
                }
                self.highest_seen = self.highest_seen.max(place);
                return self.count("proposals succeeded");
            }
            Err(error) => error,
        };
        let unknown = error.applied() == WasApplied::Unknown;
        match error {
            ProposeError::NoLeader { .. } => self.count("no leader"),
            ProposeError::Overloaded => self.count("overloaded"),
            ProposeError::DiskFull => self.count("disk full"),
            ProposeError::Removed => self.count("removed"),
            ProposeError::TimedOut => self.count("timed out"),
            ProposeError::RequestIdExpired => self.count("request id expired"),
            ProposeError::SessionUnknown => self.count("session unknown"),
            _ => panic!("{error}"),
        }
        match (unknown, keyed) {
            // If the command has a request key, always retry it. Even if this attempt was refused,
            // an earlier attempt may have been applied.
            (_, true) => self.again.push(command),
            (false, false) => assert!(self.never.insert(command)),
            (true, false) => {}
        }
    }

    /// Checks a served read: it must see every command that completed before the read began.
    fn on_read(&mut self, ticket: Ticket, place: u64) {
        let asked = self.open.remove(&ticket).expect("each call completes once");
        assert!(matches!(asked.what, CallKind::Read));
        assert!(
            place >= asked.floor,
            "a read of place {place} missed an earlier reply: {}",
            asked.floor
        );
        self.highest_seen = self.highest_seen.max(place);
        self.count("reads served");
    }

    fn on_read_refused(&mut self, ticket: Ticket) {
        let asked = self.open.remove(&ticket).expect("each call completes once");
        assert!(matches!(asked.what, CallKind::Read));
        self.count("reads refused");
    }
}
