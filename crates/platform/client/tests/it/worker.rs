//! The operations on tasks, and what is particular to the Rust worker. `testing/e2e/tests/it/clients` has
//! the tests of all workers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_api::incident::{IncidentFilter, RepairAction, RepairIncidents};
use quorate_api::task::{
    self, LeaseStatus, Renewal, Report, ReportStatus, TaskStatus, UpdateTaskQueue,
};
use quorate_client::{
    Client, ErrorKind, Task, TaskError, TaskType, WaitOutcome, WorkerError, Write,
};
use quorate_server::TestCluster;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::support::DEADLINE;

const JOB: &str = r#"
format = 1
machine = "job"
version = 1
initial = "Working"
context.size = { type = "int", default = 0 }
tasks.work = { output.n = { type = "int" }, retry.attempts = 1, lease = "10m" }
states.Working.invoke = { task = "work", onDone = { target = "Done", guard = "event.output.n > 0" } }
states.Done.type = "final"
"#;

/// Starts a server with a job for each id.
async fn start(ids: impl IntoIterator<Item = impl ToString>) -> TestCluster {
    let cluster = TestCluster::start().await.expect("the server starts");
    let client = cluster.client();
    client.apply("job", JOB).await.expect("the definition is valid");
    let jobs = ids.into_iter().map(|id| client.create("job", ()).id(id.to_string()));
    client.propose_all(jobs).await.expect("the ids are new");
    cluster
}

