//! The counters that a node's threads share.
//!
//! Anything that changes with every proposal is counted inside the replica instead, which needs no
//! atomics, and is published together with the status.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_raft::types::EntryId;
use quorate_replica::request::PrincipalId;
use quorate_replica::status::{Histogram, ReplicaMetrics};

use crate::status::StateChecksum;

/// Totals since the node started. Returned by [`Node::metrics`](crate::Node::metrics).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Metrics {
    /// The commit latency of each local proposal.
    pub commit: Histogram,
    /// The duration of each fsync of the log.
    pub fsync: Histogram,
    /// How long each call to [`StateMachine::snapshot`](crate::StateMachine::snapshot) blocked
    /// commands.
    pub snapshot_pause: Histogram,
    /// The duration of each checkpoint of an [`OnDisk`](crate::OnDisk) state machine.
    pub checkpoint: Histogram,
    /// How long commands waited for a checkpoint, each time that too many changes were unsaved.
    pub checkpoint_wait: Histogram,
    /// The number of bytes written to the log.
    pub log_written_bytes: u64,
    /// The number of proposals and reads that failed because a queue was full.
    pub overloaded: u64,
    /// How often the state of this node was found to differ from that of a peer.
    pub divergences: u64,
    /// The number of messages from peers that violated the protocol.
    pub invalid_messages: u64,
    /// How often damaged files of the state machine's storage were repaired from peers.
    pub repairs: u64,
    /// The number of bytes of the log and the storage that were read to look for damage.
    pub scrubbed_bytes: u64,
    /// How often the scrub has found a damaged log segment or checkpoint file.
    pub log_scrub_errors: u64,
}

/// The live values behind [`Metrics`].
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) fsync: AtomicHistogram,
    pub(crate) snapshot_pause: AtomicHistogram,
    pub(crate) checkpoint: AtomicHistogram,
    pub(crate) checkpoint_wait: AtomicHistogram,
    pub(crate) log_written_bytes: Counter,
    pub(crate) overloaded: Counter,
    pub(crate) divergences: Counter,
    pub(crate) invalid_messages: Counter,
    pub(crate) repairs: Counter,
    pub(crate) scrubbed_bytes: Counter,
    pub(crate) log_scrub_errors: Counter,
    state_checksum: Mutex<Option<StateChecksum>>,
    /// Until when each principal should not propose another idempotency key.
    keys_delayed_until: Mutex<BTreeMap<PrincipalId, Instant>>,
}

impl Counters {
    pub(crate) fn snapshot(&self, replica: &ReplicaMetrics) -> Metrics {
        Metrics {
            commit: replica.commit_latency_us.clone(),
            fsync: self.fsync.snapshot(),
            snapshot_pause: self.snapshot_pause.snapshot(),
            checkpoint: self.checkpoint.snapshot(),
            checkpoint_wait: self.checkpoint_wait.snapshot(),
            log_written_bytes: self.log_written_bytes.get(),
            overloaded: self.overloaded.get(),
            divergences: self.divergences.get(),
            invalid_messages: self.invalid_messages.get(),
            repairs: self.repairs.get(),
            scrubbed_bytes: self.scrubbed_bytes.get(),
            log_scrub_errors: self.log_scrub_errors.get(),
        }
    }

    /// Records the applier's running hash. The term is mixed in, so that different histories have
    /// different checksums even if their replies are equal.
    pub(crate) fn set_state_checksum(&self, applied: EntryId, hash: u64) {
        let checksum = StateChecksum { index: applied.index, value: hash ^ applied.term.0 };
        *self.state_checksum.lock().unwrap_or_else(PoisonError::into_inner) = Some(checksum);
    }

