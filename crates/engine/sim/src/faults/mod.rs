//! Injects the faults of a run. They are drawn from the seed, with the weights in the run's
//! profile. Each fault has a number and its own random generator, so skipping one fault does not
//! change the others.

pub mod class;
mod corruption;
mod forgery;
pub(crate) mod full_stop;
pub mod heal;
mod lease_attack;
mod maintenance;
mod refusals;
mod stalled_checkpoint;
mod store_damage;
mod wall_clocks;
pub(crate) mod wipes;

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::membership::Change;
use quorate_raft::types::NodeId;
use quorate_replica::admin::AdminRequest;

use self::class::{CLASSES, Class};
use self::lease_attack::LeaseAttack;
use crate::check::Violation;
use crate::check::calm::WARMUP_US;
use crate::disk::{Fault, SimDisk};
use crate::faults::heal::isolate;
use crate::node::clock::TICK_US;
use crate::node::{DiskState, SimNode};
use crate::rng::Rng;
use crate::runner::profile::SECOND_US;
use crate::workload::probes::Probes;
use crate::workload::request::Response;
use crate::world::env::Env;
use crate::world::event::Event;
use crate::world::network::MESSAGE_KINDS;

pub(crate) use self::lease_attack::expected as expected_of_lease_attacks;

/// Chooses random faults and injects them.
#[derive(Debug)]
pub struct FaultInjector {
    seed: u64,
    /// The random generator for the times of the faults.
    times: Rng,
    /// The random generator of the current fault.
    rng: Rng,
    /// The number of faults so far, including skipped faults.
    number: u64,
    /// The numbers of the faults to inject. `None`: all faults.
    only: Option<BTreeSet<u64>>,
    /// The state of the fault `LeaseAttack`, while it is in progress. In several steps, this fault
    /// isolates a leader that holds a lease.
    lease_attack: Option<LeaseAttack>,
    probes: Probes,
}

impl FaultInjector {
    /// Creates a generator of random faults from `seed`. The faults are numbered in order, from 1.
    /// If `only` is set, only the faults with those numbers are injected.
    pub fn new(seed: u64, only: Option<BTreeSet<u64>>) -> FaultInjector {
        let times = Rng::stream(seed, "faults");
        FaultInjector {
            seed,
            rng: times.clone(),
            times,
            number: 0,
            only,
            lease_attack: None,
            probes: Probes::default(),
        }
    }

    /// The number of faults so far, including skipped faults.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// The sequence numbers of the faults that were injected so far. The first fault of a run has
    /// number 1.
    pub fn injected(&self) -> Vec<u64> {
        let is_injected =
            |number: &u64| self.only.as_ref().is_none_or(|only| only.contains(number));
        (1..=self.number).filter(is_injected).collect()
    }

    /// Schedules the next fault, if any class of fault is enabled.
    pub fn schedule(&mut self, env: &mut Env) {
        if env.profile.faults.weights.iter().any(|weight| *weight > 0) {
            let pause_us = 1 + self.times.exponential(env.profile.faults.pause_us);
            env.after(pause_us, Event::Fault);
        }
    }

    /// Injects one fault and schedules the next. Returns false if the fault was skipped.
    pub fn inject(&mut self, env: &mut Env, members: &mut BTreeMap<NodeId, SimNode>) -> bool {
        self.schedule(env);
        self.number += 1;
        if self.only.as_ref().is_some_and(|only| !only.contains(&self.number)) {
            return false;
        }
        self.rng = Rng::stream(self.seed, &format!("fault {}", self.number));
        let class = self.draw_class(env);
        let leader = members.iter().find(|(_, member)| member.leads()).map(|(node, _)| *node);
        let anyone = self.pick(env);
        let target = leader.unwrap_or(anyone);
        let number = self.number;
        env.log_world("world", || {
            format!("fault {number}: {} ({anyone}, leader {leader:?})", class.name())
        });
        if self.apply(env, members, class, anyone, target) {
            env.count(class.name());
        }
        if env.profile.limits.on_disk {
            self.maintain(env, members);
        }
        // Cut links stay cut until they are healed. Schedule a `Heal` event with a probability of
        // 50%. Skip this for the fault `Class::LeaseAttack`, which heals its own links.
        if class != Class::LeaseAttack && self.rng.chance(500) {
            let lasts_us = 1 + self.rng.exponential(env.profile.faults.pause_us);
            env.after(lasts_us, Event::Heal);
        }
        true
    }

