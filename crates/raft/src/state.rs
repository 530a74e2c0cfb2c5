//! The types for a node's in-memory state, except for its log and its role. The Raft logic that uses these types is in other modules.

use std::collections::{BTreeMap, BTreeSet};

use crate::message::Envelope;
use crate::types::{EntryId, Index, NodeId, Term, WriteNumber};

/// A period in which this node does not vote (`behind.rs`). After a start, it gives the peers time to report that this node's data directory is an older
/// copy. After a data loss is noticed, it lasts a whole election timeout: the node may be following an outdated leader, and needs time to hear from a
/// newer one.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Greeting {
    /// The remaining length of the period in which this node does not vote, in ticks.
    pub(crate) left_ticks: u64,
    /// The peers that have accepted this node's connection.
    pub(crate) accepted_by: BTreeSet<NodeId>,
}

/// A follower's suspicion that the leader's process has died (`failover.rs`).
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Suspicion {
    /// The leader of the current term, which has refused a connection.
    pub(crate) leader: NodeId,
    /// The ticks until this node starts its next pre-vote.
    pub(crate) pre_vote_in_ticks: u64,
}

/// A request for a vote or pre-vote that arrived while this node still heard its leader (`failover.rs`).
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct EarlyRequest {
    pub(crate) request: Envelope,
    /// The ticks until the request is forgotten.
    pub(crate) left_ticks: u64,
}

/// The lease promises that forbid this node to vote for a time (`lease.rs`).
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Promised {
    /// The monotonic clock at the start of the turn. Invariant: never falls.
    pub(crate) clock_us: Option<u64>,
    /// Until this time the node gives no votes, because it has just started.
    pub(crate) held_until_us: u64,
    /// This node's latest promise to a leader not to vote for another node. It is not kept across a restart.
    pub(crate) leader: Promise,
}

/// A promise of this node to a leader not to vote for another node for a time.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Promise {
    /// The term of the leader that received the promise.
    pub(crate) term: Term,
    /// The newest heartbeat round of the leader that this node has answered with a promise.
    pub(crate) round: u64,
    /// The end of the promise by this node's clock, in microseconds.
    pub(crate) until_us: u64,
}

/// The state of a node whose disk is full (`pause.rs`).
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Pause {
    /// The ticks until the next attempt to write to the full disk.
    pub(crate) retry_in_ticks: u64,
    /// The current interval between write attempts, in ticks. It doubles after each failed attempt, up to two election timeouts.
    pub(crate) waited_ticks: u64,
    /// The pending write that tests whether the disk has free space again.
    pub(crate) trying: Option<WriteNumber>,
    /// Whether the disk is too full even for the hard state (term and vote). If so, the node does not write the hard state until the next retry is due.
    pub(crate) hard_state_waits: bool,
}

/// The state of repairs (`repair.rs`): this node's own requests, and the request of another node that it is answering.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Repair {
    /// The peer that has not yet answered the current repair request.
    pub(crate) asked: Option<NodeId>,
    /// The peers that are still to be asked in this repair round.
    pub(crate) unasked: Vec<NodeId>,
    /// Ticks since the last repair request, or since the end of the last repair round.
    pub(crate) elapsed_ticks: u64,
    /// The pause before the next repair round, in ticks.
    pub(crate) pause_ticks: u64,
    /// Whether the current repair round has repaired anything. In one repair round, this node asks its peers one after the other for its lost data.
    pub(crate) progressed: bool,
    /// The index from which the next repair request lists missing entries. It moves past entries that no peer could supply, so that later entries are
    /// requested too.
    pub(crate) cursor: Index,
    /// The nodes that have sent messages to this node since its start. This node also sends repair requests to them. It cannot rely on its list of
    /// members alone, because the log entry with that list may be damaged.
    pub(crate) heard: BTreeSet<NodeId>,
    /// The peer for which a disk read of entries is under way. If the peer is a candidate that gets a donation, the second value is the last entry of
    /// its log.
    pub(crate) reading_for: Option<(NodeId, Option<EntryId>)>,
    /// For each voter that has reported a lost snapshot: the last entry that the snapshot covered, according to the voter.
    pub(crate) covered: BTreeMap<NodeId, EntryId>,
}

