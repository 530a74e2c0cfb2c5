//! The nodes of a golden script: each has a Raft core and a log on a simulated disk. This file also
//! produces the script's output.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quorate_raft::config::Config;
use quorate_raft::entry::{Entry, Membership, Payload};
use quorate_raft::invariants;
use quorate_raft::membership::AdminRefusal;
use quorate_raft::raft::Raft;
use quorate_raft::ready::{AdminOutcome, FetchKind, Input, RaftEvent, Ready, Write};
use quorate_raft::snapshot::SnapshotMeta;
use quorate_raft::status::Role;
use quorate_raft::types::{EntryId, Index, NodeId};
use quorate_wal::{Log, LogError, SnapshotFile, WriteRequest};

use super::wire::{Filter, InFlight, Wire};
use quorate_sim::check::{Checks, NodeView, Violation};
use quorate_sim::disk::{Fault, SimDisk};
use quorate_sim::node::WALL_START_MS;
use quorate_sim::node::storage;
use quorate_sim::rng::Rng;
use quorate_sim::world::message_format::{describe, describe_entries};
use quorate_sim::world::network::{Network, NetworkOptions};

/// The nodes, the network between them, and their output.
pub(super) struct Cluster {
    nodes: BTreeMap<NodeId, Node>,
    /// The initial voters.
    voters: Vec<NodeId>,
    config: Option<Config>,
    pub(super) network: Network,
    pub(super) wire: Wire,
    pub(super) shows_messages: bool,
    pub(super) checks: Checks,
    /// The length of a log segment.
    pub(super) segment_bytes: u64,
    /// The election priorities that the script has set. All other nodes have the highest priority.
    pub(super) priorities: BTreeMap<NodeId, u8>,
    /// A node that runs with leases disabled, although the other nodes use leases.
    pub(super) without_lease: Option<NodeId>,
    tickets: u64,
    turns: u64,
    out: String,
}

pub(super) struct Node {
    pub(super) disk: SimDisk,
    config: Config,
    pub(super) running: Option<Running>,
    stalled: bool,
    /// The time on the node's wall clock at the start of the script, in milliseconds since 1970.
    wall_ms: u64,
    /// The node's monotonic clock, which keeps running while the node is down.
    clock_us: u64,
    /// The name and the original bytes of the file that was damaged last.
    pub(super) intact: Option<(String, Vec<u8>)>,
    /// The copy of the disk that the script command `save-disk` saved for `rollback`.
    pub(super) copy: Option<SimDisk>,
    /// The node's events since its last line of output.
    notes: Vec<String>,
    /// The status line that was last printed for the node.
    line: String,
}

pub(super) struct Running {
    pub(super) raft: Raft,
    pub(super) log: Log<SimDisk>,
    /// Writes that wait for the disk.
    waiting: VecDeque<Write>,
    /// Writes that the log has executed, but has not synced to disk yet.
    written: Vec<Write>,
    /// The last entry applied.
    pub(super) applied: Applied,
    /// The index of the last applied membership entry, and the membership in that entry.
    pub(super) members: (Index, Arc<Membership>),
}

/// The last entry that a node has applied.
#[derive(Copy, Clone, Default)]
pub(super) struct Applied {
    pub(super) last: EntryId,
    pub(super) timestamp_ms: u64,
    pub(super) uptime_ms: u64,
}

impl Applied {
    fn of_entry(entry: &Entry) -> Applied {
        Applied { last: entry.id, timestamp_ms: entry.timestamp_ms, uptime_ms: entry.uptime_ms }
    }

    fn of_snapshot(meta: &SnapshotMeta) -> Applied {
        Applied { last: meta.last, timestamp_ms: meta.timestamp_ms, uptime_ms: meta.uptime_ms }
    }
}

impl Default for Cluster {
    fn default() -> Cluster {
        Cluster {
            nodes: BTreeMap::new(),
            voters: Vec::new(),
            config: None,
            network: Network::new(NetworkOptions::healthy(), Rng::new(0)),
            wire: Wire::default(),
            shows_messages: false,
            checks: Checks::default(),
            segment_bytes: SEGMENT_BYTES,
            priorities: BTreeMap::new(),
            without_lease: None,
            tickets: 0,
            turns: 0,
            out: String::new(),
        }
    }
}

