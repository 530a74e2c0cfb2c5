//! Node health: how suitable this node is as a leader, based on its priority, its disk latency, its
//! applied index, and whether it recently failed as leader or has damaged storage. Followers report
//! their health in each heartbeat response.
//!
//! Safety never depends on health. An unhealthy node lets others campaign first, but only a few
//! times, because it may be the only node that can win (thesis 3.6.1).
//!
//! Some faults show only while a node leads or campaigns, so time alone cannot prove that they are
//! gone. A node that steps down because of a stall or lost entries, or that loses the election of a
//! transfer, therefore reports priority 0 until it leads again or restarts.

use crate::raft::Raft;
use crate::role::RoleState;
use crate::types::Index;
use crate::types::message::PeerHealth;

/// This node's own measurements and backoff timers.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct NodeHealth {
    /// The measured write latency of this node's disk.
    pub(crate) disk: DiskLatency,
    pub(crate) stalls: Stalls,
    /// Active after this node gave up leadership because of a disk or network fault. The node
    /// avoids leadership meanwhile.
    pub(crate) cooldown: Backoff,
    /// Whether this node's last attempt to lead has failed. It reports priority 0 meanwhile.
    pub(crate) has_failed: bool,
    /// Whether the state machine's storage is damaged. The node avoids leadership meanwhile.
    pub(crate) is_state_damaged: bool,
    /// Active after a transfer because of priority, damage or a replay, successful or not.
    /// Rate-limits such transfers.
    pub(crate) transfer_backoff: Backoff,
    /// Consecutive election timeouts at which this node let others campaign first.
    pub(crate) skipped_elections: u64,
    /// This node's indexes of half an election timeout to one election timeout ago. Applied indexes
    /// are compared with these, because every node trails the current ones under load.
    pub(crate) recent: Sample,
    /// The sample that replaces `recent` once it is half an election timeout old.
    next_sample: Sample,
    /// The age of `next_sample`, in ticks.
    next_sample_ticks: u64,
}

/// For each stage of a node, the ticks for which it has had work and completed none. A stage that is
/// slow but makes progress is not stalled.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Stalls {
    /// Writes to the log, and reads of it for followers.
    pub log_ticks: u64,
    /// Applying committed entries, including the reads that it needs.
    pub apply_ticks: u64,
}

/// A stage is stalled after this many election timeouts without progress. The limit is generous,
/// because a new leader may be just as slow.
pub(crate) const STALL_TIMEOUTS: u64 = 4;

/// The commit index and the applied index of a node at one time.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Sample {
    pub(crate) commit: Index,
    pub(crate) applied: Index,
}

impl Raft {
    /// How long each stage has been without progress.
    pub fn stalls(&self) -> Stalls {
        self.health.stalls
    }

    /// The ticks without progress after which a stage counts as stalled.
    pub fn stall_limit_ticks(&self) -> u64 {
        self.config.election_timeout_ticks.saturating_mul(STALL_TIMEOUTS)
    }

    /// Ages the pending work. Work that waits for disk space, a repair or a snapshot is not stalled:
    /// those conditions are reported and handled separately.
    fn count_stalls(&mut self, elapsed: u64) {
        let mut peers = self.role.as_leader().into_iter().flat_map(|leader| leader.peers.values());
        let uses_log = self.log.pending_writes() > 0 || peers.any(|peer| peer.fetching.is_some());
        let applicable = self.snapshot().index..self.commit.min(self.log.persisted());
        let applies = applicable.contains(&self.applied) && self.log.damage.is_empty();
        let is_paused = self.is_paused();
        let count = |ticks: u64, is_busy| {
            if is_busy && !is_paused { ticks.saturating_add(elapsed) } else { 0 }
        };
        let Stalls { log_ticks, apply_ticks } = self.health.stalls;
        self.health.stalls = Stalls {
            log_ticks: count(log_ticks, uses_log),
            apply_ticks: count(apply_ticks, applies),
        };
    }

