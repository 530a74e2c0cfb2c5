//! Distributed tracing of requests (W3C Trace Context and Baggage). The trace id appears in the server's log messages.
//! Each sampled request becomes a span, and the leader adds spans for its proposal. `otlp.rs` exports the spans.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use axum_core::extract::Request;
use hyper::http::{HeaderMap, Method};
use quorate_api::header::{BAGGAGE, TRACEPARENT};
use tokio::sync::broadcast;

use crate::config::TraceSettings;

/// The content of a `traceparent` header: the trace id, the parent span and the sampling flag.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct TraceContext {
    /// The id of the trace: 32 hex digits.
    pub(crate) trace_id: String,
    /// The id of the parent span: 16 hex digits.
    pub(crate) parent_id: String,
    pub(crate) is_sampled: bool,
}

impl TraceContext {
    /// Reads a `traceparent` of version 00. Other values are ignored (W3C Trace Context, section 4.3).
    pub(crate) fn parse(text: &str) -> Option<TraceContext> {
        let id = |part: &str, len| {
            let is_hex = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
            part.len() == len && part.bytes().all(is_hex) && part.bytes().any(|byte| byte != b'0')
        };
        let parts: Vec<&str> = text.split('-').collect();
        let &["00", trace_id, parent_id, flags] = parts.as_slice() else { return None };
        let flags = Some(flags).filter(|flags| flags.len() == 2 && !flags.starts_with('+'));
        let flags = u8::from_str_radix(flags?, 16).ok()?;
        (id(trace_id, 32) && id(parent_id, 16)).then(|| TraceContext {
            trace_id: trace_id.to_owned(),
            parent_id: parent_id.to_owned(),
            is_sampled: flags & 1 == 1,
        })
    }
}

/// The trace of one request.
#[derive(Debug)]
pub(crate) struct RequestTrace {
    pub(crate) trace_id: String,
    /// The id of the client's span. `None` if the trace begins here.
    #[cfg_attr(not(feature = "otlp"), expect(dead_code, reason = "only the export reads it"))]
    pub(crate) parent_id: Option<String>,
    /// The id of this request's span.
    pub(crate) span_id: String,
    /// Whether the trace is exported: the request is sampled, and a collector is configured. If false, the leader records no spans for it.
    pub(crate) is_exported: bool,
    pub(crate) baggage: Option<String>,
    begin: SystemTime,
}

impl RequestTrace {
    /// A `tracing` span that adds the trace id to log lines. The span has the level `error`, so it appears at every log level.
    pub(crate) fn lines(&self) -> tracing::Span {
        tracing::error_span!("request", trace_id = self.trace_id)
    }

    /// The `traceparent` value that is sent to the leader with the proposal.
    pub(crate) fn traceparent(&self) -> String {
        format!("00-{}-{}-01", self.trace_id, self.span_id)
    }
}

/// The tracing span of a finished API request, ready for export to the OpenTelemetry collector.
#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "otlp"), expect(dead_code, reason = "only the export reads it"))]
pub(crate) struct RequestSpan {
    pub(crate) trace: Arc<RequestTrace>,
    pub(crate) method: String,
    pub(crate) route: String,
    pub(crate) status: u16,
    pub(crate) begin: SystemTime,
    pub(crate) end: SystemTime,
}

/// Decides which requests are traced.
pub(crate) struct Tracer {
    settings: TraceSettings,
    /// Counts the requests without a trace context, for sampling one in `sample_one_in`.
    untraced: AtomicU64,
    /// The queue of the export. If it is full, the oldest span is dropped and counted.
    spans: broadcast::Sender<RequestSpan>,
}

impl Tracer {
    pub(crate) fn new(settings: TraceSettings) -> Tracer {
        let max_spans_len = if settings.endpoint.is_some() { MAX_SPANS_LEN } else { 1 };
        Tracer { settings, untraced: AtomicU64::new(0), spans: broadcast::Sender::new(max_spans_len) }
    }

    /// Subscribes to the request spans that should be exported to the trace collector. The receiver gets only spans that end after this call.
    #[cfg(feature = "otlp")]
    pub(crate) fn spans(&self) -> broadcast::Receiver<RequestSpan> {
        self.spans.subscribe()
    }

