//! A small test cluster: a few `Raft` instances that exchange messages under the control of a test.
//! Tests use it to check the rules of the Raft thesis. Every message is encoded and decoded, the
//! invariants are checked after every step, and only durable data survives a crash. Random failures
//! are tested by the simulator, not here.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::{Bytes, BytesMut};
use quorate_raft::config::Config;
use quorate_raft::entry::{Entry, HardState, Membership, Payload};
use quorate_raft::invariants;
use quorate_raft::level::Level;
use quorate_raft::message::{Envelope, Message, PeerHealth};
use quorate_raft::quorum;
use quorate_raft::raft::Raft;
use quorate_raft::ready::{
    AdminOutcome, Durable, Fetch, FetchKind, Input, RaftEvent, Ready, Refusal, Write,
};
use quorate_raft::snapshot::SnapshotMeta;
use quorate_raft::status::Role;
use quorate_raft::stored::Stored;
use quorate_raft::types::{EntryId, Index, NodeId, Term};

/// Shorthand for node ids.
pub(crate) fn id(number: u64) -> NodeId {
    NodeId::new(number)
}

/// The response of a follower to the heartbeat of `round`, when its wall clock shows `wall_ms` (0:
/// unknown).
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

/// A heartbeat with the given commit index and round. The heartbeat does not claim that the
/// follower has acknowledged any entry.
pub(crate) fn heartbeat(commit: u64, round: u64) -> Message {
    let commit = Index(commit);
    let last_acked = EntryId::ZERO;
    Message::Heartbeat {
        commit,
        round,
        requests_lease: false,
        last_acked,
        mac: 0,
        rollback: None,
        steady_ms: 0,
    }
}

/// A snapshot of a cluster of three voters that ends with `last`.
pub(crate) fn snapshot_of_three(last: EntryId) -> SnapshotMeta {
    SnapshotMeta {
        last,
        term: last.term,
        timestamp_ms: 0,
        uptime_ms: 0,
        epoch: 0,
        membership_index: Index(1),
        membership: Membership::from_voters([1, 2, 3].map(id)).into(),
        level: Level { engine: 1, machine: 1 },
    }
}

/// The contents of a node's disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    pub(crate) hard_state: HardState,
    /// All written entries, damaged or not.
    pub(crate) entries: Vec<Entry>,
    /// The indices of damaged entries, of which only the id can be read.
    pub(crate) damaged: BTreeSet<u64>,
}

impl Disk {
    pub(crate) fn write(&mut self, write: &Write) {
        if let Some(hard_state) = write.hard_state {
            self.hard_state = hard_state;
        }
        for entry in &write.repaired {
            let lost = &self.entries[position(entry.id.index)];
            assert_eq!(lost, entry, "a repaired entry equals the original entry");
            assert!(self.damaged.remove(&entry.id.index.0), "only what is damaged is repaired");
        }
        if let Some(first) = write.entries.first() {
            let keep = position(first.id.index);
            assert!(keep <= self.entries.len(), "a write leaves no gap");
            self.entries.truncate(keep);
            self.damaged.retain(|index| *index < first.id.index.0);
            self.entries.extend(write.entries.iter().cloned());
        }
    }

    /// The state that a starting node recovers from this disk.
    fn stored(&self) -> Stored {
        let mut stored = Stored::from_entries(self.hard_state, self.entries.clone());
        let is_damaged = |index: Index| self.damaged.contains(&index.0);
        stored.memberships.retain(|(index, _)| !is_damaged(*index));
        stored.damaged =
            self.entries.iter().map(|entry| entry.id).filter(|id| is_damaged(id.index)).collect();
        if let Some(last) = stored.damaged.last() {
            stored.tail.retain(|entry| entry.id.index > last.index);
        }
        stored
    }

    fn holds(&self, entry: EntryId) -> bool {
        entry == EntryId::ZERO
            || self.entries.get(position(entry.index)).is_some_and(|own| own.id == entry)
    }
}

