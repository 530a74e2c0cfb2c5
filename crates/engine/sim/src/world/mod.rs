//! One simulation run. Faults are injected first; then the cluster is healed and must converge.
//!
//! [`World`] dispatches each [`event`] to a node, a client or the fault injector. They share an
//! [`env::Env`], which holds virtual time, the event queue, the [`network`], the checks and the
//! [`trace`].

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

use crate::check::members::is_quorum;
use crate::check::user_machine::UserMachineCheck;
use crate::check::{Violation, abstention};
use crate::disk::SimDisk;
use crate::faults::FaultInjector;
use crate::faults::full_stop::FullStop;
use crate::faults::heal;
use crate::node::clock::TICK_US;
use crate::node::{DiskState, Frame, SimNode, bootstrap, full_stop, rollout};
use crate::rng::{Rng, hash_word};
use crate::runner::coverage;
use crate::runner::profile::{Profile, SECOND_US};
use crate::workload::client::Client;
use crate::workload::extension::Extension;
use crate::workload::group;
use crate::workload::ledger::Ledger;
use crate::workload::request::{ClientId, PROBES};
use crate::workload::user_machine::UserFactory;
use crate::world::env::Env;
use crate::world::event::{Event, ProcessId};
use crate::world::network::{Network, NetworkOptions};
use crate::world::trace::{Trace, TraceMode};

/// A run of one seed.
pub struct World {
    /// The state that all parts of the run share.
    pub env: Env,
    /// All nodes, running or not.
    pub members: BTreeMap<NodeId, SimNode>,
    clients: Vec<Client>,
    faults: FaultInjector,
    /// The nodes that are healthy after the fault phase.
    healed: Vec<NodeId>,
    /// How many leaders there were until the end of the fault phase.
    leaders_under_faults: u64,
    healing: Rng,
    events: u64,
    /// How many operations completed during the fault phase.
    responses_under_faults: u64,
    /// Makes the run fail on purpose, to test how failures are reported.
    self_test: Option<SelfTest>,
}

/// The statistics of one or more runs that broke no rule.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Report {
    /// Virtual time that passed, in microseconds.
    pub simulated_us: u64,
    /// The virtual time of the shortest run, in microseconds.
    pub shortest_us: u64,
    /// The length of the fault phase, in microseconds of virtual time.
    pub faulty_us: u64,
    /// The number of acknowledged writes and served reads during the fault phase.
    pub responses_under_faults: u64,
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
    /// A hash of the order of all events and of the final state. Equal seeds give equal hashes, in
    /// every build.
    pub digest: u64,
}

/// A run that fails on purpose when the fault [`SELF_TEST_FAULT`] is injected, to test how failures
/// are reported.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum SelfTest {
    /// The run panics.
    Panic,
    /// The run reports a broken safety rule.
    Safety,
    /// The run reports a broken liveness rule.
    Liveness,
}

impl SelfTest {
    /// The kind with this [`name`](Self::name).
    pub fn named(name: &str) -> Option<SelfTest> {
        [SelfTest::Panic, SelfTest::Safety, SelfTest::Liveness]
            .into_iter()
            .find(|self_test| self_test.name() == name)
    }

    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            SelfTest::Panic => "panic",
            SelfTest::Safety => "safety",
            SelfTest::Liveness => "liveness",
        }
    }
}

