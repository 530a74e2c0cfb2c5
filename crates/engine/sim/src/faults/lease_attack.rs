//! A lease attack tests the end of a lease (thesis 6.4.1). A leader with a lease is isolated. The
//! other nodes elect a new leader as early as possible and commit a write, while the old leader
//! receives read requests. If its lease outlasts the voters' promises by a millisecond, it serves a
//! stale read.
//!
//! Each attack adds some conditions that could make a lease too long or a promise too short. They
//! include maximum clock drift, wall clock jumps, late responses, a paused leader, a restarted
//! voter, refused connections, and a leadership transfer.

use std::collections::BTreeMap;

use quorate_raft::types::NodeId;
use quorate_replica::admin::AdminRequest;

use crate::node::clock::TICK_US;
use crate::node::{SimNode, WALL_START_MS};
use crate::rng::Rng;
use crate::workload::probes::Probes;
use crate::world::env::Env;
use crate::world::event::Event;

/// A condition that could make an isolated leader's lease outlast the promises of its voters.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
enum Condition {
    /// Tests that the lease does not count a node that has leases disabled. The leader is first cut
    /// off from all nodes except a minimal quorum, so the lease needs a promise from every node of
    /// that quorum.
    BareQuorum,
    /// The monotonic clocks drift apart at the maximum allowed rate: the leader's clock runs slow,
    /// and the other nodes' clocks run fast.
    ClocksApart,
    /// The leader's ticks slow down when it is isolated, so it stays leader for a long time without
    /// a quorum.
    SlowTicks,
    /// Responses reach the leader late, some even after it is isolated.
    LateResponses,
    /// The leader's wall clock jumps back, or the wall clocks of the other nodes jump forward.
    WallClocks,
    /// When the leader is isolated, its process and its ticks also pause, for at least as long as a
    /// voter's lease promise lasts.
    Pause,
    /// Just before the leader is isolated, a voter that supports its lease crashes and restarts
    /// immediately.
    Restart,
    /// The leader starts a leadership transfer that times out. Its `TimeoutNow` is delayed, and
    /// reaches the successor when the leader is isolated.
    LateTimeoutNow,
    /// The leader starts a leadership transfer, and receives no messages from then on.
    Transfer,
    /// One follower stays connected to the isolated leader and forwards reads to it.
    Companion,
    /// The isolated leader seems to refuse connections, as if its process had died. That starts a
    /// fast failover, which must still wait for the promises to end.
    Refusals,
}

/// The complications, such as clock drift, that the fault `LeaseAttack` may add when it isolates a
/// leader. Each row holds the complication, its probability in thousandths, and the name of its
/// coverage counter.
const CONDITIONS: [(Condition, u64, &str); 11] = [
    (Condition::BareQuorum, 500, "lease attack: only a bare quorum promised"),
    (Condition::ClocksApart, 500, "lease attack: maximum drift"),
    (Condition::SlowTicks, 500, "lease attack: the leader's ticks slow"),
    (Condition::LateResponses, 250, "lease attack: late responses"),
    (Condition::WallClocks, 200, "lease attack: wall clock jump"),
    (Condition::Pause, 150, "lease attack: leader paused"),
    (Condition::Restart, 200, "lease attack: voter restarted"),
    (Condition::LateTimeoutNow, 250, "lease attack: late TimeoutNow"),
    (Condition::Transfer, 100, "lease attack: leadership transfer"),
    (Condition::Companion, 200, "lease attack: a node stays with the leader"),
    (Condition::Refusals, 300, "lease attack: the leader refuses connections"),
];

/// The names of the coverage counters of the fault `LeaseAttack`. Each counter must be hit at least
/// once over many runs.
pub(crate) fn expected() -> impl Iterator<Item = &'static str> {
    CONDITIONS.iter().map(|(_, _, name)| *name).chain([ELECTED, WRITTEN])
}

