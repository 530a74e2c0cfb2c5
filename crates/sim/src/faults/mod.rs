//! Injects the faults of a run. They are drawn from the seed, with the weights in the run's profile. Each fault has a number and its
//! own random generator, so skipping one fault does not change the others.

pub mod class;
mod corruption;
mod forgery;
pub mod heal;
mod lease_attack;
mod refusals;
pub(crate) mod wipes;

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::membership::Change;
use quorate_raft::types::NodeId;
use quorate_replica::admin::AdminRequest;

use self::class::{CLASSES, Class};
use self::lease_attack::Ambush;
use crate::check::Violation;
use crate::check::calm::WARM_US;
use crate::disk::{Fault, SimDisk};
use crate::faults::heal::isolate;
use crate::node::clock::TICK_US;
use crate::node::{Member, Store, WALL_START_MS};
use crate::rng::Rng;
use crate::runner::profile::SECOND_US;
use crate::workload::probes::Scouts;
use crate::workload::request::Response;
use crate::world::env::Scene;
use crate::world::event::Event;
use crate::world::network::MESSAGE_KINDS;

pub(crate) use self::lease_attack::expected as expected_of_ambushes;

/// Chooses random faults and injects them.
#[derive(Debug)]
pub struct Faults {
    seed: u64,
    /// The random generator for the times of the faults.
    times: Rng,
    /// The random generator of the current fault.
    rng: Rng,
    /// The number of faults so far, including skipped faults.
    number: u64,
    /// The numbers of the faults to inject. `None`: all faults.
    only: Option<BTreeSet<u64>>,
    /// The state of the fault `Ambush`, while it is in progress. In several steps, this fault isolates a leader that holds a lease.
    ambush: Option<Ambush>,
    scouts: Scouts,
}

impl Faults {
    /// Creates a generator of random faults from `seed`. The faults are numbered in order, from 1. If `only` is set, only the faults with those
    /// numbers are injected.
    pub fn new(seed: u64, only: Option<BTreeSet<u64>>) -> Faults {
        let times = Rng::stream(seed, "faults");
        Faults { seed, rng: times.clone(), times, number: 0, only, ambush: None, scouts: Scouts::default() }
    }

    /// The number of faults so far, including skipped faults.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// The sequence numbers of the faults that were injected so far. The first fault of a run has number 1.
    pub fn struck(&self) -> Vec<u64> {
        let strikes = |number: &u64| self.only.as_ref().is_none_or(|only| only.contains(number));
        (1..=self.number).filter(strikes).collect()
    }

    /// Schedules the next fault, if any class of fault is enabled.
    pub fn schedule(&mut self, scene: &mut Scene) {
        if scene.profile.faults.weights.iter().any(|weight| *weight > 0) {
            let pause_us = 1 + self.times.exponential(scene.profile.faults.pause_us);
            scene.after(pause_us, Event::Fault);
        }
    }

    /// Injects one fault and schedules the next. Returns false if the fault was skipped.
    pub fn strike(&mut self, scene: &mut Scene, members: &mut BTreeMap<NodeId, Member>) -> bool {
        self.schedule(scene);
        self.number += 1;
        if self.only.as_ref().is_some_and(|only| !only.contains(&self.number)) {
            return false;
        }
        self.rng = Rng::stream(self.seed, &format!("fault {}", self.number));
        let class = self.draw_class(scene);
        let leader = members.iter().find(|(_, member)| member.leads()).map(|(node, _)| *node);
        let anyone = self.pick(scene);
        let target = leader.unwrap_or(anyone);
        let number = self.number;
        scene.announce("world", || format!("fault {number}: {} ({anyone}, leader {leader:?})", class.name()));
        if self.act(scene, members, class, anyone, target) {
            scene.count(class.name());
        }
        // Cut links stay cut until they are healed. Schedule a `Heal` event with a probability of 50%. Skip this for the fault `Class::Ambush`, which
        // heals its own links.
        if class != Class::Ambush && self.rng.chance(500) {
            let lasts_us = 1 + self.rng.exponential(scene.profile.faults.pause_us);
            scene.after(lasts_us, Event::Heal);
        }
        true
    }

    /// Starts the fault `Ambush`, which isolates a leader while that leader holds a lease. Returns false if such a fault is already in progress or is
    /// not possible now.
    fn lie_in_wait(&mut self, scene: &mut Scene, members: &mut BTreeMap<NodeId, Member>) -> bool {
        let is_free = self.ambush.is_none();
        if is_free {
            self.ambush = Ambush::begin(scene, members, self.rng.clone());
        }
        is_free && self.ambush.is_some()
    }