/// Converts a log index (counted from 1) to a `Vec` index (counted from 0).
fn position(index: Index) -> usize {
    usize::try_from(index.0 - 1).expect("test logs are short")
}

/// One node: its core, its disk, and its outputs.
pub(crate) struct Node {
    pub(crate) raft: Raft,
    pub(crate) config: Config,
    pub(crate) disk: Disk,
    /// The contents that the disk will have once all pending writes are complete.
    pub(crate) written: Disk,
    /// The disk writes that the node has requested and that are not complete yet.
    pub(crate) writes: VecDeque<Write>,
    /// The node's pending requests to read entries from its disk.
    pub(crate) fetches: VecDeque<Fetch>,
    /// The highest index that the node may apply.
    pub(crate) apply_through: Index,
    pub(crate) up: bool,
    pub(crate) accepted: Vec<(u64, EntryId)>,
    pub(crate) refused: Vec<(u64, Refusal)>,
    pub(crate) reads: Vec<(u64, Index)>,
    pub(crate) leased: Vec<(u64, Index)>,
    pub(crate) ended: Vec<(u64, AdminOutcome)>,
    pub(crate) events: Vec<RaftEvent>,
}

/// A test cluster: the nodes, the network between them, and the history for the safety checks.
pub(crate) struct Cluster {
    pub(crate) nodes: BTreeMap<NodeId, Node>,
    /// Messages in progress, oldest first.
    pub(crate) network: VecDeque<Envelope>,
    /// Nodes whose writes are carried out only by [`Cluster::persist`].
    pub(crate) slow_disks: BTreeSet<NodeId>,
    /// Nodes that do not apply entries or read entries from disk automatically. The test must call
    /// `Cluster::apply` and `Cluster::serve_fetches` for them.
    pub(crate) slow_appliers: BTreeSet<NodeId>,
    /// How many requests to read entries from disk were served.
    pub(crate) fetches_served: usize,
    /// Directed links that lose all messages.
    pub(crate) cuts: BTreeSet<(NodeId, NodeId)>,
    /// The leader of each term, over the whole history.
    leaders: BTreeMap<Term, NodeId>,
    /// The entry that was applied at each index, by any node at any time.
    pub(crate) applied: BTreeMap<Index, Entry>,
    /// The vote of each node in each term, as seen in the messages that it sent.
    votes: BTreeMap<(NodeId, Term), NodeId>,
    /// The last ticket that [`Cluster::next_ticket`] gave.
    tickets: u64,
    /// For each waiting read: the highest commit index of all nodes when the read arrived.
    read_floors: BTreeMap<u64, Index>,
}

/// A configuration with short timeouts. Voters send no missing entries to candidates
/// (`vote_catch_up`), so tests see the voting rules of plain Raft.
pub(crate) fn small_config(node: u64) -> Config {
    Config {
        seed: node,
        election_timeout_ticks: 10,
        heartbeat_ticks: 2,
        vote_catch_up: false,
        ..Config::new(id(node))
    }
}

impl Cluster {
    /// A cluster of `count` voters that all start with the same bootstrap entry.
    pub(crate) fn new(count: u64) -> Cluster {
        let membership = Membership::from_voters((1..=count).map(id));
        let bootstrap = vec![Entry::bootstrap(membership)];
        Cluster::from_logs(
            (1..=count).map(|node| (small_config(node), HardState::default(), bootstrap.clone())),
        )
    }