    /// Starts the fault `LeaseAttack`, which isolates a leader while that leader holds a lease.
    /// Returns false if such a fault is already in progress or is not possible now.
    fn start_lease_attack(
        &mut self,
        env: &mut Env,
        members: &mut BTreeMap<NodeId, SimNode>,
    ) -> bool {
        let is_free = self.lease_attack.is_none();
        if is_free {
            self.lease_attack = LeaseAttack::begin(env, members, self.rng.clone());
        }
        is_free && self.lease_attack.is_some()
    }

    /// Runs the next step of the current lease attack.
    pub(crate) fn on_lease_attack(
        &mut self,
        env: &mut Env,
        members: &mut BTreeMap<NodeId, SimNode>,
    ) {
        if let Some(lease_attack) = &mut self.lease_attack
            && !lease_attack.step(env, members, &mut self.probes)
        {
            self.lease_attack = None;
        }
    }

    /// Handles a node's response to a test read or write that the fault injector sent.
    ///
    /// # Errors
    /// When a read returns a state that was already outdated before the read began.
    pub(crate) fn on_response(
        &mut self,
        env: &mut Env,
        response: Response,
    ) -> Result<(), Violation> {
        self.probes.on_response(env, response)
    }

    /// Injects a fault of the given class. Returns false if the fault is not possible now.
    fn apply(
        &mut self,
        env: &mut Env,
        members: &mut BTreeMap<NodeId, SimNode>,
        class: Class,
        anyone: NodeId,
        target: NodeId,
    ) -> bool {
        match class {
            Class::PowerLoss => self.crash(env, members, anyone, true),
            Class::Kill => self.crash(env, members, anyone, false),
            Class::Outage => self.start_outage(env, members, anyone),
            Class::FalseRefusal => self.refuse_falsely(env, members, target),
            Class::PowerLossOfLeader => self.crash(env, members, target, true),
            Class::PowerLossOfAll | Class::KillOfAll => {
                let power = class == Class::PowerLossOfAll;
                for node in env.nodes.clone() {
                    self.crash(env, members, node, power);
                }
                true
            }
            Class::CrashLoop => {
                for round in 1..=self.rng.between(3, 8) {
                    let at_us = round * (1 + self.rng.below(SECOND_US / 10));
                    env.after(at_us, Event::CrashAndRestart(anyone));
                }
                true
            }
            Class::Partition
            | Class::Bridge
            | Class::Isolation
            | Class::IsolationOfLeader
            | Class::OneWayCut
            | Class::OneWayIsolationOfLeader
            | Class::LateResponses
            | Class::QuorumLoss
            | Class::Chain
            | Class::Constrained
            | Class::SlowLink
            | Class::Reset
            | Class::KindLost
            | Class::LargeLost
            | Class::LargeLostOfLeader => self.apply_to_links(env, class, anyone, target),
            Class::Pause | Class::Suspend | Class::DiskStall | Class::SlowDisk => {
                // Prefer to delay the leader: when it resumes, old responses in its inbox can make
                // it believe that it still leads.
                let node = if self.rng.chance(500) { target } else { anyone };
                self.delay(env, members, class, node)
            }
            Class::SlowDiskOfLeader => self.delay(env, members, class, target),
            Class::WallJump => wall_clocks::jump(env, members, anyone, &mut self.rng),
            Class::ClockRate | Class::ClockFreeze | Class::Campaign => {
                self.apply_to_clock(env, members, class, anyone)
            }
            Class::WriteError
            | Class::SyncError
            | Class::DiskFull
            | Class::ReadError
            | Class::ShortWrite
            | Class::ReadOnly
            | Class::BitRot
            | Class::Misdirect
            | Class::MisdirectedRead
            | Class::LostWrite => self.apply_to_disk(env, members, class, anyone),
            Class::Wipe => wipes::wipe(
                env,
                members,
                if self.rng.chance(300) { target } else { anyone },
                SECOND_US,
            ),
            Class::DivergentLog => self.grow_divergent_log(env, members, target),
            Class::StalledCheckpoint => self.stall_checkpoint(env, members, anyone),
            Class::SlowReplay => self.replay_slowly(env, members, anyone),
            Class::Corruption => self.corrupt(env, members),
            Class::LeaseAttack => self.start_lease_attack(env, members),
            Class::Forgery => forgery::send_burst(env, members, anyone, &mut self.rng),
            Class::DiskRollback | Class::SecondProcess => {
                self.copy_disk(env, members, class, anyone)
            }
            Class::Members => self.change_members(env, members, anyone, target),
            Class::Transfer => self.transfer(env, members, anyone, target),
        }
    }

