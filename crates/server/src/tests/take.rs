//! Scans and waiters of `take`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorate::RequestId;
use quorate_api::problem::{ProblemCode, WasApplied};
use quorate_api::take::TakeOutcome;
use quorate_machine::{Command, Format, Reply};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::TestServer;
use crate::error::Result;
use crate::service::{RequestContext, TakeOptions};

const DEADLINE: Duration = Duration::from_secs(120);
const JOB: &str = r#"
format = 1
machine = "job"
version = 1
initial = "Queued"
context.kind = { type = "string", default = "" }
context.due = { type = "int", default = 0 }
[states.Queued]
on.start = "Running"
on.limited = "Limited"
on.mine = { target = "Running", guard = "actor == ctx.kind" }
on.later = { target = "Running", guard = "now >= ctx.due" }
on.delay = "Delayed"
[states.Running]
on.finish = "Done"
[states.Limited]
limit = { max = 1 }
on.finish = "Done"
[states.Delayed]
timeout = "300ms"
onTimeout = "Queued"
[states.Done]
type = "final"
"#;

struct Queue(TestServer);
type Worker = JoinHandle<Result<TakeOutcome>>;

fn of_kind(kind: impl std::fmt::Display) -> Value {
    json!({ "event": "start", "where": format!("ctx.kind == '{kind}'") })
}

async fn ids(worker: Worker) -> String {
    match tokio::time::timeout(DEADLINE, worker).await.unwrap().unwrap().unwrap() {
        TakeOutcome::Taken { instances } => {
            instances.into_iter().map(|taken| taken.id).collect::<Vec<_>>().join(" ")
        }
        TakeOutcome::None { .. } => "none".to_owned(),
        TakeOutcome::Rejected(rejection) => rejection.code.as_str().to_owned(),
    }
}

impl Queue {
    async fn start(source: &str) -> Queue {
        let queue = Queue(TestServer::start(&[]).await);
        for name in ["ann", "bob"] {
            queue.0.add_principal(name, "operator").await;
        }
        queue.define(source).await;
        queue
    }

    async fn apply(&self, command: Command) {
        let reply = self.0.service.node.propose(command).await.unwrap();
        assert!(!matches!(reply, Reply::Rejected(_)), "{reply:?}");
    }

    async fn define(&self, source: &str) {
        let definition = quorate_machine::parse(source, Format::Toml).definition.unwrap();
        let canonical_json = definition.canonical_json().to_owned();
        self.apply(Command::Define { canonical_json, hash: definition.hash() }).await;
    }

    /// Creates the jobs `kind0`, `kind1` and so on.
    async fn create(&self, kind: &str, count: usize, due: u128) {
        let context = Some(json!({ "kind": kind, "due": due }).to_string());
        let create = |number| {
            let (machine, id) = ("job".to_owned(), format!("{kind}{number}"));
            Command::Create { machine, id, context: context.clone() }
        };
        for steps in (0..count).map(create).collect::<Vec<_>>().chunks(128) {
            self.apply(Command::Transact(steps.to_vec())).await;
        }
    }

    async fn propose(&self, id: &str, event: &str) {
        let (path, body) =
            (format!("/v1/machines/job/instances/{id}/proposals"), json!({ "event": event }));
        let headers = [("authorization", "Bearer ann")];
        let (status, text) = self.0.send("POST", &path, &headers, &body.to_string()).await;
        assert_eq!(status, 200, "{text}");
    }

    fn context(&self, name: &str) -> RequestContext {
        let mut context = self.0.context_of(name);
        let grants = vec![quorate_api::access::Grant::operator()];
        let token = Some(quorate_machine::Hash::of(&[name.as_bytes()]));
        context.caller = Some(crate::auth::Caller::new(name, grants, token).into());
        context
    }

    fn spawn(&self, context: RequestContext, mut body: Value, wait: Option<&str>) -> Worker {
        body["state"] = "Queued".into();
        let (service, request) = (self.0.service.clone(), serde_json::from_value(body).unwrap());
        let options = TakeOptions { wait: wait.map(str::to_owned), after: None };
        tokio::spawn(
            async move { service.take(&context, "job".to_owned(), request, options).await },
        )
    }

    async fn take(&self, body: Value) -> String {
        ids(self.spawn(self.context("ann"), body, None)).await
    }

    /// Starts a worker, and returns when it waits.
    async fn waiter(&self, name: &str, body: Value) -> Worker {
        let before = self.0.service.waiters.len();
        let worker = self.spawn(self.context(name), body, Some("1h"));
        self.parked(before + 1).await;
        worker
    }

