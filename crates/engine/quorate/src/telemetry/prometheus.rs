//! The names and help texts of a node's Prometheus metrics. `docs/reference/metrics.md` is
//! generated from them.
//!
//! Names follow <https://prometheus.io/docs/practices/naming/>. The encoder adds `_total` to
//! counters.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::{MetricType, TypedMetric};
use prometheus_client::registry::Unit;
use quorate_raft::status::Role;
use quorate_raft::types::NodeId;
use quorate_replica::status::{Histogram, ReplicaMetrics};
use tokio::sync::watch;

use super::metrics::{Counters, Metrics};
use crate::status::{NodeStatus, PeerStatus, Published, Stalls};

/// Reads a node's metrics whenever the registry is scraped.
#[derive(Debug)]
pub(crate) struct Exporter {
    pub(crate) counters: Arc<Counters>,
    pub(crate) published: watch::Receiver<Arc<Published>>,
}

impl Collector for Exporter {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let published = self.published.borrow().clone();
        let metrics = self.counters.snapshot(&published.replica);
        let replica = &published.replica;
        let status = &published.status;
        let out = &mut Writer(encoder);
        requests(out, &metrics, replica, status)?;
        leadership(out, replica, status)?;
        log(out, &metrics, status)?;
        state_machine(out, &metrics, replica, status)?;
        snapshots(out, &metrics, replica, status)?;
        peers(out, &metrics, status)
    }
}

fn requests(
    out: &mut Writer<'_>,
    metrics: &Metrics,
    replica: &ReplicaMetrics,
    status: &NodeStatus,
) -> fmt::Result {
    let outcomes = [
        ("applied_locally", replica.proposals_applied_here),
        ("applied_by_leader", replica.proposals_applied_by_leader),
        ("overloaded", replica.rejected_overloaded),
        ("disk_full", replica.rejected_disk_full),
        ("no_leader", replica.rejected_no_leader),
        ("timed_out", replica.rejected_timed_out),
        ("other", replica.rejected_other),
    ];
    out.family(
        "quorate_proposals",
        "Proposals submitted to this node, by outcome",
        "outcome",
        outcomes.map(labeled_counter),
    )?;
    out.counter(
        "quorate_proposals_retried",
        "Internal retries of proposals",
        replica.proposals_retried,
    )?;
    out.gauge(
        "quorate_pending_proposals",
        "Proposals submitted to this node that have no response yet",
        status.pending_proposals,
    )?;
    let Stalls { log, apply, checkpoint, .. } = status.stalls;
    let stalls = [("log", log), ("apply", apply), ("checkpoint", checkpoint)];
    out.family(
        "quorate_stall_seconds",
        "Time for which a stage has had work and completed none, by stage",
        "stage",
        stalls.map(|(stage, time)| (stage, ConstGauge::new(time.as_secs_f64()))),
    )?;
    out.histogram(
        "quorate_commit",
        "Time from the arrival of a proposal to its commit",
        &replica.commit_latency_us,
    )?;
    out.counter(
        "quorate_forwards_sent",
        "Proposals forwarded to the leader",
        replica.forwards_sent,
    )?;
    out.counter(
        "quorate_forwards_received",
        "Proposals forwarded by peers",
        replica.forwards_received,
    )?;
    out.counter(
        "quorate_inbox_overloaded",
        "Proposals and reads rejected because a queue was full",
        metrics.overloaded,
    )?;
    out.counter("quorate_reads_served", "Linearizable reads served", replica.reads_served)?;
    out.counter("quorate_reads_failed", "Linearizable reads that failed", replica.reads_rejected)?;
    out.family(
        "quorate_reads_confirmed",
        "Linearizable reads confirmed as leader, including those of peers, by method (`lease` or `read_index`)",
        "method",
        [("lease", replica.reads_by_lease), ("read_index", replica.reads_by_round)].map(labeled_counter),
    )
}

