//! The routes for tasks. The state machine's own tests cover the rules of leases and limits.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::tests::support::{Cluster, MAIL, TestRequest, batch, bounded, get, post, put_toml};

const MACHINE: &str = "/v1/machines/mail";
const FINDINGS: &str = "/v1/cluster/findings?timeout=30s";

async fn with_mails(cluster: Cluster, count: usize) -> Cluster {
    cluster.define("mail", MAIL).await;
    for id in 0..count {
        cluster.create("mail", &id.to_string()).await;
    }
    cluster
}

fn call(path: &str, body: &Value) -> TestRequest {
    post(&format!("{MACHINE}/{path}"), &body.to_string())
}

/// A poll by a worker whose id is the idempotency key.
fn poll(key: &str, query: &str) -> TestRequest {
    call(&format!("tasks/poll{query}"), &json!({ "worker": key, "tasks": ["send"] }))
        .header("Idempotency-Key", key)
}

async fn lease_all(cluster: &Cluster) -> Vec<Value> {
    let request = call("tasks/poll", &json!({ "worker": "w", "tasks": ["send"], "max": 100 }));
    column(&cluster.check(request).await.1["tasks"], "lease")
}

fn column(rows: &Value, field: &str) -> Vec<Value> {
    rows.as_array().unwrap().iter().map(|row| row[field].clone()).collect()
}

fn complete(lease: &Value) -> Value {
    json!({ "lease": lease, "action": "complete" })
}

async fn report(cluster: &Cluster, reports: &[Value]) -> Vec<Value> {
    let (status, response) =
        cluster.check(call("tasks/report", &json!({ "reports": reports }))).await;
    assert_eq!(status, 200, "{response}");
    column(&response["results"], "result")
}

async fn has_finding(cluster: &Cluster, code: &str) -> bool {
    column(&cluster.get(FINDINGS).await.1["findings"], "code").contains(&json!(code))
}

#[tokio::test]
async fn a_failed_transition_tells_the_worker_nothing_of_the_context() {
    let definition = r#"
        format = 1
        machine = "mail"
        version = 1
        initial = "Sending"
        context.zero = { type = "int", default = 0 }
        [states]
        Sending.invoke.task = "send"
        Sending.invoke.input.copies = "1"
        Sending.invoke.onDone = "Closed"
        Sending.invoke.onError = { target = "Closed", guard = "1 / ctx.zero > 0" }
        Closed.type = "final"
    "#;
    let cluster = Cluster::one().await;
    cluster.define("mail", definition).await;
    cluster.create("mail", "0").await;

    let leases = lease_all(&cluster).await;
    let error = json!({ "code": "bounced", "message": "" });
    let fail = json!({ "lease": leases[0], "action": "fail", "error": error, "permanent": true });
    let response = cluster.check(call("tasks/report", &json!({ "reports": [fail] }))).await.1;
    assert_eq!(response["results"][0]["error"]["code"], "transition_failed", "{response}");
    assert!(!response.to_string().contains("zero"), "{response}");
    let instance = cluster.get(&format!("{MACHINE}/instances/0")).await.1;
    assert!(instance["incidents"].to_string().contains("zero"), "{instance}");
}

/// If the retry waited instead, the task would be stuck until its lease ended.
#[tokio::test]
async fn a_retried_poll_gets_the_same_task_on_each_node_and_after_a_leader_change() {
    let cluster = with_mails(Cluster::new(3).start().await, 0).await;
    let keys = ["a", "b", "c"];
    let mut leases = Vec::new();
    for (node, key) in keys.into_iter().enumerate() {
        let (polled, ()) = tokio::join!(cluster.check_on(node, poll(key, "?wait=2m")), async {
            let is_listed = |_, list: &Value| list["workers"][node]["worker"] == key;
            cluster.get_until("/v1/workers", is_listed).await;
            cluster.create("mail", &node.to_string()).await;
        });
        leases.push(polled.1["tasks"][0]["lease"].as_str().unwrap().to_owned());
    }
    assert_eq!(BTreeSet::from_iter(&leases).len(), 3);
    for leader in [1, 2] {
        cluster.hand_over(leader).await;
        for (key, lease) in keys.into_iter().zip(&leases) {
            for (node, query) in ["?wait=1h", "", "?wait=1h"].into_iter().enumerate() {
                let again = bounded(cluster.check_on(node, poll(key, query))).await.1;
                assert_eq!(again["tasks"][0]["lease"], *lease, "{again}");
                assert!(again["tasks"][0]["expires_in_ms"].as_u64().unwrap() < 3_600_000);
            }
        }
    }
    // The count leaves out the workers of a node that is slow to respond.
    cluster.get_until("/v1/task-queues", |_, list| list["queues"][0]["workers"] == 3).await;

    assert_eq!(report(&cluster, &[complete(&json!(leases[0]))]).await, ["completed"]);
    assert_eq!(bounded(cluster.check(poll("a", "?wait=1h"))).await.1["tasks"], json!([]));

    // A follower learns of a commit later than the leader, but must see all earlier tasks.
    for id in 10..15 {
        cluster.create("mail", &id.to_string()).await;
        let polled = cluster.check_on(2, poll(&id.to_string(), "")).await.1;
        assert_eq!(polled["tasks"][0]["instance"], id.to_string());
    }
}

