//! Request ids over HTTP: keys and sessions.

use quorate_machine::{Limits, Registry};
use serde_json::json;

use crate::tests::support::{Cluster, INSTANCES, TestRequest, batch, post, put};

const SESSION: &str = "00112233445566778899aabbccddeeff";

fn start(body: &str) -> TestRequest {
    post(&format!("{INSTANCES}/a/proposals"), body)
}

#[tokio::test]
async fn the_same_key_gets_the_same_response_and_is_applied_once() {
    let cluster = Cluster::one().await;
    cluster.post(INSTANCES, r#"{"id":"a"}"#).await;
    let ask = start(r#"{"event":"start","data":{"b":1,"a":2}}"#).header("Idempotency-Key", "k");
    let first = cluster.check(ask.clone()).await;
    assert_eq!((first.0, first.1["to"].as_str()), (200, Some("Running")));
    assert_eq!(cluster.check(ask).await, first, "a retry gets the first response");
    let respelt =
        start(r#"{ "data": {"a": 2, "b": 1}, "event": "start" }"#).header("Idempotency-Key", "k");
    assert_eq!(
        cluster.check(respelt).await,
        first,
        "the same request in other words is the same request"
    );
    let (_, shown) = cluster.get(&format!("{INSTANCES}/a")).await;
    assert_eq!(shown["revision"], 2);
}

#[tokio::test]
async fn the_same_key_with_another_body_is_refused() {
    let cluster = Cluster::one().await;
    cluster.post(INSTANCES, r#"{"id":"a"}"#).await;
    cluster.check(start(r#"{"event":"start"}"#).header("Idempotency-Key", "k")).await;
    let outcome = cluster
        .fails(
            start(r#"{"event":"stop"}"#).header("Idempotency-Key", "k"),
            409,
            "idempotency_conflict",
        )
        .await;
    assert_eq!(outcome["outcome"], "rejected");
    let create = post(INSTANCES, r#"{"id":"b"}"#).header("Idempotency-Key", "k");
    cluster.fails(create, 409, "idempotency_conflict").await;
}

/// The server chooses the instance id. A retry must propose the same id, otherwise it would be
/// rejected as `idempotency_conflict`.
#[tokio::test]
async fn a_creation_without_an_id_is_retried_with_its_key() {
    let cluster = Cluster::one().await;
    let ask = post(INSTANCES, "{}").header("Idempotency-Key", "create-1");
    let first = cluster.check(ask.clone()).await;
    assert_eq!(first.0, 201, "{}", first.1);
    assert_eq!(cluster.check(ask).await, first);
    let (_, other) =
        cluster.check(post(INSTANCES, "{}").header("Idempotency-Key", "create-2")).await;
    assert_ne!(other["id"], first.1["id"]);
    let (_, count) = cluster.get("/v1/machines/lifecycle/count").await;
    assert_eq!(count["total"], 2);
}

#[tokio::test]
async fn a_session_is_opened_once_and_its_requests_are_applied_once() {
    let cluster = Cluster::one().await;
    cluster.post(INSTANCES, r#"{"id":"a"}"#).await;
    let ask = start(r#"{"event":"start"}"#).header("Quorate-Request", &format!("{SESSION}:1"));
    let problem = cluster.fails(ask.clone(), 504, "session_unknown").await;
    assert_eq!(problem["applied"], "unknown");
    for _ in 0..2 {
        let (status, opened) =
            cluster.post("/v1/sessions", &json!({ "id": SESSION }).to_string()).await;
        assert_eq!((status, opened["id"].as_str()), (200, Some(SESSION)));
    }
    let first = cluster.check(ask.clone()).await;
    assert_eq!(first.0, 200, "{}", first.1);
    assert_eq!(cluster.check(ask).await, first);
    let acknowledging =
        start(r#"{"event":"stop"}"#).header("Quorate-Request", &format!("{SESSION}:2:1"));
    assert_eq!(cluster.check(acknowledging).await.0, 200);
    let forgotten =
        start(r#"{"event":"start"}"#).header("Quorate-Request", &format!("{SESSION}:1"));
    let problem = cluster.fails(forgotten, 504, "request_id_expired").await;
    assert_eq!(problem["applied"], "unknown");
}

#[tokio::test]
async fn invalid_headers_are_refused() {
    let cluster = Cluster::one().await;
    cluster.post(INSTANCES, r#"{"id":"a"}"#).await;
    let session = |rest: &str| format!("{SESSION}{rest}");
    for headers in [
        vec![("idempotency-key", String::new())],
        vec![("idempotency-key", "k".repeat(65))],
        vec![("idempotency-key", "ä".to_owned())],
        vec![("idempotency-key", "a b".to_owned())],
        vec![("idempotency-key", "k".to_owned()), ("idempotency-key", "l".to_owned())],
        vec![("idempotency-key", "k".to_owned()), ("quorate-request", session(":1"))],
        vec![("quorate-request", session(""))],
        vec![("quorate-request", session(":0"))],
        vec![("quorate-actor", "a".repeat(257))],
    ] {
        let mut ask = start(r#"{"event":"start"}"#);
        for (name, value) in &headers {
            ask = ask.header(name, value);
        }
        cluster.fails(ask, 400, "invalid_argument").await;
    }
    for bad in
        [r#"{"id":"x"}"#, r#"{"id":1}"#, "{}", r#"{"id":"00112233445566778899aabbccddeeff","a":1}"#]
    {
        assert_eq!(cluster.post("/v1/sessions", bad).await.0, 400, "{bad}");
    }
    let garbled = start(r#"{"event":"start"}"#).header("traceparent", "garbage");
    assert_eq!(
        cluster.check(garbled).await.0,
        200,
        "a trace context that cannot be read is ignored"
    );
}

#[tokio::test]
async fn a_transient_rejection_is_not_stored_under_its_key() {
    let cluster = Cluster::one().await;
    cluster.create("lifecycle", "old").await;
    let step = r#"{"steps":[{"machine":"lifecycle","id":"b"}]}"#;
    let writes = [
        (post(INSTANCES, r#"{"id":"a"}"#).header("Idempotency-Key", "a"), 201),
        (post("/v1/transactions", step).header("Idempotency-Key", "b"), 200),
    ];
    let used = cluster.get("/v1/storage").await.1["used_bytes"].clone();
    cluster.check(put("/v1/storage", &json!({ "quota_bytes": used }).to_string())).await;
    for (write, _) in writes.clone() {
        let rejection = cluster.fails(write, 409, "quota_exceeded").await;
        assert!(rejection["index"].is_null(), "it says nothing about other attempts: {rejection}");
    }
    cluster.check(put("/v1/storage", r#"{"quota_bytes":1000000000}"#)).await;
    for (write, status) in writes {
        assert_eq!(cluster.check(write).await.0, status);
    }
}

#[tokio::test]
async fn a_line_for_a_busy_instance_fails_with_its_successors_and_can_be_sent_again() {
    const LEDGER: &str = r#"
        format = 1
        machine = "ledger"
        version = 1
        initial = "Shut"
        states.Shut.on = { entry = "defer", open = "Open" }
        states.Open.on = { entry = "Open", pay = "Open" }
    "#;
    let limits = || Limits { catch_up_budget: 1, ..Limits::default() };
    let cluster = Cluster::new(1).registry(move || Registry::with_limits(limits())).start().await;
    cluster.define("ledger", LEDGER).await;
    cluster.create("ledger", "1").await;
    let line = |event| json!({ "machine": "ledger", "id": "1", "event": event });
    let pay = json!({ "machine": "ledger", "id": "1", "event": "pay", "key": "k" });
    // These share a log entry, except for the last line, which has another actor.
    let later = json!({ "machine": "ledger", "id": "1", "event": "pay", "actor": "ann" });
    let lines = [vec![line("entry"); 10], vec![line("open"), pay.clone(), later]].concat();
    let results = cluster.run_batch(0, batch(&lines)).await;
    assert_eq!([&results[11]["code"], &results[11]["applied"]], ["instance_busy", "no"]);
    assert_eq!(results[12]["code"], "not_ready");

    cluster.get_until("/v1/machines/ledger/instances/1", |_, it| it["revision"] == 12).await;
    assert_eq!(cluster.run_batch(0, batch(&[pay])).await[0]["outcome"], "committed");
}