    /// An operator asks a node for a leadership transfer.
    fn transfer(
        &mut self,
        env: &mut Env,
        members: &mut BTreeMap<NodeId, SimNode>,
        anyone: NodeId,
        target: NodeId,
    ) -> bool {
        let to = if self.rng.chance(500) { Some(self.pick(env)) } else { None };
        let asked = if self.rng.chance(500) { target } else { anyone };
        let Some(member) = members.get_mut(&asked) else { return false };
        let injected = member.on_cluster(env, AdminRequest::Transfer { to });
        // Test that a transfer ends the lease. With its incoming links cut, the old leader cannot
        // learn of its successor, so it would serve stale reads if it kept the lease.
        if env.profile.limits.leases.drift_percent > 0 && self.rng.chance(500) {
            isolate(env, asked, false, true);
        }
        injected
    }

    /// Copies the disk of a node. Later the copy replaces the disk, or a second process starts on
    /// it. This fault needs at least three nodes, all with intact disks.
    fn copy_disk(
        &mut self,
        env: &mut Env,
        members: &mut BTreeMap<NodeId, SimNode>,
        class: Class,
        node: NodeId,
    ) -> bool {
        let early = env.now_us < env.profile.faults.damage_from_us;
        let all_healthy = members.values().all(|member| member.disk_state() == DiskState::Healthy);
        if early
            || !all_healthy
            || env.members_change
            || env.nodes.len() < 3
            || !members.values().all(SimNode::has_run)
        {
            return false;
        }
        // Prefer a node with an outdated term: the copy of its disk may then hold uncommitted
        // entries that conflict with later commits.
        let term_of = |member: &SimNode| member.status().map(|status| status.term);
        let newest = members.values().filter_map(term_of).max();
        let replaced =
            members.iter().find(|(_, member)| member.is_running() && term_of(member) < newest);
        let node =
            if self.rng.chance(500) { replaced.map_or(node, |(node, _)| *node) } else { node };
        let member = members.get_mut(&node).expect("the node exists");
        member.copy_disk(Rng::new(self.rng.next_u64()));
        let after_us = self.rng.between(SECOND_US / 20, 4 * SECOND_US);
        if self.rng.chance(500) {
            // Restart the node after its disk was copied. Its peers then see a higher start number,
            // by which they can detect the copy as outdated.
            env.after(after_us / 2, Event::CrashAndRestart(node));
        }
        let is_second = class == Class::SecondProcess;
        env.after(
            after_us,
            if is_second { Event::StartDuplicate(node) } else { Event::RollBackDisk(node) },
        );
        if !is_second && self.rng.chance(300) {
            // After a start, a node waits a limited time for its peers before it votes. Isolate the
            // restored node until that time is over.
            let timeout_us = env.profile.limits.election_timeout_ticks * TICK_US;
            env.after(after_us, Event::Isolate(node));
            let back_us = after_us + self.rng.between(timeout_us, 4 * timeout_us) + SECOND_US / 5;
            env.after(back_us, Event::ResumeRolledBack { node, by: self.pick(env) });
        }
        true
    }