fn leadership(out: &mut Writer<'_>, replica: &ReplicaMetrics, status: &NodeStatus) -> fmt::Result {
    let roles = [
        ("follower", Role::Follower),
        ("pre_candidate", Role::PreCandidate),
        ("candidate", Role::Candidate),
        ("leader", Role::Leader),
    ];
    out.family(
        "quorate_role",
        "1 for the current Raft role and 0 for the others, by role",
        "role",
        roles.map(|(name, role)| (name, gauge(status.role == role))),
    )?;
    out.gauge(
        "quorate_leader",
        "Node id of the leader, or 0 if none is known",
        status.leader.map_or(0, NodeId::get),
    )?;
    out.gauge("quorate_term", "Current Raft term", status.term)?;
    out.gauge(
        "quorate_priority",
        "Leadership priority of this node, from 0 to 100",
        status.priority,
    )?;
    out.gauge(
        "quorate_avoiding_leadership",
        "1 while this node avoids leadership because it was too slow",
        status.avoids_leadership,
    )?;
    out.gauge(
        "quorate_catching_up",
        "1 while this node is new or has lost data, and does not vote yet",
        status.catching_up,
    )?;
    out.duration(
        "quorate_lease_remaining",
        "Time left on the leader lease, or 0 without a lease",
        status.lease.unwrap_or_default(),
    )?;
    out.gauge("quorate_voters", "Number of voters, according to this node", status.voters)?;
    out.gauge(
        "quorate_voters_active",
        "Voters that responded to the leader within the election timeout, including itself; 0 on other nodes",
        status.voters_active,
    )?;
    let step_downs =
        replica.stepped_down.iter().map(|(reason, count)| labeled_counter((*reason, *count)));
    out.family(
        "quorate_leader_step_downs",
        "Times this node stepped down as leader, by reason",
        "reason",
        step_downs,
    )
}

fn log(out: &mut Writer<'_>, metrics: &Metrics, status: &NodeStatus) -> fmt::Result {
    out.gauge("quorate_last_index", "Index of the last log entry", status.last_index)?;
    out.gauge(
        "quorate_persisted_index",
        "Index of the last entry that is durable on this node",
        status.persisted_index,
    )?;
    out.gauge(
        "quorate_commit_index",
        "Index of the last entry known to be committed",
        status.commit_index,
    )?;
    out.gauge("quorate_log_base_index", "Index of the last compacted entry", status.base_index)?;
    out.counter(
        "quorate_log_written_bytes",
        "Bytes written to the log",
        metrics.log_written_bytes,
    )?;
    out.histogram("quorate_fsync", "Latency of log fsyncs", &metrics.fsync)?;
    out.gauge(
        "quorate_disk_full",
        "1 while the disk is full and this node accepts no writes, or has no space for a snapshot that it needs",
        status.disk_full || status.storage.snapshot_needs_bytes.is_some(),
    )?;
    out.gauge(
        "quorate_damaged_entries",
        "Damaged log entries that peers have yet to resend",
        status.damaged_entries,
    )
}

fn state_machine(
    out: &mut Writer<'_>,
    metrics: &Metrics,
    replica: &ReplicaMetrics,
    status: &NodeStatus,
) -> fmt::Result {
    out.gauge("quorate_applied_index", "Index of the last applied entry", status.applied_index)?;
    out.counter(
        "quorate_entries_applied",
        "Entries passed to the state machine",
        replica.entries_dispatched,
    )?;
    out.histogram(
        "quorate_apply",
        "Time from queuing a batch for the state machine until it is applied",
        &replica.apply_latency_us,
    )?;
    out.duration(
        "quorate_timer_lag",
        "How overdue the earliest state machine timer is; 0 except on the leader",
        status.timer_lag,
    )?;
    out.seconds(
        "quorate_log_time_offset",
        "How far log time is ahead of the wall clocks, or behind them if negative; 0 except on the leader",
        status.log_time_offset_ms as f64 / 1e3,
    )?;
    out.counter(
        "quorate_divergences",
        "Times the replies or the state of this node differed from those of a peer",
        metrics.divergences,
    )?;
    out.gauge(
        "quorate_feature_level",
        "Feature level of the applied state",
        status.feature_level.unwrap_or(0),
    )?;
    out.gauge(
        "quorate_max_feature_level",
        "Highest feature level that this node supports",
        status.max_feature_level,
    )
}