impl Cluster {
    /// Starts nodes 1 to `count` with empty disks.
    pub(super) fn start(&mut self, count: u64, config: &Config) -> Result<(), String> {
        config.validate().map_err(|error| error.to_string())?;
        let nodes: Vec<NodeId> = (1..=count).map(NodeId::new).collect();
        self.voters.clone_from(&nodes);
        self.checks = Checks::default();
        self.config = Some(config.clone());
        for node in nodes {
            self.set_up(node, config);
        }
        for node in self.nodes() {
            self.restart(node)?;
        }
        self.forget_notes();
        Ok(())
    }

    fn set_up(&mut self, node: NodeId, config: &Config) {
        let priority = self.priorities.get(&node).copied().unwrap_or(config.priority);
        let lease = config.lease.filter(|_| self.without_lease != Some(node));
        let config = Config { node, seed: node.get(), priority, lease, ..config.clone() };
        let disk = SimDisk::new(Rng::new(node.get()));
        let state = Node {
            disk,
            config,
            running: None,
            stalled: false,
            wall_ms: WALL_START_MS,
            clock_us: 0,
            intact: None,
            copy: None,
            notes: Vec::new(),
            line: String::new(),
        };
        self.nodes.insert(node, state);
    }

    /// Sets how many ticks a restarted node waits at most for its peers before it votes. Takes
    /// effect at each node's next start.
    pub(super) fn set_startup_grace(&mut self, ticks: u64) {
        self.nodes.values_mut().for_each(|node| node.config.startup_grace_ticks = ticks);
    }

    /// Starts a node that is no member yet: its log is empty, and it knows no other node.
    pub(super) fn join(&mut self, node: NodeId) -> Result<(), String> {
        let config = self.config.clone().ok_or("there is no cluster to join")?;
        if self.nodes.contains_key(&node) {
            return Err(format!("{node} already exists"));
        }
        self.set_up(node, &config);
        self.restart(node)
    }

    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    /// All nodes that run.
    pub(super) fn running(&self) -> Vec<NodeId> {
        self.nodes.iter().filter(|(_, node)| node.running.is_some()).map(|(id, _)| *id).collect()
    }

    /// The monotonic clock of a node moves on.
    pub(super) fn pass_time(&mut self, id: NodeId, us: u64) -> Result<(), String> {
        self.node(id)?.clock_us += us;
        Ok(())
    }

    /// Returns a new ticket for a request.
    pub(super) fn next_ticket(&mut self) -> u64 {
        self.tickets += 1;
        self.tickets
    }

    /// Reads the wall clock of a node. It advances by one millisecond with each turn of any node.
    pub(super) fn wall_ms(&mut self, id: NodeId) -> Result<u64, String> {
        let shows = self.node(id)?.wall_ms.saturating_add(self.turns);
        self.checks.on_wall(id, shows);
        Ok(shows)
    }

    /// Sets a node's wall clock: from now on it shows `wall_ms` plus the time since the start of
    /// the script.
    pub(super) fn set_wall(&mut self, id: NodeId, wall_ms: u64) -> Result<(), String> {
        self.node(id)?.wall_ms = wall_ms;
        Ok(())
    }

    /// Reports how far the timestamp of a node's last applied entry is from the true time.
    pub(super) fn log_time(&mut self, id: NodeId) -> Result<(), String> {
        let true_ms = WALL_START_MS + self.turns;
        let applied_ms = self.running_node(id)?.applied.timestamp_ms;
        let seconds = true_ms.abs_diff(applied_ms) / 1000;
        let what = match seconds {
            0 => "within a second of the true time".to_owned(),
            _ if applied_ms > true_ms => format!("{seconds} s ahead of the true time"),
            _ => format!("{seconds} s behind the true time"),
        };
        self.note(id, format!("its last timestamp is {what}"));
        Ok(())
    }

