//! What is particular to the Rust worker. `e2e/tests/it/clients` has the tests of all workers.

use std::time::Duration;

use quorate_client::{Client, ErrorKind, Job, Waited, WorkerError};
use serde_json::{Value, json};
use tokio::sync::mpsc;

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
states.Running.on.finish = "Done"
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
        "invalid" => Ok(json!({ "n": "one" })),
        _ => Ok(json!({ "n": 1 })),
    }
}

async fn end_of(client: &Client, id: &str) -> String {
    let waited = client.wait("job", id).max_wait(DEADLINE).await.expect("the job exists");
    let Waited::Reached { state, context, .. } = waited else { panic!("{waited:?}") };
    format!("{state} {}", context["error"])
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
    assert_eq!(errors.filter(|error| matches!(error, WorkerError::Handler { .. })).count(), 6);

    // The message fits the payload, but not the field to which it is assigned.
    client.delete("job", "long").await.unwrap();
    client.create("job", ()).id("long").await.unwrap();
    let worker = client.worker("job", "Open", "start", "finish").error("brief").handler(handle);
    let failed = async { assert!(end_of(client, "long").await.starts_with("Failed")) };
    worker.run_until(failed).await.unwrap();
    assert_eq!(client.get("job", "long").await.unwrap().context["brief"], "none");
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
            tokio::time::sleep(Duration::from_millis(5)).await;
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