    /// Begins the span of a traced request, and adds its trace to the request.
    pub(crate) fn begin(&self, request: &mut Request) -> Option<Arc<RequestTrace>> {
        let trace = Arc::new(self.trace(request.uri().path(), request.headers())?);
        request.extensions_mut().insert(Arc::clone(&trace));
        Some(trace)
    }

    /// Ends the span of a request.
    pub(crate) fn end(&self, trace: Arc<RequestTrace>, method: &Method, route: &str, status: u16) {
        if trace.is_exported {
            let (method, route) = (method.to_string(), route.to_owned());
            let (begin, end) = (trace.begin, SystemTime::now());
            // Sending fails only if the export task has ended during shutdown.
            let _ = self.spans.send(RequestSpan { trace, method, route, status, begin, end });
        }
    }

    /// The trace of a request. `None` if the client sent no trace context and the request is not sampled here.
    fn trace(&self, path: &str, headers: &HeaderMap) -> Option<RequestTrace> {
        let sent = headers.get(TRACEPARENT).and_then(|value| value.to_str().ok());
        let sent = sent.and_then(TraceContext::parse);
        let has_collector = self.settings.endpoint.is_some();
        let (trace_id, parent_id, is_sampled) = match sent {
            Some(TraceContext { trace_id, parent_id, is_sampled }) => (trace_id, Some(parent_id), is_sampled),
            None if has_collector && self.is_chosen(path) => (random_id::<16>()?, None, true),
            None => return None,
        };
        let is_exported = is_sampled && has_collector;
        let baggage = is_exported.then(|| baggage(headers)).flatten();
        let (span_id, begin) = (random_id::<8>()?, SystemTime::now());
        Some(RequestTrace { trace_id, parent_id, span_id, is_exported, baggage, begin })
    }

    /// Whether a request without a trace context is sampled. Probes and `/metrics` are not.
    fn is_chosen(&self, path: &str) -> bool {
        let one_in = self.settings.sample_one_in;
        one_in > 0
            && path.starts_with("/v1/")
            && self.untraced.fetch_add(1, Ordering::Relaxed).is_multiple_of(one_in)
    }
}

/// The entries of the request's W3C `baggage` headers that fit into `MAX_BAGGAGE_BYTES`.
fn baggage(headers: &HeaderMap) -> Option<String> {
    let values = headers.get_all(BAGGAGE).iter().filter_map(|value| value.to_str().ok());
    let mut kept = String::new();
    for member in values.flat_map(|value| value.split(',')).map(str::trim) {
        if member.contains('=') && kept.len() + member.len() < MAX_BAGGAGE_BYTES {
            kept.extend([if kept.is_empty() { "" } else { "," }, member]);
        }
    }
    Some(kept).filter(|kept| !kept.is_empty())
}

/// A random id in hex. `None` if the system has no random numbers; then the request is not traced.
pub(crate) fn random_id<const BYTES: usize>() -> Option<String> {
    let mut bytes = [0; BYTES];
    getrandom::fill(&mut bytes).ok()?;
    Some(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// The maximum size of a request's W3C baggage, in bytes. The baggage is stored in the Raft log with the command.
const MAX_BAGGAGE_BYTES: usize = 960;
/// How many spans may wait for the export.
const MAX_SPANS_LEN: usize = 1_024;

#[cfg(test)]
mod tests {
    use super::TraceContext;

    #[test]
    fn only_a_trace_context_of_version_00_is_read() {
        let good = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        let context = TraceContext::parse(good).expect("it is a trace context");
        assert_eq!((context.parent_id.as_str(), context.is_sampled), ("b7ad6b7169203331", true));
        // Only the lowest flag bit means "sampled". Later versions of the standard use the other bits.
        for (flags, is_sampled) in [("-03", true), ("-ff", true), ("-00", false), ("-02", false)] {
            let context = TraceContext::parse(&good.replace("-01", flags));
            assert_eq!(context.map(|context| context.is_sampled), Some(is_sampled), "{flags}");
        }
        for bad in [
            "",
            "garbage",
            &good[1..],
            &good.replace("00-", "01-"),
            &good.to_uppercase(),
            &format!("{good}-x"),
            &good.replace("-01", "-+1"),
            &good.replace("b7ad6b7169203331", "0000000000000000"),
        ] {
            assert_eq!(TraceContext::parse(bad), None, "{bad}");
        }
    }
}
