//! The metrics of a node with their names, units and buckets. The names are stable. Metrics that change with every proposal
//! are counted inside the replica, which needs no locks or atomics, and are published with the node's status.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_raft::types::EntryId;
use quorate_replica::status::Histogram;

use crate::status::Published;

/// A histogram that one thread updates and others read. Use it for events that occur once per batch (such as an fsync), not once per proposal.
#[derive(Debug, Default)]
pub struct SharedHistogram {
    buckets: [AtomicU64; Histogram::BUCKETS],
    sum_us: AtomicU64,
}

impl SharedHistogram {
    pub(crate) fn observe(&self, duration: Duration) {
        let mut one = Histogram::default();
        one.observe(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
        for (shared, count) in self.buckets.iter().zip(one.buckets) {
            if count > 0 {
                shared.fetch_add(count, Ordering::Relaxed);
            }
        }
        self.sum_us.fetch_add(one.sum_us, Ordering::Relaxed);
    }

    /// Returns a copy of the histogram, with all durations that were recorded so far.
    pub fn read(&self) -> Histogram {
        Histogram {
            buckets: std::array::from_fn(|n| self.buckets[n].load(Ordering::Relaxed)),
            sum_us: self.sum_us.load(Ordering::Relaxed),
        }
    }
}

/// A sliding window over a histogram of durations, for the status of the node: a disk that was slow a week ago may be fast now.
#[derive(Debug)]
pub(crate) struct Recent {
    /// Two earlier copies of the cumulative histogram, the older copy first. The recent samples are the samples added since the older copy was taken.
    marks: [Histogram; 2],
    marked_at: Instant,
    /// The minimum time between two forward moves of the sliding window of recent samples.
    every: Duration,
    /// The sliding window moves forward only after this many new samples, because a percentile of few samples is unreliable.
    min_count: u64,
}

impl Recent {
    /// Creates a tracker for the fsync durations of the last few minutes.
    pub(crate) fn fsyncs(now: Instant) -> Recent {
        Recent { marks: Default::default(), marked_at: now, every: Duration::from_secs(60), min_count: 100 }
    }

    /// A window over the commit latencies of the last five to ten seconds.
    pub(crate) fn proposals(now: Instant) -> Recent {
        Recent { marks: Default::default(), marked_at: now, every: Duration::from_secs(5), min_count: 0 }
    }

    /// Moves the sliding window of recent durations forward if two conditions hold. The last move was at least `self.every` ago, and at least
    /// `self.min_count` durations were recorded since that move.
    pub(crate) fn mark(&mut self, now: Instant, total: impl FnOnce() -> Histogram) {
        if now.duration_since(self.marked_at) < self.every {
            return;
        }
        let total = total();
        if total.count() - self.marks[1].count() >= self.min_count {
            self.marks.swap(0, 1);
            self.marks[1] = total;
            self.marked_at = now;
        }
    }

    /// Returns a histogram of the recent durations only: the cumulative histogram `total`, minus its counts at the start of the sliding time window.
    pub(crate) fn recent(&self, total: &Histogram) -> Histogram {
        let before = &self.marks[0];
        Histogram {
            buckets: std::array::from_fn(|n| total.buckets[n] - before.buckets[n]),
            sum_us: total.sum_us - before.sum_us,
        }
    }
}

/// The counters of a node's threads. The exporter below has their Prometheus names.
#[derive(Debug, Default)]
pub struct Metrics {
    /// The durations of the log's fsyncs.
    pub fsync: SharedHistogram,
    /// How long commands had to wait while a snapshot copied the state.
    pub snapshot_pause: SharedHistogram,
    /// Bytes written to the log.
    pub log_written_bytes: AtomicU64,
    /// Calls that were refused because the inbox was full.
    pub overloaded: AtomicU64,
    /// How often the state of this node differed from that of a peer.
    pub divergences: AtomicU64,
    /// Messages from peers that no correct node sends.
    pub messages_refused: AtomicU64,
    /// The applied index, and the checksum of the state at that index.
    state_checksum: Mutex<(u64, u64)>,
}

impl Metrics {
    /// Records the applier's running hash. The term is included, so that two histories also differ if their replies are equal.
    pub(crate) fn set_state_checksum(&self, applied: EntryId, hash: u64) {
        *self.state_checksum.lock().unwrap_or_else(PoisonError::into_inner) =
            (applied.index.0, hash ^ applied.term.0);
    }