    /// A cluster of nodes with these settings and disks.
    pub(crate) fn from_logs(
        nodes: impl IntoIterator<Item = (Config, HardState, Vec<Entry>)>,
    ) -> Cluster {
        let node = |(config, hard_state, entries): (Config, HardState, Vec<Entry>)| {
            let disk = Disk { hard_state, entries, damaged: BTreeSet::new() };
            let raft = Raft::new(config.clone(), disk.stored());
            let node = Node {
                raft,
                config,
                written: disk.clone(),
                disk,
                writes: VecDeque::new(),
                fetches: VecDeque::new(),
                apply_through: Index(0),
                up: true,
                accepted: Vec::new(),
                refused: Vec::new(),
                reads: Vec::new(),
                leased: Vec::new(),
                ended: Vec::new(),
                events: Vec::new(),
            };
            (node.config.node, node)
        };
        Cluster {
            nodes: nodes.into_iter().map(node).collect(),
            network: VecDeque::new(),
            slow_disks: BTreeSet::new(),
            slow_appliers: BTreeSet::new(),
            fetches_served: 0,
            cuts: BTreeSet::new(),
            leaders: BTreeMap::new(),
            applied: BTreeMap::new(),
            votes: BTreeMap::new(),
            tickets: 1_000,
            read_floors: BTreeMap::new(),
        }
    }

    /// Starts a node that is not a member yet. Its log is empty, and it knows no other node.
    pub(crate) fn join(&mut self, number: u64) {
        let joined = Cluster::from_logs([(small_config(number), HardState::default(), Vec::new())]);
        self.nodes.extend(joined.nodes);
    }

    /// Builds a cluster with the given logs. The log of node n has the bootstrap entry, and then
    /// one entry for each term in `logs[n - 1]`. Entries with the same index and term are identical
    /// on all nodes. The current term of each node is the term of its last entry.
    pub(crate) fn from_terms(logs: &[&[u64]]) -> Cluster {
        let members = 1..=logs.len() as u64;
        let bootstrap = Entry::bootstrap(Membership::from_voters(members.clone().map(id)));
        Cluster::from_logs(members.zip(logs).map(|(node, terms)| {
            let entry = |(position, term): (usize, &u64)| Entry {
                id: EntryId::new(*term, position as u64 + 2),
                timestamp_ms: 0,
                uptime_ms: 0,
                payload: Payload::Command(Bytes::from(vec![
                    b'x';
                    usize::try_from(*term).expect("small")
                ])),
            };
            let entries = std::iter::once(bootstrap.clone())
                .chain(terms.iter().enumerate().map(entry))
                .collect();
            let term = Term(terms.last().copied().unwrap_or(0));
            (small_config(node), HardState { term, vote: None, rolled_back: false }, entries)
        }))
    }

    /// Turns on `Config::vote_catch_up` at all nodes, and restarts them.
    pub(crate) fn with_vote_catch_up(mut self) -> Cluster {
        for number in self.numbers() {
            self.nodes.get_mut(&id(number)).expect("the node exists").config.vote_catch_up = true;
            self.crash(number);
            self.restart(number);
        }
        self
    }

    /// Discards all messages on the network, delivers `message`, and returns the messages that the
    /// receiver sends in response. Responses that wait for a slow disk are not included.
    pub(crate) fn ask(&mut self, from: u64, to: u64, term: u64, message: Message) -> Vec<Envelope> {
        self.network.clear();
        self.deliver(Envelope { from: id(from), to: id(to), term: Term(term), message });
        self.sent()
    }

    /// Removes all undelivered messages from the test network and returns them.
    pub(crate) fn sent(&mut self) -> Vec<Envelope> {
        self.network.drain(..).collect()
    }

    /// Gives a node one input and carries out the resulting actions.
    pub(crate) fn step(&mut self, number: u64, input: Input) {
        self.turn(number, vec![input]);
    }

    /// Gives a node several inputs in one turn.
    pub(crate) fn turn(&mut self, number: u64, inputs: Vec<Input>) {
        let node = self.nodes.get_mut(&id(number)).expect("the node exists");
        if !node.up {
            return;
        }
        for input in inputs {
            if let Input::ReadIndex { ticket } = input {
                let committed = self.nodes.values().map(|node| node.raft.commit_index()).max();
                self.read_floors.insert(ticket, committed.expect("there are nodes"));
            }
            let node = self.nodes.get_mut(&id(number)).expect("the node exists");
            let before = node.raft.clone();
            node.raft.step(input);
            invariants::check(&node.raft);
            invariants::check_step(&before, &node.raft);
            self.check_commit(number, before.commit_index());
        }
        let node = self.nodes.get_mut(&id(number)).expect("the node exists");
        let before = node.raft.clone();
        let ready = node.raft.ready();
        invariants::check(&node.raft);
        invariants::check_step(&before, &node.raft);
        self.handle_ready(number, ready);
    }

