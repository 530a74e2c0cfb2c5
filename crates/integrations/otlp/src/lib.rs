//! Exports the traces of a Quorate server to an OpenTelemetry collector, over OTLP/HTTP.
//!
//! Pass [`connect`] to the server as `Integrations::otlp`.
//!
//! - `export`: the OpenTelemetry SDK and its OTLP exporter
//! - `request`: the span of an HTTP request
//! - `proposal`: the spans of a proposal on the leader
//! - `baggage`: W3C baggage, which becomes attributes of those spans

mod baggage;
mod export;
mod proposal;
mod request;

use std::error::Error;
use std::time::Duration;

use http::HeaderMap;
use quorate::trace::ProposalTrace;
use quorate_server::ServerConfig;
use quorate_server::integration::{ProposalContext, TraceExport, TraceExporter};
use tracing::{Level, Span};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::filter_fn;

use self::export::Export;

/// How long an unresponsive collector may delay the exit of the process.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Sets up the export to `url`, the collector's endpoint for traces. Reads `config.traces`,
/// the id of the node and the standard `OTEL_*` environment variables.
///
/// # Errors
/// Fails if the URL or a variable is invalid, or names a file that cannot be read. An unreachable
/// collector is not an error.
pub fn connect(
    url: &str,
    config: &ServerConfig,
) -> Result<TraceExport, Box<dyn Error + Send + Sync>> {
    let export = Export::new(url, config)?;
    // This filter is separate from the log level, so that logging never affects traces.
    let request_spans = filter_fn(|span| span.is_span() && span.target() == request::TARGET);
    let layer = tracing_opentelemetry::layer()
        .with_tracer(export.tracer.clone())
        .with_location(false)
        .with_threads(false)
        .with_target(false)
        .with_tracked_inactivity(false)
        .with_filter(request_spans.with_max_level_hint(Level::INFO));
    Ok(TraceExport { layer: layer.boxed(), exporter: Box::new(export) })
}

impl TraceExporter for Export {
    fn request_span(&self, headers: &HeaderMap, method: &'static str, route: &str) -> Span {
        // Probes, metrics and the console never start a trace.
        let may_start_trace = self.samples_roots && route.starts_with("/v1/");
        request::request_span(headers, method, route, may_start_trace)
    }

    fn record_status(&self, span: &Span, status: u16) {
        request::record_status(span, status);
    }

    fn proposal_context(&self, span: &Span) -> Option<ProposalContext> {
        request::proposal_context(span)
    }

    fn export_proposal(&self, trace: ProposalTrace) {
        proposal::emit_spans(&self.tracer, trace);
    }

    fn shutdown(&self) {
        if let Err(error) = self.provider.shutdown_with_timeout(FLUSH_TIMEOUT) {
            tracing::warn!(%error, "could not export the remaining spans");
        }
    }
}