    /// The applied index and the checksum at that index.
    pub(crate) fn state_checksum(&self) -> (u64, u64) {
        *self.state_checksum.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds to a counter.
    pub(crate) fn add(counter: &AtomicU64, count: u64) {
        counter.fetch_add(count, Ordering::Relaxed);
    }
}

/// Exports the metrics of one node for `/metrics`. It reads the shared counters only on request.
#[derive(Debug)]
pub(crate) struct Exporter {
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) published: tokio::sync::watch::Receiver<Arc<Published>>,
}

mod export {
    //! Exports the node's metrics through the `prometheus_client` library.

    use std::sync::atomic::Ordering;

    use prometheus_client::collector::Collector;
    use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet};
    use prometheus_client::metrics::MetricType;
    use prometheus_client::metrics::counter::ConstCounter;
    use prometheus_client::metrics::gauge::ConstGauge;
    use prometheus_client::registry::Unit;

    use quorate_replica::status::{Histogram, ReplicaMetrics};

    use super::{Exporter, Metrics};
    use crate::status::{NodeStatus, PeerStatus, role_number};

    /// A histogram that `prometheus_client` can encode.
    #[derive(Debug)]
    struct Exported(Histogram);

    impl EncodeMetric for Exported {
        fn encode(&self, mut encoder: MetricEncoder<'_>) -> Result<(), std::fmt::Error> {
            let bounds =
                (0..Histogram::BUCKETS).map(|n| Histogram::bound_us(n).map_or(f64::INFINITY, super::seconds));
            let buckets: Vec<(f64, u64)> = bounds.zip(self.0.buckets).collect();
            encoder.encode_histogram::<NoLabelSet>(
                super::seconds(self.0.sum_us),
                self.0.count(),
                &buckets,
                None,
            )
        }

        fn metric_type(&self) -> MetricType {
            MetricType::Histogram
        }
    }

    /// The node's latency histograms, each with its metric name and help text.
    fn histograms(own: &Metrics, replica: &ReplicaMetrics) -> [(&'static str, &'static str, Histogram); 4] {
        [
            (
                "quorate_commit",
                "time from the arrival of a proposal until its entry is committed",
                replica.commit_latency_us.clone(),
            ),
            (
                "quorate_apply",
                "time from handing a batch to the state machine until it is applied",
                replica.apply_latency_us.clone(),
            ),
            ("quorate_fsync", "time of an fsync of the log", own.fsync.read()),
            (
                "quorate_snapshot_pause",
                "time for which commands waited while a snapshot copied the state",
                own.snapshot_pause.read(),
            ),
        ]
    }