    /// Gives inputs to a node and executes all resulting effects, including those that follow from
    /// its completed writes.
    pub(super) fn turn(&mut self, id: NodeId, inputs: Vec<Input>) -> Result<(), String> {
        let monotonic_us = self.node(id)?.clock_us;
        let running = self.node(id)?.running.as_mut().ok_or("the node is down")?;
        running.raft.step(Input::Clock { monotonic_us });
        for input in inputs {
            running.raft.step(input);
        }
        loop {
            self.turns += 1;
            let running = self.running_node(id)?;
            let ready = running.raft.ready();
            invariants::check(&running.raft);
            let status = running.raft.status();
            let seen = NodeView {
                node: id,
                term: status.term,
                leads: status.role == Role::Leader,
                commit: status.commit,
                paused: status.paused,
            };
            let applied = running.applied.last.index;
            broken(self.checks.on_turn(seen, ready.write.as_ref()))?;
            if is_empty(&ready, applied) {
                return Ok(());
            }
            self.execute_ready(id, ready)?;
        }
    }

    fn execute_ready(&mut self, id: NodeId, ready: Ready) -> Result<(), String> {
        for envelope in &ready.messages {
            broken(self.checks.on_sent(envelope))?;
            self.wire.send(envelope);
        }
        let stalled = self.node(id)?.stalled;
        let disk = self.node(id)?.disk.clone();
        let running = self.running_node(id)?;
        running.waiting.extend(ready.write);
        for fetch in ready.fetches {
            let running = self.running_node(id)?;
            let plan = running.log.plan(fetch.from, fetch.through, fetch.max_bytes);
            let plan = plan.ok_or("the requested entries are not in the log")?;
            let entries = plan.read(&disk).map_err(|error| error.to_string())?;
            running.raft.step(match fetch.purpose {
                FetchKind::Append => Input::Fetched { peer: fetch.peer, entries },
                FetchKind::Repair => Input::FetchedForRepair { peer: fetch.peer, entries },
            });
            self.note(id, format!("reads {}.. from disk for {}", fetch.from, fetch.peer));
        }
        for (from, last) in &ready.snapshot_offers {
            self.note(id, format!("is offered the snapshot up to {last} by {from}"));
        }
        if let Some(last) = ready.refused_snapshot {
            self.note(id, format!("refuses the snapshot up to {last}"));
        }
        if ready.snapshot_wanted {
            self.note(id, "should take a snapshot".into());
        }
        for event in &ready.events {
            self.note(id, describe_event(event));
        }
        match ready.accepted.as_slice() {
            [] => {}
            [(ticket, entry)] => self.note(id, format!("ticket {ticket} is {entry}")),
            [(first, begin), .., (last, end)] => {
                self.note(id, format!("tickets {first} to {last} are {begin} to {end}"));
            }
        }
        for (ticket, refusal) in ready.refused {
            self.note(id, format!("ticket {ticket} refused: {refusal:?}"));
        }
        for (ticket, index) in ready.reads {
            self.note(id, format!("ticket {ticket} may read at {index}"));
        }
        for (ticket, index) in ready.lease_reads {
            self.note(id, format!("ticket {ticket} may read at {index} (lease)"));
        }
        for (ticket, end) in ready.admin_outcomes {
            self.note(id, format!("ticket {ticket}: {}", describe_end(id, &end)));
        }
        self.apply(id, ready.apply_through)?;
        if !stalled {
            self.write(id)?;
            self.fsync(id)?;
        }
        Ok(())
    }

    fn apply(&mut self, id: NodeId, through: Index) -> Result<(), String> {
        let disk = self.node(id)?.disk.clone();
        let running = self.running_node(id)?;
        if through <= running.applied.last.index {
            return Ok(());
        }
        // If a snapshot was installed, restore it instead of applying the entries that it covers.
        let restored = running.raft.snapshot();
        let base = running.raft.base();
        if restored.index > running.applied.last.index && restored == base {
            if through < restored.index {
                // The snapshot is not used until its install is durable.
                return Ok(());
            }
            let found = SnapshotFile::open(&disk, &storage::SNAPSHOTS, restored)
                .map_err(|error| error.to_string())?;
            let found = found.ok_or("the installed snapshot is missing")?;
            running.applied = Applied::of_snapshot(found.meta());
            running.members = (found.meta().membership_index, Arc::clone(&found.meta().membership));
            broken(self.checks.on_restore(id, restored))?;
            return self.apply(id, through);
        }
        let from = running.applied.last.index.next();
        let entries = match running.raft.entries(from, through, usize::MAX) {
            Some(entries) => entries,
            None => storage::read(&running.log, &disk, from, through)
                .map_err(|error| error.to_string())?,
        };
        running.applied = entries.last().map_or(running.applied, Applied::of_entry);
        for entry in &entries {
            if let Payload::Membership(members) = &entry.payload {
                running.members = (entry.id.index, Arc::clone(members));
            }
        }
        running.raft.step(Input::Applied(through));
        broken(self.checks.on_apply(id, &entries))?;
        self.note(id, format!("applies {}", describe_entries(&entries)));
        Ok(())
    }