    pub(crate) fn on_health_tick(&mut self, elapsed: u64) {
        self.count_stalls(elapsed);
        let timeout = self.config.election_timeout_ticks;
        let busy = self.log.pending_writes() > 0;
        let slow_ticks = self.config.slow_disk_ticks();
        let NodeHealth { disk, cooldown, transfer_backoff, .. } = &mut self.health;
        disk.on_tick(elapsed, busy, timeout);
        transfer_backoff.on_tick(elapsed);
        // The cooldown does not run out while the disk is still slow.
        if !cooldown.is_active() || disk.write_ticks(busy) < slow_ticks {
            cooldown.on_tick(elapsed);
        }
        let health = &mut self.health;
        health.next_sample_ticks = health.next_sample_ticks.saturating_add(elapsed);
        if health.next_sample_ticks >= timeout / 2 {
            health.recent = health.next_sample;
            health.next_sample = Sample { commit: self.commit, applied: self.applied };
            health.next_sample_ticks = 0;
        }
    }

    /// Whether this node is still applying entries that it has known to be committed for at least
    /// half an election timeout, as after a restart. As leader it could not respond to proposals.
    pub(crate) fn is_replaying(&self) -> bool {
        self.applied < self.health.recent.commit
    }

    /// Makes this node avoid leadership for a while, after it has failed as leader.
    pub(crate) fn begin_cooldown(&mut self) {
        self.health.cooldown.begin(self.config.election_timeout_ticks);
    }

    fn avoids_leadership(&self) -> bool {
        self.health.cooldown.is_active() || self.health.is_state_damaged
    }

    /// Whether the caller has reported damage with [`Input::StateDamaged`](crate::ready::Input).
    pub fn is_state_damaged(&self) -> bool {
        self.health.is_state_damaged
    }

    /// The report for heartbeat responses.
    pub(crate) fn health_report(&self) -> PeerHealth {
        let disk_ticks = self.own_disk_ticks();
        PeerHealth {
            priority: if self.health.has_failed { 0 } else { self.config.priority },
            disk_ticks: u32::try_from(disk_ticks).unwrap_or(u32::MAX),
            in_cooldown: self.avoids_leadership(),
            // The leader only needs to know that this node cannot help to commit, whatever the
            // reason.
            full: self.is_append_blocked() || !self.log.damage.is_empty() || self.is_rolled_back(),
            may_vote: !self.withholds_votes_after_start() && self.is_eligible(),
            applied: self.applied,
        }
    }

    /// This node's estimated write latency.
    pub(crate) fn own_disk_ticks(&self) -> u64 {
        self.health.disk.write_ticks(self.log.pending_writes() > 0)
    }

    /// Whether to let this election timeout pass, so that a healthier node can campaign first.
    pub(crate) fn skips_election(&mut self) -> bool {
        let alone = self.membership().voters.len() == 1;
        let max_skipped = if self.health.cooldown.is_active() {
            // Go after the nodes of priority 0, or a leader that has failed would succeed itself.
            2 * MAX_SKIPPED_ELECTIONS
        } else if self.health.is_state_damaged || self.config.priority == 0 {
            MAX_SKIPPED_ELECTIONS
        } else {
            // A replaying node skips only one timeout, because an overload can make all nodes lag.
            self.is_replaying().into()
        };
        let is_candidate = matches!(self.role, RoleState::Candidate(_));
        if alone || is_candidate || self.health.skipped_elections >= max_skipped {
            return false;
        }
        self.health.skipped_elections += 1;
        true
    }
}

/// How many election timeouts a node skips if its storage is damaged or its priority is 0.
const MAX_SKIPPED_ELECTIONS: u64 = 2;

/// An estimate of the disk's write latency.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct DiskLatency {
    /// How many ticks the disk has worked on its current write. 0 while the disk is idle.
    busy_ticks: u64,
    /// How many ticks the disk has been idle. The count restarts after each election timeout.
    idle_ticks: u64,
    /// An exponentially weighted moving average of the write latency, in sixteenths of a tick.
    mean_sixteenths: u64,
}