    fn handle_ready(&mut self, number: u64, ready: Ready) {
        let node = self.nodes.get_mut(&id(number)).expect("the node exists");
        if let Some(write) = &ready.write {
            node.written.write(write);
        }
        for event in &ready.events {
            if let RaftEvent::BecameLeader(term) = event {
                let first = *self.leaders.entry(*term).or_insert(id(number));
                assert_eq!(first, id(number), "election safety: a term has one leader");
                for (index, entry) in &self.applied {
                    let own = node.written.entries.get(position(*index));
                    assert_eq!(
                        own,
                        Some(entry),
                        "leader completeness: {} leads {term} without it",
                        id(number)
                    );
                }
            }
        }
        for (ticket, index) in ready.reads.iter().chain(&ready.lease_reads) {
            let floor = self.read_floors.remove(ticket).expect("a read is served once");
            assert!(
                *index >= floor,
                "a read sees all that was committed before it came in: {index} < {floor}"
            );
        }
        node.accepted.extend(ready.accepted);
        node.refused.extend(ready.refused);
        node.reads.extend(ready.reads);
        node.leased.extend(ready.lease_reads);
        node.ended.extend(ready.admin_outcomes);
        node.events.extend(ready.events);
        node.writes.extend(ready.write);
        node.fetches.extend(ready.fetches);
        node.apply_through = ready.apply_through;
        self.put_on_network(ready.messages);
        if !self.slow_appliers.contains(&id(number)) {
            self.apply(number);
            self.serve_fetches(number);
        }
        if !self.slow_disks.contains(&id(number)) {
            self.persist(number, usize::MAX);
        }
    }

    /// Checks that a leader commits only entries that are on the disks of a quorum.
    fn check_commit(&self, number: u64, before: Index) {
        let raft = self.raft(number);
        if raft.role() != Role::Leader || raft.commit_index() == before {
            return;
        }
        let entry = self
            .node(number)
            .written
            .entries
            .get(position(raft.commit_index()))
            .expect("it was handed out")
            .id;
        let holds = |node| self.nodes.get(&node).is_some_and(|node| node.disk.holds(entry));
        let membership = raft.membership();
        assert!(
            quorum::has_quorum(&membership, holds),
            "{entry} is committed without a quorum of {membership:?}"
        );
    }

    /// Puts messages on the network. Checks that no node votes twice in a term.
    fn put_on_network(&mut self, messages: Vec<Envelope>) {
        for envelope in messages {
            let vote = if matches!(envelope.message, Message::VoteResponse { granted: true, .. }) {
                Some(envelope.to)
            } else if matches!(envelope.message, Message::VoteRequest { .. }) {
                Some(envelope.from)
            } else {
                None
            };
            if let Some(voted_for) = vote {
                let first = *self.votes.entry((envelope.from, envelope.term)).or_insert(voted_for);
                assert_eq!(first, voted_for, "a node votes once in a term, also over a crash");
            }
            self.network.push_back(through_codec(&envelope));
        }
    }

    /// Applies committed entries at a node. Checks that all nodes apply the same entry at an index.
    pub(crate) fn apply(&mut self, number: u64) {
        let node = self.nodes.get_mut(&id(number)).expect("the node exists");
        let from = node.raft.status().applied.next();
        for index in from.0..=node.apply_through.0 {
            assert!(!node.disk.damaged.contains(&index), "no damaged entry is applied");
            let entry = &node.disk.entries[position(Index(index))];
            let first = self.applied.entry(entry.id.index).or_insert_with(|| entry.clone());
            assert_eq!(first, entry, "state machine safety: one entry for each index, ever");
        }
        if node.apply_through >= from {
            node.raft.step(Input::Applied(node.apply_through));
        }
    }