impl std::fmt::Debug for World {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("World")
            .field("members", &self.members)
            .field("events", &self.events)
            .finish_non_exhaustive()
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
        let env = Env::new(seed, profile, network, Trace::new(trace));
        let mut clocks = Rng::stream(seed, "clocks");
        let mut monotonic_clocks = Rng::stream(seed, "steady clocks");
        let leases = env.profile.limits.leases;
        let members = env
            .voters
            .iter()
            .map(|node| {
                let disk = SimDisk::new(Rng::stream(seed, &format!("disk {node}")));
                let drift = env.profile.faults.clock_rate_per_mille;
                let clock_per_mille = clocks.between(1000 - drift, 1000 + drift);
                let monotonic =
                    (leases.drift_percent > 0).then(|| leases.draw_clock(&mut monotonic_clocks));
                (*node, SimNode::new(*node, disk, clock_per_mille).with_monotonic_clock(monotonic))
            })
            .collect();
        let clients = (1..=env.profile.clients).map(|id| Client::new(seed, ClientId(id))).collect();
        let faults = FaultInjector::new(seed, None);
        World {
            env,
            members,
            clients,
            faults,
            healed: Vec::new(),
            leaders_under_faults: 0,
            healing: Rng::stream(seed, "healing"),
            events: 0,
            responses_under_faults: 0,
            self_test: None,
        }
    }

    /// Makes the run fail on purpose if `self_test` is set, to test how failures are reported.
    #[must_use]
    pub fn with_self_test(mut self, self_test: Option<SelfTest>) -> World {
        self.self_test = self_test;
        self
    }

    /// Injects only the faults whose numbers are in `only`.
    #[must_use]
    pub fn with_faults(mut self, seed: u64, only: BTreeSet<u64>) -> World {
        self.faults = FaultInjector::new(seed, Some(only));
        self
    }

    /// Adds a further workload to all nodes and clients.
    #[must_use]
    pub fn with_extension(mut self, mut extension: impl Extension + 'static) -> World {
        for client in &mut self.clients {
            client.add_extension(&mut extension);
        }
        self.env.extension = Some(Box::new(extension));
        self
    }

    /// Lets an operator upgrade the cluster to a release that implements only a new feature level.
    /// The profile must not lose or damage data, because for a while only one node may have the state.
    #[must_use]
    pub fn with_full_stop(mut self, seed: u64) -> World {
        FullStop::schedule(&mut self.env, seed);
        self
    }

    /// Adds a user's state machine to every node.
    #[must_use]
    pub(crate) fn with_user_machine(mut self, seed: u64, factory: &UserFactory) -> World {
        self.env.user_check = Some(UserMachineCheck::new(factory.clone(), seed));
        for client in &mut self.clients {
            client.add_user_commands(seed);
        }
        if factory.previous.is_some() {
            rollout::schedule(&mut self.env);
        }
        self
    }

    /// The ids of the faults that were injected so far. The faults of a run are numbered from 1.
    pub fn injected_faults(&self) -> Vec<u64> {
        self.faults.injected()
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
    /// The first violation.
    pub fn run(&mut self) -> Result<Report, Violation> {
        self.begin()?;
        self.faults.schedule(&mut self.env);
        let faulty_us = self.env.profile.faulty_us;
        while !self.env.is_replaced
            && let Some(event) = self.env.take_before(faulty_us)
        {
            self.handle(event)?;
        }
        if self.env.is_replaced {
            return self.finish();
        }
        self.heal()?;
        let deadline_us = self.env.profile.faulty_us + self.env.profile.max_healing_us;
        while let Some(obstacle) = self.obstacle() {
            if self.env.is_replaced {
                return self.finish();
            }
            let may_stall = self.env.wipes.may_stall && self.env.now_us > faulty_us + STALLED_US;
            if may_stall && self.has_lost_quorum() {
                self.env.count("stalled after the loss of a quorum");
                return self.finish();
            }
            if self.env.now_us > deadline_us {
                let what = format!("{obstacle}; {}", self.describe());
                return Err(Violation::liveness("a healed quorum converges and serves", what));
            }
            self.advance()?;
        }
        self.check_converged()?;
        self.check_calm()?;
        self.finish()
    }

    /// Starts all nodes and clients. With the methods below, this runs a custom scenario instead of
    /// [`run`](Self::run).
    ///
    /// # Errors
    /// This and the other stepping methods return the first violation.
    pub fn begin(&mut self) -> Result<(), Violation> {
        for member in self.members.values_mut() {
            match self.env.wipes.first_start_us() {
                0 => member.start(&mut self.env)?,
                late_us => self.env.after(late_us, Event::Restart(member.node())),
            }
        }
        for client in &mut self.clients {
            client.start(&mut self.env);
        }
        Ok(())
    }

    /// The node that believes that it leads.
    pub fn leader(&self) -> Option<NodeId> {
        self.members.iter().find(|(_, member)| member.leads()).map(|(node, _)| *node)
    }

    /// Checks that the leadership of the healed cluster is stable: the leader changes at most once.
    ///
    /// Some faults show only while a node leads, so each broken node may take over once. The
    /// measurement then starts again.
    fn check_calm(&mut self) -> Result<(), Violation> {
        // Wait for the messages that faults have delayed, because each can start an election.
        while self.env.has_messages_sent_by(self.env.profile.faulty_us) {
            self.advance()?;
        }
        loop {
            self.advance_for(SETTLE_US)?;
            let before = self.env.checks.leaders();
            self.advance_for(CALM_US)?;
            let changes = self.env.checks.leaders() - before;
            if changes <= 1 {
                return Ok(());
            }
            if !self.has_first_takeover(before) {
                let what = format!("{changes} leaders in {CALM_US} us; {}", self.describe());
                return Err(Violation::liveness("a healed quorum keeps its leader", what));
            }
            self.env.count(abstention::FIRST_TAKEOVER);
        }
    }

    /// Whether a broken node has led exactly once since the fault phase, and did so after the first
    /// `before` leaders of the run.
    fn has_first_takeover(&self, before: u64) -> bool {
        self.members.keys().filter(|node| !self.healed.contains(node)).any(|broken| {
            let mut led = self.env.checks.succession().filter_map(|(position, leader)| {
                (position >= self.leaders_under_faults && leader == *broken).then_some(position)
            });
            led.next().is_some_and(|position| position >= before) && led.next().is_none()
        })
    }

    /// Handles all events of the next `duration_us` microseconds.
    pub fn advance_for(&mut self, duration_us: u64) -> Result<(), Violation> {
        let until_us = self.env.now_us + duration_us;
        while let Some(event) = self.env.take_before(until_us) {
            self.handle(event)?;
        }
        Ok(())
    }

    /// The settings of the run.
    pub fn profile(&self) -> &Profile {
        &self.env.profile
    }

    /// The number of initial voters.
    pub fn nodes_len(&self) -> usize {
        self.env.voters.len()
    }

    /// How many operations the busiest client has begun.
    pub fn operations_len(&self) -> u64 {
        self.clients.iter().map(Client::operations_len).max().unwrap_or(0)
    }

    /// The virtual time so far, in microseconds.
    pub fn now_us(&self) -> u64 {
        self.env.now_us
    }

    /// The trace of the run so far.
    pub fn trace(&self) -> &Trace {
        &self.env.trace
    }

    /// Handles the next event.
    pub fn advance(&mut self) -> Result<(), Violation> {
        let event = self.env.take_before(u64::MAX).expect("the clocks of the nodes never end");
        self.handle(event)
    }

    /// Handles one event that was taken from the queue.
    pub fn handle(&mut self, event: Event) -> Result<(), Violation> {
        self.events += 1;
        let env = &mut self.env;
        match event {
            Event::Tick(pid) => member(&mut self.members, pid.node).on_tick(env, pid),
            Event::Work(pid, work) => {
                member(&mut self.members, pid.node).on_work(env, pid, work)?
            }
            Event::Deliver { from, to, kind, body, sent_us, cluster, is_bulk } => {
                let is_apart =
                    env.full_stop.as_ref().is_some_and(|it| it.check.separates(from, to));
                if !is_apart && !env.network.lost_in_reset(sent_us, from, to, is_bulk) {
                    let frame = Frame { from: from.node, kind, body, cluster };
                    member(&mut self.members, to).on_message(env, frame)?;
                }
            }
            Event::Request { node, request } => {
                member(&mut self.members, node).on_request(env, *request)
            }
            Event::Response(response) if response.request.client == PROBES => {
                self.faults.on_response(env, response)?;
            }
            Event::Response(response) => {
                client(&mut self.clients, response.request.client).on_response(env, response)?;
            }
            Event::Wake { client: id, alarm } => client(&mut self.clients, id).on_wake(env, alarm),
            Event::Fault if env.is_faulty() => {
                let injected = self.faults.inject(env, &mut self.members);
                if injected && self.faults.number() == SELF_TEST_FAULT {
                    self.fail_on_purpose()?;
                }
            }
            Event::Fault => {}
            Event::Restart(node) => member(&mut self.members, node).start(env)?,
            Event::Bootstrap(step) => bootstrap::step(env, &mut self.members, *step)?,
            Event::Upgrade(answers) => full_stop::decide(env, &mut self.members, *answers)?,
            Event::Operate => self.faults.operate(env, &mut self.members),
            Event::Handshake { from, to } => handshake(env, &mut self.members, from, to),
            Event::Reconnect { from, to } => reconnect(env, &mut self.members, from, to),
            Event::RollBackDisk(node) => {
                if self.may_lose_entries() {
                    member(&mut self.members, node).roll_back_disk(&mut self.env);
                }
            }
            Event::StartDuplicate(node) => {
                if self.may_lose_entries() {
                    member(&mut self.members, node).start_duplicate(&mut self.env)?;
                }
            }
            Event::CrashAndRestart(node) if env.is_faulty() => {
                env.count("crash loop: process died again");
                let member = member(&mut self.members, node);
                member.crash(env, false);
                member.start(env)?;
            }
            Event::ForceCampaign { by, muted } if env.is_faulty() => {
                if let Some(muted) = muted {
                    heal::isolate(env, muted, true, false);
                }
                member(&mut self.members, by).campaign(env);
            }
            Event::LeaseAttack if env.is_faulty() => {
                self.faults.on_lease_attack(env, &mut self.members)
            }
            Event::TransferLeadership => self.transfer_leadership(),
            Event::Isolate(node) if env.is_faulty() => heal::isolate(env, node, true, true),
            Event::ResumeRolledBack { node, by } if env.is_faulty() => {
                env.network.heal();
                member(&mut self.members, node).pause(env.now_us + AWAKE_US);
                env.after(AWAKE_US / 2, Event::ForceCampaign { by, muted: None });
            }
            Event::CrashAndRestart(_)
            | Event::ForceCampaign { .. }
            | Event::LeaseAttack
            | Event::Isolate(_)
            | Event::ResumeRolledBack { .. } => {}
            Event::HealDisk(node) => member(&mut self.members, node).disk().heal(),
            Event::Heal => heal_links(env),
        }
        self.watch_calm()
    }

    /// An operator transfers the leadership. This is skipped while a node is down, because the
    /// leader might choose that node as its successor.
    fn transfer_leadership(&mut self) {
        let env = &mut self.env;
        let all_run = self.members.values().all(SimNode::is_running);
        let leader = self.members.values_mut().find(|member| member.leads());
        if let Some(leader) = leader.filter(|_| all_run && env.is_faulty()) {
            let leaders = env.checks.leaders();
            env.checks.calm.on_transfer(env.now_us, leaders);
            leader.on_cluster(env, AdminRequest::Transfer { to: None });
        }
    }

    /// Whether a fault may now start a node on an older copy of its disk. That needs all disks
    /// intact, so that no entry loses its last copy.
    fn may_lose_entries(&self) -> bool {
        let all_healthy =
            self.members.values().all(|member| member.disk_state() == DiskState::Healthy);
        self.env.is_faulty() && all_healthy && !self.env.members_change
    }

    /// In a calm run (only followers go down), checks that the leader stays and that writes
    /// continue.
    fn watch_calm(&mut self) -> Result<(), Violation> {
        if !self.env.profile.calm || !self.env.is_faulty() {
            return Ok(());
        }
        let leader_last = self.leader().and_then(|leader| self.members[&leader].last_index());
        let env = &mut self.env;
        let leaders = env.checks.leaders();
        let committed = env.checks.committed();
        let max_pause_us = env.profile.limits.election_timeout_ticks * TICK_US * 3 / 4;
        // While large messages to a follower are dropped, all clients may be waiting for it. The
        // leader then has nothing to commit, which is no pause.
        let is_idle = env.network.is_limited() && leader_last.is_some_and(|last| last <= committed);
        let max_pause_us = if is_idle { u64::MAX } else { max_pause_us };
        env.checks.calm.watch(env.now_us, (leaders, leader_last.is_some()), committed, max_pause_us)
    }

    /// Panics or reports a violation if `self_test` is set, to test how failures are reported.
    fn fail_on_purpose(&self) -> Result<(), Violation> {
        let what = "this failure was requested".to_string();
        match self.self_test {
            None => Ok(()),
            Some(SelfTest::Panic) => panic!("self-test: {what}"),
            Some(SelfTest::Safety) => Err(Violation::safety("self-test", what)),
            Some(SelfTest::Liveness) => Err(Violation::liveness("self-test", what)),
        }
    }

    /// Ends the fault phase, heals at least a quorum, and tells the clients to finish.
    fn heal(&mut self) -> Result<(), Violation> {
        self.env.now_us = self.env.now_us.max(self.env.profile.faulty_us);
        self.responses_under_faults = self.env.checks.linearizable.responses();
        self.leaders_under_faults = self.env.checks.leaders();
        self.healed = heal::heal(&mut self.env, &mut self.members, self.healing.clone())?;
        for client in &mut self.clients {
            client.finish();
        }
        Ok(())
    }

    /// Why the run has not converged, or `None` if it has. Nodes that the simulator deliberately
    /// leaves broken are ignored.
    fn obstacle(&self) -> Option<&'static str> {
        if !self.clients.iter().all(Client::is_done) {
            return Some("a client waits");
        }
        if !self.env.duplicates.is_empty() {
            return Some("a duplicate of a node runs");
        }
        if !self.members.values().any(SimNode::leads) {
            return Some("no node leads");
        }
        self.healed_members().into_iter().find_map(|node| {
            let member = &self.members[&node];
            if !member.is_running() {
                Some("a healed node is down")
            } else if self.env.full_stop.is_some() && member.baseline().is_none() {
                Some("a healed node is not upgraded")
            } else if matches!(member.disk_state(), DiskState::Repairing | DiskState::Wiped) {
                Some("a healed node has not recovered its lost data")
            } else if member.state().is_none_or(|state| state.next_timer_ms().is_some()) {
                Some("a healed node has not fired all timers")
            } else if self.env.checks.applied(node) != self.env.checks.committed() {
                Some("a healed node has not applied all committed entries")
            } else {
                None
            }
        })
    }

    /// The nodes that the simulator healed at the end of the fault phase. Nodes that have since
    /// left the cluster or shut down permanently are excluded.
    fn healed_members(&self) -> Vec<NodeId> {
        let members = self.env.checks.members();
        let runs = |node: &NodeId| members.contains(node) && !self.members[node].is_retired();
        self.healed.iter().copied().filter(runs).collect()
    }

    /// Whether wiped disks have left too few voters for an election. No progress is promised then.
    fn has_lost_quorum(&self) -> bool {
        let voting =
            |node: NodeId| self.members.get(&node)?.raft().filter(|raft| !raft.is_rolled_back());
        let mut survivors = self.env.checks.members().into_iter().filter_map(voting).peekable();
        survivors.peek().is_none()
            || survivors.any(|raft| !is_quorum(&raft.membership(), |node| voting(node).is_some()))
    }

    /// Checks the states of the healed nodes, once they have converged.
    fn check_converged(&mut self) -> Result<(), Violation> {
        let healed = self.healed_members();
        for node in &healed {
            let state = self.members[node].state().expect("a converged node runs");
            for client in &self.clients {
                client.check_final(*node, state)?;
            }
            group::check_final(*node, state)?;
            if let (Some(extension), Some(machine)) = (&self.env.extension, state.extension()) {
                for client in 1..=self.env.profile.clients {
                    extension.check_final(
                        ClientId(client),
                        state.list(client).len() as u64,
                        machine,
                    )?;
                }
            }
        }
        for node in &healed {
            let applier = self.members[node].applier().expect("a converged node runs");
            self.env.checks.replay.on_state(*node, "finished the run", applier)?;
        }
        let state = healed
            .iter()
            .find_map(|node| self.members[node].state())
            .expect("a converged node runs");
        self.env.recorder.read_all(self.env.profile.clients, state);
        Ok(())
    }

    /// Ends the run with the checks of its history. They need no running node, so they also apply
    /// to a cluster that has lost its quorum or all its disks.
    fn finish(&mut self) -> Result<Report, Violation> {
        let env = &mut self.env;
        env.checks.replay.check_final(&env.profile.limits.tables, env.extension.as_deref())?;
        if let Some(user_check) = &mut env.user_check {
            user_check.check_final()?;
        }
        if let Some(full_stop) = &env.full_stop {
            env.count(if full_stop.check.has_replayed() {
                "full stop: replay"
            } else {
                "full stop: exact"
            });
        }
        if !env.recorder.check()? {
            env.count(abstention::SEARCH_LIMIT);
        }
        Ok(self.report())
    }

    /// The state of each node, for the report of a failure.
    pub fn describe(&self) -> String {
        let committed: Index = self.env.checks.committed();
        let waiting = self.clients.iter().filter(|client| !client.is_done()).count();
        let mut text = format!("committed {committed}, {waiting} clients waiting");
        for (node, member) in &self.members {
            text.push_str(&format!(
                "\n  {}  applied {}",
                member.status_line(),
                self.env.checks.applied(*node)
            ));
            for condition in member.conditions(self.env.now_us) {
                text.push_str(&format!("\n      {condition}"));
            }
        }
        let voters = &self.env.voters;
        for from in voters {
            let muted: Vec<String> = voters
                .iter()
                .filter(|to| !self.env.network.carries(*from, **to))
                .map(NodeId::to_string)
                .collect();
            if !muted.is_empty() {
                text.push_str(&format!("\n  {from} cannot reach {}", muted.join(", ")));
            }
        }
        for waiting in self.clients.iter().filter_map(Client::waits_for) {
            text.push_str(&format!("\n  {waiting}"));
        }
        text
    }

    fn report(&mut self) -> Report {
        let env = &mut self.env;
        let drawn = env.profile.drawn().into_iter().map(|name| (name, 1));
        let disks = self.members.values().flat_map(|member| coverage::of_disk(member.disk()));
        let network = coverage::of_network(env.network.counters());
        let mut counters = env.counters.clone();
        let extension = env.extension.iter().flat_map(|extension| extension.counters());
        for (name, count) in disks.chain(drawn).chain(network).chain(extension) {
            *counters.entry(name).or_default() += count;
        }
        let states = self.members.values().filter_map(SimNode::state).map(Ledger::fingerprint);
        let digest = states.fold(env.order, hash_word);
        Report {
            simulated_us: self.env.now_us,
            shortest_us: self.env.now_us,
            faulty_us: self.env.profile.faulty_us,
            responses_under_faults: self.responses_under_faults,
            events: self.events,
            committed: self.env.checks.committed().0,
            acknowledged: self.env.checks.linearizable.acknowledged(),
            reads: self.env.checks.linearizable.reads(),
            leaders: self.env.checks.leaders(),
            counters,
            fingerprint: self.env.trace.fingerprint(),
            digest,
        }
    }
}