    impl Collector for Exporter {
        fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
            let published = self.published.borrow().clone();
            let (own, replica, status) = (&self.metrics, &published.replica, &published.status);
            for (name, help, histogram) in histograms(own, replica) {
                let metric = Exported(histogram);
                metric.encode(encoder.encode_descriptor(
                    name,
                    help,
                    Some(&Unit::Seconds),
                    metric.metric_type(),
                )?)?;
            }
            let counters = [
                (
                    "quorate_log_written_bytes",
                    "bytes written to the log",
                    own.log_written_bytes.load(Ordering::Relaxed),
                ),
                (
                    "quorate_inbox_overloaded",
                    "calls refused because the inbox was full",
                    own.overloaded.load(Ordering::Relaxed),
                ),
                (
                    "quorate_divergences",
                    "indices at which the state of this node differed from that of a peer",
                    own.divergences.load(Ordering::Relaxed),
                ),
                (
                    "quorate_peer_messages_refused",
                    "messages from peers that no correct node sends; each closes the connection",
                    own.messages_refused.load(Ordering::Relaxed),
                ),
                ("quorate_proposals_retried", "retries of proposals", replica.proposals_retried),
                ("quorate_forwards_sent", "proposals sent to the leader", replica.forwards_sent),
                ("quorate_forwards_received", "proposals received from peers", replica.forwards_received),
                ("quorate_reads_served", "linearizable reads served", replica.reads_served),
                (
                    "quorate_reads_by_lease",
                    "reads that this leader confirmed by its lease, those of peers included",
                    replica.reads_by_lease,
                ),
                (
                    "quorate_reads_by_round",
                    "reads that this leader confirmed by a heartbeat round, those of peers included",
                    replica.reads_by_round,
                ),
                ("quorate_reads_refused", "linearizable reads refused", replica.reads_rejected),
                (
                    "quorate_entries_applied",
                    "entries handed to the state machine",
                    replica.entries_dispatched,
                ),
            ];
            for (name, help, value) in counters {
                let metric = ConstCounter::new(value);
                metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)?;
            }
            encode_snapshots(&mut encoder, replica)?;
            encode_gauges(&mut encoder, status)?;
            encode_certificates(&mut encoder, status)?;
            self.encode_outcomes(&mut encoder, replica)?;
            encode_step_downs(&mut encoder, replica)?;
            encode_peers(encoder, status)
        }
    }

    impl Exporter {
        /// Encodes the counter of proposals that were made through this node, labelled by outcome.
        fn encode_outcomes(
            &self,
            encoder: &mut DescriptorEncoder<'_>,
            replica: &ReplicaMetrics,
        ) -> Result<(), std::fmt::Error> {
            let help = "proposals of the callers of this node, by outcome";
            let mut family =
                encoder.encode_descriptor("quorate_proposals", help, None, MetricType::Counter)?;
            let outcomes = [
                ("answered_here", replica.proposals_applied_here),
                ("answered_by_peer", replica.proposals_applied_by_leader),
                ("overloaded", replica.rejected_overloaded),
                ("disk_full", replica.rejected_disk_full),
                ("no_leader", replica.rejected_no_leader),
                ("timed_out", replica.rejected_timed_out),
                ("other", replica.rejected_other),
            ];
            for (outcome, count) in outcomes {
                ConstCounter::new(count).encode(family.encode_family(&[("outcome", outcome)])?)?;
            }
            Ok(())
        }
    }

    /// Encodes how often this node stepped down as the leader, by reason.
    fn encode_step_downs(
        encoder: &mut DescriptorEncoder<'_>,
        replica: &ReplicaMetrics,
    ) -> Result<(), std::fmt::Error> {
        let help = "leaderships of this node that ended, by reason";
        let mut family =
            encoder.encode_descriptor("quorate_stepped_down", help, None, MetricType::Counter)?;
        for (reason, count) in &replica.stepped_down {
            ConstCounter::new(*count).encode(family.encode_family(&[("reason", *reason)])?)?;
        }
        Ok(())
    }

    fn encode_snapshots(
        encoder: &mut DescriptorEncoder<'_>,
        replica: &ReplicaMetrics,
    ) -> Result<(), std::fmt::Error> {
        let counters = [
            ("quorate_snapshots_taken", "snapshots written by this node", replica.snapshots_taken),
            ("quorate_snapshots_failed", "snapshots that could not be written", replica.snapshots_failed),
            ("quorate_snapshots_installed", "snapshots installed from peers", replica.snapshots_installed),
            ("quorate_snapshot_sent_bytes", "bytes of snapshots sent to peers", replica.snapshot_bytes_sent),
            (
                "quorate_snapshot_received_bytes",
                "bytes of snapshots received from peers",
                replica.snapshot_bytes_received,
            ),
        ];
        for (name, help, value) in counters {
            let metric = ConstCounter::new(value);
            metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)?;
        }
        Ok(())
    }

    fn encode_gauges(
        encoder: &mut DescriptorEncoder<'_>,
        status: &NodeStatus,
    ) -> Result<(), std::fmt::Error> {
        let gauges = [
            (
                "quorate_role",
                "0: follower, 1: pre-candidate, 2: candidate, 3: leader",
                role_number(status.role),
            ),
            ("quorate_leader", "node id of the known leader; 0: none", status.leader),
            ("quorate_term", "current term", status.term),
            ("quorate_priority", "priority of this node as a leader, 0 to 100", status.priority),
            (
                "quorate_rests",
                "1 while this node avoids leadership because it was too slow",
                u64::from(status.rests),
            ),
            ("quorate_last_index", "last entry of the log", status.last_index),
            ("quorate_persisted_index", "last entry on the disk of this node", status.persisted_index),
            ("quorate_commit_index", "last committed entry that this node knows", status.commit_index),
            ("quorate_applied_index", "last entry that the state machine has applied", status.applied_index),
            ("quorate_log_base_index", "last compacted entry: the log begins after it", status.base_index),
            ("quorate_snapshot_index", "last entry that the newest snapshot covers", status.snapshot_index),
            (
                "quorate_log_paused",
                "1 while the disk is full and this node takes no writes",
                status.disk_full.into(),
            ),
            (
                "quorate_behind",
                "1 while this node is new or has lost data, and does not vote yet",
                status.behind.into(),
            ),
            ("quorate_lease_ms", "remaining time of the lease; 0: no lease", status.lease_ms),
            (
                "quorate_damaged_entries",
                "entries that the disk has lost and peers have not sent again",
                status.damaged_entries,
            ),
            (
                "quorate_state_lost",
                "1 while the disk has lost the snapshot and no peer has sent one",
                u64::from(status.state_lost),
            ),
            ("quorate_feature_level", "feature level of the applied state", status.feature_level),
            (
                "quorate_max_feature_level",
                "highest feature level that this node understands",
                status.max_feature_level,
            ),
            (
                "quorate_pending_proposals",
                "proposals of the callers of this node without an answer",
                status.pending,
            ),
            ("quorate_voters", "voters in the log of this node", status.voters),
            (
                "quorate_voters_active",
                "voters that answered this leader within the election timeout, itself included; 0 on other nodes",
                status.voters_active,
            ),
            (
                "quorate_timer_late_ms",
                "how late the timer of the state machine is; 0 on nodes that do not lead",
                status.timer_late_ms,
            ),
        ];
        for (name, help, value) in gauges {
            let metric = ConstGauge::new(signed(value));
            metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)?;
        }
        Ok(())
    }

    fn encode_certificates(
        encoder: &mut DescriptorEncoder<'_>,
        status: &NodeStatus,
    ) -> Result<(), std::fmt::Error> {
        let name = "quorate_certificate_expiry_timestamp";
        let help =
            "Unix time at which a certificate expires, by certificate (`node` or `ca`); absent without TLS";
        let mut family = encoder.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Gauge)?;
        for (certificate, expiry_s) in [("node", status.certificate_expiry_s), ("ca", status.ca_expiry_s)] {
            if expiry_s > 0 {
                ConstGauge::new(signed(expiry_s))
                    .encode(family.encode_family(&[("certificate", certificate)])?)?;
            }
        }
        Ok(())
    }

    fn encode_peers(mut encoder: DescriptorEncoder<'_>, status: &NodeStatus) -> Result<(), std::fmt::Error> {
        type Read = fn(&PeerStatus) -> u64;
        let gauges: [(&str, &str, Read); 2] = [
            ("quorate_peer_connected", "1 while this node is connected to the peer, by peer", |peer| {
                u64::from(peer.connected)
            }),
            ("quorate_peer_lag_entries", "entries of this leader that the peer lacks, by peer", |peer| {
                peer.lag_entries
            }),
        ];
        for (name, help, read) in gauges {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for peer in &status.peers {
                let label = [("peer", peer.node.to_string())];
                ConstGauge::new(signed(read(peer))).encode(family.encode_family(&label)?)?;
            }
        }
        let help = "how far the clock of the peer is ahead of that of this leader, by peer";
        let mut family = encoder.encode_descriptor("quorate_clock_skew_ms", help, None, MetricType::Gauge)?;
        for peer in &status.peers {
            if let Some(skew_ms) = peer.clock_skew_ms {
                let label = [("peer", peer.node.to_string())];
                ConstGauge::new(skew_ms).encode(family.encode_family(&label)?)?;
            }
        }
        let counters: [(&str, &str, Read); 2] = [
            ("quorate_peer_send_failures", "dropped messages to the peer, by peer", |peer| {
                peer.send_failures
            }),
            ("quorate_peer_sent_bytes", "bytes sent to the peer, by peer", |peer| peer.sent_bytes),
        ];
        for (name, help, read) in counters {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            for peer in &status.peers {
                let label = [("peer", peer.node.to_string())];
                ConstCounter::new(read(peer)).encode(family.encode_family(&label)?)?;
            }
        }
        Ok(())
    }

    /// Converts a value for a gauge, which is signed. Values above `i64::MAX` become `i64::MAX`.
    fn signed(value: u64) -> i64 {
        i64::try_from(value).unwrap_or(i64::MAX)
    }
}