    /// Runs the next step of the current ambush, a fault that isolates a leader with a lease.
    pub(crate) fn on_ambush(&mut self, scene: &mut Scene, members: &mut BTreeMap<NodeId, Member>) {
        if let Some(ambush) = &mut self.ambush
            && !ambush.go_on(scene, members, &mut self.scouts)
        {
            self.ambush = None;
        }
    }

    /// Handles a node's response to a test read or write that the fault injector sent.
    ///
    /// # Errors
    /// When a read returns a state that was already outdated before the read began.
    pub(crate) fn on_response(&mut self, scene: &mut Scene, response: Response) -> Result<(), Violation> {
        self.scouts.on_response(scene, response)
    }

    /// Injects a fault of the given class. Returns false if the fault is not possible now.
    fn act(
        &mut self,
        scene: &mut Scene,
        members: &mut BTreeMap<NodeId, Member>,
        class: Class,
        anyone: NodeId,
        target: NodeId,
    ) -> bool {
        match class {
            Class::PowerLoss => self.crash(scene, members, anyone, true),
            Class::Kill => self.crash(scene, members, anyone, false),
            Class::Absence => self.send_away(scene, members, anyone),
            Class::FalseRefusal => self.refuse_falsely(scene, members, target),
            Class::PowerLossOfLeader => self.crash(scene, members, target, true),
            Class::PowerLossOfAll | Class::KillOfAll => {
                let power = class == Class::PowerLossOfAll;
                for node in scene.nodes.clone() {
                    self.crash(scene, members, node, power);
                }
                true
            }
            Class::CrashLoop => {
                for round in 1..=self.rng.between(3, 8) {
                    let at_us = round * (1 + self.rng.below(SECOND_US / 10));
                    scene.after(at_us, Event::Flap(anyone));
                }
                true
            }
            Class::Partition
            | Class::Bridge
            | Class::Isolation
            | Class::IsolationOfLeader
            | Class::OneWayCut
            | Class::OneWayIsolationOfLeader
            | Class::LateAnswers
            | Class::QuorumLoss
            | Class::Chain
            | Class::Constrained
            | Class::SlowLink
            | Class::Reset
            | Class::KindLost
            | Class::LargeLost
            | Class::LargeLostOfLeader => self.act_on_links(scene, class, anyone, target),
            Class::Pause | Class::Suspend | Class::DiskStall | Class::SlowDisk => {
                // Prefer to delay the leader: when it resumes, old responses in its inbox can make it believe that it still leads.
                let node = if self.rng.chance(500) { target } else { anyone };
                self.delay(scene, members, class, node)
            }
            Class::SlowDiskOfLeader => self.delay(scene, members, class, target),
            Class::WallJump | Class::ClockRate | Class::ClockFreeze | Class::Campaign => {
                self.act_on_clock(scene, members, class, anyone)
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
            | Class::LostWrite => self.act_on_disk(scene, members, class, anyone),
            Class::Wipe => {
                wipes::wipe(scene, members, if self.rng.chance(300) { target } else { anyone }, SECOND_US)
            }
            Class::ForeignLog => self.grow_foreign_log(scene, members, target),
            Class::Losses => self.lose(scene, members),
            Class::Ambush => self.lie_in_wait(scene, members),
            Class::Hostile => forgery::speak(scene, members, anyone, &mut self.rng),
            Class::OlderCopy | Class::SecondProcess => self.copy_disk(scene, members, class, anyone),
            Class::Members => self.change_members(scene, members, anyone, target),
            Class::Transfer => self.transfer(scene, members, anyone, target),
        }
    }

    /// An operator asks a node for a leadership transfer.
    fn transfer(
        &mut self,
        scene: &mut Scene,
        members: &mut BTreeMap<NodeId, Member>,
        anyone: NodeId,
        target: NodeId,
    ) -> bool {
        let to = if self.rng.chance(500) { Some(self.pick(scene)) } else { None };
        let asked = if self.rng.chance(500) { target } else { anyone };
        let Some(member) = members.get_mut(&asked) else { return false };
        let struck = member.on_cluster(scene, AdminRequest::Transfer { to });
        // Test that a transfer ends the lease. With its incoming links cut, the old leader cannot learn of its successor,
        // so it would serve stale reads if it kept the lease.
        if scene.profile.limits.leases.drift_percent > 0 && self.rng.chance(500) {
            isolate(scene, asked, false, true);
        }
        struck
    }

    /// Copies the disk of a node. Later the copy replaces the disk, or a second process starts on it. This fault needs at least three
    /// nodes, all with intact disks.
    fn copy_disk(
        &mut self,
        scene: &mut Scene,
        members: &mut BTreeMap<NodeId, Member>,
        class: Class,
        node: NodeId,
    ) -> bool {
        let early = scene.now_us < scene.profile.faults.damage_from_us;
        let sound = members.values().all(|member| member.store() == Store::Sound);
        if early
            || !sound
            || scene.members_change
            || scene.nodes.len() < 3
            || !members.values().all(Member::has_run)
        {
            return false;
        }
        // Prefer a node with an outdated term: the copy of its disk may then hold uncommitted entries that conflict with later commits.
        let term_of = |member: &Member| member.status().map(|status| status.term);
        let newest = members.values().filter_map(term_of).max();
        let replaced = members.iter().find(|(_, member)| member.is_running() && term_of(member) < newest);
        let node = if self.rng.chance(500) { replaced.map_or(node, |(node, _)| *node) } else { node };
        let member = members.get_mut(&node).expect("a fault strikes nodes that exist");
        member.copy_disk(Rng::new(self.rng.next_u64()));
        let after_us = self.rng.between(SECOND_US / 20, 4 * SECOND_US);
        if self.rng.chance(500) {
            // Restart the node after its disk was copied. Its peers then see a higher start number, by which they can detect the copy as outdated.
            scene.after(after_us / 2, Event::Flap(node));
        }
        let is_second = class == Class::SecondProcess;
        scene.after(after_us, if is_second { Event::StartCopy(node) } else { Event::PutBack(node) });
        if !is_second && self.rng.chance(300) {
            // After a start, a node waits a limited time for its peers before it votes. Isolate the restored node until that time is over.
            let timeout_us = scene.profile.limits.election_timeout_ticks * TICK_US;
            scene.after(after_us, Event::Isolate(node));
            let back_us = after_us + self.rng.between(timeout_us, 4 * timeout_us) + SECOND_US / 5;
            scene.after(back_us, Event::WakeOlderCopy { node, by: self.pick(scene) });
        }
        true
    }

    /// An operator asks a node for a membership change. An added node starts at about the same time, with an empty log.
    fn change_members(
        &mut self,
        scene: &mut Scene,
        members: &mut BTreeMap<NodeId, Member>,
        anyone: NodeId,
        target: NodeId,
    ) -> bool {
        if members.values().any(|member| member.store() != Store::Sound) {
            return false;
        }
        let asked = if self.rng.chance(500) { target } else { anyone };
        if !members[&asked].is_running() {
            return false;
        }
        scene.members_change = true;
        let change = match self.rng.below(10) {
            0..5 if scene.nodes.len() < MAX_NODES => {
                let node = self.new_node(scene, members);
                let voter = self.rng.chance(700);
                let replaces = if voter && self.rng.chance(300) { Some(self.pick(scene)) } else { None };
                Change::Add { node: Some(node), address: node.to_string(), voter, replaces }
            }
            0..6 => Change::Promote { node: self.pick(scene) },
            6..8 => Change::Remove { node: self.pick(scene) },
            _ => Change::Remove { node: target },
        };
        let asked = members.get_mut(&asked).expect("it was looked at just now");
        asked.on_cluster(scene, AdminRequest::Change(change))
    }

    /// Creates a node with an empty disk and the next id, and schedules its start. The node is not a member yet.
    fn new_node(&mut self, scene: &mut Scene, members: &mut BTreeMap<NodeId, Member>) -> NodeId {
        let last = scene.nodes.last().expect("there are nodes");
        let node = NodeId::new(last.get() + 1);
        let drift = scene.profile.faults.clock_rate_per_mille;
        let clock_per_mille = self.rng.between(1000 - drift, 1000 + drift);
        let disk = SimDisk::new(Rng::new(self.rng.next_u64()));
        let leases = scene.profile.limits.leases;
        let steady = (leases.drift_percent > 0).then(|| leases.draw_clock(&mut self.rng));
        members.insert(node, Member::new(node, disk, clock_per_mille).with_steady_clock(steady));
        scene.nodes.push(node);
        scene.after(self.rng.below(SECOND_US), Event::Restart(node));
        node
    }

    fn draw_class(&mut self, scene: &Scene) -> Class {
        let weights = &scene.profile.faults.weights;
        let mut rest = self.rng.below(weights.iter().sum());
        for (class, weight) in CLASSES.iter().zip(weights) {
            if rest < *weight {
                return *class;
            }
            rest -= weight;
        }
        unreachable!("a number below the sum of the weights falls on one of them")
    }

    fn pick(&mut self, scene: &Scene) -> NodeId {
        *self.rng.pick(&scene.nodes).expect("a cluster has members")
    }

    fn crash(
        &mut self,
        scene: &mut Scene,
        members: &mut BTreeMap<NodeId, Member>,
        node: NodeId,
        power: bool,
    ) -> bool {
        let Some(member) = members.get_mut(&node).filter(|member| member.is_running()) else { return false };
        member.crash(scene, power);
        let short = self.rng.chance(500);
        let down_us = if short { self.rng.below(20_000) } else { self.rng.below(2 * SECOND_US) };
        scene.after(down_us, Event::Restart(node));
        true
    }

    /// Stops a node for five to twelve times the longest election timeout.
    ///
    /// If `profile.calm` is set, the run imitates a rolling restart. Only one follower is down at a time. Soon after that follower restarts, an
    /// operator often transfers the leadership.
    fn send_away(&mut self, scene: &mut Scene, members: &mut BTreeMap<NodeId, Member>, node: NodeId) -> bool {
        let calm = scene.profile.calm;
        let all_run = members.values().all(Member::is_running) && members.values().any(Member::leads);
        let timeout_us = scene.profile.limits.election_timeout_ticks * TICK_US;
        // A run with `profile.calm` checks that commits never pause. So it must not stop a node during a leadership transfer: if that node is the
        // next leader, commits pause for an election timeout.
        let hands_over = scene.checks.calm.hands_over(scene.now_us, scene.checks.leaders(), timeout_us);
        // A run with `profile.calm` stops a node only if no node lags behind. The leader may need all remaining nodes to commit without a pause.
        let committed = scene.checks.committed().0;
        let lags = scene.network.is_limited()
            || members.keys().any(|node| scene.checks.applied(*node).0 + MAX_CALM_LAG < committed);
        if calm && (!all_run || hands_over || lags || members[&node].leads() || scene.now_us < WARM_US) {
            return false;
        }
        let Some(member) = members.get_mut(&node).filter(|member| member.is_running()) else { return false };
        member.crash(scene, false);
        let away_us = self.rng.between(10, 24) * timeout_us;
        scene.after(away_us, Event::Restart(node));
        if calm && self.rng.chance(300) {
            // Drop large messages to the node, so that for a while after its restart it receives heartbeats but no commands.
            scene.network.limit_len_to(node, LARGE_BYTES);
            scene.after(away_us + self.rng.between(8, 12) * timeout_us, Event::Heal);
        }
        if calm {
            let leaders = scene.checks.leaders();
            scene.checks.calm.on_absence(leaders);
            if self.rng.chance(700) {
                scene.after(away_us + self.rng.below(2 * timeout_us), Event::HandOver);
            }
        }
        true
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "only classes of this kind come here")]
    fn act_on_links(&mut self, scene: &mut Scene, class: Class, anyone: NodeId, target: NodeId) -> bool {
        let (other, now_us) = (self.pick(scene), scene.now_us);
        match class {
            Class::Partition | Class::Bridge => self.partition(scene, class),
            Class::Isolation => isolate(scene, anyone, true, true),
            Class::IsolationOfLeader => isolate(scene, target, true, true),
            Class::OneWayIsolationOfLeader => {
                let outward = self.rng.chance(500);
                isolate(scene, target, outward, !outward);
            }
            Class::LateAnswers if anyone != target => self.make_answers_late(scene, anyone, target),
            Class::OneWayCut if other != anyone => scene.network.cut(anyone, other),
            Class::QuorumLoss if anyone != target => {
                keep_links(scene, |from, to| from == anyone || to == anyone)
            }
            Class::Constrained if anyone != target => {
                keep_links(scene, |from, to| from == anyone || to == anyone);
                isolate(scene, target, true, true);
            }
            Class::Chain => keep_links(scene, |from, to| from.get().abs_diff(to.get()) == 1),
            Class::SlowLink if other != anyone => {
                let extra_us = self.rng.between(20_000, 500_000);
                scene.network.slow(anyone, other, extra_us);
            }
            Class::Reset => {
                for other in scene.nodes.clone() {
                    scene.network.reset(now_us, anyone, other);
                    scene.network.reset(now_us, other, anyone);
                }
            }
            Class::KindLost => {
                let kind = *self.rng.pick(&MESSAGE_KINDS).expect("there are kinds of message");
                scene.network.filter(kind);
            }
            Class::LargeLost => scene.network.limit_len(LARGE_BYTES),
            Class::LargeLostOfLeader => scene.network.limit_len_of(target, LARGE_BYTES),
            _ => return false,
        }
        scene.nodes.len() > 1
    }