impl Report {
    /// Adds the statistics of another run to this report.
    pub fn add(&mut self, other: &Report) {
        let first = self.simulated_us == 0;
        self.shortest_us =
            if first { other.shortest_us } else { self.shortest_us.min(other.shortest_us) };
        self.simulated_us += other.simulated_us;
        self.faulty_us += other.faulty_us;
        self.responses_under_faults += other.responses_under_faults;
        self.events += other.events;
        self.committed += other.committed;
        self.acknowledged += other.acknowledged;
        self.reads += other.reads;
        self.leaders += other.leaders;
        self.digest = hash_word(self.digest, other.digest);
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

    /// The number of completed operations per second during the fault phase.
    pub fn responses_per_second(&self) -> u64 {
        self.responses_under_faults * SECOND_US / self.faulty_us.max(1)
    }
}

/// A run with `--self_test` fails on purpose at its Nth fault. This constant is N.
pub const SELF_TEST_FAULT: u64 = 5;

/// How long a cluster that may have lost its quorum gets to converge, in microseconds.
const STALLED_US: u64 = 5 * SECOND_US;

/// How long a healed cluster may still change its leader freely, in microseconds.
const SETTLE_US: u64 = SECOND_US;

/// How long the leadership of a healed cluster must stay stable after `SETTLE_US`, in microseconds.
const CALM_US: u64 = 2 * SECOND_US;

fn network_options(profile: &Profile) -> NetworkOptions {
    NetworkOptions {
        min_delay_us: 50,
        delay_mean_us: profile.faults.delay_mean_us,
        loss_per_mille: profile.faults.loss_per_mille,
        repeat_per_mille: profile.faults.repeat_per_mille,
        straggle_per_mille: profile.faults.straggle_per_mille,
        ordered: !profile.faults.reorder,
    }
}

fn member(members: &mut BTreeMap<NodeId, SimNode>, node: NodeId) -> &mut SimNode {
    members.get_mut(&node).expect("events name members only")
}

/// Performs the handshake between two nodes. If `to` is down or unreachable, or the handshake
/// fails, schedules a retry.
fn handshake(env: &mut Env, members: &mut BTreeMap<NodeId, SimNode>, from: ProcessId, to: NodeId) {
    let hear = env.network.carries(from.node, to) && env.network.carries(to, from.node);
    let hear = hear && env.duplicates.reaches(from, to, env.now_us);
    let mut member = None;
    let mut called = None;
    for (node, one) in members {
        if *node == from.node {
            member = Some(one);
        } else if *node == to {
            called = Some(one).filter(|_| hear);
        }
    }
    let Some(member) = member else { return };
    let Some(caller) = member.process(from) else { return };
    let called = called.map(|called| called.linked_with(env, from.node));
    if called.is_some_and(|called| caller.connects_to(env, called)) {
        member.on_accepted(env, from, to);
    } else {
        env.after(HANDSHAKE_PAUSE_US, Event::Handshake { from, to });
    }
}

fn heal_links(env: &mut Env) {
    env.log_world("net", || "all links are restored".into());
    env.network.heal();
}

/// Tells `from` that its connection is refused, if `to` is down and its host can be reached.
fn reconnect(env: &mut Env, members: &mut BTreeMap<NodeId, SimNode>, from: NodeId, to: NodeId) {
    if !members[&to].is_running() && env.network.carries(from, to) && env.network.carries(to, from)
    {
        member(members, from).on_connection_refused(env, to);
    }
}

/// After how long a connection is tried again.
const HANDSHAKE_PAUSE_US: u64 = 50_000;

/// The length of the node's pause in `Event::ResumeRolledBack`, in microseconds. It is long enough
/// for all handshakes to be retried.
const AWAKE_US: u64 = 2 * HANDSHAKE_PAUSE_US;

fn client(clients: &mut [Client], id: ClientId) -> &mut Client {
    let place = usize::try_from(id.0 - 1).expect("clients are few");
    clients.get_mut(place).expect("events name clients that exist")
}