    async fn parked(&self, count: usize) {
        let begin = Instant::now();
        while self.0.service.waiters.parked() != count {
            assert!(begin.elapsed() < DEADLINE, "{} wait", self.0.service.waiters.parked());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// The index of a new entry.
    async fn index(&self) -> u64 {
        let command = Command::Drop { machine: "none".to_owned() };
        let Reply::Rejected(rejected) = self.0.service.node.propose(command).await.unwrap() else {
            panic!("the machine exists")
        };
        rejected.index
    }
}

#[tokio::test]
async fn a_take_finds_a_job_behind_any_backlog_and_a_retry_gets_the_same() {
    let queue = Queue::start(JOB).await;
    queue.create("big", 1_500, u128::from(u64::MAX / 2)).await;
    queue.create("ann", 5, 0).await;
    assert_eq!(queue.take(json!({ "event": "mine" })).await, "ann0");
    assert_eq!(queue.take(json!({ "event": "later" })).await, "ann1");
    assert_eq!(queue.take(of_kind("other")).await, "none");

    let (mut context, mut body) = (queue.context("ann"), of_kind("ann"));
    (context.write.request_id, body["max"]) = (Some(RequestId::Key("k".into())), 2.into());
    for _ in 0..3 {
        assert_eq!(ids(queue.spawn(context.clone(), body.clone(), None)).await, "ann2 ann3");
    }
    assert_eq!(ids(queue.spawn(context, of_kind("ann"), None)).await, "idempotency_conflict");
    assert_eq!(queue.take(body).await, "ann4");
}

#[tokio::test]
async fn a_take_of_an_available_job_is_one_entry_and_needs_no_scan() {
    let queue = Queue::start(JOB).await;
    queue.create("a", 1, 0).await;
    let mut context = queue.context("ann");
    context.write.request_id = Some(RequestId::Key("k".into()));
    let before = queue.index().await;
    assert_eq!(ids(queue.spawn(context, of_kind("a"), Some("1h"))).await, "a0");
    assert_eq!(queue.take(of_kind("a")).await, "none");
    assert_eq!((queue.index().await, queue.0.service.waiters.searches()), (before + 3, 0));
}

#[tokio::test]
async fn workers_with_the_same_unindexed_filter_all_get_a_job() {
    let queue = Queue::start(JOB).await;
    queue.create("big", 100, 0).await;
    queue.create("small", 150, 0).await;
    let context = || {
        let mut context = queue.context("ann");
        context.timeout = Some(DEADLINE);
        context
    };
    let workers: Vec<_> =
        (0..150).map(|_| queue.spawn(context(), of_kind("small"), None)).collect();
    let taken = futures_util::future::join_all(workers.into_iter().map(ids)).await;
    let expected: BTreeSet<_> = (0..150).map(|number| format!("small{number}")).collect();
    assert_eq!(BTreeSet::from_iter(taken), expected);
}

#[tokio::test]
async fn a_scan_that_runs_out_of_time_fails_and_has_taken_nothing() {
    let queue = Queue::start(JOB).await;
    queue.create("big", 1_500, 0).await;
    queue.create("small", 1, 0).await;
    let mut context = queue.context("ann");
    context.timeout = Some(Duration::from_secs(2));
    // The scan cannot go on while its client holds all its permits.
    let acquire = || queue.0.service.scans.acquire(context.client.clone());
    let permits = [acquire().await, acquire().await];
    let problem = loop {
        let worker = queue.spawn(context.clone(), of_kind("small"), None);
        let problem = worker.await.unwrap().unwrap_err().into_problem();
        // On a slow host, the proposal before the scan may time out.
        if problem.applied != WasApplied::Unknown {
            break problem;
        }
    };
    assert_eq!((problem.code, problem.applied), (ProblemCode::TimedOut, WasApplied::No));
    drop(permits);
    assert_eq!(queue.take(of_kind("small")).await, "small0");
}

#[tokio::test]
async fn waiters_do_not_hide_jobs_and_are_served_in_order() {
    let queue = Queue::start(JOB).await;
    let gone = queue.waiter("ann", of_kind("mail")).await;
    let video = queue.waiter("ann", of_kind("video")).await;
    let for_ann = queue.waiter("ann", json!({ "event": "mine" })).await;
    let for_bob = queue.waiter("bob", json!({ "event": "mine" })).await;
    let first = queue.waiter("ann", of_kind("mail")).await;
    let second = queue.waiter("ann", of_kind("mail")).await;
    let third = queue.waiter("ann", of_kind("mail")).await;
    gone.abort();
    queue.parked(6).await;

    let before = queue.index().await;
    queue.create("bob", 1, 0).await;
    assert_eq!(ids(for_bob).await, "bob0");
    queue.create("mail", 1, 0).await;
    assert_eq!(ids(first).await, "mail0");
    // A waiter that is slower than its reservation wakes the next one too.
    assert!(queue.index().await - before <= 7, "a job wakes about one waiter");
    assert!([video, for_ann, second, third].iter().all(|worker| !worker.is_finished()));
}

#[tokio::test]
async fn a_free_slot_wakes_a_waiter_also_behind_a_backlog() {
    for backlog in [0, 100] {
        let queue = Queue::start(JOB).await;
        queue.create("big", backlog, 0).await;
        queue.create("a", 2, 0).await;
        queue.propose("a0", "limited").await;
        let body = json!({ "event": "limited", "where": "ctx.kind == 'a'" });
        let worker = queue.waiter("ann", body).await;
        queue.propose("a0", "finish").await;
        assert_eq!(ids(worker).await, "a1");
    }
}

#[tokio::test]
async fn the_successor_in_a_sequence_wakes_a_waiter() {
    let sequence = "sequence = { per = 'ctx.kind', states = ['Queued', 'Running'] }";
    let queue = Queue::start(&format!("{sequence}{JOB}")).await;
    queue.create("a", 2, 0).await;
    assert_eq!(queue.take(json!({ "event": "start", "max": 2 })).await, "a0");
    let worker = queue.waiter("ann", json!({ "event": "start" })).await;
    queue.propose("a0", "finish").await;
    assert_eq!(ids(worker).await, "a1");
}

#[tokio::test]
async fn a_scan_respects_the_order() {
    let source = JOB.replace("[states.Queued]", "[states.Queued]\norder = ['ctx.due']");
    let queue = Queue::start(&source).await;
    for (kind, count, due) in [("late", 1, 9), ("big", 100, 0), ("soon", 1, 5)] {
        queue.create(kind, count, due).await;
    }
    let body = json!({ "event": "start", "where": "ctx.kind != 'big'", "max": 5 });
    assert_eq!(queue.take(body).await, "soon0 late0");
}

#[tokio::test]
async fn timeouts_and_guards_on_the_time_wake_a_waiter() {
    let queue = Queue::start(JOB).await;
    queue.create("a", 1, 0).await;
    queue.propose("a0", "delay").await;
    assert_eq!(ids(queue.spawn(queue.context("ann"), of_kind("a"), Some("1h"))).await, "a0");

    for (kind, backlog) in [("b", 0), ("c", 100)] {
        queue.create("never", backlog, u128::from(u64::MAX / 2)).await;
        let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
        queue.create(kind, 1, now_ms + 500).await;
        let worker = queue.spawn(queue.context("ann"), json!({ "event": "later" }), Some("1h"));
        assert_eq!(ids(worker).await, format!("{kind}0"));
    }
}

#[tokio::test]
async fn a_changed_machine_wakes_its_waiters() {
    let queue = Queue::start(JOB).await;
    let worker = queue.waiter("ann", of_kind("a")).await;
    queue.define(&JOB.replace("version = 1", "version = 2").replace("on.start", "on.begin")).await;
    assert_eq!(ids(worker).await, "unknown_event");
    let worker = queue.waiter("ann", json!({ "event": "begin" })).await;
    queue.apply(Command::Drop { machine: "job".to_owned() }).await;
    assert_eq!(ids(worker).await, "machine_not_found");
}

#[tokio::test]
async fn idle_waiters_neither_search_nor_write_while_the_queue_is_busy() {
    let queue = Queue::start(JOB).await;
    let spawn = |kind| queue.spawn(queue.context("ann"), of_kind(kind), Some("1h"));
    let mut workers: Vec<_> = (0..1_000).map(spawn).collect();
    queue.parked(1_000).await;
    let (searches, index) = (queue.0.service.waiters.searches(), queue.index().await);
    for round in 0..20 {
        let (machine, id) = ("lifecycle".to_owned(), round.to_string());
        queue.apply(Command::Create { machine, id, context: None }).await;
        queue.create(&format!("x{round}-"), 1, 0).await;
        assert_eq!(queue.take(json!({ "event": "limited" })).await, format!("x{round}-0"));
        queue.propose(&format!("x{round}-0"), "finish").await;
    }
    queue.create("999", 1, 0).await;
    assert_eq!(ids(workers.pop().unwrap()).await, "9990");
    assert_eq!(queue.0.service.waiters.searches(), searches);
    assert_eq!(queue.index().await, index + 4 * 20 + 3);
}