    /// An operator asks a node for a membership change. An added node starts at about the same
    /// time, with an empty log.
    fn change_members(
        &mut self,
        env: &mut Env,
        members: &mut BTreeMap<NodeId, SimNode>,
        anyone: NodeId,
        target: NodeId,
    ) -> bool {
        if members.values().any(|member| member.disk_state() != DiskState::Healthy) {
            return false;
        }
        let asked = if self.rng.chance(500) { target } else { anyone };
        if !members[&asked].is_running() {
            return false;
        }
        env.members_change = true;
        let change = match self.rng.below(10) {
            0..5 if env.nodes.len() < MAX_NODES => {
                let node = self.new_node(env, members);
                let voter = self.rng.chance(700);
                let replaces =
                    if voter && self.rng.chance(300) { Some(self.pick(env)) } else { None };
                Change::Add { node: Some(node), address: node.to_string(), voter, replaces }
            }
            0..6 => Change::Promote { node: self.pick(env) },
            6..8 if self.rng.chance(400) => Change::Demote { node: self.pick(env) },
            6..8 => Change::Remove { node: self.pick(env) },
            _ if self.rng.chance(400) => Change::Demote { node: target },
            _ => Change::Remove { node: target },
        };
        let asked = members.get_mut(&asked).expect("the node exists");
        asked.on_cluster(env, AdminRequest::Change(change))
    }

    /// Creates a node with an empty disk and one of the two lowest free ids, and schedules its
    /// start. The node is not a member yet.
    fn new_node(&mut self, env: &mut Env, members: &mut BTreeMap<NodeId, SimNode>) -> NodeId {
        let mut free = (1..).map(NodeId::new).filter(|node| !members.contains_key(node));
        let node = free.nth(usize::from(self.rng.chance(300))).expect("ids do not run out");
        let drift = env.profile.faults.clock_rate_per_mille;
        let clock_per_mille = self.rng.between(1000 - drift, 1000 + drift);
        let disk = SimDisk::new(Rng::new(self.rng.next_u64()));
        let leases = env.profile.limits.leases;
        let monotonic = (leases.drift_percent > 0).then(|| leases.draw_clock(&mut self.rng));
        members.insert(
            node,
            SimNode::new(node, disk, clock_per_mille).with_monotonic_clock(monotonic),
        );
        env.nodes.push(node);
        env.nodes.sort_unstable();
        env.after(self.rng.below(SECOND_US), Event::Restart(node));
        node
    }

    fn draw_class(&mut self, env: &Env) -> Class {
        let weights = &env.profile.faults.weights;
        let mut rest = self.rng.below(weights.iter().sum());
        for (class, weight) in CLASSES.iter().zip(weights) {
            if rest < *weight {
                return *class;
            }
            rest -= weight;
        }
        unreachable!("a number below the sum of the weights falls on one of them")
    }

    fn pick(&mut self, env: &Env) -> NodeId {
        *self.rng.pick(&env.nodes).expect("a cluster has members")
    }

    fn crash(
        &mut self,
        env: &mut Env,
        members: &mut BTreeMap<NodeId, SimNode>,
        node: NodeId,
        power: bool,
    ) -> bool {
        let Some(member) = members.get_mut(&node).filter(|member| member.is_running()) else {
            return false;
        };
        member.crash(env, power);
        let short = self.rng.chance(500);
        let down_us = if short { self.rng.below(20_000) } else { self.rng.below(2 * SECOND_US) };
        env.after(down_us, Event::Restart(node));
        true
    }

    /// Restarts a node with a slow applier. Meanwhile, the node is sometimes made to campaign.
    fn replay_slowly(
        &mut self,
        env: &mut Env,
        members: &mut BTreeMap<NodeId, SimNode>,
        node: NodeId,
    ) -> bool {
        if !self.crash(env, members, node, false) {
            return false;
        }
        let lasts_us = self.rng.between(3 * SECOND_US, 8 * SECOND_US);
        env.slow_appliers.insert(node, env.profile.faulty_us.min(env.now_us + lasts_us));
        if self.rng.chance(300) {
            env.after(self.rng.below(lasts_us), Event::ForceCampaign { by: node, muted: None });
        }
        true
    }