#[allow(clippy::cast_precision_loss)] // A latency in a metric needs no 53rd bit.
fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}

#[cfg(test)]
mod tests {
    use super::{Recent, SharedHistogram};
    use crate::status::percentile_us;
    use quorate_replica::status::Histogram;
    use std::time::{Duration, Instant};

    #[test]
    fn percentiles_name_the_bound_of_their_bucket() {
        let shared = SharedHistogram::default();
        (0..90).for_each(|_| shared.observe(Duration::from_micros(100)));
        (0..10).for_each(|_| shared.observe(Duration::from_millis(5)));
        let histogram = shared.read();
        assert_eq!(histogram.count(), 100);
        assert_eq!(percentile_us(&histogram, 50), 128);
        assert_eq!(percentile_us(&histogram, 99), 8_192);
        assert_eq!(percentile_us(&Histogram::default(), 99), 0);
    }

    /// Regression test: the percentiles covered all fsyncs since the process started, so after a long run the status hid a disk that had become slow.
    #[test]
    fn the_percentiles_of_the_status_forget_the_fsyncs_of_earlier_minutes() {
        let (shared, start) = (SharedHistogram::default(), Instant::now());
        let mut recent = Recent::fsyncs(start);
        let mut p99_after = |minutes: u64, count: u32, took_ms: u64| {
            (0..count).for_each(|_| shared.observe(Duration::from_millis(took_ms)));
            recent.mark(start + Duration::from_secs(60 * minutes), || shared.read());
            percentile_us(&recent.recent(&shared.read()), 99)
        };
        assert_eq!(p99_after(0, 50, 1), 1_024);
        assert_eq!(p99_after(1, 100_000, 1), 1_024);
        assert_eq!(p99_after(2, 99, 500), 1_024, "too few for a mark, and one in a thousand");
        assert_eq!(p99_after(3, 1, 500), 524_288);
        assert_eq!(p99_after(4, 200, 1), 1_024);
        assert_eq!(p99_after(60, 0, 1), 1_024, "without writes the last figures stay");
    }

    #[test]
    fn the_proposals_of_the_status_are_those_of_the_last_seconds() {
        let (mut total, start) = (Histogram::default(), Instant::now());
        let mut recent = Recent::proposals(start);
        total.observe(700);
        recent.mark(start + Duration::from_secs(5), || total.clone());
        assert_eq!(percentile_us(&recent.recent(&total), 50), 1_024);
        recent.mark(start + Duration::from_secs(10), || total.clone());
        assert_eq!(percentile_us(&recent.recent(&total), 50), 0, "none in the last five seconds");
    }
}