    /// Delays all messages to the leader, so that it receives outdated responses. Then one of two things happens, chosen at random:
    /// - The leader's outgoing links are cut, and a random node starts an election.
    /// - Random nodes start several elections. After that, the old leader starts an election too.
    fn make_answers_late(&mut self, scene: &mut Scene, anyone: NodeId, leader: NodeId) {
        let timeout_us = scene.profile.limits.election_timeout_ticks * TICK_US;
        let comes_back = self.rng.chance(500);
        // `extra_us` delays all messages to the leader. A delay above one election timeout can make the leader step down. The `else` branch avoids
        // this with a shorter delay.
        let extra_us = if comes_back {
            self.rng.between(timeout_us / 2, 3 * timeout_us)
        } else {
            self.rng.between(timeout_us / 4, timeout_us * 9 / 10)
        };
        for other in scene.nodes.clone() {
            scene.network.slow(other, leader, extra_us);
        }
        if !comes_back {
            let after_us = extra_us + self.rng.below(timeout_us);
            scene.after(after_us, Event::Overthrow { by: anyone, unheard: Some(leader) });
            return;
        }
        for _ in 0..self.rng.between(2, 4) {
            let (after_us, by) = (self.rng.below(extra_us), self.pick(scene));
            scene.after(after_us, Event::Overthrow { by, unheard: None });
        }
        scene.after(extra_us, Event::Overthrow { by: leader, unheard: None });
    }