    /// Serves a node's requests to read entries back from its disk. The byte limit decides how
    /// many entries are returned.
    pub(crate) fn serve_fetches(&mut self, number: u64) {
        while let Some(fetch) =
            self.nodes.get_mut(&id(number)).expect("the node exists").fetches.pop_front()
        {
            let entries =
                &self.node(number).disk.entries[position(fetch.from)..=position(fetch.through)];
            let count = (fetch.max_bytes / 100).clamp(1, entries.len());
            let entries = entries[..count].to_vec();
            let damaged = &self.node(number).disk.damaged;
            assert!(
                entries.iter().all(|entry| !damaged.contains(&entry.id.index.0)),
                "no damaged entry is served"
            );
            self.fetches_served += 1;
            let peer = fetch.peer;
            self.step(
                number,
                match fetch.purpose {
                    FetchKind::Append => Input::Fetched { peer, entries },
                    FetchKind::Repair => Input::FetchedForRepair { peer, entries },
                },
            );
        }
    }

    /// Carries out up to `count` of the waiting writes of a node, and reports them to the node.
    pub(crate) fn persist(&mut self, number: u64, count: usize) {
        let node = self.nodes.get_mut(&id(number)).expect("the node exists");
        let mut last = None;
        let mut released = Vec::new();
        for _ in 0..count {
            let Some(write) = node.writes.pop_front() else { break };
            node.disk.write(&write);
            let number = write.number;
            released.extend(write.barrier.release(Durable::attest(number)));
            last = Some(number);
        }
        self.put_on_network(released);
        if let Some(last) = last {
            self.step(number, Input::Persisted(last));
        }
    }

    /// Returns an unused ticket number for a request.
    pub(crate) fn next_ticket(&mut self) -> u64 {
        self.tickets += 1;
        self.tickets
    }

    /// Delivers the oldest message. Returns whether there was one.
    pub(crate) fn deliver_one(&mut self) -> bool {
        let Some(envelope) = self.network.pop_front() else { return false };
        self.deliver(envelope);
        true
    }

    /// Delivers this message, unless its link is cut.
    pub(crate) fn deliver(&mut self, envelope: Envelope) {
        if !self.cuts.contains(&(envelope.from, envelope.to))
            && self.nodes.contains_key(&envelope.to)
        {
            self.step(envelope.to.get(), Input::Received(envelope));
        }
    }

    /// Delivers messages until none is left.
    pub(crate) fn settle(&mut self) {
        let mut budget = 1_000_000;
        while self.deliver_one() {
            budget -= 1;
            assert!(budget > 0, "the cluster does not come to rest");
        }
    }

    /// Lets `count` ticks pass at every node, and delivers all messages after each.
    pub(crate) fn tick(&mut self, count: u64) {
        for _ in 0..count {
            for number in self.numbers() {
                self.step(number, Input::Tick { elapsed: 1, wall_ms: 0 });
            }
            self.settle();
        }
    }

    /// Makes a node campaign, and delivers all messages. The node must win.
    pub(crate) fn elect(&mut self, number: u64) {
        self.step(number, Input::Campaign);
        self.settle();
        assert_eq!(self.raft(number).role(), Role::Leader, "{}", self.raft(number).status());
    }

    /// Proposes a command at a node; the ticket is the length of the command.
    pub(crate) fn propose(&mut self, number: u64, command: &'static [u8]) {
        let ticket = command.len() as u64;
        self.step(
            number,
            Input::Propose { ticket, command: Bytes::from_static(command), timestamp_ms: 0 },
        );
    }

    /// Cuts a node off from all others, in both directions.
    pub(crate) fn cut(&mut self, number: u64) {
        for other in self.numbers() {
            self.cuts.insert((id(number), id(other)));
            self.cuts.insert((id(other), id(number)));
        }
    }