    /// Writes a node's queued writes to its log, without a sync.
    pub(super) fn write(&mut self, id: NodeId) -> Result<(), String> {
        let running = self.running_node(id)?;
        let batch: Vec<Write> = running.waiting.drain(..).collect();
        if batch.is_empty() {
            return Ok(());
        }
        let contents = batch.iter().map(WriteRequest::from).collect::<Vec<_>>();
        match running.log.write(&contents) {
            Err(LogError::Full { .. }) => {}
            written => written.map_err(|error| error.to_string())?,
        }
        let carried_out = running.log.written();
        let (done, refused): (Vec<Write>, Vec<Write>) =
            batch.into_iter().partition(|write| write.number <= carried_out);
        running.written.extend(done);
        if let Some(from) = refused.first().map(|write| write.number) {
            running.raft.step(Input::DiskFull { from });
            self.checks.on_disk_full(id, from);
        }
        Ok(())
    }

    /// Syncs a node's log, notifies the core, and sends the messages that waited for the sync.
    pub(super) fn fsync(&mut self, id: NodeId) -> Result<(), String> {
        let running = self.running_node(id)?;
        let written = std::mem::take(&mut running.written);
        if written.is_empty() {
            return Ok(());
        }
        let durable = running.log.sync().map_err(|error| error.to_string())?;
        running.raft.step(Input::Persisted(durable.number()));
        broken(self.checks.on_durable(id, durable.number()))?;
        for envelope in written.into_iter().flat_map(|write| write.barrier.release(durable)) {
            broken(self.checks.on_sent(&envelope))?;
            self.wire.send(&envelope);
        }
        if self.node(id)?.stalled { self.turn(id, Vec::new()) } else { Ok(()) }
    }

    /// Makes a node's disk full, or gives it free space again.
    pub(super) fn set_full(&mut self, id: NodeId, full: bool) -> Result<(), String> {
        self.node(id)?.disk.set_rate(Fault::Full, if full { 1000 } else { 0 });
        Ok(())
    }

    /// Stalls a node's disk. From now on, the node writes or syncs data only when the test script
    /// tells it to.
    pub(super) fn stall(&mut self, id: NodeId) -> Result<(), String> {
        self.node(id)?.stalled = true;
        Ok(())
    }

    /// The disk of a node works again.
    pub(super) fn resume(&mut self, id: NodeId) -> Result<(), String> {
        self.write(id)?;
        self.fsync(id)?;
        self.node(id)?.stalled = false;
        Ok(())
    }

    /// A node loses its power, and all that its disk has not synced.
    pub(super) fn crash(&mut self, id: NodeId) -> Result<(), String> {
        let node = self.node(id)?;
        node.running = None;
        node.stalled = false;
        node.disk.crash_losing_all();
        Ok(())
    }

    /// A node starts with what its disk holds.
    pub(super) fn restart(&mut self, id: NodeId) -> Result<(), String> {
        let voters = if self.voters.contains(&id) { self.voters.clone() } else { Vec::new() };
        let segment_bytes = self.segment_bytes;
        let node = self.node(id)?;
        let max_window_bytes = node.config.max_window_bytes;
        let (log, stored, entries) =
            storage::open(&node.disk, &voters, max_window_bytes, segment_bytes)
                .map_err(|error| error.to_string())?;
        let snapshot = stored.snapshot.as_ref();
        let applied = snapshot.map(Applied::of_snapshot).unwrap_or_default();
        let members = snapshot.map(|meta| (meta.membership_index, Arc::clone(&meta.membership)));
        let members = members.unwrap_or_default();
        let raft = Raft::new(node.config.clone(), stored.clone());
        let waiting = VecDeque::new();
        let written = Vec::new();
        node.running = Some(Running { raft, log, waiting, written, applied, members });
        broken(self.checks.on_start(id, &stored, &entries))?;
        if applied.last > EntryId::ZERO {
            broken(self.checks.on_restore(id, applied.last))?;
        }
        self.turn(id, Vec::new())
    }