    /// Gives the leader a long log that conflicts with the cluster's log: isolates the node, and sends it more writes than the other nodes get. The
    /// node may later receive a snapshot whose last entry conflicts with an entry in this log (same index, different term).
    fn grow_foreign_log(
        &mut self,
        scene: &mut Scene,
        members: &mut BTreeMap<NodeId, Member>,
        leader: NodeId,
    ) -> bool {
        let others: Vec<NodeId> = scene.nodes.iter().copied().filter(|node| *node != leader).collect();
        let Some(member) = members.get_mut(&leader).filter(|member| member.leads()) else { return false };
        if others.len() < 2 || self.ambush.is_some() {
            return false;
        }
        isolate(scene, leader, true, true);
        let len = self.rng.between(40, 150);
        for _ in 0..len {
            self.scouts.write(scene, member);
        }
        let timeout_us = scene.profile.limits.election_timeout_ticks * TICK_US;
        let mut after_us = 2 * timeout_us;
        for _ in 0..self.rng.between(10, len) {
            after_us += self.rng.below(10_000);
            let node = *self.rng.pick(&others).expect("there are others");
            let request = Box::new(self.scouts.next_write());
            scene.after(after_us, Event::Request { node, request });
        }
        scene.after(after_us + timeout_us, Event::Heal);
        true
    }