    /// Stops a node for five to twelve times the longest election timeout.
    ///
    /// If `profile.calm` is set, the run imitates a rolling restart. Only one follower is down at a
    /// time. Soon after that follower restarts, an operator often transfers the leadership.
    fn start_outage(
        &mut self,
        env: &mut Env,
        members: &mut BTreeMap<NodeId, SimNode>,
        node: NodeId,
    ) -> bool {
        let calm = env.profile.calm;
        let all_run =
            members.values().all(SimNode::is_running) && members.values().any(SimNode::leads);
        let timeout_us = env.profile.limits.election_timeout_ticks * TICK_US;
        // A run with `profile.calm` checks that commits never pause. So it must not stop a node
        // during a leadership transfer: if that node is the next leader, commits pause for an
        // election timeout.
        let is_transferring =
            env.checks.calm.is_transferring(env.now_us, env.checks.leaders(), timeout_us);
        // A run with `profile.calm` stops a node only if no node lags behind. The leader may need
        // all remaining nodes to commit without a pause.
        let committed = env.checks.committed().0;
        let lags = env.network.is_limited()
            || members.keys().any(|node| env.checks.applied(*node).0 + MAX_CALM_LAG < committed);
        if calm
            && (!all_run
                || is_transferring
                || lags
                || members[&node].leads()
                || env.now_us < WARMUP_US)
        {
            return false;
        }
        let Some(member) = members.get_mut(&node).filter(|member| member.is_running()) else {
            return false;
        };
        member.crash(env, false);
        let away_us = self.rng.between(10, 24) * timeout_us;
        env.after(away_us, Event::Restart(node));
        if calm && self.rng.chance(300) {
            // Drop large messages to the node, so that for a while after its restart it receives
            // heartbeats but no commands.
            env.network.limit_len_to(node, LARGE_BYTES);
            env.after(away_us + self.rng.between(8, 12) * timeout_us, Event::Heal);
        }
        if calm {
            let leaders = env.checks.leaders();
            env.checks.calm.on_outage(leaders);
            if self.rng.chance(700) {
                env.after(away_us + self.rng.below(2 * timeout_us), Event::TransferLeadership);
            }
        }
        true
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "only classes of this kind come here")]
    fn apply_to_links(
        &mut self,
        env: &mut Env,
        class: Class,
        anyone: NodeId,
        target: NodeId,
    ) -> bool {
        let other = self.pick(env);
        let now_us = env.now_us;
        match class {
            Class::Partition | Class::Bridge => self.partition(env, class),
            Class::Isolation => isolate(env, anyone, true, true),
            Class::IsolationOfLeader => isolate(env, target, true, true),
            Class::OneWayIsolationOfLeader => {
                let outward = self.rng.chance(500);
                isolate(env, target, outward, !outward);
            }
            Class::LateResponses if anyone != target => self.delay_responses(env, anyone, target),
            Class::OneWayCut if other != anyone => env.network.cut(anyone, other),
            Class::QuorumLoss if anyone != target => {
                keep_links(env, |from, to| from == anyone || to == anyone)
            }
            Class::Constrained if anyone != target => {
                keep_links(env, |from, to| from == anyone || to == anyone);
                isolate(env, target, true, true);
            }
            Class::Chain => keep_links(env, |from, to| from.get().abs_diff(to.get()) == 1),
            Class::SlowLink if self.rng.chance(500) => {
                env.network.throttle(target, self.rng.between(5_000, 100_000));
            }
            Class::SlowLink if other != anyone => {
                let extra_us = self.rng.between(20_000, 500_000);
                env.network.slow(anyone, other, extra_us);
            }
            Class::Reset => {
                for other in env.nodes.clone() {
                    env.network.reset(now_us, anyone, other);
                    env.network.reset(now_us, other, anyone);
                }
            }
            Class::KindLost => {
                let kind = *self.rng.pick(&MESSAGE_KINDS).expect("there are kinds of message");
                env.network.filter(kind);
            }
            Class::LargeLost => env.network.limit_len(LARGE_BYTES),
            Class::LargeLostOfLeader => env.network.limit_len_from(target, LARGE_BYTES),
            _ => return false,
        }
        env.nodes.len() > 1
    }

    /// Delays all messages to the leader, so that it receives outdated responses. Then one of two
    /// things happens, chosen at random:
    /// - The leader's outgoing links are cut, and a random node starts an election.
    /// - Random nodes start several elections. After that, the old leader starts an election too.
    fn delay_responses(&mut self, env: &mut Env, anyone: NodeId, leader: NodeId) {
        let timeout_us = env.profile.limits.election_timeout_ticks * TICK_US;
        let comes_back = self.rng.chance(500);
        // `extra_us` delays all messages to the leader. A delay above one election timeout can make
        // the leader step down. The `else` branch avoids this with a shorter delay.
        let extra_us = if comes_back {
            self.rng.between(timeout_us / 2, 3 * timeout_us)
        } else {
            self.rng.between(timeout_us / 4, timeout_us * 9 / 10)
        };
        for other in env.nodes.clone() {
            env.network.slow(other, leader, extra_us);
        }
        if !comes_back {
            let after_us = extra_us + self.rng.below(timeout_us);
            env.after(after_us, Event::ForceCampaign { by: anyone, muted: Some(leader) });
            return;
        }
        for _ in 0..self.rng.between(2, 4) {
            let after_us = self.rng.below(extra_us);
            let by = self.pick(env);
            env.after(after_us, Event::ForceCampaign { by, muted: None });
        }
        env.after(extra_us, Event::ForceCampaign { by: leader, muted: None });
    }

    /// Gives the leader a long log that conflicts with the cluster's log: isolates the node, and
    /// sends it more writes than the other nodes get. The node may later receive a snapshot whose
    /// last entry conflicts with an entry in this log (same index, different term).
    fn grow_divergent_log(
        &mut self,
        env: &mut Env,
        members: &mut BTreeMap<NodeId, SimNode>,
        leader: NodeId,
    ) -> bool {
        let others: Vec<NodeId> =
            env.nodes.iter().copied().filter(|node| *node != leader).collect();
        let Some(member) = members.get_mut(&leader).filter(|member| member.leads()) else {
            return false;
        };
        if others.len() < 2 || self.lease_attack.is_some() {
            return false;
        }
        isolate(env, leader, true, true);
        let len = self.rng.between(40, 150);
        for _ in 0..len {
            self.probes.write(env, member);
        }
        let timeout_us = env.profile.limits.election_timeout_ticks * TICK_US;
        let mut after_us = 2 * timeout_us;
        for _ in 0..self.rng.between(10, len) {
            after_us += self.rng.below(10_000);
            let node = *self.rng.pick(&others).expect("there are others");
            let request = Box::new(self.probes.next_write());
            env.after(after_us, Event::Request { node, request });
        }
        env.after(after_us + timeout_us, Event::Heal);
        true
    }

    /// Splits the nodes into two random groups. With `Class::Bridge`, one node stays connected to
    /// both groups.
    fn partition(&mut self, env: &mut Env, class: Class) {
        let mut nodes = env.nodes.clone();
        if class == Class::Bridge {
            let bridge = *self.rng.pick(&nodes).expect("a cluster has members");
            nodes.retain(|node| *node != bridge);
        }
        let (side, rest): (Vec<NodeId>, Vec<NodeId>) =
            nodes.iter().partition(|_| self.rng.chance(500));
        env.network.partition(&side, &rest);
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "only classes of this kind come here")]
    fn delay(
        &mut self,
        env: &mut Env,
        members: &mut BTreeMap<NodeId, SimNode>,
        class: Class,
        node: NodeId,
    ) -> bool {
        let until_us = env.now_us + 1 + self.rng.exponential(SECOND_US / 4);
        let Some(member) = members.get_mut(&node).filter(|member| member.is_running()) else {
            return false;
        };
        match class {
            Class::Pause => member.pause(until_us),
            Class::Suspend => {
                member.pause(until_us);
                member.set_clock(env, until_us, member.clock_per_mille());
            }
            Class::DiskStall if self.rng.chance(500) => {
                let end_us = until_us + self.rng.below(4 * SECOND_US);
                member.stall_reads(end_us.min(env.profile.faulty_us));
            }
            Class::DiskStall => member.stall_disk(until_us),
            Class::SlowDiskOfLeader => {
                env.slow_disks.insert(node, until_us + self.rng.between(2, 10) * SECOND_US);
            }
            _ => {
                env.slow_disks.insert(node, until_us + SECOND_US);
            }
        }
        true
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "only classes of this kind come here")]
    fn apply_to_clock(
        &mut self,
        env: &mut Env,
        members: &mut BTreeMap<NodeId, SimNode>,
        class: Class,
        node: NodeId,
    ) -> bool {
        let Some(member) = members.get_mut(&node) else { return false };
        let now_us = env.now_us;
        match class {
            Class::ClockRate => {
                member.set_clock(env, now_us, self.rng.between(500, 1500));
                let leases = env.profile.limits.leases;
                if leases.drift_percent > 0 {
                    member.set_monotonic_clock(now_us, leases.draw_clock(&mut self.rng));
                }
            }
            Class::ClockFreeze => {
                let until_us = now_us + 1 + self.rng.exponential(SECOND_US / 2);
                member.set_clock(env, until_us, member.clock_per_mille());
            }
            _ if member.is_running() => member.campaign(env),
            _ => return false,
        }
        true
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "only classes of this kind come here")]
    fn apply_to_disk(
        &mut self,
        env: &mut Env,
        members: &mut BTreeMap<NodeId, SimNode>,
        class: Class,
        node: NodeId,
    ) -> bool {
        let early = env.now_us < env.profile.faults.damage_from_us;
        // Do not damage a disk in these two cases:
        // - After a membership change: `may_damage` can then no longer ensure that only a minority
        //   of the voters is damaged.
        // - While a node repairs its data: the repair needs the copies on the other nodes.
        let repairing = members.values().any(|member| member.disk_state() == DiskState::Repairing);
        if class.damages()
            && (early || repairing || env.members_change || !may_damage(members, node))
        {
            return false;
        }
        let Some(member) = members.get_mut(&node) else { return false };
        let disk = member.disk().clone();
        match class {
            Class::WriteError => disk.inject(Fault::WriteError, self.rng.below(20)),
            Class::SyncError => disk.inject(Fault::SyncError, self.rng.below(20)),
            Class::ReadError => disk.inject(Fault::ReadError, self.rng.below(5)),
            Class::ShortWrite => disk.inject(Fault::ShortWrite, self.rng.below(20)),
            Class::DiskFull | Class::ReadOnly => {
                let fault = if class == Class::ReadOnly { Fault::ReadOnly } else { Fault::Full };
                disk.set_rate(fault, 1000);
                env.after(1 + self.rng.exponential(SECOND_US), Event::HealDisk(node));
            }
            Class::BitRot => {
                member.record_damage(DiskState::Damaged);
                return disk.flip_random_bit(&mut self.rng);
            }
            Class::Misdirect => {
                member.record_damage(DiskState::Damaged);
                disk.inject(Fault::Misdirect, self.rng.below(10));
            }
            Class::MisdirectedRead => {
                member.record_damage(DiskState::Unreliable);
                disk.inject(Fault::MisdirectRead, self.rng.below(5));
            }
            Class::LostWrite => {
                member.record_damage(DiskState::Unreliable);
                disk.inject(Fault::SyncLie, self.rng.below(10));
            }
            _ => return false,
        }
        true
    }
}

/// Whether more than half of the nodes still have intact disks if `node` is damaged.
fn may_damage(members: &BTreeMap<NodeId, SimNode>, node: NodeId) -> bool {
    let damaged = members
        .iter()
        .filter(|(other, member)| **other != node && member.disk_state() != DiskState::Healthy)
        .count();
    2 * (damaged + 1) < members.len()
}

/// Cuts every directed link for which `keep` returns false.
pub fn keep_links(env: &mut Env, keep: impl Fn(NodeId, NodeId) -> bool) {
    for from in env.nodes.clone() {
        for to in env.nodes.clone() {
            if from != to && !keep(from, to) {
                env.network.cut(from, to);
            }
        }
    }
}

/// The size limit of a link that drops large messages. Heartbeats and votes pass, entries with
/// commands do not.
const LARGE_BYTES: usize = 100;

/// The maximum number of nodes in a run, including removed nodes.
const MAX_NODES: usize = 9;
/// In a run with `profile.calm`, the simulator stops a follower only if every node is at most this
/// many entries behind the commit index.
const MAX_CALM_LAG: u64 = 100;
