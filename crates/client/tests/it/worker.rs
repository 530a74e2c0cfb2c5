//! What is particular to the Rust worker. `e2e/tests/it/clients` has the tests of all workers.

use std::time::Duration;

use quorate_api::wait::Arrival;
use quorate_client::{Client, ClientError, ErrorKind, Job, WaitOutcome, WorkerError};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::fake::{FakeServer, Step};
use crate::support::{COMMITTED, DEADLINE, client, cluster, reply};

const JOB: &str = r#"
format = 1
machine = "job"
version = 1
initial = "Open"
context.error = { type = "string", default = "" }
context.brief = { type = "string", default = "", maxLength = 5 }
events.brief.payload.error = { type = "string", default = "none" }
events.finish.payload.n = { type = "int", default = 0 }
events."failed.*".payload.error = { type = "string", maxLength = 1000 }
states.Open.initial = "Queued"
states.Open.states.Queued.on.start = "Running"
states.Running.on.finish = { target = "Done", guard = "event.n >= 0" }
states.Running.on."failed.*" = { target = "Failed", assign.error = "event.error" }
states.Running.on.brief = { target = "Failed", assign.brief = "event.error" }
states.Done.type = "final"
states.Failed.type = "final"
"#;

async fn handle(job: Job) -> Result<Value, String> {
    match job.id.as_str() {
        "panic" => panic!("on purpose"),
        "long" => Err("é".repeat(2_000)),
        "list" => Ok(json!([1])),
        "huge" => Ok(json!({ "n": "x".repeat(2 << 20) })),
        "large" => Ok(json!({ "n": "x".repeat(200 << 10) })),
        "guarded" => Ok(json!({ "n": -1 })),
        "invalid" => Ok(json!({ "n": "one" })),
        _ => Ok(json!({ "n": 1 })),
    }
}

async fn end_of(client: &Client, id: &str) -> String {
    let waited = client.wait("job", id).max_wait(DEADLINE).await.expect("the job exists");
    let WaitOutcome::Reached(Arrival { state, context, .. }) = waited else { panic!("{waited:?}") };
    format!("{state} {}", context.get("error").unwrap_or(&Value::Null))
}

#[tokio::test]
async fn a_bad_handler_fails_only_its_own_job() {
    let cluster = cluster().start().await.unwrap();
    let client = cluster.client();
    client.apply("job", JOB).await.unwrap();
    let cases = [
        ("panic", "Failed \"the handler panicked: on purpose\"".to_owned()),
        ("long", format!("Failed \"{}\"", "é".repeat(1_000))),
        ("list", "Failed \"the handler's result is not an object".to_owned()),
        ("huge", "Failed \"the handler's result exceeds".to_owned()),
        ("large", "Failed".to_owned()),
        ("invalid", "Failed \"payload_invalid".to_owned()),
        ("guarded", "Failed \"guard_failed".to_owned()),
        ("good", "Done".to_owned()),
    ];
    client.propose_all(cases.iter().map(|(id, _)| client.create("job", ()).id(*id))).await.unwrap();
    let worker = || client.worker("job", "Open.Queued", "start", "finish").error("failed.hard");
    let idle = worker().concurrency(0).handler(handle).run().await;
    assert_eq!(idle.unwrap_err().kind(), ErrorKind::InvalidArgument);

    let (sender, mut errors) = mpsc::unbounded_channel();
    let worker = worker().concurrency(200).on_error(move |error| drop(sender.send(error)));
    let check = async {
        for (id, expected) in &cases {
            let actual = end_of(client, id).await;
            assert!(actual.starts_with(expected), "{id}: {actual}");
        }
    };
    worker.handler(handle).run_until(check).await.unwrap();
    let errors = std::iter::from_fn(|| errors.try_recv().ok());
    assert_eq!(errors.filter(|error| matches!(error, WorkerError::Handler { .. })).count(), 7);

    // The message fits the payload, but not the field to which it is assigned.
    client.delete("job", "long").await.unwrap();
    client.create("job", ()).id("long").await.unwrap();
    let worker = client.worker("job", "Open", "start", "finish").error("brief").handler(handle);
    let failed = async { assert!(end_of(client, "long").await.starts_with("Failed")) };
    worker.run_until(failed).await.unwrap();
    assert_eq!(client.get("job", "long").await.unwrap().context["brief"], "none");
}

#[tokio::test]
async fn a_hook_that_panics_strands_no_job() {
    let cluster = cluster().start().await.unwrap();
    let client = cluster.client();
    client.apply("job", JOB).await.unwrap();
    client.create("job", ()).id("long").await.unwrap();
    let worker = client.worker("job", "Open", "start", "finish").error("failed.hard");
    let failed = async { assert!(end_of(client, "long").await.starts_with("Failed")) };
    worker.on_error(|_| panic!("on purpose")).handler(handle).run_until(failed).await.unwrap();
}

const NESTED: &str = r#"
format = 1
machine = "job"
version = 1
initial = "Queued"
states.Queued.on.start = "Running"
states.Running.initial = "Fetch"
states.Running.on = { finish = "Done", requeue = "Queued" }
states.Running.states.Fetch = { timeout = "1s", onTimeout = "Done", on.fetched = "Encode" }
states.Running.states.Encode = {}
states.Done.type = "final"
"#;