    /// Splits the nodes into two random groups. With `Class::Bridge`, one node stays connected to both groups.
    fn partition(&mut self, scene: &mut Scene, class: Class) {
        let mut nodes = scene.nodes.clone();
        if class == Class::Bridge {
            let bridge = *self.rng.pick(&nodes).expect("a cluster has members");
            nodes.retain(|node| *node != bridge);
        }
        let (side, rest): (Vec<NodeId>, Vec<NodeId>) = nodes.iter().partition(|_| self.rng.chance(500));
        scene.network.partition(&side, &rest);
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "only classes of this kind come here")]
    fn delay(
        &mut self,
        scene: &mut Scene,
        members: &mut BTreeMap<NodeId, Member>,
        class: Class,
        node: NodeId,
    ) -> bool {
        let until_us = scene.now_us + 1 + self.rng.exponential(SECOND_US / 4);
        let Some(member) = members.get_mut(&node).filter(|member| member.is_running()) else { return false };
        match class {
            Class::Pause => member.pause(until_us),
            Class::Suspend => {
                member.pause(until_us);
                member.set_clock(scene, until_us, member.clock_per_mille());
            }
            Class::DiskStall => member.stall_disk(until_us),
            Class::SlowDiskOfLeader => {
                scene.slow_disks.insert(node, until_us + self.rng.between(2, 10) * SECOND_US);
            }
            _ => {
                scene.slow_disks.insert(node, until_us + SECOND_US);
            }
        }
        true
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "only classes of this kind come here")]
    fn act_on_clock(
        &mut self,
        scene: &mut Scene,
        members: &mut BTreeMap<NodeId, Member>,
        class: Class,
        node: NodeId,
    ) -> bool {
        let Some(member) = members.get_mut(&node) else { return false };
        let now_us = scene.now_us;
        match class {
            Class::WallJump => {
                let reach_ms = *self.rng.pick(&WALL_JUMPS_MS).expect("there are jumps of several sizes");
                member.set_wall(WALL_START_MS - reach_ms + self.rng.below(2 * reach_ms));
            }
            Class::ClockRate => {
                member.set_clock(scene, now_us, self.rng.between(500, 1500));
                let leases = scene.profile.limits.leases;
                if leases.drift_percent > 0 {
                    member.set_steady_clock(now_us, leases.draw_clock(&mut self.rng));
                }
            }
            Class::ClockFreeze => {
                let until_us = now_us + 1 + self.rng.exponential(SECOND_US / 2);
                member.set_clock(scene, until_us, member.clock_per_mille());
            }
            _ if member.is_running() => member.campaign(scene),
            _ => return false,
        }
        true
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "only classes of this kind come here")]
    fn act_on_disk(
        &mut self,
        scene: &mut Scene,
        members: &mut BTreeMap<NodeId, Member>,
        class: Class,
        node: NodeId,
    ) -> bool {
        let early = scene.now_us < scene.profile.faults.damage_from_us;
        // Do not damage a disk in these two cases:
        // - After a membership change: `may_damage` can then no longer ensure that only a minority of the voters is damaged.
        // - While a node repairs its data: the repair needs the copies on the other nodes.
        let repairing = members.values().any(|member| member.store() == Store::Repairing);
        if class.damages() && (early || repairing || scene.members_change || !may_damage(members, node)) {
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
                scene.after(1 + self.rng.exponential(SECOND_US), Event::MendDisk(node));
            }
            Class::BitRot => {
                member.note_damage(Store::Damaged);
                return disk.rot(&mut self.rng);
            }
            Class::Misdirect => {
                member.note_damage(Store::Damaged);
                disk.inject(Fault::Misdirect, self.rng.below(10));
            }
            Class::MisdirectedRead => {
                member.note_damage(Store::Lied);
                disk.inject(Fault::MisdirectRead, self.rng.below(5));
            }
            Class::LostWrite => {
                member.note_damage(Store::Lied);
                disk.inject(Fault::SyncLie, self.rng.below(10));
            }
            _ => return false,
        }
        true
    }
}

