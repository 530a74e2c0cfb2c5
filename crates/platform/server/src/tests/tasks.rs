//! Which waiting requests are woken, and what that writes to the log.

use std::sync::Arc;
use std::time::Duration;

use quorate::RequestId;
use quorate_api::access::Grant;
use quorate_api::outcome::RejectionCode;
use quorate_api::problem::ProblemCode;
use quorate_api::task::{LeasedTask, Poll, Polled, TaskResponse};
use quorate_machine::Hash;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::auth::Caller;
use crate::error::Result;
use crate::service::RequestContext;
use crate::tests::support::{Cluster, bounded, until};

/// Many rounds of the dispatcher, in which a needless write would show.
const SETTLE: Duration = Duration::from_millis(150);
const JOB: &str = r#"
format = 1
machine = "job"
version = 1
initial = "Pending"
context.tenant = { type = "string", default = "" }
tasks.run = { key = "ctx.tenant", lease = "1h", timeout = "1h" }
states.Pending.invoke = { task = "run", onDone = "Done" }
states.Pending.on.cancel = "Done"
states.Done.type = "final"
"#;

struct Queue(Cluster);
type Polling = JoinHandle<Result<TaskResponse<Polled>>>;

fn poll(max: u32, key: Option<&str>) -> Poll {
    serde_json::from_value(json!({ "worker": "w", "tasks": ["run"], "max": max, "key": key }))
        .unwrap()
}

async fn ended(polling: Polling) -> Result<TaskResponse<Polled>> {
    bounded(polling).await.unwrap()
}

async fn tasks(polling: Polling) -> Vec<LeasedTask> {
    match ended(polling).await.unwrap() {
        TaskResponse::Ok(polled) => polled.tasks,
        TaskResponse::Rejected(rejection) => panic!("{rejection:?}"),
    }
}

async fn instances(polling: Polling) -> Vec<String> {
    tasks(polling).await.into_iter().map(|task| task.instance).collect()
}

impl Queue {
    /// `p0` sets things up, `p1` polls, and `p2` may read only another machine.
    async fn start() -> Queue {
        let cluster = Cluster::with_principals(&["operator", "worker:job", "reader:other"]).await;
        cluster.define("job", JOB).await;
        Queue(cluster)
    }

    async fn send(&self, method: &str, path: &str, body: Value) -> Value {
        let headers = [("authorization", "Bearer p0")];
        let (status, text) = self.0.send(method, path, &headers, &body.to_string()).await;
        assert!(status < 300, "{text}");
        serde_json::from_str(&text).unwrap()
    }

    /// Creates jobs in one entry. The first letter of an id is its tenant.
    async fn create(&self, ids: &[&str]) {
        let step =
            |id: &&str| json!({ "machine": "job", "id": id, "context": { "tenant": id[..1] } });
        let steps: Vec<_> = ids.iter().map(step).collect();
        self.send("POST", "/v1/transactions", json!({ "steps": steps })).await;
    }

    async fn update(&self, change: Value) {
        self.send("PATCH", "/v1/machines/job/task-queues/run", change).await;
    }

    async fn report(&self, report: Value) {
        self.send("POST", "/v1/machines/job/tasks/report", json!({ "reports": [report] })).await;
    }

    fn context(&self) -> RequestContext {
        let mut context = self.0.context_of("p1");
        let grant: Grant = "worker:job".parse().unwrap();
        context.caller = Some(Arc::new(Caller::new("p1", vec![grant], Some(Hash::of(&[b"p1"])))));
        let key = getrandom::u64().unwrap().to_string();
        context.write.request_id = Some(RequestId::Key(key.into()));
        context
    }

    fn spawn(&self, context: RequestContext, poll: Poll) -> Polling {
        let service = self.0.service().clone();
        tokio::spawn(async move {
            let response = service.poll_tasks(&context, "job", poll, Some("1h")).await?;
            Ok(serde_json::from_str(&serde_json::to_string(&response).unwrap()).unwrap())
        })
    }

    /// Starts a poll, and returns when it waits.
    async fn waiter(&self, poll: Poll) -> Polling {
        let before = self.0.service().tasks.parked();
        let polling = self.spawn(self.context(), poll);
        self.parked(before + 1).await;
        polling
    }

    async fn parked(&self, count: usize) {
        until(async || self.0.service().tasks.parked() == count).await;
    }

    /// The index of the last entry, once the waiters have had time to react to it.
    async fn index(&self) -> u64 {
        sleep(SETTLE).await;
        self.0.node().read_stale(|_| ()).await.unwrap().applied.index.0
    }
}

