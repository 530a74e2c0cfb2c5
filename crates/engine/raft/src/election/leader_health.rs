//! When a leader should give up leadership even though a quorum acknowledges its heartbeats.
//!
//! Check-quorum (thesis 6.2) only detects a leader that is cut off. A reachable leader also yields
//! if:
//!
//! - *Its disk is slow.* The followers persist each entry first, and clients wait for the leader.
//!   If all disks are equally slow, it stays.
//! - *Its log or its state machine is stalled*, and the followers form a quorum without it. Its
//!   heartbeats would otherwise suppress elections while no write succeeds.
//! - *Heartbeats get through but entries do not*, for example because a link drops large packets.
//!   It stays as long as a quorum receives entries.
//! - *Its state machine's storage is damaged*, and that of an up-to-date voter is not. Followers get
//!   snapshots from the leader, so this is how they turn to another source (ADR 10).
//! - *It was elected while it replays its log*, and another voter has caught up.
//! - *A healthy, up-to-date voter has a higher priority.*
//!
//! The first three are faults. They must last for several election timeouts, so that a brief
//! disturbance does not change the leader, and they put the node into a cooldown (`health.rs`). See
//! ADR 3.

use crate::config::MAX_PRIORITY;
use crate::election::health::{STALL_TIMEOUTS, Stalls};
use crate::election::transfer::Transfer;
use crate::event::RaftEvent;
use crate::raft::Raft;
use crate::replication::progress::Progress;
use crate::role::Leader;
use crate::types::message::PeerHealth;
use crate::types::{Index, NodeId};

/// A leader's measurements of how well it is serving.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct LeaderHealth {
    /// How many ticks this node has led.
    pub(crate) ticks_as_leader: u64,
    /// Ticks since the commit index last advanced, counted while there are uncommitted entries.
    pub(crate) uncommitted_ticks: u64,
    /// Set while the leader's disk lags behind the commit index: the commit index when the lag
    /// began, and the ticks since then. Cleared once the disk reaches that index.
    pub(crate) disk_lag: Option<(Index, u64)>,
    /// A leaky bucket that fills while the disk lags for long, and drains otherwise.
    pub(crate) disk_lag_ticks: u64,
    /// Why the leader is yielding, if it is doing so on its own initiative.
    pub(crate) step_down_reason: Option<&'static str>,
}

impl LeaderHealth {
    /// Lags shorter than `bound` ticks are ignored.
    pub(crate) fn on_tick(&mut self, elapsed: u64, bound: u64) {
        self.ticks_as_leader = self.ticks_as_leader.saturating_add(elapsed);
        match &mut self.disk_lag {
            Some((_, ticks)) => {
                let before = *ticks;
                *ticks = ticks.saturating_add(elapsed);
                if *ticks >= bound {
                    let counted = if before < bound { *ticks } else { elapsed };
                    self.disk_lag_ticks = self.disk_lag_ticks.saturating_add(counted);
                }
            }
            None => self.disk_lag_ticks = self.disk_lag_ticks.saturating_sub(elapsed),
        }
    }

    /// Tracks how long the leader's persisted index lags behind its commit index. A measurement
    /// starts when the commit index is ahead. It ends when the persisted index reaches the commit
    /// index that was noted at the start.
    pub(crate) fn on_progress(&mut self, persisted: Index, commit: Index, bound: u64) {
        if let Some((through, ticks)) = self.disk_lag
            && persisted >= through
        {
            if ticks < bound {
                self.disk_lag_ticks = self.disk_lag_ticks.saturating_sub(ticks);
            }
            self.disk_lag = None;
        }
        if self.disk_lag.is_none() && commit > persisted {
            self.disk_lag = Some((commit, 0));
        }
    }
}

impl Raft {
    pub(crate) fn update_disk_lag(&mut self) {
        let persisted = self.log.persisted();
        let commit = self.commit;
        let bound = self.config.slow_disk_ticks();
        self.role.expect_leader_mut().health.on_progress(persisted, commit, bound);
    }