    /// Delivers the messages that are now in flight and match `filter`.
    pub(super) fn deliver(&mut self, filter: &Filter) -> Result<(), String> {
        for in_flight in self.wire.take(filter) {
            self.arrive(&in_flight)?;
        }
        Ok(())
    }

    /// Delivers messages until none is in flight.
    pub(super) fn settle(&mut self) -> Result<(), String> {
        for _ in 0..MAX_DELIVERIES {
            let Some(in_flight) = self.wire.next() else { return Ok(()) };
            self.arrive(&in_flight)?;
        }
        Err(format!("messages are still in flight after {MAX_DELIVERIES} deliveries"))
    }

    fn arrive(&mut self, in_flight: &InFlight) -> Result<(), String> {
        let hears = self.nodes.get(&in_flight.to).is_some_and(|node| node.running.is_some());
        if !hears || !self.network.carries(in_flight.from, in_flight.to) {
            return Ok(());
        }
        let envelope = in_flight.arrive()?;
        if self.shows_messages {
            self.out.push_str(&format!("    {}\n", describe(&envelope)));
        }
        self.turn(in_flight.to, vec![Input::Received(envelope)])
    }

    /// Fails unless the node's status line contains `words`.
    pub(super) fn expect(&mut self, id: NodeId, words: &str) -> Result<(), String> {
        let line = self.node(id)?.status();
        let padded = format!(" {} ", line.split_whitespace().collect::<Vec<_>>().join(" "));
        if padded.contains(&format!(" {words} ")) { Ok(()) } else { Err(line) }
    }

    /// The output since the last call: the status line and the events of each node that changed.
    pub(super) fn take_output(&mut self) -> String {
        let mut out = std::mem::take(&mut self.out);
        for node in self.nodes.values_mut() {
            let line = node.status();
            if line != node.line || !node.notes.is_empty() {
                let text = format!("{line:<56} {}", node.notes.join("; "));
                out.push_str(&format!("  {}\n", text.trim_end()));
            }
            node.line = line;
            node.notes.clear();
        }
        out
    }

    /// Drops the events recorded so far, so that the setup of a script prints only the resulting
    /// state.
    pub(super) fn forget_notes(&mut self) {
        for node in self.nodes.values_mut() {
            node.notes.clear();
        }
    }

    pub(super) fn note(&mut self, id: NodeId, note: String) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.notes.push(note);
        }
    }

    pub(super) fn node(&mut self, id: NodeId) -> Result<&mut Node, String> {
        self.nodes.get_mut(&id).ok_or_else(|| format!("there is no {id}"))
    }

    pub(super) fn running_node(&mut self, id: NodeId) -> Result<&mut Running, String> {
        self.node(id)?.running.as_mut().ok_or_else(|| format!("{id} is down"))
    }
}

impl Node {
    fn status(&self) -> String {
        match &self.running {
            Some(running) => running.raft.status().to_string(),
            None => format!("{} down", self.config.node),
        }
    }
}

fn is_empty(ready: &Ready, applied: Index) -> bool {
    ready.write.is_none()
        && ready.messages.is_empty()
        && ready.accepted.is_empty()
        && ready.refused.is_empty()
        && ready.reads.is_empty()
        && ready.lease_reads.is_empty()
        && ready.apply_through <= applied
        && ready.fetches.is_empty()
        && ready.snapshot_offers.is_empty()
        && ready.refused_snapshot.is_none()
        && !ready.snapshot_wanted
        && ready.admin_outcomes.is_empty()
        && ready.events.is_empty()
}

