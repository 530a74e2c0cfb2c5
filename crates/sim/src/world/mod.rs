//! One simulation run: nodes, clients, network and faults share one event queue. First faults are injected; then the cluster is healed
//! and must converge.

pub mod diagram;
pub mod env;
pub mod event;
pub mod format;
pub mod message_format;
pub mod network;
mod queue;
pub mod trace;

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::types::{Index, NodeId};
use quorate_replica::admin::AdminRequest;

use crate::check::Violation;
use crate::check::user_machine::Guests;
use crate::disk::SimDisk;
use crate::faults::Faults;
use crate::faults::heal;
use crate::node::clock::TICK_US;
use crate::node::{Frame, Member, Store, bootstrap};
use crate::rng::{Rng, hash_word};
use crate::runner::coverage;
use crate::runner::profile::{Profile, SECOND_US};
use crate::workload::client::Client;
use crate::workload::ledger::Ledger;
use crate::workload::request::{ClientId, SCOUTS};
use crate::workload::user_machine::Invitation;
use crate::world::env::Scene;
use crate::world::event::{Event, Life};
use crate::world::network::{Network, NetworkOptions};
use crate::world::trace::{Trace, TraceMode};

/// A run of one seed.
pub struct World {
    /// The state that all parts of the run share.
    pub scene: Scene,
    /// All nodes, running or not.
    pub members: BTreeMap<NodeId, Member>,
    clients: Vec<Client>,
    faults: Faults,
    /// The nodes that are healthy after the fault phase.
    core: Vec<NodeId>,
    healing: Rng,
    events: u64,
    /// How many operations were answered during the fault phase.
    answered_faulty: u64,
    /// Makes the run fail on purpose, to test how failures are reported.
    drill: Option<Drill>,
}

/// The statistics of one or more runs that broke no rule.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Virtual time that passed, in microseconds.
    pub simulated_us: u64,
    /// The virtual time of the shortest run, in microseconds.
    pub shortest_us: u64,
    /// The length of the fault phase, in microseconds of virtual time.
    pub faulty_us: u64,
    /// The number of acknowledged writes and served reads during the fault phase.
    pub answered_faulty: u64,
    /// How many events happened.
    pub events: u64,
    /// The number of committed entries.
    pub committed: u64,
    /// The number of acknowledged writes.
    pub acknowledged: u64,
    /// The number of served reads.
    pub reads: u64,
    /// The number of terms that had a leader.
    pub leaders: u64,
    /// The event counters, by name.
    pub counters: BTreeMap<&'static str, u64>,
    /// The hash of the whole trace. It is meaningful only if tracing is on.
    pub fingerprint: u64,
    /// A hash of the order of all events and of the final state. Equal seeds give equal hashes, in every build.
    pub unseed: u64,
}

/// A run that fails on purpose when the fault [`DRILL_FAULT`] strikes, to test how failures are reported.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Drill {
    /// The run panics.
    Panic,
    /// The run reports a broken safety rule.
    Safety,
    /// The run reports a broken liveness rule.
    Liveness,
}

impl Drill {
    /// The kind with this [`name`](Self::name).
    pub fn named(name: &str) -> Option<Drill> {
        [Drill::Panic, Drill::Safety, Drill::Liveness].into_iter().find(|drill| drill.name() == name)
    }

    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Drill::Panic => "panic",
            Drill::Safety => "safety",
            Drill::Liveness => "liveness",
        }
    }
}

impl World {
    /// Builds the simulation for `seed`, ready to run.
    pub fn new(seed: u64, trace: TraceMode) -> World {
        World::with_profile(seed, Profile::draw(seed), trace)
    }