/// Regression test: a waiting poll wrote log entries in an endless loop.
#[tokio::test]
async fn waiting_writes_nothing_and_tasks_wake_only_the_first_polls_that_they_fill() {
    let queue = Queue::start().await;
    let before = queue.index().await;
    let gone = queue.waiter(poll(1, None)).await;
    let other_key = queue.waiter(poll(1, Some("b"))).await;
    let first = queue.waiter(poll(2, None)).await;
    let second = queue.waiter(poll(1, None)).await;
    let herd: Vec<_> = (0..300).map(|_| queue.spawn(queue.context(), poll(1, None))).collect();
    gone.abort();
    assert!(gone.await.unwrap_err().is_cancelled());
    queue.parked(303).await;
    assert_eq!(queue.index().await, before);

    queue.create(&["a1", "a2", "a3"]).await;
    assert_eq!(tasks(first).await.len(), 2);
    assert_eq!(tasks(second).await.len(), 1);
    assert_eq!(queue.index().await, before + 3);
    queue.create(&["b1"]).await;
    assert_eq!(instances(other_key).await, ["b1"]);
    assert_eq!(queue.index().await, before + 5);
    assert!(!herd.iter().any(JoinHandle::is_finished));
}

#[tokio::test]
async fn a_wait_for_tasks_is_told_of_one_and_leaves_it_to_the_next_poll() {
    let queue = Queue::start().await;
    let request = json!({ "worker": "w", "machines": { "job": ["run", "new"] } });
    let wait = queue.send("POST", "/v1/tasks/ready?wait=1h", request);
    let poll = async {
        queue.parked(1).await;
        let taker = queue.waiter(poll(1, None)).await;
        queue.create(&["a"]).await;
        instances(taker).await
    };
    let (found, taken) = tokio::join!(wait, poll);
    assert_eq!(found, json!({ "ready": ["job"], "unknown_tasks": { "job": ["new"] } }));
    assert_eq!(taken, ["a"]);
}

#[tokio::test]
async fn a_wait_for_an_unknown_machine_is_short_so_that_the_next_one_finds_its_deployment() {
    let queue = Queue::start().await;
    let request = json!({ "worker": "w", "machines": { "job": ["run"], "later": ["run"] } });
    let wait = queue.send("POST", "/v1/tasks/ready?wait=1h", request);
    let found = tokio::time::timeout(Duration::from_secs(20), wait).await.unwrap();
    assert_eq!(found, json!({ "ready": [], "unknown_machines": ["later"] }));
}

#[tokio::test]
async fn a_wait_for_tasks_needs_the_role_for_each_machine() {
    let queue = Queue::start().await;
    let body = json!({ "worker": "w", "machines": { "job": ["run"], "other": ["run"] } });
    let headers = [("authorization", "Bearer p1")];
    let (status, _) = queue.0.send("POST", "/v1/tasks/ready", &headers, &body.to_string()).await;
    assert_eq!(status, 403);
}

#[tokio::test]
async fn a_poll_that_is_dropped_after_it_was_woken_passes_its_turn_on() {
    let queue = Queue::start().await;
    let context = queue.context();
    let mut first =
        Box::pin(queue.0.service().poll_tasks(&context, "job", poll(1, None), Some("1h")));
    tokio::select! {
        response = &mut first => panic!("{response:?}"),
        () = queue.parked(1) => {}
    }
    let second = queue.waiter(poll(1, None)).await;
    queue.create(&["a1"]).await;
    // Nothing drives the first poll any more, so it keeps its claim.
    queue.parked(0).await;
    assert!(!second.is_finished());
    drop(first);
    assert_eq!(instances(second).await, ["a1"]);
}

#[tokio::test]
async fn a_pause_and_the_limits_hold_polls_back_without_writes() {
    let queue = Queue::start().await;
    queue.update(json!({ "paused": true, "overrides": { "concurrency": { "max": 1 } } })).await;
    queue.create(&["a1", "b1", "c1"]).await;
    let before = queue.index().await;
    let a = queue.waiter(poll(1, Some("a"))).await;
    let b = queue.waiter(poll(1, Some("b"))).await;
    let c = queue.waiter(poll(1, Some("c"))).await;
    queue.update(json!({ "paused": false })).await;
    assert_eq!(instances(a).await, ["a1"]);
    assert_eq!(queue.index().await, before + 2);

    queue.update(json!({ "overrides": { "rate": { "max": 1, "per_ms": 3_600_000 } } })).await;
    assert_eq!(instances(b).await, ["b1"]);
    let limited = queue.index().await;
    assert_eq!(queue.index().await, limited);
    assert!(!c.is_finished());
}