    /// Restores all links.
    pub(crate) fn heal(&mut self) {
        self.cuts.clear();
    }

    /// Stops a node. Data that is not durable is lost, and so are messages to the node.
    pub(crate) fn crash(&mut self, number: u64) {
        let node = self.nodes.get_mut(&id(number)).expect("the node exists");
        node.up = false;
        node.writes.clear();
        node.fetches.clear();
        self.network.retain(|envelope| envelope.to != id(number));
    }

    /// Starts a node with the contents of its disk.
    pub(crate) fn restart(&mut self, number: u64) {
        self.restart_with(number, usize::MAX);
    }

    /// Starts a node that has only its last `window_len` entries in memory.
    pub(crate) fn restart_with(&mut self, number: u64, window_len: usize) {
        let node = self.nodes.get_mut(&id(number)).expect("the node exists");
        let mut stored = node.disk.stored();
        stored.tail.drain(..stored.tail.len().saturating_sub(window_len));
        node.raft = Raft::new(node.config.clone(), stored);
        node.written = node.disk.clone();
        node.apply_through = Index(0);
        node.up = true;
        invariants::check(&node.raft);
    }

    /// Starts a node with an older copy of its disk.
    pub(crate) fn roll_back(&mut self, number: u64, copy: Disk) {
        self.crash(number);
        self.nodes.get_mut(&id(number)).expect("the node exists").disk = copy;
        self.restart(number);
    }

    /// Restarts a node whose disk has lost the bytes of these entries.
    pub(crate) fn damage(&mut self, number: u64, indices: impl IntoIterator<Item = u64>) {
        self.crash(number);
        let node = self.nodes.get_mut(&id(number)).expect("the node exists");
        node.disk.damaged.extend(indices);
        self.restart(number);
    }

    /// The Raft core of the node with id `number`.
    pub(crate) fn raft(&self, number: u64) -> &Raft {
        &self.nodes[&id(number)].raft
    }

    /// The test node with id `number`.
    pub(crate) fn node(&self, number: u64) -> &Node {
        &self.nodes[&id(number)]
    }

    /// The terms of a node's log, from index 1 on.
    pub(crate) fn terms(&self, number: u64) -> Vec<u64> {
        self.node(number).written.entries.iter().map(|entry| entry.id.term.0).collect()
    }

    /// Log matching (thesis 3.5): two logs that hold the same id are equal up to it.
    pub(crate) fn check_logs_match(&self) {
        for (a, b) in self.nodes.values().flat_map(|a| self.nodes.values().map(move |b| (a, b))) {
            let a = &a.written.entries;
            let b = &b.written.entries;
            let same =
                a.iter().zip(b).rposition(|(x, y)| x.id == y.id).map_or(0, |position| position + 1);
            assert_eq!(a[..same], b[..same], "log matching");
        }
    }

    /// The ids of all nodes.
    pub(crate) fn numbers(&self) -> Vec<u64> {
        self.nodes.keys().map(|node| node.get()).collect()
    }

    /// The running nodes that consider themselves leader, possibly in different terms.
    pub(crate) fn leaders(&self) -> Vec<u64> {
        self.numbers()
            .into_iter()
            .filter(|number| self.node(*number).up && self.raft(*number).role() == Role::Leader)
            .collect()
    }
}

/// Returns the entries of an append request. Panics for any other message.
pub(crate) fn entries_of(envelope: &Envelope) -> &[Entry] {
    let Message::AppendRequest { entries, .. } = &envelope.message else {
        panic!("no append request: {envelope:?}")
    };
    entries
}

/// Encodes and decodes a message, and checks that it is unchanged.
fn through_codec(envelope: &Envelope) -> Envelope {
    let mut bytes = BytesMut::new();
    envelope.encode(&mut bytes);
    let decoded = Envelope::decode(&mut bytes.freeze()).expect("what was encoded decodes");
    assert_eq!(decoded, *envelope);
    decoded
}
