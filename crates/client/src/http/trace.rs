//! Passes the caller's trace on to the cluster (W3C Trace Context).

use hyper::http::request::Builder;
use opentelemetry::Context;
use opentelemetry::trace::TraceContextExt as _;
use quorate_api::header::TRACEPARENT;
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

/// Adds the headers for the current `tracing` span, or else for the current OpenTelemetry context,
/// unless the request has a `traceparent`.
pub(super) fn inject(request: Builder) -> Builder {
    if request.headers_ref().is_some_and(|headers| headers.contains_key(TRACEPARENT)) {
        return request;
    }
    let contexts = [tracing::Span::current().context(), Context::current()];
    let mut spans = contexts.iter().map(|context| context.span().span_context().clone());
    let Some(span) = spans.find(|span| span.is_valid()) else { return request };
    let flags = u8::from(span.is_sampled());
    let parent = format!("00-{}-{}-{flags:02x}", span.trace_id(), span.span_id());
    let request = request.header(TRACEPARENT, parent);
    let state = span.trace_state().header();
    match hyper::header::HeaderValue::try_from(state) {
        Ok(state) if !state.is_empty() => request.header("tracestate", state),
        Ok(_) | Err(_) => request,
    }
}
