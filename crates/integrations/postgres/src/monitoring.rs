//! Health and metrics.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The state of the mirror or of the outbox.
#[derive(Default)]
pub(crate) struct Health {
    is_enabled: bool,
    is_active: Gauge,
    is_healthy: Gauge,
    errors: Counter,
    /// The Unix time in milliseconds of the oldest work that is known to wait, or 0.
    behind_since_ms: AtomicU64,
    lag_seconds: Gauge<f64, AtomicU64>,
}

impl Health {
    /// Another copy does the work.
    pub(crate) fn on_standby(&self) {
        self.is_healthy.set(1);
        self.on_behind(0);
    }

    pub(crate) fn on_active(&self) {
        self.is_active.set(1);
    }

    /// Work is about to begin that has waited since this Unix time, in milliseconds.
    pub(crate) fn on_behind(&self, since_ms: u64) {
        self.behind_since_ms.store(since_ms, Ordering::Relaxed);
    }

    /// All work that was known is done.
    pub(crate) fn on_progress(&self) {
        self.on_success();
        self.on_behind(0);
    }

    /// A step has succeeded, although more work may wait.
    pub(crate) fn on_success(&self) {
        self.is_healthy.set(1);
    }

    pub(crate) fn on_error(&self) {
        self.is_active.set(0);
        self.is_healthy.set(0);
        self.errors.inc();
        // Work that arrives from now on goes unseen, so the lag must grow anyway.
        let _ = self.behind_since_ms.compare_exchange(
            0,
            now_ms(),
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
    }

    fn register(&self, registry: &mut Registry) {
        let since_ms = self.behind_since_ms.load(Ordering::Relaxed);
        let lag_ms = if since_ms == 0 { 0 } else { now_ms().saturating_sub(since_ms) };
        self.lag_seconds.set(lag_ms as f64 / 1_000.0);
        registry.register("active", "1 if this copy holds the lease", self.is_active.clone());
        registry.register(
            "healthy",
            "1 unless the last attempt has failed",
            self.is_healthy.clone(),
        );
        registry.register("errors", "Attempts that have failed", self.errors.clone());
        registry.register(
            "lag_seconds",
            "The age of the oldest pending work",
            self.lag_seconds.clone(),
        );
    }
}

#[derive(Clone)]
pub(crate) struct Metrics {
    pub(crate) mirror: Arc<Health>,
    pub(crate) outbox: Arc<Health>,
    pub(crate) events: Counter,
    pub(crate) loads: Counter,
    pub(crate) stale_tables: Gauge,
    pub(crate) rows: Family<[(&'static str, &'static str); 1], Counter>,
}

impl Metrics {
    pub(crate) fn new(has_mirror: bool, has_outbox: bool) -> Metrics {
        let health = |is_enabled| Arc::new(Health { is_enabled, ..Health::default() });
        // Prometheus would not see the first row of a status as an increase.
        let rows = Family::<_, Counter>::default();
        for status in ["applied", "deferred", "rejected", "failed", "unknown"] {
            rows.get_or_create(&[("status", status)]).inc_by(0);
        }
        Metrics {
            mirror: health(has_mirror),
            outbox: health(has_outbox),
            events: Counter::default(),
            loads: Counter::default(),
            stale_tables: Gauge::default(),
            rows,
        }
    }
}

pub(crate) async fn serve(listener: TcpListener, metrics: Metrics) {
    let router = Router::new()
        .route("/livez", get(async || "ok\n"))
        .route("/readyz", get(ready))
        .route("/metrics", get(scrape));
    // This never returns: axum retries after errors of the socket.
    let _ = axum::serve(listener, router.with_state(metrics)).await;
}

/// Listens as a node does: `[::]` means all addresses, even on a host without IPv6.
pub(crate) fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = quorate_transport::bind_listener(&address.to_string())?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

async fn ready(State(metrics): State<Metrics>) -> (StatusCode, String) {
    for (part, health) in [("mirror", &metrics.mirror), ("outbox", &metrics.outbox)] {
        if health.is_enabled && health.is_healthy.get() == 0 {
            let reason = format!("the {part} is starting or failing; see the log\n");
            return (StatusCode::SERVICE_UNAVAILABLE, reason);
        }
    }
    (StatusCode::OK, "ok\n".to_owned())
}

async fn scrape(State(metrics): State<Metrics>) -> impl IntoResponse {
    let mut registry = Registry::with_prefix("quorate_postgres");
    if metrics.mirror.is_enabled {
        let mirror = registry.sub_registry_with_prefix("mirror");
        metrics.mirror.register(mirror);
        mirror.register("events", "Events of the feed that were committed", metrics.events);
        mirror.register("loads", "How often all tables were loaded", metrics.loads);
        mirror.register("stale_tables", "Tables that are out of date", metrics.stale_tables);
    }
    if metrics.outbox.is_enabled {
        let outbox = registry.sub_registry_with_prefix("outbox");
        metrics.outbox.register(outbox);
        outbox.register("rows", "Rows that were finished, by status", metrics.rows);
    }
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = encode(&mut text, &registry);
    ([(header::CONTENT_TYPE, OPEN_METRICS)], text)
}

fn now_ms() -> u64 {
    let elapsed = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}