/// A fault in progress that isolates a leader with a lease and tests it for stale reads.
#[derive(Debug)]
pub(super) struct LeaseAttack {
    rng: Rng,
    leader: NodeId,
    /// The nodes on the other side of the partition: all except the leader and `companion`.
    rest: Vec<NodeId>,
    /// The follower that stays connected to the isolated leader, if any.
    companion: Option<NodeId>,
    /// The voters that form a minimal quorum together with the leader.
    bare: Vec<NodeId>,
    /// The node to which the leader transfers its leadership, if the fault includes a transfer
    /// (`LateTimeoutNow` or `Transfer`).
    successor: NodeId,
    conditions: Vec<Condition>,
    /// The duration of a voter's lease promise (not to vote for another node), in microseconds on
    /// the voter's clock.
    promise_us: u64,
    /// The time at which this fault isolates the leader, in microseconds.
    cut_us: u64,
    is_cut: bool,
    /// The earliest time at which this fault makes another node start an election, in microseconds.
    campaign_us: u64,
    /// How many more times the isolated leader is probed with a read.
    probes_left: u64,
    /// The original rate of each node's tick clock, restored when the fault ends.
    clocks: Vec<(NodeId, u64)>,
    was_elected: bool,
    was_written: bool,
}

impl LeaseAttack {
    /// Chooses a leader with a lease and schedules its isolation. `None` if there is no such
    /// leader, or too few other voters run.
    pub(super) fn begin(
        env: &mut Env,
        members: &mut BTreeMap<NodeId, SimNode>,
        rng: Rng,
    ) -> Option<LeaseAttack> {
        let (leader, mut voters) =
            members.values().find_map(|member| Some((member.node(), member.lease()?)))?;
        // This fault isolates the leader and lets the other voters elect a new one, which needs at
        // least three voters. Also skip a leader that is no longer a voter.
        if voters.len() < 3 || !voters.contains(&leader) {
            return None;
        }
        let quorum = voters.len() / 2 + 1;
        voters.retain(|node| *node != leader && members.get(node).is_some_and(SimNode::is_running));
        if voters.len() < quorum {
            return None;
        }
        let mut lease_attack = LeaseAttack {
            rng,
            leader,
            rest: Vec::new(),
            companion: None,
            bare: Vec::new(),
            successor: leader,
            conditions: Vec::new(),
            promise_us: env.profile.limits.election_timeout_ticks * TICK_US,
            cut_us: 0,
            is_cut: false,
            campaign_us: 0,
            probes_left: MAX_PROBES,
            clocks: members
                .iter()
                .map(|(node, member)| (*node, member.clock_per_mille()))
                .collect(),
            was_elected: false,
            was_written: false,
        };
        lease_attack.choose_roles(env, voters, quorum);
        lease_attack.prepare(env, members);
        env.at(lease_attack.cut_us, Event::LeaseAttack);
        Some(lease_attack)
    }

    /// Randomly chooses the complications (`conditions`) of this fault, such as clock drift or late
    /// responses. Also chooses the nodes involved, such as the target of a leadership transfer.
    fn choose_roles(&mut self, env: &mut Env, mut voters: Vec<NodeId>, quorum: usize) {
        let leaves_quorum = voters.len() > quorum;
        for (condition, per_mille, name) in CONDITIONS {
            if self.rng.chance(per_mille) && (condition != Condition::Companion || leaves_quorum) {
                self.conditions.push(condition);
                env.count(name);
            }
        }
        let promises_nothing = env.profile.limits.leases.without;
        voters.sort_by_cached_key(|node| (node.get() != promises_nothing, self.rng.next_u64()));
        if self.rng.chance(250) {
            voters.rotate_left(1);
        }
        self.bare = voters[..quorum - 1].to_vec();
        self.successor = *voters.last().expect("a quorum of others is left");
        if self.has(Condition::Companion) {
            self.companion = self.bare.last().copied();
        }
        let with_leader = [Some(self.leader), self.companion];
        self.rest =
            env.nodes.iter().copied().filter(|node| !with_leader.contains(&Some(*node))).collect();
    }

    fn has(&self, condition: Condition) -> bool {
        self.conditions.contains(&condition)
    }

