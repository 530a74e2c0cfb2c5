//! The span of an HTTP request, linked to the caller's by W3C Trace Context. An integration exports
//! the spans. Without one, a span only adds the caller's trace id to log lines, and proposals carry
//! the caller's context to the tasks that they start.

use std::sync::{LazyLock, OnceLock};

use axum::http::{HeaderMap, HeaderName, Method};
use prometheus_client::metrics::counter::Counter;
use quorate::TraceParent;
use quorate::trace::ProposalTrace;
use quorate_api::header::{BAGGAGE, TRACEPARENT, TraceContext};
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tracing::Span;
use tracing_subscriber::{Layer, Registry};

use super::metrics::method_label;
use crate::config::TraceSettings;

/// Set by [`init_telemetry`](super::init_telemetry) if a collector is configured.
pub(super) static EXPORTER: OnceLock<Box<dyn TraceExporter>> = OnceLock::new();
/// The number of spans that did not reach the collector.
pub static SPANS_DROPPED: LazyLock<Counter> = LazyLock::new(Counter::default);

/// A layer of the process's `tracing` subscriber.
pub type SpanLayer = Box<dyn Layer<Registry> + Send + Sync>;

/// The two halves of trace export.
#[expect(missing_debug_implementations, reason = "a layer has none")]
pub struct TraceExport {
    /// Collects the spans that the exporter creates.
    pub layer: SpanLayer,
    /// Creates the spans.
    pub exporter: Box<dyn TraceExporter>,
}

/// Creates the spans of requests and proposals, and sends them to a collector. No method but
/// `shutdown` may block.
pub trait TraceExporter: Send + Sync {
    /// Creates the span of a request. `route` is the route's pattern, not the request's path.
    fn request_span(&self, headers: &HeaderMap, method: &'static str, route: &str) -> Span;
    /// Records the HTTP status of the response on the span of its request.
    fn record_status(&self, span: &Span, status: u16);
    /// Returns the context for the proposals of a request, or `None` if its span is not sampled.
    fn proposal_context(&self, span: &Span) -> Option<ProposalContext>;
    /// Exports the steps that the leader has recorded for a proposal.
    fn export_proposal(&self, trace: ProposalTrace);
    /// Sends the remaining spans, blocking for at most five seconds.
    fn shutdown(&self);
}

/// The trace context that a proposal carries to the leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProposalContext {
    /// The W3C `traceparent` of the request's span or, if that is not exported, of the caller's.
    pub traceparent: String,
    /// The W3C `baggage` of the request.
    pub baggage: Option<String>,
}

impl ProposalContext {
    /// Returns the context of `span` if it is exported, and else the caller's `traceparent` if that is
    /// valid and sampled.
    pub(crate) fn of(span: &Span, traceparent: Option<&str>) -> Option<ProposalContext> {
        let exporter = EXPORTER.get().filter(|_| !span.is_disabled());
        exporter.and_then(|exporter| exporter.proposal_context(span)).or_else(|| {
            let traceparent = TraceParent::parse_sampled(traceparent?)?.to_string();
            Some(ProposalContext { traceparent, baggage: None })
        })
    }
}

/// Whether this process exports traces.
pub(crate) fn exports_traces() -> bool {
    EXPORTER.get().is_some()
}

/// Reads an `OTEL_*` variable. The OpenTelemetry specification treats an empty one as unset.
pub fn otel_variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the collector's endpoint for traces, unless there is none or export is disabled.
pub(super) fn collector_url(settings: &TraceSettings) -> Option<String> {
    let is = |name, value| otel_variable(name).is_some_and(|set| set.eq_ignore_ascii_case(value));
    if is("OTEL_SDK_DISABLED", "true") || is("OTEL_TRACES_EXPORTER", "none") {
        return None;
    }
    let traces_url = |base: &str| format!("{}/v1/traces", base.trim_end_matches('/'));
    (settings.endpoint.as_deref().map(traces_url))
        .or_else(|| otel_variable("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"))
        .or_else(|| otel_variable("OTEL_EXPORTER_OTLP_ENDPOINT").as_deref().map(traces_url))
}

/// Creates the span for a request. `route` is the route's pattern, not the request's path.
///
/// Returns a disabled span if the request has no valid `traceparent` and cannot be sampled.
/// Otherwise log lines within the span carry the trace id, even if the trace is not exported.
pub(crate) fn request_span(headers: &HeaderMap, method: &Method, route: &str) -> Span {
    if let Some(exporter) = EXPORTER.get() {
        return exporter.request_span(headers, method_label(method), route);
    }
    let traceparent = headers.get(const { HeaderName::from_static(TRACEPARENT) });
    match traceparent.and_then(|value| trace_id(value.to_str().ok()?)) {
        // At level `error`, the span is enabled at every log level.
        Some(id) => {
            tracing::error_span!(parent: None, "request", otel.kind = "server", trace_id = %id)
        }
        None => Span::none(),
    }
}

/// Returns the trace id in a `traceparent` (W3C Trace Context, section 3.2), if it is a valid one.
fn trace_id(traceparent: &str) -> Option<&str> {
    let id = traceparent.split('-').nth(1)?;
    let is_hex = id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    (id.len() == 32 && is_hex && id.bytes().any(|byte| byte != b'0')).then_some(id)
}

/// Returns the span of one call in a request that carries several, as if the call had come alone.
pub(crate) fn call_span(trace: Option<Box<TraceContext>>, route: &str) -> Span {
    let Some(trace) = trace else { return Span::none() };
    let fields = [
        (TRACEPARENT, trace.traceparent),
        ("tracestate", trace.tracestate),
        (BAGGAGE, trace.baggage),
    ];
    let headers = fields
        .into_iter()
        .filter_map(|(name, value)| Some((HeaderName::from_static(name), value?.try_into().ok()?)));
    request_span(&headers.collect(), &Method::POST, route)
}

/// Records the response status on a span from [`request_span`].
pub(crate) fn record_status(span: &Span, status: u16) {
    if let Some(exporter) = EXPORTER.get().filter(|_| !span.is_disabled()) {
        exporter.record_status(span, status);
    }
}

/// Exports the traces from [`quorate::Node::traces`] until the node stops. Returns immediately if
/// export is off.
pub(crate) async fn export_proposal_traces(mut traces: Receiver<ProposalTrace>) {
    let Some(exporter) = EXPORTER.get() else { return };
    loop {
        match traces.recv().await {
            Ok(trace) => exporter.export_proposal(trace),
            Err(RecvError::Lagged(count)) => {
                SPANS_DROPPED.inc_by(count);
            }
            Err(RecvError::Closed) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::trace_id;

    #[test]
    fn only_a_valid_trace_id_reaches_the_log() {
        const ID: &str = "0af7651916cd43dd8448eb211c80319c";
        let traceparent = |id: &str| format!("00-{id}-b7ad6b7169203331-01");
        assert_eq!(trace_id(&traceparent(ID)), Some(ID));
        for invalid in [&ID[1..], &ID.to_uppercase(), &"0".repeat(32), ""] {
            assert_eq!(trace_id(&traceparent(invalid)), None, "{invalid}");
        }
    }
}
