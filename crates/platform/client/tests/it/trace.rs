//! The trace context of requests and of tasks.

use opentelemetry::Context;
use opentelemetry::trace::{FutureExt, SpanContext, TraceContextExt, TraceFlags, TraceState};
use opentelemetry::trace::{Tracer, TracerProvider};
use opentelemetry_sdk::trace::SdkTracerProvider;
use quorate_api::task::{LeasedTask, Report};
use quorate_client::Client;
use quorate_server::TestCluster;
use serde_json::json;
use tokio::sync::watch;
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::layer::SubscriberExt;

use crate::fake::FakeServer;
use crate::support::{COMMITTED, DEADLINE, client, reply};

#[tokio::test]
async fn requests_carry_the_current_trace_unless_they_have_their_own() {
    let fake = FakeServer::start(vec![reply(200, COMMITTED); 3]).await;
    let client = client(&[&fake]);
    let state = TraceState::from_key_value([("vendor", "x")]).unwrap();
    let span = SpanContext::new(0xab.into(), 0xcd.into(), TraceFlags::SAMPLED, true, state);
    let context = Context::new().with_remote_span_context(span);

    let propose = || client.propose("m", "1", "start");
    propose().await.unwrap();
    propose().into_future().with_context(context.clone()).await.unwrap();
    propose().traceparent("own").into_future().with_context(context).await.unwrap();
    let headers = |request: &String| {
        request.lines().filter(|line| line.starts_with("trace")).collect::<Vec<_>>().join(" ")
    };
    let current = format!("traceparent: 00-{:032x}-{:016x}-01 tracestate: vendor=x", 0xab, 0xcd);
    assert_eq!(Vec::from_iter(fake.seen().iter().map(headers)), ["", &current, "traceparent: own"]);
}

const TRACE: &str = "00-000000000000000000000000000000ab-00000000000000cd-01";

const TRIP: &str = r#"
    format = 1
    machine = "trip"
    version = 1
    initial = "Idle"
    [states.Idle.on]
    book = "Booking"
    snooze = "Snoozing"
    spawn.spawn.task = "book"
    forward.send = { machine = "trip", id = "'other'", event = "book" }
    delegate.spawn.machine = "leg"
    [states]
    Snoozing.after.10ms = "Booking"
    Booking.invoke = { task = "book", undo = "refund", onDone = "Paying" }
    Paying = { invoke = { task = "pay", onDone = "Done" }, on.cancel = "Undoing" }
    Undoing = { compensate = true, onDone = "Idle" }
    Done = { type = "final", commit = true }
"#;

const LEG: &str = r#"
    format = 1
    machine = "leg"
    version = 1
    initial = "Booking"
    states.Booking = { invoke = { task = "book", onDone = "Done" }, on.cancel = "Done" }
    states.Done.type = "final"
"#;

/// Starts a cluster with the trips `1` and `other`, and proposes `event` to the first.
async fn propose_in_trace(event: &str, traceparent: &str) -> TestCluster {
    let cluster = TestCluster::start().await.expect("the server starts");
    let client = cluster.client();
    client.apply_all([LEG, TRIP]).await.expect("the definitions are valid");
    let trips = ["1", "other"].map(|id| client.create("trip", ()).id(id));
    client.propose_all(trips).await.expect("the ids are new");
    client.propose("trip", "1", event).traceparent(traceparent).await.expect("the event exists");
    cluster
}

async fn lease(client: &Client, machine: &str, task: &str) -> LeasedTask {
    let poll = client.poll_tasks(machine, "worker", [task]).wait(DEADLINE / 3);
    poll.await.expect("the task exists").tasks.remove(0)
}

async fn complete(client: &Client, task: LeasedTask) {
    let report = Report::Complete { lease: task.lease, output: None, append_failed: false };
    client.report_tasks("trip", vec![report]).await.expect("the server runs");
}

#[tokio::test]
async fn a_trace_continues_after_the_result_of_a_task() {
    let cluster = propose_in_trace("book", TRACE).await;
    let client = cluster.client();
    complete(client, lease(client, "trip", "book").await).await;
    assert_eq!(lease(client, "trip", "pay").await.traceparent.as_deref(), Some(TRACE));
}

#[tokio::test]
async fn a_trace_continues_through_spawns_messages_and_children() {
    for (event, machine) in [("spawn", "trip"), ("forward", "trip"), ("delegate", "leg")] {
        let cluster = propose_in_trace(event, TRACE).await;
        let task = lease(cluster.client(), machine, "book").await;
        assert_eq!(task.traceparent.as_deref(), Some(TRACE), "{event}");
    }
}

#[tokio::test]
async fn an_undo_task_is_in_the_trace_that_began_the_compensation() {
    let cluster = propose_in_trace("book", &TRACE.replace("ab", "ef")).await;
    let client = cluster.client();
    complete(client, lease(client, "trip", "book").await).await;
    client.propose("trip", "1", "cancel").traceparent(TRACE).await.unwrap();
    assert_eq!(lease(client, "trip", "refund").await.traceparent.as_deref(), Some(TRACE));
}

#[tokio::test]
async fn a_timer_ends_a_trace() {
    let cluster = propose_in_trace("snooze", TRACE).await;
    assert_eq!(lease(cluster.client(), "trip", "book").await.traceparent, None);
}

#[tokio::test]
async fn an_unsampled_trace_is_not_stored() {
    let cluster = propose_in_trace("book", &TRACE.replace("-01", "-00")).await;
    assert_eq!(lease(cluster.client(), "trip", "book").await.traceparent, None);
}

#[tokio::test]
async fn the_spans_of_a_handler_join_the_trace_of_its_task() {
    let cluster = propose_in_trace("book", TRACE).await;
    let tracer = SdkTracerProvider::builder().build().tracer("test");
    let layer = tracing_opentelemetry::layer().with_tracer(tracer.clone());
    let subscriber = tracing::Dispatch::new(tracing_subscriber::registry().with(layer));
    let (sender, mut seen) = watch::channel(None);
    let worker = cluster.client().worker("trip").task("book", move |_| {
        let span = tracer.start("book").exported_data().expect("the span is sampled");
        let in_tracing = || tracing::info_span!("book").context().span().span_context().trace_id();
        let in_tracing = tracing::dispatcher::with_default(&subscriber, in_tracing);
        sender.send_replace(Some((span.span_context.trace_id(), span.parent_span_id, in_tracing)));
        async { Ok(json!({})) }
    });
    worker.run_until(tokio::time::timeout(DEADLINE, seen.changed())).await.unwrap();
    assert_eq!(*seen.borrow(), Some((0xab.into(), 0xcd.into(), 0xab.into())));
}