    /// Sets up the conditions that precede the leader's isolation, and chooses the time of the
    /// isolation.
    fn prepare(&mut self, env: &mut Env, members: &mut BTreeMap<NodeId, SimNode>) {
        let now_us = env.now_us;
        let promise_us = self.promise_us;
        let leader = self.leader;
        let mut lasts_us = self.rng.below(promise_us / 2);
        if self.has(Condition::ClocksApart) {
            let (slowest, fastest) = env.profile.limits.leases.clock_bounds();
            for (node, member) in members.iter_mut() {
                member.set_monotonic_clock(now_us, if *node == leader { slowest } else { fastest });
            }
        }
        if self.has(Condition::LateResponses) {
            // Keep the delay below one election timeout. After that long without responses, the
            // leader would step down.
            let extra_us = self.rng.between(promise_us / 8, promise_us * 3 / 4);
            self.rest.iter().for_each(|node| env.network.slow(*node, leader, extra_us));
            lasts_us += extra_us;
        }
        if self.has(Condition::BareQuorum) {
            for node in env.nodes.clone() {
                if node != leader && !self.bare.contains(&node) {
                    env.network.cut(node, leader);
                    env.network.cut(leader, node);
                }
            }
            lasts_us += promise_us * 5 / 4;
        }
        if self.has(Condition::LateTimeoutNow) {
            // Start a leadership transfer that will fail. The leader gives up its lease, aborts the
            // transfer after one election timeout, and regains the lease with the next heartbeat
            // round. Schedule the leader's isolation for approximately that moment.
            let heartbeat_us = env.profile.limits.heartbeat_ticks * TICK_US;
            let given_up_us = promise_us * 1000 / FAST_PER_MILLE + 2 * TICK_US;
            lasts_us = given_up_us + heartbeat_us / 2 + self.rng.below(heartbeat_us);
            self.set_ticks(env, members, self.successor, SLOW_PER_MILLE);
            self.set_ticks(env, members, leader, FAST_PER_MILLE);
            env.network.join(leader, self.successor);
            env.network.slow(leader, self.successor, lasts_us);
            env.network.cut(self.successor, leader);
            self.transfer_leadership(env, members);
        }
        self.cut_us = now_us + 1 + lasts_us;
    }

    /// Isolates the leader on the first call, and probes it with a read on each call. Returns false
    /// when the fault is over.
    pub(super) fn step(
        &mut self,
        env: &mut Env,
        members: &mut BTreeMap<NodeId, SimNode>,
        probes: &mut Probes,
    ) -> bool {
        let leads = members[&self.leader].leads();
        if !self.is_cut {
            if members[&self.leader].lease().is_none() {
                self.end(env, members);
                return false;
            }
            if self.has(Condition::Restart) {
                // Restart one voter, to test that it does not vote while the leader's lease is
                // still valid. Let the voter reconnect before the leader is isolated. Otherwise the
                // voter would wait for the leader's handshake before it votes, and that wait would
                // hide an early vote.
                self.conditions.retain(|condition| *condition != Condition::Restart);
                members.get_mut(&self.bare[0]).expect("the node exists").crash(env, false);
                env.after(1, Event::Restart(self.bare[0]));
                env.after(RECONNECT_US, Event::LeaseAttack);
                return true;
            }
            self.cut(env, members);
            probes.begin();
        } else if self.probes_left == 0 || !leads {
            self.end(env, members);
            return false;
        }
        self.probes_left -= 1;
        if self.has(Condition::Refusals) {
            // Repeat the hint, because a heartbeat that was still in flight cancels it.
            for node in &self.rest {
                let member = members.get_mut(node).expect("the node exists");
                member.on_connection_refused(env, self.leader);
            }
        }
        let elected = self.rest.iter().copied().find(|node| members[node].leads());
        match elected {
            Some(node) if !probes.is_acknowledged() => {
                self.was_elected = true;
                probes.write(env, members.get_mut(&node).expect("the node exists"));
            }
            None if env.now_us >= self.campaign_us => self.start_election(env, members),
            Some(_) | None => {}
        }
        let mut pause_us = self.promise_us / PROBES_PER_PROMISE;
        if probes.is_acknowledged() {
            self.was_written = true;
            pause_us /= 2;
        }
        let asked = self.companion.filter(|_| self.rng.chance(500)).unwrap_or(self.leader);
        probes.read(env, members.get_mut(&asked).expect("the node exists"));
        env.after(1 + pause_us, Event::LeaseAttack);
        true
    }