fn describe_event(event: &RaftEvent) -> String {
    match event {
        RaftEvent::LeaderSuspected { leader } => format!("suspects {leader}"),
        RaftEvent::PreVoteStarted(term) => format!("requests pre-votes for {term}"),
        RaftEvent::ElectionStarted(term) => format!("requests votes in {term}"),
        RaftEvent::BecameLeader(term) => format!("becomes leader of {term}"),
        RaftEvent::SteppedDown { term, reason } => format!("steps down from {term}: {reason}"),
        RaftEvent::BecameFollower { term, leader } => format!("follows {leader} in {term}"),
        RaftEvent::InvalidMessage { from, reason } => {
            format!("drops a message from {from}: {reason}")
        }
        RaftEvent::MembershipChanged { members, .. } => describe_members(members),
        RaftEvent::TransferStarted { to } => format!("transfers leadership to {to}"),
        RaftEvent::CaughtUpFromVoter { from, through } => {
            format!("catches up to {through} from {from}")
        }
        RaftEvent::AutoTransferStarted { to, reason } => format!("yields to {to}: {reason}"),
        RaftEvent::LeaseReleased => "releases its lease".into(),
        RaftEvent::VoteWithheld { from, after_start: true } => {
            format!("withholds its vote from {from}: recently restarted")
        }
        RaftEvent::VoteWithheld { from, after_start: false } => {
            format!("withholds its vote from {from}: lease promise")
        }
        RaftEvent::TransferAborted { to } => format!("aborts the transfer to {to}"),
        RaftEvent::ClockSkew { node, exceeds_limit: true, .. } => {
            format!("detects clock skew on {node}")
        }
        RaftEvent::ClockSkew { node, exceeds_limit: false, .. } => {
            format!("sees the clock of {node} recover")
        }
        RaftEvent::LogTimeOffset { exceeds_limit: false, .. } => {
            "sees log time agree with the clocks".into()
        }
        RaftEvent::LogTimeOffset { offset_ms: 0.., .. } => {
            "sees log time ahead of the clocks".into()
        }
        RaftEvent::LogTimeOffset { .. } => "ignores a leap of the clocks".into(),
        RaftEvent::WritesPaused => "pauses: disk full".into(),
        RaftEvent::WritesResumed => "resumes writing".into(),
        RaftEvent::SnapshotInstalled { last } => format!("installs the snapshot up to {last}"),
        RaftEvent::LogTruncated { from } => format!("truncates from {from}"),
        RaftEvent::DamageDetected { entries: 1, first, .. } => format!("finds {first} damaged"),
        RaftEvent::DamageDetected { entries, first, last } => {
            format!("finds {entries} damaged entries from {first} to {last}")
        }
        RaftEvent::SnapshotLost { base: behind } => format!("has lost its snapshot up to {behind}"),
        RaftEvent::CommitInferred { last, by } => {
            format!("infers from the lost snapshot of {by} that {last} is committed")
        }
        RaftEvent::EntriesRepaired { entries, from } => format!("repairs {entries} from {from}"),
        RaftEvent::RepairCompleted => "is fully repaired".into(),
        RaftEvent::RollbackDetected { last } => {
            format!("detects a rollback: its log ends with {last}")
        }
        RaftEvent::Rejoined { through } => format!("rejoins at {through}"),
    }
}

fn describe_members(members: &Membership) -> String {
    let names = |nodes: &std::collections::BTreeSet<NodeId>| {
        nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(" ")
    };
    let mut text = format!("voters {}", names(&members.voters));
    if members.is_joint() {
        text.push_str(&format!(" and {}", names(&members.voters_outgoing)));
    }
    if !members.learners.is_empty() {
        text.push_str(&format!(", learners {}", names(&members.learners)));
    }
    text
}

/// Formats the result of a membership change or leadership transfer. `leader` is the node that
/// received the request.
fn describe_end(leader: NodeId, end: &AdminOutcome) -> String {
    match end {
        AdminOutcome::Done { node } if *node == Some(leader) => {
            format!("{leader} is already the leader")
        }
        AdminOutcome::Done { node: Some(node) } => format!("{node} is a member"),
        AdminOutcome::Done { node: None } => "membership changed".into(),
        AdminOutcome::Transferred { .. } => "leadership transferred".into(),
        AdminOutcome::LeadershipLost => "leadership lost".into(),
        AdminOutcome::Refused(AdminRefusal::TransferTimedOut { to }) => {
            format!("{to} did not take over in time")
        }
        AdminOutcome::Refused(refusal) => format!("refused: {refusal:?}"),
    }
}

pub(super) fn broken(result: Result<(), Violation>) -> Result<(), String> {
    result.map_err(|violation| violation.to_string())
}

/// The length of a log segment.
const SEGMENT_BYTES: u64 = 1 << 20;

/// The maximum number of messages that `settle` delivers. More messages indicate a livelock.
const MAX_DELIVERIES: u64 = 10_000;
