//! The operations that would lose the effects in an undo log, and their override `skip_undo`.

use serde_json::{Value, json};

use crate::tests::support::{Cluster, batch, delete, post};

const TRIP: &str = r#"
format = 1
machine = "trip"
version = 1
initial = "Booking"

[states]
Booking.invoke = { task = "book", undo = "cancel", onDone = "Reserved" }
Reserved.on = { confirm = "Booked", abort = "Undoing" }
Undoing = { compensate = true, onDone = "Failed" }
Booked = { type = "final", commit = true }
Failed.type = "final"
"#;

const INSTANCES: &str = "/v1/machines/trip/instances";
const BULK: &str = "/v1/machines/trip/bulk";

/// Starts a node with the trip `1`, whose task is leased and is therefore in the undo log.
async fn with_logged_booking() -> Cluster {
    let cluster = Cluster::one().await;
    cluster.define("trip", TRIP).await;
    cluster.create("trip", "1").await;
    let poll = post("/v1/machines/trip/tasks/poll", r#"{"worker":"w","tasks":["book"]}"#);
    let (_, leased) = cluster.check(poll.header("Idempotency-Key", "poll")).await;
    assert_eq!(leased["tasks"][0]["instance"], "1", "{leased}");
    cluster
}

fn with_skip_undo(body: &Value) -> Value {
    let mut body = body.clone();
    body["skip_undo"] = json!(true);
    body
}

#[tokio::test]
async fn forcing_past_the_compensation_needs_skip_undo_and_keeps_the_log() {
    let cluster = with_logged_booking().await;
    let proposals = format!("{INSTANCES}/1/proposals");
    let force = json!({ "to": "Failed", "force": "by hand" });
    cluster.fails(post(&proposals, &force.to_string()), 409, "conflict").await;

    let (_, forced) = cluster.post(&proposals, &with_skip_undo(&force).to_string()).await;
    assert_eq!(forced["to"], "Failed", "{forced}");
    let (_, trip) = cluster.get(&format!("{INSTANCES}/1")).await;
    assert_eq!(trip["undo_log"][0]["undo"], "cancel", "{trip}");
}

#[tokio::test]
async fn an_import_after_a_step_with_undo_needs_skip_undo() {
    let cluster = Cluster::one().await;
    cluster.define("trip", TRIP).await;
    let import = json!({ "id": "1", "state": "Reserved" });
    cluster.fails(post(INSTANCES, &import.to_string()), 409, "conflict").await;
    assert_eq!(cluster.post(INSTANCES, &with_skip_undo(&import).to_string()).await.0, 201);

    let line = json!({ "machine": "trip", "id": "2", "state": "Reserved" });
    let results = cluster.run_batch(0, batch(&[line.clone(), with_skip_undo(&line)])).await;
    assert_eq!([&results[0]["code"], &results[1]["outcome"]], ["conflict", "created"]);
}

#[tokio::test]
async fn deleting_or_purging_a_log_with_entries_needs_skip_undo() {
    for query in ["force&reason=test", "force&reason=test&purge"] {
        let cluster = with_logged_booking().await;
        let path = format!("{INSTANCES}/1?{query}");
        cluster.fails(delete(&path), 409, "conflict").await;
        let (_, deleted) = cluster.check(delete(&format!("{path}&skip_undo"))).await;
        assert_eq!(deleted["outcome"], "deleted", "{query}: {deleted}");
    }
}

#[tokio::test]
async fn a_bulk_job_needs_skip_undo_like_its_single_operations() {
    for bulk in [
        json!({ "all": true, "force": "test", "to": "Failed" }),
        json!({ "all": true, "force": "test", "delete": true }),
        json!({ "all": true, "force": "test", "delete": true, "purge": true }),
    ] {
        let cluster = with_logged_booking().await;
        let (_, job) = cluster.post(BULK, &bulk.to_string()).await;
        assert_eq!([&job["changed"], &job["failed"]], [0, 1], "{bulk}: {job}");
        let (_, job) = cluster.post(BULK, &with_skip_undo(&bulk).to_string()).await;
        assert_eq!([&job["changed"], &job["failed"]], [1, 0], "{bulk}: {job}");
    }
}

#[tokio::test]
async fn skip_undo_is_invalid_where_it_overrides_nothing() {
    let cluster = with_logged_booking().await;
    for (path, body) in [
        (&*format!("{INSTANCES}/1/proposals"), json!({ "to": "Failed" })),
        (INSTANCES, json!({ "id": "2" })),
        (BULK, json!({ "all": true, "event": "abort" })),
    ] {
        let request = post(path, &with_skip_undo(&body).to_string());
        cluster.fails(request, 400, "invalid_argument").await;
    }
    let line = json!({ "machine": "trip", "id": "1", "event": "abort", "skip_undo": true });
    assert_eq!(cluster.run_batch(0, batch(&[line])).await[0]["code"], "invalid_argument");
}
