//! Tests of the routes for transactions, migrations and deletions.

use serde_json::json;

use crate::tests::support::{Cluster, batch, delete, post};

const JOB: &str = r#"
format = 1
machine = "job"
version = 1
initial = "Queued"
[states.Queued]
on.start = "Running"
[states.Running]
timeout = "1h"
onTimeout = "Queued"
on.finish = "Done"
[states.Done]
type = "final"
"#;

#[tokio::test]
async fn batch_lines_are_fenced_and_malformed_tokens_are_errors() {
    let cluster = Cluster::one().await;
    cluster.define("job", JOB).await;
    cluster.create("job", "1").await;
    let job =
        cluster.post("/v1/machines/job/instances/1/proposals", r#"{"event":"start"}"#).await.1;
    assert_eq!(cluster.get("/v1/machines/job/instances/1").await.1["etag"], job["etag"]);
    for token in ["l-5be0cd19137e2179-815.1", ""] {
        let body = json!({ "event": "finish", "expect": { "etag": token } }).to_string();
        let (status, error) = cluster.post("/v1/machines/job/instances/1/proposals", &body).await;
        assert_eq!(status, 400);
        assert!(error["detail"].as_str().unwrap().contains("invalid etag"), "{error}");
    }
    let expect = json!({ "etag": job["etag"] });
    let line = json!({ "machine": "job", "id": "1", "event": "finish", "expect": expect });
    let responses = cluster.run_batch(0, batch(&[line.clone(), line])).await;
    assert_eq!((&responses[0]["to"], &responses[1]["code"]), (&json!("Done"), &json!("conflict")));
}

#[tokio::test]
async fn instances_move_to_a_new_version() {
    let cluster = Cluster::one().await;
    cluster.define("job", JOB).await;
    for number in 0..5 {
        cluster.create("job", &number.to_string()).await;
    }
    let next = JOB.replace("Queued", "Waiting").replace("version = 1", "version = 2");
    let forced = json!({ "definitions": [next], "force": true });
    assert_eq!(cluster.post("/v1/deployments", &forced.to_string()).await.0, 200);
    let plan = cluster.post("/v1/machines/job/migration", r#"{"dry_run":true}"#).await.1;
    let detail = r#"version 2 has no state "Queued"; map it in `migrate.states`"#;
    assert_eq!(
        plan["rows"][0]["refusal"],
        json!({ "id": "0", "code": "no_transition", "detail": detail })
    );
    assert_eq!(cluster.get("/v1/machines").await.1["machines"][0]["outdated"], 5);
    let with = next.replace("version = 2", "version = 3")
        + "[migrate]\nfrom = 1\nstates.Queued = \"Waiting\"\n";
    cluster.define("job", &with).await;
    let plan = cluster.post("/v1/machines/job/migration", r#"{"dry_run":true}"#).await.1;
    assert_eq!((&plan["version"], &plan["rows"][0]["to"]), (&json!(3), &json!("Waiting")));
    let (status, moved) = cluster.post("/v1/machines/job/migration", "{}").await;
    assert_eq!(
        (status, &moved["changed"], &moved["status"]),
        (200, &json!(5), &json!("completed")),
        "{moved}"
    );
}

#[tokio::test]
async fn instances_can_be_forced_and_deleted() {
    let cluster = Cluster::one().await;
    cluster.define("job", JOB).await;
    cluster.create("job", "1").await;
    let instance = "/v1/machines/job/instances/1";
    let (status, response) =
        cluster.post(&format!("{instance}/proposals"), r#"{"to":"Done","force":"by hand"}"#).await;
    assert_eq!((status, &response["to"]), (200, &json!("Done")), "{response}");
    let record = cluster.get(&format!("{instance}/history")).await.1["records"][1].clone();
    assert_eq!(
        (&record["outcome"], &record["data"]["reason"]),
        (&json!("forced"), &json!("by hand"))
    );
    for body in [r#"{"event":"start","force":"x"}"#, r#"{"to":"Done","force":"x","data":{}}"#] {
        assert_eq!(cluster.post(&format!("{instance}/proposals"), body).await.0, 400, "{body}");
    }
    cluster.fails(delete("/v1/machines/job"), 409, "conflict").await;
    for path in [instance, "/v1/machines/job"] {
        let (status, response) = cluster.check(delete(path)).await;
        assert_eq!((status, &response["outcome"]), (200, &json!("deleted")), "{response}");
    }
    assert_eq!(cluster.get("/v1/machines/job").await.0, 404);
    assert_eq!(cluster.check(delete("/v1/machines/lifecycle")).await.0, 400);
}

#[tokio::test]
async fn a_new_cluster_counts_its_first_writes() {
    let cluster = Cluster::one().await;
    cluster.define("job", JOB).await;
    cluster.create("job", "1").await;
    cluster.post("/v1/machines/job/instances/1/proposals", r#"{"event":"start"}"#).await;
    let (status, statistics) = cluster.get("/v1/machines/job/statistics").await;
    let created = json!({ "to": "Queued", "count": 1, "triggers": { "(create)": 1 } });
    assert_eq!((status, &statistics["edges"][0]), (200, &created), "{statistics}");
    assert_eq!(statistics["edges"][1]["triggers"], json!({ "start": 1 }));
    let since_ms = &cluster.get("/v1/machines/job/instances/1").await.1["since_ms"];
    let running = json!({
        "state": "Running", "instances": 1, "oldest_since_ms": since_ms, "oldest_version": 1,
    });
    assert_eq!(statistics["states"][2], running);
    assert_eq!(cluster.get("/v1/machines/jobs/statistics").await.0, 404);
}

#[tokio::test]
async fn deletions_and_migrations_have_preconditions() {
    let cluster = Cluster::one().await;
    cluster.define("job", JOB).await;
    cluster.create("job", "1").await;
    let instance = "/v1/machines/job/instances/1";
    let etag = async || cluster.get(instance).await.1["etag"].as_str().unwrap().to_owned();
    let stale = etag().await;
    cluster.define("job", &JOB.replace("version = 1", "version = 2")).await;

    let migration = "/v1/machines/job/migration";
    for body in [r#"{"limit":0}"#, r#"{"cursor":"x"}"#] {
        cluster.fails(post(migration, body), 400, "invalid_argument").await;
    }
    for (body, code) in
        [(r#"{"version":1}"#, "conflict"), (r#"{"where":"ctx.missing"}"#, "payload_invalid")]
    {
        assert_eq!(cluster.post(migration, body).await.1["code"], code);
    }
    assert_eq!(cluster.post(migration, r#"{"version":2}"#).await.1["changed"], 1);

    for (etag, expected) in [("x".to_owned(), 400), (stale, 409), (etag().await, 200)] {
        let path = format!("{instance}?force=true&reason=test&etag={etag}");
        let (status, response) = cluster.check(delete(&path)).await;
        assert_eq!(status, expected, "{response}");
    }
}

#[tokio::test]
async fn a_transaction_names_the_rejected_step() {
    let cluster = Cluster::one().await;
    cluster.define("job", JOB).await;
    let step = |id: &str, event: Option<&str>| {
        let mut step = json!({ "machine": "job", "id": id });
        event.into_iter().for_each(|event| step["event"] = event.into());
        step
    };
    let steps =
        json!({ "steps": [step("1", None), step("1", Some("start")), step("1", Some("start"))] });
    let (status, response) = cluster.post("/v1/transactions", &steps.to_string()).await;
    assert_eq!(
        (status, &response["step"], &response["code"]),
        (409, &json!(2), &json!("no_transition")),
        "{response}"
    );
    assert_eq!(cluster.get("/v1/machines/job/count").await.1["total"], 0);
    let steps = json!({ "steps": [step("1", None), step("1", Some("start"))] });
    let (status, response) = cluster.post("/v1/transactions", &steps.to_string()).await;
    assert_eq!((status, response["steps"].as_array().map(Vec::len)), (200, Some(2)), "{response}");
}