/// Whether more than half of the nodes still have intact disks if `node` is damaged.
fn may_damage(members: &BTreeMap<NodeId, Member>, node: NodeId) -> bool {
    let damaged =
        members.iter().filter(|(other, member)| **other != node && member.store() != Store::Sound).count();
    2 * (damaged + 1) < members.len()
}

/// Cuts every directed link for which `keep` returns false.
pub fn keep_links(scene: &mut Scene, keep: impl Fn(NodeId, NodeId) -> bool) {
    for from in scene.nodes.clone() {
        for to in scene.nodes.clone() {
            if from != to && !keep(from, to) {
                scene.network.cut(from, to);
            }
        }
    }
}

/// The maximum sizes of a wall clock jump: an hour, a little more than a day, or a year.
const WALL_JUMPS_MS: [u64; 3] = [HOUR_MS, 26 * HOUR_MS, 365 * 24 * HOUR_MS];
const HOUR_MS: u64 = 3_600_000;

/// The size limit of a link that drops large messages. Heartbeats and votes pass, entries with commands do not.
const LARGE_BYTES: usize = 100;

/// The maximum number of nodes in a run, including removed nodes.
const MAX_NODES: usize = 9;
/// In a run with `profile.calm`, the simulator stops a follower only if every node is at most this many entries behind the commit index.
const MAX_CALM_LAG: u64 = 100;