#[tokio::test]
async fn a_poll_whose_client_has_gone_leases_nothing() {
    let cluster = with_mails(Cluster::one().await, 0).await;
    let body = r#"{"worker":"gone","tasks":["send"]}"#;
    let request = format!(
        "POST {MACHINE}/tasks/poll?wait=1h HTTP/1.1\r\nHost: localhost\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut socket = TcpStream::connect(cluster.address()).await.unwrap();
    socket.write_all(request.as_bytes()).await.unwrap();
    cluster.metrics_with("quorate_http_waiting_requests 1").await;
    socket.shutdown().await.unwrap();
    // The server closes its side when it has dropped the request.
    let _ = bounded(socket.read_to_end(&mut Vec::new())).await;
    cluster.metrics_with("quorate_http_waiting_requests 0").await;
    cluster.create("mail", "0").await;
    assert_eq!(lease_all(&cluster).await.len(), 1);
}

/// Consumers store events in PostgreSQL, whose `jsonb` refuses some control characters.
#[tokio::test]
async fn after_a_poll_that_waited_the_feed_has_only_the_keys_that_clients_sent() {
    let cluster = with_mails(Cluster::one().await, 0).await;
    let (polled, ()) = tokio::join!(cluster.check(poll("first", "?wait=2m")), async {
        cluster.metrics_with("quorate_http_waiting_requests 1").await;
        cluster.create("mail", "0").await;
    });
    let reports = [complete(&polled.1["tasks"][0]["lease"])];
    let next = call("tasks/poll", &json!({ "worker": "w", "tasks": ["send"], "reports": reports }));
    cluster.check(next.header("Idempotency-Key", "second")).await;
    let events = cluster.get("/v1/events?machine=mail&id=0").await.1;
    assert_eq!(column(&events["events"], "request_id"), [Value::Null, json!("second")]);
    assert_eq!(events["events"][1]["tasks"][0]["attempts"][0]["worker"], "first");
}

#[tokio::test]
async fn a_worker_that_only_renews_is_listed_even_by_a_node_that_never_saw_it_poll() {
    let mut cluster = with_mails(Cluster::one().await, 1).await;
    let leases = lease_all(&cluster).await;
    cluster.restart().await;
    assert_eq!(cluster.get("/v1/workers").await.1["workers"], json!([]));
    let renew = call("tasks/renew", &json!({ "leases": [{ "lease": leases[0] }] }));
    assert_eq!(cluster.check(renew).await.1["leases"][0]["status"], "held");
    let list =
        cluster.get_until("/v1/workers", |_, list| list["workers"][0]["worker"] == "w").await;
    assert_eq!(list["workers"][0]["tasks"], json!(["send"]));
}

#[tokio::test]
async fn a_restored_cluster_runs_no_task_until_it_is_resumed() {
    let mut cluster = with_mails(Cluster::one().await, 2).await;
    let lease = cluster.check(poll("old", "")).await.1["tasks"][0]["lease"].clone();
    let backup = cluster.back_up().await;
    cluster.restore(&backup).await;

    assert_eq!(cluster.get("/v1/cluster/pause").await.1["paused"], true);
    assert!(has_finding(&cluster, "cluster_paused").await);
    cluster.metrics_with("quorate_cluster_paused 1").await;
    assert_eq!(report(&cluster, &[complete(&lease)]).await, ["unprocessed"]);
    assert_eq!(cluster.check(poll("old", "")).await.1["tasks"], json!([]), "a retry");
    // A deployment must not resume anything by accident.
    let next_version = put_toml(MACHINE, &MAIL.replace("version = 1", "version = 2"));
    assert_eq!(cluster.check(next_version).await.0, 201);
    assert_eq!(cluster.check(poll("early", "?wait=1s")).await.1["tasks"], json!([]));

    assert_eq!(cluster.check(post("/v1/cluster/resume", "")).await.1["was_paused"], true);
    assert_eq!(report(&cluster, &[complete(&lease)]).await, ["completed"]);
    assert_eq!(cluster.check(poll("new", "")).await.1["tasks"][0]["instance"], "1");
    assert!(!has_finding(&cluster, "cluster_paused").await);
}

#[tokio::test]
async fn a_bad_output_fails_only_its_own_task_which_an_operator_can_resolve() {
    let outputs = [
        r#"{"id":7}"#.to_owned(),
        r#"{"id":"a","id":"b"}"#.to_owned(),
        r#"{"id":"\ud800"}"#.to_owned(),
        r#"{"id":1180591620717411303424}"#.to_owned(),
        format!(r#"{{"id":{}{}}}"#, "[".repeat(124), "]".repeat(124)),
        format!(r#"{{"id":{}{}}}"#, "[".repeat(9_000), "]".repeat(9_000)),
        json!({ "id": "x".repeat(1_200_000) }).to_string(),
        r#"{"id":"fine"}"#.to_owned(),
    ];
    let cluster = with_mails(Cluster::one().await, outputs.len()).await;
    let mut reports = Vec::new();
    for (lease, output) in lease_all(&cluster).await.iter().zip(outputs) {
        reports.push(format!(r#"{{"lease":{lease},"action":"complete","output":{output}}}"#));
    }
    let body = format!(r#"{{"reports":[{}]}}"#, reports.join(", "));
    let response = cluster.post(&format!("{MACHINE}/tasks/report"), &body).await.1;
    assert_eq!(response["results"][7]["result"], "completed", "{response}");
    let failed = cluster.get(&format!("{MACHINE}/tasks?status=failed")).await.1;
    assert_eq!(column(&json!(column(&failed["tasks"], "error")), "code"), ["output_invalid"; 7]);
    assert!(has_finding(&cluster, "incidents").await);

    let resolve =
        json!({ "action": "resolve", "filter": { "name": "send" }, "output": { "id": "by hand" } });
    assert_eq!(cluster.check(call("incidents/repair", &resolve)).await.1["changed"], 7);
    assert!(!has_finding(&cluster, "incidents").await);
}

#[tokio::test]
async fn reports_that_do_not_fit_into_one_entry_are_returned_as_unprocessed() {
    let cluster = Cluster::one_with(|config| config.limits.max_command_bytes = 100_000).await;
    let cluster = with_mails(cluster, 4).await;
    let mut reports: Vec<_> = lease_all(&cluster).await.iter().map(complete).collect();
    for report in &mut reports {
        report["output"] = json!({ "undeclared": "x".repeat(40_000) });
    }
    assert_eq!(
        report(&cluster, &reports).await,
        ["completed", "completed", "unprocessed", "unprocessed"]
    );
    assert_eq!(report(&cluster, &reports[2..]).await, ["completed", "completed"]);
}

#[tokio::test]
async fn a_transaction_completes_a_task_together_with_its_other_steps() {
    let cluster = with_mails(Cluster::one().await, 1).await;
    let step = json!({ "machine": "mail", "complete": { "lease": lease_all(&cluster).await[0] } });
    let transact = async |second: Value| {
        cluster.post("/v1/transactions", &json!({ "steps": [step, second] }).to_string()).await.1
    };
    let in_batch = cluster.run_batch(0, batch(std::slice::from_ref(&step))).await;
    assert_eq!(in_batch[0]["detail"], "a batch cannot complete a task");
    let mixed = json!({ "machine": "mail", "event": "cancel", "complete": step["complete"] });
    assert_eq!(transact(mixed).await["code"], "invalid_argument");
    assert_eq!(transact(json!({ "machine": "mail" })).await["detail"], "`id` is missing or empty");
    assert_eq!(transact(json!({ "machine": "mail", "id": "0" })).await["code"], "already_exists");
    assert_eq!(transact(json!({ "machine": "mail", "id": "1" })).await["steps"][0]["to"], "Sent");
    assert_eq!(transact(json!({ "machine": "mail", "id": "2" })).await["code"], "lease_lost");
}

#[tokio::test]
async fn bad_requests_get_clear_errors_and_change_no_task() {
    let cluster = with_mails(Cluster::one().await, 1).await;
    let lease = lease_all(&cluster).await.remove(0);
    let done = complete(&lease);
    let poll_with = |field: &str, value: Value| {
        let mut body = json!({ "worker": "w", "tasks": ["send"] });
        body[field] = value;
        call("tasks/poll?wait=1h", &body)
    };
    let patch = |path, body| call(path, &body).method("PATCH");
    let read = |path| get(&format!("{MACHINE}/{path}"));
    let no_window = json!({ "overrides": { "rate": { "max": 1, "per_ms": 0 } } });
    for (request, status, words) in [
        (poll_with("worker", json!("")), 400, "worker"),
        (poll_with("worker", json!("a\u{0}")), 400, "control characters"),
        (poll_with("tasks", json!([])), 400, "tasks"),
        (poll_with("tasks", json!(["sned"])), 404, "did you mean \"send\""),
        (poll_with("max", json!(1_001)), 400, "max"),
        (poll_with("reports", json!(vec![&done; 1_001])), 400, "found 1001"),
        (poll_with("reports", json!([done, complete(&json!("e-1"))])), 400, "invalid lease"),
        (poll_with("reports", json!([{ "lease": lease, "action": "done" }])), 400, "`complete`"),
        (poll("w", "?wait=soon"), 400, "wait"),
        (call("tasks/cancellations", &json!({ "worker": "" })), 400, "`worker`"),
        (call("incidents/repair", &json!({ "action": "retry" })), 400, "ids"),
        (call("tasks/retry", &json!({})), 400, "ids"),
        (call("tasks/retry-all", &json!({ "task": "sned" })), 404, "sned"),
        (post("/v1/machines/mial/tasks/pause", ""), 404, "mial"),
        (patch("task-queues/sned", json!({ "paused": true })), 404, "sned"),
        (patch("task-queues/send", no_window), 400, "per_ms"),
        (read("tasks?status=lost"), 400, "`failed`"),
        (read("tasks?cursor=x"), 400, "cursor"),
        (read("tasks/7"), 400, "invalid task id"),
        (read("tasks/t-0000000000000000-1"), 404, "t-0000000000000000-1"),
        (get("/v1/workers?machine=mial"), 404, "mial"),
    ] {
        let (actual, response) = bounded(cluster.check(request)).await;
        assert_eq!(actual, status, "{words}: {response}");
        assert!(response["detail"].as_str().unwrap().contains(words), "{words}: {response}");
    }
    assert_eq!(report(&cluster, &[done]).await, ["completed"]);
}

#[tokio::test]
async fn oversized_progress_costs_no_lease() {
    let cluster = with_mails(Cluster::one().await, 2).await;
    let leases = lease_all(&cluster).await;
    let renewals = json!({ "leases": [
        { "lease": leases[0], "progress": "x".repeat(5_000) },
        { "lease": leases[1], "progress": 7 },
    ] });
    let (status, response) = cluster.check(call("tasks/renew", &renewals)).await;
    assert_eq!(status, 200, "{response}");
    assert_eq!(column(&response["leases"], "status"), ["held", "held"]);
    let message = "progress is too large: 5002 bytes (limit 4096)";
    let error = json!({ "code": "too_large", "message": message });
    assert_eq!(column(&response["leases"], "error"), [error, Value::Null]);
    let (_, list) = cluster.get(&format!("{MACHINE}/tasks")).await;
    assert_eq!(column(&list["tasks"], "progress"), [Value::Null, json!(7)]);
}

#[tokio::test]
async fn metrics_tell_the_wait_from_the_run() {
    let cluster = with_mails(Cluster::one().await, 2).await;
    let task = cluster.check(poll("w", "")).await.1["tasks"][0].clone();
    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    report(&cluster, &[complete(&task["lease"])]).await;
    let records = cluster.get(&format!("{MACHINE}/instances/0/history")).await.1["records"].take();
    let attempt = &records[1]["tasks"][0]["attempts"][0];
    let seconds = |from: &Value, to: &Value| (to.as_f64().unwrap() - from.as_f64().unwrap()) / 1e3;

    let page =
        cluster.metrics_with(r#"quorate_tasks{machine="mail",task="send",status="ready"} 1"#).await;
    for (name, expected) in [
        (
            "quorate_task_wait_seconds_total",
            seconds(&records[0]["time_ms"], &attempt["started_ms"]),
        ),
        ("quorate_task_run_seconds_total", seconds(&attempt["started_ms"], &attempt["ended_ms"])),
        ("quorate_task_attempts_started_total", 1.0),
        ("quorate_task_attempts_ended_total", 1.0),
        ("quorate_task_attempts_failed_total", 0.0),
        ("quorate_tasks_completed_total", 1.0),
        ("quorate_task_workers", 1.0),
    ] {
        let series = format!(r#"{name}{{machine="mail",task="send"}} "#);
        let value = page.lines().find_map(|line| line.strip_prefix(&series)).expect(name);
        assert!((value.parse::<f64>().unwrap() - expected).abs() < 1e-6, "{name} is {value}");
    }
}