    /// Isolates the leader, and triggers the faults that were chosen for that moment.
    fn cut(&mut self, env: &mut Env, members: &mut BTreeMap<NodeId, SimNode>) {
        self.is_cut = true;
        let now_us = env.now_us;
        let leader = self.leader;
        self.campaign_us = now_us;
        let heard = self.has(Condition::Transfer);
        for side in [Some(leader), self.companion].into_iter().flatten() {
            for node in &self.rest {
                env.network.cut(*node, side);
                if !heard {
                    env.network.cut(side, *node);
                }
            }
        }
        if heard {
            self.transfer_leadership(env, members);
        }
        if self.has(Condition::Refusals) {
            // Leave the first election to the fast failover.
            self.campaign_us = now_us + self.promise_us / 4;
        }
        if self.has(Condition::LateTimeoutNow) || heard {
            // Delay the elections: a node that is already a candidate would ignore the leader's
            // `TimeoutNow`.
            self.campaign_us = now_us + self.promise_us / 2;
        }
        if self.has(Condition::SlowTicks) {
            self.set_ticks(env, members, leader, SLOW_PER_MILLE);
        }
        if self.has(Condition::WallClocks) {
            let is_back = self.rng.chance(500);
            let by_ms = self.rng.below(MAX_WALL_MS);
            let offset_ms = if is_back { WALL_START_MS - by_ms } else { WALL_START_MS + by_ms };
            for (_, member) in members.iter_mut().filter(|(node, _)| (**node == leader) == is_back)
            {
                member.set_wall(offset_ms);
            }
        }
        if self.has(Condition::Pause) {
            let until_us = now_us + self.promise_us + self.rng.below(self.promise_us / 2);
            let member = members.get_mut(&leader).expect("it leads");
            member.pause(until_us);
            member.set_clock(env, until_us, member.clock_per_mille());
        }
    }

    /// Makes a node that is cut off from the leader start an election, usually the node with the
    /// longest log. If there is a candidate, the next attempt is postponed, so that the candidate
    /// has time to win.
    fn start_election(&mut self, env: &mut Env, members: &mut BTreeMap<NodeId, SimNode>) {
        let longest = self.rest.iter().copied().max_by_key(|node| members[node].last_index());
        let any = self.rng.pick(&self.rest).copied();
        let Some(node) = (if self.rng.chance(700) { longest } else { any }) else { return };
        let member = members.get_mut(&node).expect("the node exists");
        member.campaign(env);
        let faults = &env.profile.faults;
        let is_candidate = members.values().any(SimNode::is_candidate);
        if is_candidate {
            let win_us = 3 * (faults.delay_mean_us + faults.sync_mean_us) + self.promise_us / 16;
            self.campaign_us = env.now_us + win_us;
        }
    }

    fn transfer_leadership(&mut self, env: &mut Env, members: &mut BTreeMap<NodeId, SimNode>) {
        let leader = members.get_mut(&self.leader).expect("it leads");
        leader.on_cluster(env, AdminRequest::Transfer { to: Some(self.successor) });
    }

    fn set_ticks(
        &self,
        env: &mut Env,
        members: &mut BTreeMap<NodeId, SimNode>,
        node: NodeId,
        per_mille: u64,
    ) {
        let now_us = env.now_us;
        members.get_mut(&node).expect("the node exists").set_clock(env, now_us, per_mille);
    }

    /// Ends the fault: restores all links and the original tick rates.
    fn end(&mut self, env: &mut Env, members: &mut BTreeMap<NodeId, SimNode>) {
        if self.was_elected {
            env.count(ELECTED);
        }
        if self.was_written {
            env.count(WRITTEN);
        }
        for (node, per_mille) in std::mem::take(&mut self.clocks) {
            self.set_ticks(env, members, node, per_mille);
        }
        env.log_world("net", || "the lease attack ends, all links are restored".into());
        env.network.heal();
    }
}

const ELECTED: &str = "lease attack: new leader while the old one still leads";
const WRITTEN: &str = "lease attack: old leader probed after a new write";

/// The rate of test reads on the isolated leader: the number of reads within the duration of one
/// lease promise.
const PROBES_PER_PROMISE: u64 = 40;
/// The maximum number of reads with which an isolated leader is probed.
const MAX_PROBES: u64 = 120;

/// The time that a restarted node needs for its handshakes with all peers, in microseconds.
const RECONNECT_US: u64 = 2_100;

/// The slowest and the fastest tick rate, in thousandths of true time.
const SLOW_PER_MILLE: u64 = 500;
const FAST_PER_MILLE: u64 = 1500;

/// The largest jump of a wall clock when the leader is isolated, in milliseconds.
const MAX_WALL_MS: u64 = 60_000;