    /// Builds the simulation for `seed` with the given settings.
    pub fn with_profile(seed: u64, profile: Profile, trace: TraceMode) -> World {
        let network = Network::new(network_options(&profile), Rng::stream(seed, "network"));
        let scene = Scene::new(seed, profile, network, Trace::new(trace));
        let mut clocks = Rng::stream(seed, "clocks");
        let mut steady_clocks = Rng::stream(seed, "steady clocks");
        let leases = scene.profile.limits.leases;
        let members = scene
            .voters
            .iter()
            .map(|node| {
                let disk = SimDisk::new(Rng::stream(seed, &format!("disk {node}")));
                let drift = scene.profile.faults.clock_rate_per_mille;
                let clock_per_mille = clocks.between(1000 - drift, 1000 + drift);
                let steady = (leases.drift_percent > 0).then(|| leases.draw_clock(&mut steady_clocks));
                (*node, Member::new(*node, disk, clock_per_mille).with_steady_clock(steady))
            })
            .collect();
        let clients = (1..=scene.profile.clients).map(|id| Client::new(seed, ClientId(id))).collect();
        let faults = Faults::new(seed, None);
        World {
            scene,
            members,
            clients,
            faults,
            core: Vec::new(),
            healing: Rng::stream(seed, "healing"),
            events: 0,
            answered_faulty: 0,
            drill: None,
        }
    }

    /// Makes the run fail on purpose if `drill` is set, to test how failures are reported.
    #[must_use]
    pub fn with_drill(mut self, drill: Option<Drill>) -> World {
        self.drill = drill;
        self
    }

    /// Injects only the faults whose numbers are in `only`.
    #[must_use]
    pub fn with_faults(mut self, seed: u64, only: BTreeSet<u64>) -> World {
        self.faults = Faults::new(seed, Some(only));
        self
    }

    /// Adds a user's state machine to every node.
    #[must_use]
    pub(crate) fn with_guest(mut self, seed: u64, invitation: &Invitation) -> World {
        self.scene.guests = Some(Guests::new(invitation.clone(), seed));
        for client in &mut self.clients {
            client.invite(seed, invitation);
        }
        self
    }

    /// The ids of the faults that were injected so far. The faults of a run are numbered from 1.
    pub fn faults_struck(&self) -> Vec<u64> {
        self.faults.struck()
    }

    /// How many events have happened.
    pub fn events(&self) -> u64 {
        self.events
    }

    /// The number of faults so far, including skipped faults.
    pub fn faults_len(&self) -> u64 {
        self.faults.number()
    }

    /// Runs the whole simulation: the fault phase, the healing and the final checks.
    ///
    /// # Errors
    /// The first rule that did not hold.
    pub fn run(&mut self) -> Result<Report, Violation> {
        self.begin()?;
        self.faults.schedule(&mut self.scene);
        let faulty_us = self.scene.profile.faulty_us;
        while !self.scene.is_replaced
            && let Some(event) = self.scene.take_before(faulty_us)
        {
            self.happen(event)?;
        }
        if self.scene.is_replaced {
            return Ok(self.report());
        }
        self.heal()?;
        let deadline_us = self.scene.profile.faulty_us + self.scene.profile.max_healing_us;
        while !self.has_converged() {
            if self.scene.is_replaced {
                return Ok(self.report());
            }
            if self.scene.wipes.may_stall && self.scene.now_us > faulty_us + STALLED_US {
                self.scene.count("stalled after the loss of a quorum");
                return Ok(self.report());
            }
            if self.scene.now_us > deadline_us {
                return Err(Violation::liveness("a healed quorum converges and serves", self.describe()));
            }
            self.advance()?;
        }
        self.check_final()?;
        self.check_calm()?;
        Ok(self.report())
    }

    /// Starts all nodes and clients. With the methods below, this runs a custom scenario instead of [`run`](Self::run).
    ///
    /// # Errors
    /// This and the other stepping methods return the first violation.
    pub fn begin(&mut self) -> Result<(), Violation> {
        for member in self.members.values_mut() {
            match self.scene.wipes.first_start_us() {
                0 => member.start(&mut self.scene)?,
                late_us => self.scene.after(late_us, Event::Restart(member.node())),
            }
        }
        for client in &mut self.clients {
            client.start(&mut self.scene);
        }
        Ok(())
    }

    /// The node that believes that it leads.
    pub fn leader(&self) -> Option<NodeId> {
        self.members.iter().find(|(_, member)| member.leads()).map(|(node, _)| *node)
    }