    pub(crate) fn state_checksum(&self) -> Option<StateChecksum> {
        *self.state_checksum.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_key_delays(&self, delays: impl Iterator<Item = (PrincipalId, Duration)>) {
        let until = delays.map(|(principal, delay)| (principal, Instant::now() + delay)).collect();
        *self.keys_delayed_until.lock().unwrap_or_else(PoisonError::into_inner) = until;
    }

    pub(crate) fn key_delay(&self, principal: PrincipalId) -> Option<Duration> {
        let until = self.keys_delayed_until.lock().unwrap_or_else(PoisonError::into_inner);
        until.get(&principal)?.checked_duration_since(Instant::now())
    }
}

/// A total that several threads add to.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn inc(&self) {
        self.inc_by(1);
    }

    pub(crate) fn inc_by(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A histogram that one thread updates and others read. Meant for events that occur once per batch.
#[derive(Debug, Default)]
pub(crate) struct AtomicHistogram {
    buckets: [AtomicU64; Histogram::BUCKETS],
    sum_us: AtomicU64,
}

impl AtomicHistogram {
    pub(crate) fn observe(&self, duration: Duration) {
        let mut sample = Histogram::default();
        sample.observe(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
        for (bucket, count) in self.buckets.iter().zip(sample.buckets) {
            if count > 0 {
                bucket.fetch_add(count, Ordering::Relaxed);
            }
        }
        self.sum_us.fetch_add(sample.sum_us, Ordering::Relaxed);
    }

    pub(crate) fn snapshot(&self) -> Histogram {
        Histogram {
            buckets: std::array::from_fn(|n| self.buckets[n].load(Ordering::Relaxed)),
            sum_us: self.sum_us.load(Ordering::Relaxed),
        }
    }
}

/// A sliding window over a cumulative histogram, so that the status reflects recent latencies only.
#[derive(Debug)]
pub(crate) struct SlidingWindow {
    /// Two earlier copies of the histogram. The window starts at the first, which is the older one.
    checkpoints: [Histogram; 2],
    advanced_at: Instant,
    min_interval: Duration,
    /// Percentiles of too few samples are unreliable, so the window waits for this many before it
    /// advances.
    min_samples: u64,
}

impl SlidingWindow {
    /// Covers the last few minutes.
    pub(crate) fn for_fsyncs(now: Instant) -> SlidingWindow {
        SlidingWindow::new(now, Duration::from_secs(60), 100)
    }

    /// Covers the last five to ten seconds.
    pub(crate) fn for_commits(now: Instant) -> SlidingWindow {
        SlidingWindow::new(now, Duration::from_secs(5), 0)
    }

    fn new(now: Instant, min_interval: Duration, min_samples: u64) -> SlidingWindow {
        SlidingWindow {
            checkpoints: Default::default(),
            advanced_at: now,
            min_interval,
            min_samples,
        }
    }

    /// Advances the window if enough time has passed and enough samples have arrived.
    pub(crate) fn advance(&mut self, now: Instant, total: impl FnOnce() -> Histogram) {
        if now.duration_since(self.advanced_at) < self.min_interval {
            return;
        }
        let total = total();
        if total.count() - self.checkpoints[1].count() >= self.min_samples {
            self.checkpoints.swap(0, 1);
            self.checkpoints[1] = total;
            self.advanced_at = now;
        }
    }

    /// Returns the samples of `total` that fall within the window.
    pub(crate) fn recent(&self, total: &Histogram) -> Histogram {
        total.since(&self.checkpoints[0])
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use quorate_replica::status::Histogram;

    use super::{AtomicHistogram, SlidingWindow};
    use crate::status::Latency;

    #[test]
    fn percentiles_are_bucket_bounds() {
        let histogram = AtomicHistogram::default();
        assert_eq!(Latency::of(&histogram.snapshot()), None);
        (0..90).for_each(|_| histogram.observe(Duration::from_micros(100)));
        (0..10).for_each(|_| histogram.observe(Duration::from_millis(5)));
        assert_eq!(histogram.snapshot().count(), 100);
        let expected =
            Latency { p50: Duration::from_micros(128), p99: Duration::from_micros(8_192) };
        assert_eq!(Latency::of(&histogram.snapshot()), Some(expected));
    }

    /// Percentiles over the whole life of the process would hide a disk that has become slow.
    #[test]
    fn fsync_window_forgets_earlier_minutes() {
        let histogram = AtomicHistogram::default();
        let start = Instant::now();
        let mut window = SlidingWindow::for_fsyncs(start);
        let mut p99_us_at = |minutes: u64, count: u32, duration_ms: u64| {
            (0..count).for_each(|_| histogram.observe(Duration::from_millis(duration_ms)));
            window.advance(start + Duration::from_secs(60 * minutes), || histogram.snapshot());
            Latency::of(&window.recent(&histogram.snapshot())).unwrap().p99.as_micros()
        };
        assert_eq!(p99_us_at(0, 50, 1), 1_024);
        assert_eq!(p99_us_at(1, 100_000, 1), 1_024);
        assert_eq!(p99_us_at(2, 99, 500), 1_024, "too few samples to advance the window");
        assert_eq!(p99_us_at(3, 1, 500), 524_288);
        assert_eq!(p99_us_at(4, 200, 1), 1_024);
        assert_eq!(p99_us_at(60, 0, 1), 1_024, "an idle node keeps its last figures");
    }

    #[test]
    fn commit_window_covers_the_last_seconds() {
        let mut total = Histogram::default();
        let start = Instant::now();
        let mut window = SlidingWindow::for_commits(start);
        total.observe(700);
        window.advance(start + Duration::from_secs(5), || total.clone());
        assert_eq!(Latency::of(&window.recent(&total)).unwrap().p50, Duration::from_micros(1_024));
        window.advance(start + Duration::from_secs(10), || total.clone());
        assert_eq!(Latency::of(&window.recent(&total)), None);
    }
}