    /// Runs on every tick, and transfers leadership or steps down if another node would serve
    /// better.
    pub(crate) fn check_leader_health(&mut self, elapsed: u64) {
        let timeout = self.config.election_timeout_ticks;
        let last = self.log.last.index;
        let commit = self.commit;
        let slow_ticks = self.config.slow_disk_ticks();
        let leader = self.role.expect_leader_mut();
        leader.health.on_tick(elapsed, slow_ticks);
        leader.health.on_progress(self.log.persisted(), commit, slow_ticks);
        let count = |ticks: u64, waits: bool| if waits { ticks.saturating_add(elapsed) } else { 0 };
        leader.health.uncommitted_ticks = count(leader.health.uncommitted_ticks, last > commit);
        for peer in leader.peers.values_mut() {
            peer.stalled_ticks = count(peer.stalled_ticks, peer.matched < last);
        }
        let leader = self.role.expect_leader();
        let slow = leader.health.disk_lag_ticks >= timeout.saturating_mul(DISK_LAG_TIMEOUTS);
        let is_transferring = leader.transfer.is_some();
        let stall = self.replaceable_stall(leader);
        if let Some(reason) = stall.or_else(|| self.loses_entries(leader).then_some(ENTRIES_LOST)) {
            self.begin_cooldown();
            self.health.has_failed = true;
            self.role.expect_leader_mut().health.step_down_reason = Some(reason);
            self.become_follower(None, reason);
        } else if is_transferring {
            // One transfer at a time.
        } else if slow && let Some(to) = self.node_with_faster_disk(leader) {
            self.begin_cooldown();
            self.yield_leadership(to, DISK_SLOW);
        } else if let Some(to) = self.node_with_intact_state(leader) {
            self.health.transfer_backoff.begin(timeout);
            self.yield_leadership(to, STATE_DAMAGED);
        } else if let Some(to) = self.node_that_has_caught_up(leader) {
            self.health.transfer_backoff.begin(timeout);
            self.yield_leadership(to, REPLAYING);
        } else if let Some(to) = self.node_of_higher_priority(leader) {
            self.health.transfer_backoff.begin(timeout);
            self.yield_leadership(to, LOWER_PRIORITY);
        }
    }