    /// Checks that the leadership of the healed cluster is stable: the leader changes at most once.
    fn check_calm(&mut self) -> Result<(), Violation> {
        self.advance_for(SETTLE_US)?;
        let before = self.scene.checks.leaders();
        self.advance_for(CALM_US)?;
        let changes = self.scene.checks.leaders() - before;
        if changes > 1 {
            let what = format!("{changes} leaders in {CALM_US} us; {}", self.describe());
            return Err(Violation::liveness("a healed quorum keeps its leader", what));
        }
        Ok(())
    }

    /// Handles all events of the next `duration_us` microseconds.
    pub fn advance_for(&mut self, duration_us: u64) -> Result<(), Violation> {
        let until_us = self.scene.now_us + duration_us;
        while let Some(event) = self.scene.take_before(until_us) {
            self.happen(event)?;
        }
        Ok(())
    }

    /// The settings of the run.
    pub fn profile(&self) -> &Profile {
        &self.scene.profile
    }

    /// The number of initial voters.
    pub fn nodes_len(&self) -> usize {
        self.scene.voters.len()
    }

    /// How many operations the busiest client has begun.
    pub fn operations_len(&self) -> u64 {
        self.clients.iter().map(Client::operations_len).max().unwrap_or(0)
    }

    /// The virtual time so far, in microseconds.
    pub fn now_us(&self) -> u64 {
        self.scene.now_us
    }

    /// The trace of the run so far.
    pub fn trace(&self) -> &Trace {
        &self.scene.trace
    }

    /// Handles the next event.
    pub fn advance(&mut self) -> Result<(), Violation> {
        let event = self.scene.take_before(u64::MAX).expect("the clocks of the nodes never end");
        self.happen(event)
    }

    /// Handles one event that was taken from the queue.
    pub fn happen(&mut self, event: Event) -> Result<(), Violation> {
        self.events += 1;
        let scene = &mut self.scene;
        match event {
            Event::Tick(life) => member(&mut self.members, life.node).on_tick(scene, life),
            Event::Work(life, work) => member(&mut self.members, life.node).on_work(scene, life, work)?,
            Event::Arrive { from, to, kind, body, sent_us, cluster } => {
                if !scene.network.lost_in_reset(sent_us, from, to) {
                    let frame = Frame { from: from.node, kind, body, cluster };
                    member(&mut self.members, to).on_message(scene, frame)?;
                }
            }
            Event::Request { node, request } => member(&mut self.members, node).on_request(scene, *request),
            Event::Response(response) if response.request.client == SCOUTS => {
                self.faults.on_response(scene, response)?;
            }
            Event::Response(response) => {
                client(&mut self.clients, response.request.client).on_response(scene, response)?;
            }
            Event::Wake { client: id, alarm } => client(&mut self.clients, id).on_wake(scene, alarm),
            Event::Fault if scene.is_faulty() => {
                let struck = self.faults.strike(scene, &mut self.members);
                if struck && self.faults.number() == DRILL_FAULT {
                    self.fail_on_purpose()?;
                }
            }
            Event::Fault => {}
            Event::Restart(node) => member(&mut self.members, node).start(scene)?,
            Event::Bootstrap(step) => bootstrap::step(scene, &mut self.members, *step)?,
            Event::Handshake { from, to } => shake_hands(scene, &mut self.members, from, to),
            Event::Reconnect { from, to } => reconnect(scene, &mut self.members, from, to),
            Event::PutBack(node) => {
                if self.may_lose_entries() {
                    member(&mut self.members, node).put_back(&mut self.scene);
                }
            }
            Event::StartCopy(node) => {
                if self.may_lose_entries() {
                    member(&mut self.members, node).start_copy(&mut self.scene)?;
                }
            }
            Event::Flap(node) if scene.is_faulty() => {
                scene.count("crash loop: process died again");
                let member = member(&mut self.members, node);
                member.crash(scene, false);
                member.start(scene)?;
            }
            Event::Overthrow { by, unheard } if scene.is_faulty() => {
                if let Some(unheard) = unheard {
                    heal::isolate(scene, unheard, true, false);
                }
                member(&mut self.members, by).campaign(scene);
            }
            Event::Ambush if scene.is_faulty() => self.faults.on_ambush(scene, &mut self.members),
            Event::HandOver => self.hand_over(),
            Event::Isolate(node) if scene.is_faulty() => heal::isolate(scene, node, true, true),
            Event::WakeOlderCopy { node, by } if scene.is_faulty() => {
                scene.network.heal();
                member(&mut self.members, node).pause(scene.now_us + AWAKE_US);
                scene.after(AWAKE_US / 2, Event::Overthrow { by, unheard: None });
            }
            Event::Flap(_)
            | Event::Overthrow { .. }
            | Event::Ambush
            | Event::Isolate(_)
            | Event::WakeOlderCopy { .. } => {}
            Event::MendDisk(node) => member(&mut self.members, node).disk().heal(),
            Event::Heal => heal_links(scene),
        }
        self.watch_calm()
    }

