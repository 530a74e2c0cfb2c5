//! The metrics of one server, including those of its node. `docs/reference/metrics.md` lists them.

use std::fmt;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::http::Method;
use prometheus_client::encoding::{EncodeLabelSet, text};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Metric, Registry, Unit};
use quorate::Node;
use quorate_api::storage::{BackupStatus, StorageUsage};

use super::SPANS_DROPPED;
use super::machines::MachineMetrics;
use crate::clock::now_ms;

/// The media type of [`Telemetry::page`].
pub(crate) const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Upper bounds of the latency buckets, in seconds.
const DURATION_BUCKETS: [f64; 15] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    10.0,
];

/// Label values are `&'static str`, so clients cannot create an unbounded number of series.
pub(crate) struct Telemetry {
    registry: Registry,
    requests: Family<RequestLabels, Counter>,
    durations: Family<RouteLabels, Histogram, fn() -> Histogram>,
    outcomes: Family<OutcomeLabels, Counter>,
    pub(crate) machines: Arc<MachineMetrics>,
    instances: Gauge,
    storage_used: Gauge,
    storage_quota: Gauge,
    feed: Gauge,
    feed_max: Gauge,
    watermark_reached: Gauge,
    pending_purges: Gauge,
    backup_age: Gauge,
    backup_check_age: Gauge,
    backup_failing: Gauge,
    log_time_offset_ms: AtomicI64,
    log_lines_dropped: Counter,
    pub(crate) suspended_machines: Gauge,
    started_ms: u64,
    /// Absent until it is known, because 0 would claim that a restored cluster runs.
    cluster_paused: OnceLock<Gauge>,
    pub(crate) connections: Gauge,
    pub(crate) connections_refused: Counter,
    pub(crate) connections_evicted: Counter,
    pub(crate) waiting_requests: Gauge,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct RequestLabels {
    method: &'static str,
    route: &'static str,
    status: u16,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct RouteLabels {
    method: &'static str,
    route: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct OutcomeLabels {
    outcome: &'static str,
}

impl Telemetry {
    pub(crate) fn new<S: quorate::StateMachine>(node: &Node<S>) -> Telemetry {
        let mut root = Registry::default();
        node.register_metrics(&mut root);

        let registry = root.sub_registry_with_prefix("quorate");
        let durations: Family<RouteLabels, Histogram, fn() -> Histogram> =
            Family::new_with_constructor(|| Histogram::new(DURATION_BUCKETS));
        registry.register_with_unit(
            "http_request_duration",
            "Time from request headers to response headers, by method and route",
            Unit::Seconds,
            durations.clone(),
        );
        let [storage_used, storage_quota, feed, feed_max] = [
            (
                "storage_used",
                "Size of all definitions, instances and histories, before compression",
            ),
            (
                "storage_quota",
                "The storage quota, at which new instances, definitions and appends are rejected",
            ),
            ("feed", "Size of the events in the feed, before compression"),
            ("feed_max", "Size at which the feed evicts events, whatever their age"),
        ]
        .map(|(name, help)| {
            let gauge = Gauge::default();
            registry.register_with_unit(name, help, Unit::Bytes, gauge.clone());
            gauge
        });
        let [backup_age, backup_check_age] = [
            (
                "backup_age",
                "Age of the newest moment that the continuous backup can restore; 0 without `backup.url`",
            ),
            (
                "backup_check_age",
                "Time since the leader last found all objects of that moment; 0 without `backup.url`",
            ),
        ]
        .map(|(name, help)| {
            let gauge = Gauge::default();
            registry.register_with_unit(name, help, Unit::Seconds, gauge.clone());
            gauge
        });
        registry.register(
            "spans_dropped",
            "Sampled spans that could not be exported",
            SPANS_DROPPED.clone(),
        );
        Telemetry {
            suspended_machines: register(
                registry,
                "suspended_machines",
                "Machines that are suspended",
            ),
            log_lines_dropped: register(
                registry,
                "log_lines_dropped",
                "Log lines that were dropped because stderr was not read in time",
            ),
            requests: register(
                registry,
                "http_requests",
                "Completed requests, by method, route and status",
            ),
            outcomes: register(
                registry,
                "outcomes",
                "Proposals and creations received by this node, by outcome",
            ),
            instances: register(registry, "instances", "Instances of all machines"),
            connections: register(registry, "http_connections", "Open client connections"),
            connections_refused: register(
                registry,
                "http_connections_refused",
                "Client connections refused at the connection limit",
            ),
            connections_evicted: register(
                registry,
                "http_connections_evicted",
                "Client connections closed to admit a new one",
            ),
            waiting_requests: register(
                registry,
                "http_waiting_requests",
                "Requests that wait or stream, which `limits.max_waiting_requests` limits",
            ),
            watermark_reached: register(
                registry,
                "watermark_reached",
                "1 while the disks are so full that new instances, definitions and appends are rejected",
            ),
            cluster_paused: OnceLock::new(),
            pending_purges: register(
                registry,
                "pending_purges",
                "Purged instances whose data waits for the next compaction",
            ),
            backup_failing: register(
                registry,
                "backup_failing",
                "1 if the last upload, check or expiry of the continuous backup has failed",
            ),
            backup_check_age,
            backup_age,
            log_time_offset_ms: AtomicI64::new(0),
            started_ms: now_ms(),
            durations,
            storage_used,
            storage_quota,
            feed,
            feed_max,
            machines: Arc::default(),
            registry: root,
        }
    }

    /// Counts a completed request. `route` is the route's pattern, not the request's path.
    pub(crate) fn count_request(
        &self,
        method: &Method,
        route: &'static str,
        status: u16,
        duration: Duration,
    ) {
        let method = method_label(method);
        tracing::debug!(method, route, status, duration_us = duration.as_micros(), "request");
        self.durations
            .get_or_create(&RouteLabels { method, route })
            .observe(duration.as_secs_f64());
        self.requests.get_or_create(&RequestLabels { method, route, status }).inc();
    }

    /// Sets the gauges that describe the replicated state.
    pub(crate) fn set_usage(&self, instances: u64, storage: &StorageUsage) {
        for (gauge, value) in [
            (&self.instances, instances),
            (&self.storage_used, storage.used_bytes),
            (&self.storage_quota, storage.settings.quota_bytes),
            (&self.feed, storage.feed_bytes),
            (&self.feed_max, storage.settings.feed_max_bytes),
            (&self.watermark_reached, storage.watermark_reached.into()),
            (&self.pending_purges, storage.pending_purges),
        ] {
            gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        }
    }

    pub(crate) fn set_cluster_paused(&self, is_paused: bool) {
        // The gauge gets its value before a concurrent scrape can see it.
        let gauge = self.cluster_paused.get().cloned().unwrap_or_default();
        gauge.set(i64::from(is_paused));
        self.cluster_paused.get_or_init(|| gauge);
    }

    /// Notes how far log time is ahead of the clocks, which only a leader knows.
    pub(crate) fn set_log_time_offset(&self, offset_ms: i64) {
        self.log_time_offset_ms.store(offset_ms, Ordering::Relaxed);
    }

    /// Until a backup has succeeded, its age counts from the start of the node.
    pub(crate) fn set_backup(&self, backup: &BackupStatus) {
        let offset_ms = self.log_time_offset_ms.load(Ordering::Relaxed);
        let age = |log_time_ms: Option<u64>| {
            let time_ms = log_time_ms.map(|it| it.saturating_sub_signed(offset_ms));
            let age_ms = now_ms().saturating_sub(time_ms.unwrap_or(self.started_ms));
            i64::try_from(age_ms / 1_000).unwrap_or(i64::MAX)
        };
        self.backup_age.set(age(backup.restorable_until_ms));
        self.backup_check_age.set(age(backup.checked_at_ms));
        self.backup_failing.set(backup.error.is_some().into());
    }

    /// Counts the outcome of a proposal or a creation.
    pub(crate) fn count_outcome(&self, outcome: &'static str) {
        self.outcomes.get_or_create(&OutcomeLabels { outcome }).inc();
    }

    /// Encodes the metrics in the OpenMetrics text format, without the series of machines that are
    /// not visible.
    pub(crate) fn page(&self, is_visible: impl Fn(&str) -> bool) -> Result<String, fmt::Error> {
        let mut page = String::new();
        self.log_lines_dropped.inner().store(super::log::dropped_lines(), Ordering::Relaxed);
        text::encode_registry(&mut page, &self.registry)?;
        if let Some(gauge) = self.cluster_paused.get() {
            let mut registry = Registry::default();
            registry.register("quorate_cluster_paused", "1 while the cluster is paused after a restore; absent until the node has caught up after its start", gauge.clone());
            text::encode_registry(&mut page, &registry)?;
        }
        text::encode(&mut page, &self.machines.registry(is_visible))?;
        Ok(page)
    }
}

fn register<M: Metric + Clone + Default>(registry: &mut Registry, name: &str, help: &str) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}

pub(super) fn method_label(method: &Method) -> &'static str {
    let known = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"];
    known.into_iter().find(|known| *known == method.as_str()).unwrap_or("other")
}