/// Works on new jobs until `is_proof` accepts one, which is told whether the worker has lost the
/// lease. On a busy host, any job may lose its short lease.
async fn work_until<F>(
    client: &Client,
    prepare: impl Future,
    handler: impl Fn(Job) -> F + Send + Sync + 'static,
    is_proof: impl AsyncFn(&str, bool) -> bool,
) where
    F: Future<Output = Result<(), ClientError>> + Send + 'static,
{
    let (sender, mut errors) = mpsc::unbounded_channel();
    let worker = client.worker("job", "Queued", "start", "finish").grace(Duration::ZERO);
    let worker = worker.on_error(move |error| drop(sender.send(error))).handler(handler);
    let attempts = async {
        prepare.await;
        for id in (0_u32..).map(|id| id.to_string()) {
            client.create("job", ()).id(&id).await.expect("the id is new");
            let lost = async {
                while !matches!(errors.recv().await, Some(WorkerError::LeaseLost { id: it, .. }) if it == id)
                {
                }
            };
            let is_lost = tokio::select! {
                () = lost => true,
                _ = client.wait("job", &id).into_future() => false,
            };
            if is_proof(&id, is_lost).await {
                return;
            }
        }
    };
    let result = timeout(DEADLINE, worker.run_until(attempts)).await;
    result.expect("some job behaves as expected").expect("the worker runs");
}

async fn was_finished(client: &Client, id: &str) -> bool {
    let mut history = client.history("job", id).all().await.expect("the job exists");
    let last = serde_json::to_value(history.pop()).expect("a record is JSON");
    last["event"] == "finish" && last["to"] == "Done"
}

#[tokio::test]
async fn a_lease_outlasts_the_timeout_of_a_state_that_the_job_has_left() {
    let cluster = cluster().start().await.unwrap();
    let client = cluster.client();
    client.apply("job", NESTED).await.unwrap();
    let own = client.clone();
    let handler = move |job: Job| {
        let fetched = own.propose("job", &job.id, "fetched").lease(job.lease);
        async move {
            fetched.await?;
            sleep(Duration::from_millis(2_500)).await;
            Ok(())
        }
    };
    work_until(client, async {}, handler, async |id, _| was_finished(client, id).await).await;
}

#[tokio::test]
async fn a_job_that_was_taken_again_is_cancelled_without_heartbeats() {
    let cluster = cluster().start().await.unwrap();
    let client = cluster.client();
    client.apply("job", NESTED).await.unwrap();
    let own = client.clone();
    let handler = move |job: Job| {
        let client = own.clone();
        async move {
            client.propose("job", &job.id, "requeue").await?;
            client.take("job", "Queued", "start").await?;
            client.propose("job", &job.id, "fetched").await?;
            std::future::pending().await
        }
    };
    let is_proof = async |id: &str, is_lost| {
        is_lost && client.get("job", id).await.unwrap().state == "Running.Encode"
    };
    work_until(client, async {}, handler, is_proof).await;
}

#[tokio::test]
async fn the_heartbeat_of_a_later_version_is_used() {
    let cluster = cluster().start().await.unwrap();
    let client = cluster.client();
    client.apply("job", NESTED).await.unwrap();
    let upgrade = async {
        // Once this job has ended, the worker has read the first version.
        client.create("job", ()).id("first").await.unwrap();
        end_of(client, "first").await;
        let heartbeat = r#"on.heartbeat = { target = "Fetch", reenter = true }, on.fetched"#;
        let second = NESTED.replace("version = 1", "version = 2").replace("on.fetched", heartbeat);
        client.apply("job", &second).await.unwrap();
    };
    let handler = async |job: Job| {
        if job.id != "first" {
            sleep(Duration::from_millis(1_500)).await;
        }
        Ok(())
    };
    work_until(client, upgrade, handler, async |id, _| was_finished(client, id).await).await;
}

#[tokio::test]
async fn stopping_releases_the_jobs_of_a_poll_whose_response_is_missing() {
    let definition = json!({ "states": { "S": { "on": { "*": {} } } } });
    let definition = json!({ "machine": "m", "version": 1, "hash": "", "definition": definition });
    let committed: Value = serde_json::from_str(COMMITTED).unwrap();
    let (mut job, mut line) = (committed.clone(), committed);
    (job["id"], job["context"]) = (json!("7"), json!({}));
    (job["lease"], line["line"]) = (json!("l-00000000000000ab-9.0"), json!(1));
    let fake = FakeServer::start(vec![
        reply(200, &definition.to_string()),
        Step::Silence,
        reply(200, &json!({ "outcome": "taken", "instances": [job] }).to_string()),
        reply(200, &format!("{line}\n")),
    ])
    .await;
    let polled = async {
        while fake.seen().len() < 2 {
            sleep(Duration::from_millis(5)).await;
        }
    };
    let worker = client(&[&fake]).worker("m", "S", "start", "finish").release("release");
    worker.handler(handle).run_until(polled).await.unwrap();

    let [_, poll, again, release] = &fake.seen()[..] else { panic!("{:?}", fake.seen()) };
    let key = |request: &str| {
        request.lines().find(|line| line.starts_with("idempotency-key")).map(str::to_owned)
    };
    assert!(key(poll).is_some() && key(poll) == key(again) && !again.contains("wait="), "{again}");
    assert!(release.contains(r#""id":"7","event":"release","expect":{"lease":"l-"#), "{release}");
}