    /// An operator transfers the leadership. This is skipped while a node is down, because the leader might choose that node as its successor.
    fn hand_over(&mut self) {
        let scene = &mut self.scene;
        let all_run = self.members.values().all(Member::is_running);
        let leader = self.members.values_mut().find(|member| member.leads());
        if let Some(leader) = leader.filter(|_| all_run && scene.is_faulty()) {
            let leaders = scene.checks.leaders();
            scene.checks.calm.on_transfer(scene.now_us, leaders);
            leader.on_cluster(scene, AdminRequest::Transfer { to: None });
        }
    }

    /// Whether a fault may now start a node on an older copy of its disk. That needs all disks intact, so that no entry loses its last copy.
    fn may_lose_entries(&self) -> bool {
        let sound = self.members.values().all(|member| member.store() == Store::Sound);
        self.scene.is_faulty() && sound && !self.scene.members_change
    }

    /// In a calm run (only followers go down), checks that the leader stays and that writes continue.
    fn watch_calm(&mut self) -> Result<(), Violation> {
        if !self.scene.profile.calm || !self.scene.is_faulty() {
            return Ok(());
        }
        let leads = self.leader().is_some();
        let scene = &mut self.scene;
        let (leaders, committed) = (scene.checks.leaders(), scene.checks.committed());
        let max_pause_us = scene.profile.limits.election_timeout_ticks * TICK_US * 3 / 4;
        // Allow any pause in commits while large messages to a follower are dropped. Replies to forwarded writes cannot reach
        // that follower, so all clients may be blocked on it.
        let max_pause_us = if scene.network.is_limited() { u64::MAX } else { max_pause_us };
        scene.checks.calm.watch(scene.now_us, (leaders, leads), committed, max_pause_us)
    }

    /// Panics or reports a broken rule if `drill` is set, to test how failures are reported.
    fn fail_on_purpose(&self) -> Result<(), Violation> {
        let what = "nothing is wrong: the alarm is being tried".to_string();
        match self.drill {
            None => Ok(()),
            Some(Drill::Panic) => panic!("a drill: {what}"),
            Some(Drill::Safety) => Err(Violation::safety("a drill breaks no rule", what)),
            Some(Drill::Liveness) => Err(Violation::liveness("a drill goes on", what)),
        }
    }

    /// Ends the fault phase, heals at least a quorum, and tells the clients to finish.
    fn heal(&mut self) -> Result<(), Violation> {
        self.scene.now_us = self.scene.now_us.max(self.scene.profile.faulty_us);
        self.answered_faulty = self.scene.checks.linearizable.answered();
        self.core = heal::heal(&mut self.scene, &mut self.members, self.healing.clone())?;
        for client in &mut self.clients {
            client.finish();
        }
        Ok(())
    }

    /// Whether the run has converged: all clients have finished, all timers have fired, and all healthy members have applied all committed entries.
    /// Nodes that the simulator deliberately leaves broken are ignored.
    fn has_converged(&self) -> bool {
        let committed = self.scene.checks.committed();
        let whole = |node: &NodeId| {
            let member = &self.members[node];
            let repaired = !matches!(member.store(), Store::Repairing | Store::Wiped);
            let timers = member.state().is_some_and(|state| state.next_timer_ms().is_none());
            member.is_running() && repaired && timers && self.scene.checks.applied(*node) == committed
        };
        self.clients.iter().all(Client::is_done)
            && self.scene.doubles.is_empty()
            && self.core_members().iter().all(whole)
            && self.members.values().any(Member::leads)
    }