    /// Returns which stage of this leader is stalled, if the other nodes can do without it.
    ///
    /// A stalled state machine counts only if a peer has applied more. A command that takes long
    /// stalls every node, and an election would not help.
    fn replaceable_stall(&self, leader: &Leader) -> Option<&'static str> {
        let Stalls { log_ticks, apply_ticks } = self.health.stalls;
        let is_overtaken = || leader.peers.values().any(|peer| peer.applied() > self.applied);
        let reason = if log_ticks >= self.stall_limit_ticks() {
            DISK_HANGS
        } else if apply_ticks >= self.stall_limit_ticks() && is_overtaken() {
            APPLY_HANGS
        } else {
            return None;
        };
        let timeout = self.config.election_timeout_ticks;
        (self.quorum_silent_ticks(leader, u64::MAX) < timeout).then_some(reason)
    }

    /// Whether the network seems to lose this leader's appends. True if all of these conditions
    /// hold:
    ///
    /// - No entry has been committed for a long time. Without this condition, a follower that
    ///   returns after an outage could cause a false alarm.
    /// - Some followers are stalled: they respond to heartbeats and their disks work, but they have
    ///   not acknowledged a new entry for a long time.
    /// - The next entry would reach a quorum if the stalled followers acknowledged it.
    fn loses_entries(&self, leader: &Leader) -> bool {
        let timeout = self.config.election_timeout_ticks;
        let lost_ticks = timeout.saturating_mul(STALL_TIMEOUTS);
        let commit = self.commit;
        let commits = leader.health.uncommitted_ticks < lost_ticks;
        if self.log.last.index <= commit || commits {
            return false;
        }
        let gets_nothing = |peer: &Progress| {
            let could_write =
                |health: PeerHealth| !health.full && u64::from(health.disk_ticks) < timeout;
            peer.silent_ticks < timeout
                && peer.stalled_ticks >= lost_ticks
                && !peer.needs_snapshot()
                && peer.health.is_some_and(could_write)
        };
        let would_hold = |peer: &Progress| peer.matched > commit || gets_nothing(peer);
        leader.peers.values().any(gets_nothing)
            && self.quorum_reached(leader, &self.membership(), true, would_hold)
    }

    /// A voter that holds all committed entries and whose disk is at least twice as fast as this
    /// node's. Priority 0 is no obstacle, because every node that has failed as leader reports it.
    fn node_with_faster_disk(&self, leader: &Leader) -> Option<NodeId> {
        let own_ticks = self.own_disk_ticks();
        self.best_successor(leader, |_, health| 2 * u64::from(health.disk_ticks) <= own_ticks)
    }

    /// A voter to hand over to, if this node's storage is damaged. Voters with damaged storage are
    /// in cooldown, so leadership does not go round in circles.
    fn node_with_intact_state(&self, leader: &Leader) -> Option<NodeId> {
        if !self.health.is_state_damaged || self.health.transfer_backoff.is_active() {
            return None;
        }
        self.best_successor(leader, |_, _| true)
    }

    /// A voter that has caught up, if this node is still replaying the entries of earlier terms. A
    /// leader that falls behind later stays, because its successor would get the same load.
    fn node_that_has_caught_up(&self, leader: &Leader) -> Option<NodeId> {
        let is_new = self.applied < leader.term_start_index;
        if !is_new || !self.is_replaying() || self.health.transfer_backoff.is_active() {
            return None;
        }
        self.best_successor(leader, |_, health| health.applied >= self.health.recent.commit)
    }

    /// A healthy voter of higher priority to hand over to, if leadership and the membership are
    /// stable.
    fn node_of_higher_priority(&self, leader: &Leader) -> Option<NodeId> {
        let own = self.config.priority;
        // A leader of priority 0 hands over as soon as it can, any other leader only after
        // `STABLE_TIMEOUTS` election timeouts.
        let stable_ticks = self.config.election_timeout_ticks.saturating_mul(STABLE_TIMEOUTS);
        let is_stable = own == 0 || leader.health.ticks_as_leader >= stable_ticks;
        let membership = self.newest_membership();
        let changes =
            membership.is_none_or(|(index, members)| index > self.commit || members.is_joint());
        if own == MAX_PRIORITY || self.health.transfer_backoff.is_active() || !is_stable || changes
        {
            return None;
        }
        let slow_ticks = self.config.slow_disk_ticks().max(2 * self.own_disk_ticks());
        self.best_successor(leader, |peer, health| {
            health.priority > own
                && u64::from(health.disk_ticks) <= slow_ticks
                && peer.silent_ticks <= self.config.heartbeat_ticks.saturating_mul(2)
        })
    }

    /// Chooses the best successor among the other voters that satisfy `suits`. A successor must
    /// have responded recently, hold all committed entries, and be able to take over now. Nodes
    /// that recently stepped down as unfit are excluded.
    fn best_successor(
        &self,
        leader: &Leader,
        suits: impl Fn(&Progress, PeerHealth) -> bool,
    ) -> Option<NodeId> {
        // A new leader's commit index may be too low until the leader commits an entry of its own
        // term. But a peer that holds the first such entry holds all that were committed before.
        let committed = self.commit.max(leader.term_start_index);
        let membership = self.membership();
        let timeout = self.config.election_timeout_ticks;
        let fit = leader.peers.iter().filter_map(|(node, peer)| {
            let health = peer.health.filter(|health| !health.in_cooldown && !health.full)?;
            let is_fit = membership.voters.contains(node)
                && peer.silent_ticks < timeout
                && peer.matched >= committed
                && suits(peer, health)
                && self.can_take_over(leader, *node);
            is_fit.then_some((node, peer, health))
        });
        let rank = |(node, peer, health): &(&NodeId, &Progress, PeerHealth)| {
            (health.priority, peer.matched, std::cmp::Reverse(**node))
        };
        fit.max_by_key(rank).map(|(node, _, _)| *node)
    }

    /// Starts a leadership transfer on the leader's own initiative.
    pub(crate) fn yield_leadership(&mut self, to: NodeId, reason: &'static str) {
        let leader = self.role.expect_leader_mut();
        leader.health.step_down_reason = Some(reason);
        leader.health.disk_lag_ticks = 0;
        self.out.events.push(RaftEvent::AutoTransferStarted { to, reason });
        self.prepare_transfer(Transfer::new(None, to, true));
    }
}

/// The leader hands over to a node with a faster disk once its own disk has lagged for this many
/// election timeouts in total.
const DISK_LAG_TIMEOUTS: u64 = 2;
/// A leader serves for this many election timeouts before it yields to a higher priority.
const STABLE_TIMEOUTS: u64 = 4;

/// Reasons for giving up leadership, as logged.
const DISK_SLOW: &str = "the local disk is slower than those of the peers";
const DISK_HANGS: &str = "the local disk has not responded for four election timeouts";
const APPLY_HANGS: &str = "the state machine has applied nothing for four election timeouts";
const ENTRIES_LOST: &str = "heartbeats reach the followers but entries do not";
const STATE_DAMAGED: &str = "the state machine's storage is damaged";
const REPLAYING: &str = "this node is still replaying its log";
const LOWER_PRIORITY: &str = "a healthy node has a higher priority";