/// The fitness of this node to lead (`fitness.rs`).
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Fitness {
    /// The measured write latency of this node's disk.
    pub(crate) disk: DiskGauge,
    /// The backoff in which this node avoids becoming the leader again. It starts when the node gives up the leadership because of a disk or network problem.
    pub(crate) rest: Backoff,
    /// The pause after a transfer to a node of higher priority, successful or not. While it lasts, the node starts no other such transfer.
    pub(crate) handover: Backoff,
    /// How many election timeouts this node has ignored, so that other nodes could campaign first. A node does this if it has priority 0 or recently
    /// failed as the leader.
    pub(crate) passed: u64,
}

/// How long this node's disk takes for a write.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct DiskGauge {
    /// How many ticks the disk has worked on its current write. 0 while the disk is idle.
    busy_ticks: u64,
    /// How many ticks the disk has been idle. The count restarts after each election timeout.
    idle_ticks: u64,
    /// A moving mean of the duration of recent writes, in sixteenths of a tick.
    mean_sixteenths: u64,
}

/// An exponential backoff: a pause that doubles in length if it is needed again soon after it ended.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Backoff {
    /// The ticks until the backoff period ends.
    left_ticks: u64,
    /// The length of the most recent backoff period, in ticks.
    len_ticks: u64,
    /// The ticks since the last backoff period ended.
    over_ticks: u64,
}

impl DiskGauge {
    /// Advances the measurement of disk latency by `elapsed` ticks; `busy` says whether a write is pending. While the disk is idle, the mean latency
    /// is halved every `timeout` ticks.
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
        // Subtract a quarter of the moving mean, rounded up, so that a small mean can still reach zero.
        self.mean_sixteenths -= self.mean_sixteenths.div_ceil(4);
        self.mean_sixteenths += sample / 4;
        (self.busy_ticks, self.idle_ticks) = (0, 0);
    }

    /// Estimates the write latency in ticks, as the mean of recent writes. While a write is pending (`busy`), the estimate is at least the age
    /// of that write.
    pub(crate) fn write_ticks(&self, busy: bool) -> u64 {
        let under_way = if busy { self.busy_ticks } else { 0 };
        under_way.max(self.mean_sixteenths / 16)
    }
}

impl Backoff {
    /// Begins a backoff period. If the previous period ended recently, the new period is twice as long, up to a maximum.
    pub(crate) fn begin(&mut self, timeout: u64) {
        let [min, max] =
            [MIN_BACKOFF_TIMEOUTS, MAX_BACKOFF_TIMEOUTS].map(|count| timeout.saturating_mul(count));
        let soon = self.over_ticks < self.len_ticks.saturating_mul(2);
        self.len_ticks = if soon { self.len_ticks.saturating_mul(2).clamp(min, max) } else { min };
        self.left_ticks = self.len_ticks;
        self.over_ticks = 0;
        assert!(self.left_ticks > 0, "a pause that begins lasts for a while");
    }

    /// Whether a backoff period is in progress.
    pub(crate) fn lasts(&self) -> bool {
        self.left_ticks > 0
    }

    /// Advances the backoff timer by `elapsed` ticks. After a backoff period has ended, the timer counts the ticks since that end.
    pub(crate) fn on_tick(&mut self, elapsed: u64) {
        if self.lasts() {
            self.left_ticks = self.left_ticks.saturating_sub(elapsed);
        } else {
            self.over_ticks = self.over_ticks.saturating_add(elapsed);
        }
    }
}

/// The minimum and the maximum length of a backoff period, in election timeouts.
const MIN_BACKOFF_TIMEOUTS: u64 = 8;
const MAX_BACKOFF_TIMEOUTS: u64 = 64;

#[cfg(test)]
mod tests {
    use super::DiskGauge;

    /// Regression test: the idle time before a write counted as write latency, so a fast disk looked slow under a light load.
    #[test]
    fn idle_time_is_no_write_latency() {
        let mut gauge = DiskGauge::default();
        for _ in 0..50 {
            gauge.on_tick(90, false, 100);
            gauge.on_tick(2, true, 100);
            assert_eq!(gauge.write_ticks(true), 2);
            gauge.on_persisted();
        }
        assert!((1..=2).contains(&gauge.write_ticks(false)), "the mean is near the duration of a write");
        (0..200).for_each(|_| gauge.on_tick(1, false, 100));
        assert_eq!(gauge.write_ticks(false), 0, "the mean falls while the disk is idle");
    }
}