impl DiskLatency {
    /// `busy` is whether a write is pending. While the disk is idle, the average halves every
    /// `timeout` ticks.
    pub(crate) fn on_tick(&mut self, elapsed: u64, busy: bool, timeout: u64) {
        self.busy_ticks = if busy { self.busy_ticks.saturating_add(elapsed) } else { 0 };
        self.idle_ticks = if busy { 0 } else { self.idle_ticks.saturating_add(elapsed) };
        if self.idle_ticks >= timeout {
            self.mean_sixteenths /= 2;
            self.idle_ticks = 0;
        }
    }

    /// Adds the duration of the write that just became durable to the moving mean.
    pub(crate) fn on_persisted(&mut self) {
        let sample = self.busy_ticks.min(u64::from(u32::MAX)) * 16;
        // Round up, so that a small average can decay to zero.
        self.mean_sixteenths -= self.mean_sixteenths.div_ceil(4);
        self.mean_sixteenths += sample / 4;
        self.busy_ticks = 0;
        self.idle_ticks = 0;
    }

    /// Estimates the write latency in ticks, as the mean of recent writes. While a write is pending
    /// (`busy`), the estimate is at least the age of that write.
    pub(crate) fn write_ticks(&self, busy: bool) -> u64 {
        let pending = if busy { self.busy_ticks } else { 0 };
        pending.max(self.mean_sixteenths / 16)
    }
}

/// An exponential backoff. Its length doubles if it is needed again soon after it ended.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Backoff {
    /// The ticks until the backoff period ends.
    left_ticks: u64,
    /// The length of the most recent backoff period, in ticks.
    len_ticks: u64,
    /// The ticks since the last backoff period ended.
    idle_ticks: u64,
}

impl Backoff {
    /// Begins a backoff period. If the previous period ended recently, the new period is twice as
    /// long, up to a maximum.
    pub(crate) fn begin(&mut self, timeout: u64) {
        let [min, max] =
            [MIN_BACKOFF_TIMEOUTS, MAX_BACKOFF_TIMEOUTS].map(|count| timeout.saturating_mul(count));
        let soon = self.idle_ticks < self.len_ticks.saturating_mul(2);
        self.len_ticks = if soon { self.len_ticks.saturating_mul(2).clamp(min, max) } else { min };
        self.left_ticks = self.len_ticks;
        self.idle_ticks = 0;
        assert!(self.left_ticks > 0, "a backoff has a positive length");
    }

    pub(crate) fn is_active(&self) -> bool {
        self.left_ticks > 0
    }

    pub(crate) fn on_tick(&mut self, elapsed: u64) {
        if self.is_active() {
            self.left_ticks = self.left_ticks.saturating_sub(elapsed);
        } else {
            self.idle_ticks = self.idle_ticks.saturating_add(elapsed);
        }
    }
}

/// The minimum and the maximum length of a backoff period, in election timeouts.
const MIN_BACKOFF_TIMEOUTS: u64 = 8;
const MAX_BACKOFF_TIMEOUTS: u64 = 64;

#[cfg(test)]
mod tests {
    use super::DiskLatency;

    /// Regression test: the idle time before a write counted as write latency, so a fast disk
    /// looked slow under a light load.
    #[test]
    fn idle_time_is_no_write_latency() {
        let mut gauge = DiskLatency::default();
        for _ in 0..50 {
            gauge.on_tick(90, false, 100);
            gauge.on_tick(2, true, 100);
            assert_eq!(gauge.write_ticks(true), 2);
            gauge.on_persisted();
        }
        assert!(
            (1..=2).contains(&gauge.write_ticks(false)),
            "the average tracks the write latency"
        );
        (0..200).for_each(|_| gauge.on_tick(1, false, 100));
        assert_eq!(gauge.write_ticks(false), 0, "the average decays while the disk is idle");
    }
}