/// Waits until every task has completed or failed.
async fn drained(client: &Client) {
    let wait = async {
        loop {
            let counts = client.task_queues(None).await.expect("the server runs").queues[0].counts;
            if counts.ready + counts.running == 0 {
                return;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(DEADLINE, wait).await.expect("the worker drains the queue");
}

struct Work;

impl TaskType for Work {
    type Input = BTreeMap<String, u8>;
    type Output = Value;

    fn name(&self) -> &str {
        "work"
    }
}

#[derive(Debug, thiserror::Error)]
#[error("cannot send")]
struct SendError(#[source] std::io::Error);

fn nested(depth: usize) -> Value {
    (0..depth).fold(Value::Null, |inner, _| json!([inner]))
}

async fn handle(task: Task<BTreeMap<String, u8>>) -> Result<Value, TaskError> {
    match task.instance.as_str() {
        "panic" => panic!("on purpose"),
        "cause" => return Err(SendError(std::io::Error::other("no route")).into()),
        "long" => return Err("€".repeat(1 << 20).into()),
        "guarded" => return Ok(json!({ "n": -1 })),
        "deep" => return Ok(json!({ "n": nested(200) })),
        "deep-progress" => {
            task.progress(nested(200))?;
            return Err("after the refused renewal".into());
        }
        "large-progress" => task.progress("x".repeat(5_000))?,
        _ => {}
    }
    Ok(json!({ "n": 1 }))
}

#[tokio::test]
async fn a_bad_handler_fails_only_its_own_task_even_if_the_hook_panics() {
    let mut expected = BTreeMap::from([
        ("panic", "panic: the handler panicked: on purpose"),
        ("cause", "SendError: cannot send: no route"),
        ("long", "error: €€€"),
        ("guarded", "transition_failed"),
        ("deep", "output_invalid"),
        ("deep-progress", "error: after the refused renewal"),
        ("large-progress", "ClientError: the progress exceeds"),
    ]);
    let cluster = start(expected.keys().chain(&["good"])).await;
    let client = cluster.client();
    client.create("job", json!({ "size": 256 })).id("mistyped").await.unwrap();
    expected.insert("mistyped", "type_mismatch: the input does not match");
    for idle in [client.worker("job"), client.worker("job").task(Work, handle).concurrency(0)] {
        assert_eq!(idle.run().await.unwrap_err().kind(), ErrorKind::InvalidArgument);
    }

    let (sender, mut errors) = mpsc::unbounded_channel();
    let worker = client.worker("job").name("é".repeat(200)).on_error(move |error| {
        sender.send(error).unwrap();
        panic!("on purpose");
    });
    worker.task(Work, handle).run_until(drained(client)).await.unwrap();
    assert_eq!(client.get("job", "good").await.unwrap().state, "Done");
    for (id, prefix) in &expected {
        let error = client.get("job", id).await.unwrap().incidents.remove(0).error;
        assert!(
            format!("{}: {}", error.code, error.message).starts_with(prefix),
            "{id}: {error:?}"
        );
    }
    let errors = std::iter::from_fn(|| errors.try_recv().ok());
    let failures = errors.filter(|error| matches!(error, WorkerError::Failed { .. }));
    // The task of `guarded` has completed. Its incident is that of the transition.
    assert_eq!(failures.count(), expected.len() - 1);
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn polls_renewals_reports_and_repairs_are_split_to_fit_their_requests() {
    const JOBS: usize = 1_100;
    let cluster = start(0..JOBS).await;
    let client = cluster.client();
    let progress = json!("x".repeat(1_500));
    let handler = {
        let progress = progress.clone();
        let all_running = Arc::new(tokio::sync::Barrier::new(JOBS));
        move |task: Task| {
            let progress = progress.clone();
            let all_running = Arc::clone(&all_running);
            async move {
                all_running.wait().await;
                task.progress(progress)?;
                Err::<(), _>(TaskError::new("broken", "y".repeat(1_000)))
            }
        }
    };
    let worker = client.worker("job").concurrency(JOBS).task("work", handler);
    worker.run_until(drained(client)).await.unwrap();
    let failed = client.list_tasks("job").task("work").status(TaskStatus::Failed);
    let failed = failed.all().await.unwrap();
    assert_eq!(failed.len(), JOBS);
    assert!(failed.iter().all(|task| task.progress.as_ref() == Some(&progress)));

    let filter = IncidentFilter { code: Some("broken".into()), ..IncidentFilter::default() };
    assert_eq!(client.list_incidents("job", &filter).all().await.unwrap().len(), JOBS);
    let mut resolve =
        RepairIncidents { filter: Some(filter), ..RepairIncidents::new(RepairAction::Resolve) };
    assert_eq!(client.repair_incidents("job", &resolve).await.unwrap().counts.failed, JOBS as u64);
    resolve.output = Some(json!({ "n": 1 }));
    for dry_run in [true, false] {
        resolve.dry_run = dry_run;
        assert_eq!(
            client.repair_incidents("job", &resolve).await.unwrap().counts.changed,
            JOBS as u64
        );
    }
    assert_eq!(client.count("job").await.unwrap().states["Done"], JOBS as u64);
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn a_handler_that_ignores_the_stop_is_dropped() {
    let cluster = start(["1"]).await;
    let (sender, mut started) = mpsc::unbounded_channel();
    let handler = move |_: Task| {
        let (alive, dropped) = tokio::sync::oneshot::channel::<()>();
        sender.send(dropped).unwrap();
        async move {
            let _alive = alive;
            std::future::pending::<Result<(), TaskError>>().await
        }
    };
    let (sender, mut errors) = mpsc::unbounded_channel();
    let worker = cluster.client().worker("job").stop_timeout(Duration::ZERO).task("work", handler);
    let worker = worker.on_error(move |error| drop(sender.send(error)));
    let mut dropped = None;
    worker.run_until(async { dropped = started.recv().await }).await.unwrap();
    timeout(DEADLINE, dropped.unwrap()).await.unwrap().unwrap_err();
    let last = std::iter::from_fn(|| errors.try_recv().ok()).last();
    assert!(matches!(last, Some(WorkerError::Unreported { tasks: 1, .. })), "{last:?}");
}

#[tokio::test]
async fn a_task_can_be_driven_without_a_worker() {
    let cluster = start(["1"]).await;
    let client = cluster.client();
    let poll = || client.poll_tasks("job", "by-hand", ["work"]);
    let pause = async |paused| {
        let update = UpdateTaskQueue { paused: Some(paused), overrides: None };
        client.update_task_queue("job", "work", &update).await.unwrap();
        client.task_queues(Some("job")).await.unwrap().queues[0].paused
    };
    assert!(pause(true).await);
    assert_eq!(poll().await.unwrap().tasks, []);
    assert!(!pause(false).await);

    let first = poll().key("k").await.unwrap().tasks.remove(0);
    assert_eq!(poll().key("k").await.unwrap().tasks[0].lease, first.lease);
    assert_eq!(client.workers(Some("job")).await.unwrap().workers[0].worker, "by-hand");
    let renewal = Renewal { lease: first.lease, progress: Some(json!(50)) };
    assert_eq!(
        client.renew_leases("job", vec![renewal]).await.unwrap()[0].status,
        LeaseStatus::Held
    );
    assert_eq!(client.get_task("job", first.id).await.unwrap().progress, Some(json!(50)));

    let error = task::TaskError { code: "busy".into(), message: "later".into(), stack: None };
    let report = Report::Fail {
        lease: first.lease,
        error,
        permanent: false,
        delay_ms: None,
        append_failed: false,
    };
    let results = client.report_tasks("job", vec![report]).await.unwrap();
    assert_eq!(results[0].result, ReportStatus::Failed);
    let waited = client.wait("job", "1").max_wait(DEADLINE).await.unwrap();
    let WaitOutcome::Incident { incidents, .. } = waited else { panic!("{waited:?}") };
    let waited = client.wait("job", "1").ignore_incidents().max_wait(Duration::ZERO).await.unwrap();
    assert!(matches!(waited, WaitOutcome::TimedOut { .. }), "{waited:?}");
    let incident = incidents[0].id;
    let request =
        RepairIncidents { ids: vec![incident], ..RepairIncidents::new(RepairAction::Retry) };
    let retry = || client.repair_incidents("job", &request);
    assert_eq!(retry().await.unwrap().counts.changed, 1);
    assert_eq!(retry().await.unwrap().failures[0].id, incident.to_string());

    let second = poll().await.unwrap().tasks.remove(0);
    let complete = |lease| {
        let next = Write::from(client.create("job", ()).id("2"));
        client.transact([next, Write::complete_task("job", lease, json!({ "n": 1 }))])
    };
    assert_eq!(complete(first.lease).await.unwrap_err().kind(), ErrorKind::LeaseLost);
    assert_eq!(complete(second.lease).await.unwrap()[1].state(), Some("Done"));
    assert_eq!(client.get_task("job", first.id).await.unwrap_err().kind(), ErrorKind::NotFound);
}