    /// The nodes that the simulator healed at the end of the fault phase. Nodes that have since left the cluster or shut down permanently are excluded.
    fn core_members(&self) -> Vec<NodeId> {
        let members = self.scene.checks.members();
        let runs = |node: &NodeId| members.contains(node) && !self.members[node].is_retired();
        self.core.iter().copied().filter(runs).collect()
    }

    fn check_final(&mut self) -> Result<(), Violation> {
        let core = self.core_members();
        for node in &core {
            let state = self.members[node].state().expect("a converged node runs");
            for client in &self.clients {
                client.check_final(*node, state)?;
            }
        }
        for node in &core {
            let applier = self.members[node].applier().expect("a converged node runs");
            self.scene.checks.replay.on_state(*node, "came to the end", applier)?;
        }
        self.scene.checks.replay.check_final(&self.scene.profile.limits.tables)?;
        let state = core.iter().find_map(|node| self.members[node].state()).expect("a converged node runs");
        if let Some(guests) = &mut self.scene.guests {
            guests.check_final()?;
        }
        if !self.scene.recorder.check_final(self.scene.profile.clients, state)? {
            self.scene.count("history without a verdict");
        }
        Ok(())
    }

    /// The state of each node, for the report of a failure.
    pub fn describe(&self) -> String {
        let committed: Index = self.scene.checks.committed();
        let waiting = self.clients.iter().filter(|client| !client.is_done()).count();
        let mut text = format!("committed {committed}, {waiting} clients wait");
        for (node, member) in &self.members {
            text.push_str(&format!(
                "\n  {}  applied {}",
                member.status_line(),
                self.scene.checks.applied(*node)
            ));
            for condition in member.conditions(self.scene.now_us) {
                text.push_str(&format!("\n      {condition}"));
            }
        }
        let voters = &self.scene.voters;
        for from in voters {
            let unheard: Vec<String> = voters
                .iter()
                .filter(|to| !self.scene.network.carries(*from, **to))
                .map(NodeId::to_string)
                .collect();
            if !unheard.is_empty() {
                text.push_str(&format!("\n  {from} is not heard by {}", unheard.join(", ")));
            }
        }
        for waiting in self.clients.iter().filter_map(Client::waits_for) {
            text.push_str(&format!("\n  {waiting}"));
        }
        text
    }

    fn report(&mut self) -> Report {
        let scene = &mut self.scene;
        let drawn = scene.profile.drawn().into_iter().map(|name| (name, 1));
        let disks = self.members.values().flat_map(|member| coverage::of_disk(member.disk()));
        let network = coverage::of_network(scene.network.counters());
        let mut counters = scene.counters.clone();
        for (name, count) in disks.chain(drawn).chain(network) {
            *counters.entry(name).or_default() += count;
        }
        let states = self.members.values().filter_map(Member::state).map(Ledger::fingerprint);
        let unseed = states.fold(scene.order, hash_word);
        Report {
            simulated_us: self.scene.now_us,
            shortest_us: self.scene.now_us,
            faulty_us: self.scene.profile.faulty_us,
            answered_faulty: self.answered_faulty,
            events: self.events,
            committed: self.scene.checks.committed().0,
            acknowledged: self.scene.checks.linearizable.acknowledged(),
            reads: self.scene.checks.linearizable.reads(),
            leaders: self.scene.checks.leaders(),
            counters,
            fingerprint: self.scene.trace.fingerprint(),
            unseed,
        }
    }
}