fn snapshots(
    out: &mut Writer<'_>,
    metrics: &Metrics,
    replica: &ReplicaMetrics,
    status: &NodeStatus,
) -> fmt::Result {
    out.gauge(
        "quorate_snapshot_index",
        "Index of the last entry in the latest snapshot or checkpoint",
        status.snapshot_index,
    )?;
    out.gauge(
        "quorate_snapshot_lost",
        "1 while this node has lost its snapshot and waits for one from a peer",
        status.snapshot_lost,
    )?;
    out.gauge(
        "quorate_store_damaged",
        "1 while this node's store is known to be damaged",
        status.store_damaged,
    )?;
    out.counter("quorate_store_repairs", "Times that the store was repaired", metrics.repairs)?;
    out.counter("quorate_scrubbed_bytes", "Bytes that the scrub has read", metrics.scrubbed_bytes)?;
    out.counter(
        "quorate_log_scrub_errors",
        "Times that the scrub has found a damaged log segment or checkpoint file",
        metrics.log_scrub_errors,
    )?;
    let storage = &status.storage;
    out.gauge("quorate_disk_size_bytes", "Size of the data directory's disk", storage.total_bytes)?;
    out.gauge(
        "quorate_disk_available_bytes",
        "Free space on the data directory's disk",
        storage.available_bytes,
    )?;
    out.gauge(
        "quorate_disk_reserved_bytes",
        "The watermark: the free space below which the node asks the cluster to reject new work",
        storage.reserved_bytes,
    )?;
    out.histogram(
        "quorate_snapshot_pause",
        "Time for which taking a snapshot blocked commands",
        &metrics.snapshot_pause,
    )?;
    out.histogram(
        "quorate_checkpoint_duration",
        "Time to save the state machine's changes to its storage",
        &metrics.checkpoint,
    )?;
    out.histogram(
        "quorate_checkpoint_wait",
        "Time for which commands waited for a checkpoint because too many changes were unsaved",
        &metrics.checkpoint_wait,
    )?;
    out.counter("quorate_checkpoints_taken", "Checkpoints completed", replica.checkpoints_taken)?;
    out.counter(
        "quorate_checkpoints_failed",
        "Checkpoints that found the disk full",
        replica.checkpoints_failed,
    )?;
    out.counter(
        "quorate_snapshots_taken",
        "Snapshots written, or pinned for a peer",
        replica.snapshots_taken,
    )?;
    out.counter(
        "quorate_snapshots_failed",
        "Snapshots that could not be written",
        replica.snapshots_failed,
    )?;
    out.counter(
        "quorate_snapshots_installed",
        "Snapshots installed from peers",
        replica.snapshots_installed,
    )?;
    out.counter(
        "quorate_snapshot_sent_bytes",
        "Snapshot bytes sent to peers",
        replica.snapshot_bytes_sent,
    )?;
    out.counter(
        "quorate_snapshot_received_bytes",
        "Snapshot bytes received from peers",
        replica.snapshot_bytes_received,
    )
}