#[tokio::test]
async fn a_free_slot_and_the_end_of_a_delay_or_a_rate_window_wake_a_poll() {
    let queue = Queue::start().await;
    let next = || tasks(queue.spawn(queue.context(), poll(1, None)));
    queue.update(json!({ "overrides": { "concurrency": { "max": 1 } } })).await;
    queue.create(&["a1", "a2"]).await;
    let lease = next().await[0].lease;
    let waiter = queue.waiter(poll(1, None)).await;
    queue.report(json!({ "lease": lease, "action": "complete" })).await;
    let lease = tasks(waiter).await[0].lease;

    queue.report(json!({ "lease": lease, "action": "release", "delay_ms": 200 })).await;
    assert_eq!(next().await[0].instance, "a2");

    queue.update(json!({ "overrides": { "rate": { "max": 1, "per_ms": 200 } } })).await;
    queue.create(&["a3", "a4"]).await;
    assert_eq!(next().await[0].instance, "a3");
    assert_eq!(next().await[0].instance, "a4");
}

#[tokio::test]
async fn workers_for_single_keys_take_turns_under_a_shared_limit() {
    let queue = Queue::start().await;
    queue.update(json!({ "overrides": { "concurrency": { "max": 1 } } })).await;
    queue.create(&["a1", "a2", "a3", "b1", "b2", "b3"]).await;
    let mut running = tasks(queue.spawn(queue.context(), poll(1, Some("a")))).await.remove(0);
    let mut waiting = queue.waiter(poll(1, Some("b"))).await;
    for expected in ["b1", "a2", "b2", "a3"] {
        // As a worker does: it reports with a poll, and polls again if that brings nothing.
        let mut next = poll(1, running.key.as_deref());
        next.reports.push(crate::service::completion(running.lease, None, false));
        assert_eq!(tasks(queue.spawn(queue.context(), next)).await, []);
        let again = queue.spawn(queue.context(), poll(1, running.key.as_deref()));

        running = tasks(waiting).await.remove(0);
        assert_eq!(running.instance, expected);
        waiting = again;
        queue.parked(1).await;
    }
}

#[tokio::test]
async fn the_key_whose_turn_it_is_goes_before_a_poll_that_has_arrived_earlier() {
    let queue = Queue::start().await;
    queue.update(json!({ "overrides": { "concurrency": { "max": 1 } } })).await;
    // No worker polls for the key `c`, which must not block the others.
    queue.create(&["c1", "a1", "a2", "b1"]).await;
    let lease = tasks(queue.spawn(queue.context(), poll(1, Some("a")))).await[0].lease;
    let a = queue.waiter(poll(1, Some("a"))).await;
    let b = queue.waiter(poll(1, Some("b"))).await;
    queue.report(json!({ "lease": lease, "action": "complete" })).await;
    assert_eq!(instances(b).await, ["b1"]);
    assert!(!a.is_finished());
}

#[tokio::test]
async fn a_retry_that_waits_beside_its_first_attempt_gets_the_same_task() {
    let queue = Queue::start().await;
    let context = queue.context();
    let attempts = [(); 3].map(|()| queue.spawn(context.clone(), poll(1, None)));
    queue.parked(3).await;
    queue.create(&["a1"]).await;
    for attempt in attempts {
        assert_eq!(instances(attempt).await, ["a1"]);
    }
}

#[tokio::test]
async fn a_poll_with_a_report_is_one_entry_and_never_waits() {
    let queue = Queue::start().await;
    queue.create(&["a1", "a2"]).await;
    let mut leased = tasks(queue.spawn(queue.context(), poll(1, None))).await;
    let before = queue.index().await;
    for expected in [1, 0] {
        let mut next = poll(1, None);
        next.reports.push(crate::service::completion(leased[0].lease, None, false));
        leased = tasks(queue.spawn(queue.context(), next)).await;
        assert_eq!(leased.len(), expected);
    }
    assert_eq!(queue.index().await, before + 2);
}

#[tokio::test]
async fn a_worker_is_woken_only_by_cancellations_that_it_does_not_know() {
    let queue = Queue::start().await;
    queue.create(&["a1", "a2"]).await;
    let mut known = Vec::new();
    for task in tasks(queue.spawn(queue.context(), poll(2, None))).await {
        let path = "/v1/machines/job/tasks/cancellations?wait=1h";
        let wait = queue.send("POST", path, json!({ "worker": "w", "known": known }));
        let cancel = async {
            queue.parked(1).await;
            let path = format!("/v1/machines/job/instances/{}/proposals", task.instance);
            queue.send("POST", &path, json!({ "event": "cancel" })).await;
        };
        let (cancelled, ()) = tokio::join!(bounded(wait), cancel);
        known.push(task.lease);
        assert_eq!(cancelled["leases"], json!(known));
    }
    assert_eq!(known.len(), 2);
}

