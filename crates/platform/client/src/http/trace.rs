//! W3C Trace Context: propagates the caller's trace to the cluster, and a task's trace to its
//! handler.

use hyper::header::{HeaderName, HeaderValue};
use quorate_api::header::{BAGGAGE, TRACEPARENT, TraceContext};

/// The trace of the current `tracing` span, or else of the current OpenTelemetry context.
#[cfg(feature = "opentelemetry")]
pub(crate) fn current() -> Option<Box<TraceContext>> {
    use opentelemetry::Context;
    use opentelemetry::trace::TraceContextExt as _;
    use tracing_opentelemetry::OpenTelemetrySpanExt as _;

    let contexts = [tracing::Span::current().context(), Context::current()];
    let mut spans = contexts.iter().map(|context| context.span().span_context().clone());
    let span = spans.find(|span| span.is_valid())?;
    let flags = u8::from(span.is_sampled());
    Some(Box::new(TraceContext {
        traceparent: Some(format!("00-{}-{}-{flags:02x}", span.trace_id(), span.span_id())),
        tracestate: Some(span.trace_state().header()).filter(|state| !state.is_empty()),
        baggage: None,
    }))
}

#[cfg(not(feature = "opentelemetry"))]
pub(crate) fn current() -> Option<Box<TraceContext>> {
    None
}

/// Runs `work` with the span that `traceparent` names as the current OpenTelemetry span.
#[cfg(feature = "opentelemetry")]
pub(crate) async fn join<F: Future>(traceparent: Option<String>, work: F) -> F::Output {
    use opentelemetry::Context;
    use opentelemetry::trace::{FutureExt as _, SpanContext, TraceContextExt as _};
    use opentelemetry::trace::{SpanId, TraceFlags, TraceId, TraceState};

    let remote_span = traceparent.and_then(|text| {
        let mut fields = text.split('-').skip(1);
        let trace_id = TraceId::from_hex(fields.next()?).ok()?;
        let span_id = SpanId::from_hex(fields.next()?).ok()?;
        let flags = TraceFlags::new(u8::from_str_radix(fields.next()?, 16).ok()?);
        Some(SpanContext::new(trace_id, span_id, flags, true, TraceState::NONE))
    });
    match remote_span {
        Some(span) => work.with_context(Context::new().with_remote_span_context(span)).await,
        None => work.await,
    }
}

#[cfg(not(feature = "opentelemetry"))]
pub(crate) async fn join<F: Future>(_traceparent: Option<String>, work: F) -> F::Output {
    work.await
}

/// Leaves out a value that a header cannot have, because tracing must not fail a call.
pub(super) fn headers(trace: &TraceContext) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
    let TraceContext { traceparent, tracestate, baggage } = trace;
    let fields = [(TRACEPARENT, traceparent), ("tracestate", tracestate), (BAGGAGE, baggage)];
    fields.into_iter().filter_map(|(name, value)| {
        Some((HeaderName::from_static(name), value.as_ref()?.parse().ok()?))
    })
}
