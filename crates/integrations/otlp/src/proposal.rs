//! Converts the steps that the leader recorded for a proposal into spans.
//!
//! The replica has no I/O and handles many proposals per turn, so it records timestamps instead of
//! entering spans. The spans are created afterwards, with explicit start and end times.

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use opentelemetry::propagation::TextMapPropagator;
use opentelemetry::trace::{Span, SpanBuilder, TraceContextExt};
use opentelemetry::{Context, KeyValue};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::SdkTracer;
use quorate::trace::{ProposalTrace, Step, StepKind};
use quorate_api::header::TRACEPARENT;

use super::baggage::Baggage;

/// Emits a `leader` span, with a child for each node's log write and one for apply.
pub(super) fn emit_spans(tracer: &SdkTracer, trace: ProposalTrace) {
    let ProposalTrace { traceparent, baggage, received, steps, .. } = trace;
    let headers = HashMap::from([(TRACEPARENT.to_owned(), traceparent)]);
    let request = TraceContextPropagator::new().extract_with_context(&Context::new(), &headers);
    let Some(last) = steps.last().filter(|_| request.span().span_context().is_sampled()) else {
        return;
    };
    let leader = last.node;

    let time = |step: &Step| received + Duration::from_micros(step.at_us);
    let time_of = |kind: StepKind| steps.iter().find(|step| step.kind == kind).map(time);
    let append = steps.iter().find_map(|step| {
        let StepKind::Appended { entry } = step.kind else { return None };
        Some((time(step), KeyValue::new("quorate.entry", entry.to_string())))
    });
    let (appended, entry) = append.unzip();
    let appended = appended.unwrap_or(received);
    let applied = time_of(StepKind::Applied);

    let mut span = SpanBuilder::from_name("leader")
        .with_start_time(received)
        .start_with_context(tracer, &request);
    span.set_attributes(entry);
    span.set_attributes(baggage.map(Baggage).iter().flat_map(Baggage::attributes));
    let parent = request.with_span(span);
    let emit_child = |name: String, node: String, start: SystemTime, end: SystemTime| {
        SpanBuilder::from_name(name)
            .with_attributes([KeyValue::new("quorate.node", node)])
            .with_start_time(start)
            .start_with_context(tracer, &parent)
            .end_with_timestamp(end);
    };
    for step in &steps {
        let StepKind::Acknowledged { by } = step.kind else { continue };
        let name = if by == leader { "log write".to_owned() } else { format!("follower {by}") };
        emit_child(name, by.to_string(), appended, time(step));
    }
    if let Some(applied) = applied {
        let committed = time_of(StepKind::Committed).unwrap_or(appended);
        emit_child("apply".to_owned(), leader.to_string(), committed, applied);
    }
    parent.span().end_with_timestamp(applied.unwrap_or_else(|| time(last)));
}