#[tokio::test]
async fn the_deletion_of_the_machine_ends_its_polls() {
    let queue = Queue::start().await;
    let waiter = queue.waiter(poll(1, None)).await;
    queue.send("DELETE", "/v1/machines/job", json!({})).await;
    let Ok(TaskResponse::Rejected(rejection)) = ended(waiter).await else { panic!("not rejected") };
    assert_eq!(rejection.code, RejectionCode::MachineNotFound);
}

#[tokio::test]
async fn a_poll_gets_no_task_that_arrives_after_its_revocation() {
    let queue = Queue::start().await;
    let waiter = queue.waiter(poll(1, None)).await;
    queue.0.revoke("p1").await;
    queue.create(&["a1"]).await;
    assert_eq!(ended(waiter).await.unwrap_err().code(), ProblemCode::Unauthenticated);
}

/// Threat: a client reads tasks or instances that its roles do not cover.
#[tokio::test]
async fn tasks_and_workers_are_hidden_from_callers_that_may_not_read_their_machine() {
    let queue = Queue::start().await;
    queue.create(&["a1"]).await;
    let lease = tasks(queue.spawn(queue.context(), poll(1, None))).await[0].lease;
    let error = json!({ "code": "bad", "message": "" });
    queue
        .report(json!({ "lease": lease, "action": "fail", "error": error, "permanent": true }))
        .await;
    let get = async |token, path| queue.0.send("GET", path, &[("authorization", token)], "").await;
    for path in ["/v1/task-queues", "/v1/workers", "/v1/cluster/findings", "/metrics"] {
        // On a busy host, the findings and the metrics may come without the queues.
        until(async || get("Bearer p0", path).await.1.contains("\"job")).await;
        let (status, text) = get("Bearer p2", path).await;
        assert!(status == 200 && !text.contains("\"job"), "{text}");
    }
    assert_eq!(get("Bearer p2", "/v1/workers?machine=job").await.0, 403);
    assert_eq!(get("Bearer p2", "/v1/task-queues?machine=job").await.0, 403);
    assert_eq!(get("Bearer p1", "/v1/machines/job/instances/a1").await.0, 403);
}

/// Threat: a worker of one machine reads or completes another machine's tasks.
#[tokio::test]
async fn a_lease_is_worthless_in_another_machine() {
    let queue = Queue::start().await;
    queue.0.define("other", &JOB.replace("job", "other")).await;
    queue.create(&["a1"]).await;
    let task = tasks(queue.spawn(queue.context(), poll(1, None))).await.remove(0);
    let reports = json!({ "reports": [{ "lease": task.lease, "action": "complete" }] });
    let reported = queue.send("POST", "/v1/machines/other/tasks/report", reports).await;
    assert_eq!(reported["results"][0]["result"], "lease_lost");
    let path = format!("/v1/machines/other/tasks/{}", task.id);
    assert_eq!(queue.0.get(&path).await.0, 404);
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn a_poll_waits_quietly_until_its_worker_is_rid_of_a_suspect_of_another_machine() {
    let queue = Queue::start().await;
    for machine in ["job", "other"] {
        let source = JOB.replace("\"job\"", &format!("{machine:?}"));
        let version = |number| source.replace("version = 1", &format!("version = {number}"));
        let brief = version(2).replace(r#"lease = "1h""#, r#"lease = "1s", retry.delay = "0ms""#);
        queue.0.define(machine, &brief).await;
        let steps = ["a", "b"].map(|id| json!({ "machine": machine, "id": id }));
        queue.send("POST", "/v1/transactions", json!({ "steps": steps })).await;
        let path = format!("/v1/machines/{machine}/tasks/poll");
        queue.send("POST", &path, json!(poll(2, None))).await;
        queue.0.define(machine, &version(3)).await;
    }
    let body = json!({ "worker": "w", "tasks": ["run", "later"] });
    let held = queue.send("POST", "/v1/machines/other/tasks/poll?wait=50s", body).await;
    assert_eq!(held["unknown_tasks"], json!(["later"]));

    let blocked = queue.waiter(poll(9, None)).await;
    let free = queue.spawn(queue.context(), Poll { worker: "free".into(), ..poll(9, None) });
    assert_eq!(tasks(free).await.len(), 1);
    let is_ready = |view: &quorate_machine::Registry| view.has_suspect_for("job", "any").unwrap();
    until(async || queue.0.node().read_stale(is_ready).await.unwrap().value).await;
    sleep(SETTLE).await;
    assert!(!blocked.is_finished());

    let reports = json!([{ "lease": held["tasks"][0]["lease"], "action": "complete" }]);
    queue.send("POST", "/v1/machines/other/tasks/report", json!({ "reports": reports })).await;
    assert_eq!(tasks(blocked).await.len(), 1);
}