fn peers(out: &mut Writer<'_>, metrics: &Metrics, status: &NodeStatus) -> fmt::Result {
    let peers = &status.peers;
    out.by_peer(
        "quorate_peer_connected",
        "1 while this node is connected to the peer, by peer",
        peers,
        |peer| Some(gauge(peer.connected)),
    )?;
    out.by_peer(
        "quorate_peer_lag_entries",
        "Entries that the peer is missing, by peer; 0 except on the leader",
        peers,
        |peer| Some(gauge(peer.lag_entries.unwrap_or(0))),
    )?;
    out.by_peer(
        "quorate_peer_clock_skew_seconds",
        "How far the peer's clock is ahead of the leader's, by peer",
        peers,
        |peer| peer.clock_skew_ms.map(|ms| ConstGauge::new(ms as f64 / 1e3)),
    )?;
    out.by_peer(
        "quorate_peer_unacknowledged_seconds",
        "Time since the peer last confirmed that it receives messages, by peer",
        peers,
        |peer| Some(ConstGauge::new(peer.unacknowledged.as_secs_f64())),
    )?;
    out.by_peer(
        "quorate_peer_send_failures",
        "Messages to the peer that were dropped, by peer",
        peers,
        |peer| Some(ConstCounter::new(peer.send_failures)),
    )?;
    out.by_peer("quorate_peer_sent_bytes", "Bytes sent to the peer, by peer", peers, |peer| {
        Some(ConstCounter::new(peer.sent_bytes))
    })?;
    out.counter(
        "quorate_peer_invalid_messages",
        "Messages from peers that violated the protocol; each closes the connection",
        metrics.invalid_messages,
    )?;
    let expiries = [("node", status.certificate_expiry), ("ca", status.ca_expiry)].into_iter();
    out.family(
        "quorate_certificate_expiry_timestamp_seconds",
        "Unix time at which a certificate expires, by certificate (`node` or `ca`); absent without TLS",
        "certificate",
        expiries
            .filter_map(|(name, time)| Some((name, gauge(time?.duration_since(UNIX_EPOCH).ok()?.as_secs())))),
    )
}

/// Writes one metric per call.
struct Writer<'a>(DescriptorEncoder<'a>);

impl Writer<'_> {
    fn counter(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        ConstCounter::new(value).encode(self.0.encode_descriptor(
            name,
            help,
            None,
            MetricType::Counter,
        )?)
    }

    fn gauge(&mut self, name: &str, help: &str, value: impl Into<u64>) -> fmt::Result {
        gauge(value).encode(self.0.encode_descriptor(name, help, None, MetricType::Gauge)?)
    }

    /// Writes a gauge, and adds `_seconds` to its name.
    fn duration(&mut self, name: &str, help: &str, value: Duration) -> fmt::Result {
        self.seconds(name, help, value.as_secs_f64())
    }

    /// Like `duration`, for a value that may be negative.
    fn seconds(&mut self, name: &str, help: &str, value: f64) -> fmt::Result {
        let encoder =
            self.0.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Gauge)?;
        ConstGauge::new(value).encode(encoder)
    }

    /// Writes a histogram, and adds `_seconds` to its name.
    fn histogram(&mut self, name: &str, help: &str, histogram: &Histogram) -> fmt::Result {
        let seconds = |us| us as f64 / 1e6;
        let bounds =
            (0..Histogram::BUCKETS).map(|n| Histogram::bound_us(n).map_or(f64::INFINITY, seconds));
        let buckets: Vec<(f64, u64)> = bounds.zip(histogram.buckets).collect();
        let mut encoder =
            self.0.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Histogram)?;
        encoder.encode_histogram::<NoLabelSet>(
            seconds(histogram.sum_us),
            histogram.count(),
            &buckets,
            None,
        )
    }

    /// Writes a metric with one label, given the label's value for each sample.
    fn family<M: EncodeMetric + TypedMetric>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        samples: impl IntoIterator<Item = (impl AsRef<str>, M)>,
    ) -> fmt::Result {
        let mut family = self.0.encode_descriptor(name, help, None, M::TYPE)?;
        for (value, sample) in samples {
            sample.encode(family.encode_family(&[(label, value.as_ref())])?)?;
        }
        Ok(())
    }

    fn by_peer<M: EncodeMetric + TypedMetric>(
        &mut self,
        name: &str,
        help: &str,
        peers: &[PeerStatus],
        sample: impl Fn(&PeerStatus) -> Option<M>,
    ) -> fmt::Result {
        let samples =
            peers.iter().filter_map(|peer| Some((peer.node.get().to_string(), sample(peer)?)));
        self.family(name, help, "peer", samples)
    }
}

fn gauge(value: impl Into<u64>) -> ConstGauge {
    ConstGauge::new(i64::try_from(value.into()).unwrap_or(i64::MAX))
}

fn labeled_counter((label, count): (&str, u64)) -> (&str, ConstCounter) {
    (label, ConstCounter::new(count))
}