impl Report {
    /// Adds the statistics of another run to this report.
    pub fn add(&mut self, other: &Report) {
        let first = self.simulated_us == 0;
        self.shortest_us = if first { other.shortest_us } else { self.shortest_us.min(other.shortest_us) };
        self.simulated_us += other.simulated_us;
        self.faulty_us += other.faulty_us;
        self.answered_faulty += other.answered_faulty;
        self.events += other.events;
        self.committed += other.committed;
        self.acknowledged += other.acknowledged;
        self.reads += other.reads;
        self.leaders += other.leaders;
        self.unseed = hash_word(self.unseed, other.unseed);
        for (name, count) in &other.counters {
            *self.counters.entry(name).or_default() += count;
        }
    }

    /// The total simulated time of all runs in this report, in seconds, rounded down.
    pub fn simulated_seconds(&self) -> u64 {
        self.simulated_us / SECOND_US
    }

    /// Whole simulated seconds of the shortest run.
    pub fn shortest_seconds(&self) -> u64 {
        self.shortest_us / SECOND_US
    }

    /// The number of answered operations per second during the fault phase.
    pub fn answered_per_second(&self) -> u64 {
        self.answered_faulty * SECOND_US / self.faulty_us.max(1)
    }
}

/// A run with `--drill` fails on purpose at its Nth fault. This constant is N.
pub const DRILL_FAULT: u64 = 5;

/// How long a cluster that may have lost its quorum gets to converge, in microseconds.
const STALLED_US: u64 = 5 * SECOND_US;

/// How long a healed cluster may still change its leader freely, in microseconds.
const SETTLE_US: u64 = SECOND_US;

/// How long the leadership of a healed cluster must stay stable after `SETTLE_US`, in microseconds.
const CALM_US: u64 = 2 * SECOND_US;

fn network_options(profile: &Profile) -> NetworkOptions {
    NetworkOptions {
        delay_min_us: 50,
        delay_mean_us: profile.faults.delay_mean_us,
        loss_per_mille: profile.faults.loss_per_mille,
        repeat_per_mille: profile.faults.repeat_per_mille,
        straggle_per_mille: profile.faults.straggle_per_mille,
        ordered: !profile.faults.reorder,
    }
}

fn member(members: &mut BTreeMap<NodeId, Member>, node: NodeId) -> &mut Member {
    members.get_mut(&node).expect("events name members only")
}

/// Performs the handshake between two nodes. If `to` is down or unreachable, or the handshake fails, schedules a retry.
fn shake_hands(scene: &mut Scene, members: &mut BTreeMap<NodeId, Member>, from: Life, to: NodeId) {
    let hear = scene.network.carries(from.node, to) && scene.network.carries(to, from.node);
    let hear = hear && scene.doubles.reaches(from, to, scene.now_us);
    let (mut member, mut called) = (None, None);
    for (node, one) in members {
        if *node == from.node {
            member = Some(one);
        } else if *node == to {
            called = Some(one).filter(|_| hear);
        }
    }
    let Some(member) = member else { return };
    let Some(caller) = member.process(from) else { return };
    let called = called.map(|called| called.linked_with(scene, from.node));
    if called.is_some_and(|called| caller.connects_to(scene, called)) {
        member.on_accepted(scene, from, to);
    } else {
        scene.after(HANDSHAKE_PAUSE_US, Event::Handshake { from, to });
    }
}

fn heal_links(scene: &mut Scene) {
    scene.announce("net", || "all links are joined".into());
    scene.network.heal();
}

/// Tells `from` that its connection is refused, if `to` is down and its host can be reached.
fn reconnect(scene: &mut Scene, members: &mut BTreeMap<NodeId, Member>, from: NodeId, to: NodeId) {
    if !members[&to].is_running() && scene.network.carries(from, to) && scene.network.carries(to, from) {
        member(members, from).on_connection_refused(scene, to);
    }
}

/// After how long a connection is tried again.
const HANDSHAKE_PAUSE_US: u64 = 50_000;

/// The length of the node's pause in `Event::WakeOlderCopy`, in microseconds. It is long enough for all handshakes to be retried.
const AWAKE_US: u64 = 2 * HANDSHAKE_PAUSE_US;

fn client(clients: &mut [Client], id: ClientId) -> &mut Client {
    let place = usize::try_from(id.0 - 1).expect("clients are few");
    clients.get_mut(place).expect("events name clients that exist")
}
