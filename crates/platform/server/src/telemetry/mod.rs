//! Logs, metrics and traces. See `docs/guides/tracing.md` and `docs/reference/metrics.md`.
//!
//! - `log`: log output, and changing the level at run time
//! - `metrics`: the Prometheus registry of one server
//! - `trace`: the spans of requests, and the interface of their exporter
//!
//! Metrics belong to a server. Logging and trace export belong to the process, because `tracing`
//! has one global subscriber.

mod log;
mod machines;
mod metrics;
mod tasks;
mod trace;

use std::error::Error;
use std::sync::mpsc;
use std::time::Duration;

use tracing_appender::non_blocking::WorkerGuard;
use tracing_subscriber::Layer;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};

pub(crate) use self::log::{SetLogLevelError, set_log_level};
pub(crate) use self::metrics::{OPENMETRICS, Telemetry};
pub use self::trace::{
    ProposalContext, SPANS_DROPPED, SpanLayer, TraceExport, TraceExporter, otel_variable,
};
pub(crate) use self::trace::{
    call_span, export_proposal_traces, exports_traces, record_status, request_span,
};
use crate::config::{ConfigError, ServerConfig, missing};

/// Sets up the export of traces to the collector at `url`.
pub type ConnectToCollector =
    fn(url: &str, config: &ServerConfig) -> Result<TraceExport, Box<dyn Error + Send + Sync>>;

/// How long a process that ends waits for its last log lines to be written.
const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// Flushes buffered spans and log lines when dropped, blocking for at most seven seconds.
#[derive(Debug)]
#[must_use = "dropping the guard stops logging and trace export"]
pub struct TelemetryGuard(Option<WorkerGuard>);

/// An error from [`init_telemetry`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TelemetryError {
    /// `log.level` is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// An `OTEL_*` variable is invalid, or names a file that cannot be read. Or a collector is
    /// configured, and the integration `otlp` is missing.
    #[error("cannot set up trace export: {0}")]
    Export(Box<dyn Error + Send + Sync>),
    /// The process already has a `tracing` subscriber.
    #[error("cannot set up logging: {0}")]
    Subscriber(#[from] TryInitError),
}

/// Installs the global `tracing` subscriber, which logs to stderr and exports traces over OTLP.
///
/// Reads `config.log`, `config.traces`, the id of the node and the standard `OTEL_*` environment
/// variables. Call it once, before starting the server, and keep the guard until the server has
/// stopped. Applications that install their own subscriber do not call this function; the `log` and
/// `traces` settings then have no effect.
///
/// # Errors
/// See [`TelemetryError`]. An unreachable collector is not an error.
pub fn init_telemetry(
    config: &ServerConfig,
    otlp: Option<ConnectToCollector>,
) -> Result<TelemetryGuard, TelemetryError> {
    let (writer, guard) = log::start_writer();
    let (logs, log_filter) = log::layer(&config.log, writer.clone())?;
    // The SDK warns about invalid variables during setup, before the global subscriber exists.
    let setup_logs = tracing_subscriber::registry().with(log::layer(&config.log, writer)?.0);
    let export = trace::collector_url(&config.traces).map(|url| {
        let connect = otlp.ok_or_else(|| {
            let cause = "a collector is set, as by OTEL_EXPORTER_OTLP_ENDPOINT";
            format!("{cause}, but {}. Or set OTEL_SDK_DISABLED=true", missing("otlp"))
        })?;
        tracing::subscriber::with_default(setup_logs, || connect(&url, config))
    });
    let export = export.transpose().map_err(TelemetryError::Export)?;
    let (spans, exporter) = export.map(|export| (export.layer, export.exporter)).unzip();
    // In tracing-subscriber 0.3, `logs.and_then(None)` would disable the logs.
    let layers: Vec<_> = [logs.boxed()].into_iter().chain(spans).collect();
    tracing_subscriber::registry().with(layers).try_init()?;
    log::FILTER.get_or_init(|| log_filter);
    if let Some(exporter) = exporter {
        trace::EXPORTER.get_or_init(|| exporter);
    }
    Ok(TelemetryGuard(Some(guard)))
}

impl Drop for TelemetryGuard {
    fn drop(&mut self) {
        if let Some(exporter) = trace::EXPORTER.get() {
            exporter.shutdown();
        }
        // If its buffer is full, the guard of tracing-appender 0.2.6 prints to stdout, which may be
        // as blocked as stderr. So another thread drops it.
        let (flushed, is_flushed) = mpsc::channel::<()>();
        let guard = self.0.take();
        let _ = std::thread::Builder::new().spawn(move || drop((guard, flushed)));
        let _ = is_flushed.recv_timeout(LOG_FLUSH_TIMEOUT);
    }
}
