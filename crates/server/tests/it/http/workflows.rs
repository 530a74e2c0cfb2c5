//! Tests of the routes for `take`, transactions, migrations and deletions.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::feed::{batch, batch_responses};
use crate::support::{Cluster, DEADLINE, TestRequest, get, post, put_toml, send};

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

async fn three() -> Cluster {
    let cluster = Cluster::three().await;
    assert_eq!(cluster.check(put_toml("/v1/machines/job", JOB)).await.0, 201);
    cluster
}

async fn create(cluster: &Cluster, id: &str) {
    let (status, _) =
        cluster.post("/v1/machines/job/instances", &json!({ "id": id }).to_string()).await;
    assert_eq!(status, 201);
}

fn take(key: &str, query: &str) -> TestRequest {
    post(&format!("/v1/machines/job/take{query}"), r#"{"state":"Queued","event":"start"}"#)
        .header("Idempotency-Key", key)
}

/// A worker retries after a broken connection, perhaps on another node. It must get the same job,
/// or that job would be stuck until its timeout.
#[tokio::test]
async fn a_repeated_take_gets_the_same_job_on_each_node() {
    let cluster = three().await;
    create(&cluster, "1").await;
    create(&cluster, "2").await;
    let (_, first) = cluster.check(take("k", "?wait=1s")).await;
    assert_eq!((&first["outcome"], &first["instances"][0]["id"]), (&json!("taken"), &json!("1")));
    for (node, query) in [(0, "?wait=1s"), (1, "?wait=1s"), (2, ""), (0, "")] {
        assert_eq!(cluster.check_on(node, take("k", query)).await.1, first, "node {node} {query}");
    }
}

/// Several workers wait in `take` and compete for new jobs. If a worker then retries its call, it
/// must get the same job again.
#[tokio::test]
async fn workers_that_waited_find_their_jobs_again() {
    let cluster = three().await;
    let keys: Vec<String> = (0..8).map(|number| format!("worker-{number}")).collect();
    let waiting = keys.iter().enumerate().map(|(place, key)| {
        let address = cluster.servers[place % 3].api_address();
        tokio::spawn(send(address, take(key, "?wait=1m")))
    });
    let waiting: Vec<_> = waiting.collect();
    for number in 0..keys.len() {
        create(&cluster, &number.to_string()).await;
    }
    let mut taken = Vec::new();
    for worker in waiting {
        let response: Value = serde_json::from_slice(&worker.await.unwrap().body).unwrap();
        assert_eq!(response["outcome"], "taken", "{response}");
        taken.push(response);
    }
    let ids: BTreeSet<String> =
        taken.iter().map(|response| response["instances"][0]["id"].to_string()).collect();
    assert_eq!(ids.len(), keys.len(), "no job is given to two workers");
    for (place, (key, response)) in keys.iter().zip(&taken).enumerate() {
        assert_eq!(cluster.check_on(place % 3, take(key, "")).await.1, *response);
        assert_eq!(cluster.check_on((place + 1) % 3, take(key, "?wait=1s")).await.1, *response);
    }
}

/// A follower learns of a commit later than the leader, but a `take` on the follower must still see
/// all jobs that were created before.
#[tokio::test]
async fn a_take_sees_the_jobs_that_exist_when_it_begins() {
    let cluster = three().await;
    let status = cluster.get("/v1/cluster").await.1;
    let follower = usize::from(status["leader"] == 1);
    for number in 0..10 {
        create(&cluster, &number.to_string()).await;
        let unnamed =
            post("/v1/machines/job/take?wait=10ms", r#"{"state":"Queued","event":"start"}"#);
        let (_, response) = cluster.check_on(follower, unnamed).await;
        assert_eq!(response["instances"][0]["id"], number.to_string(), "{response}");
    }
    let (_, none) = cluster.check_on(follower, take("none", "?wait=10ms")).await;
    assert_eq!(none["outcome"], "none");
    let after = format!("?wait=10ms&after={}", none["after"]);
    let again = cluster.check(take("none", &after).header("Quorate-Age-Ms", "0")).await.1;
    assert_eq!(again, none, "a call that waits on writes nothing");
}

/// The candidates of a scan differ from call to call, but a retry must still be recognized.
#[tokio::test]
async fn a_take_that_has_scanned_is_not_repeated_after_a_leader_change() {
    let cluster = three().await;
    let lines: Vec<_> =
        (100..200).map(|id| json!({ "machine": "job", "id": id.to_string() })).collect();
    batch_responses(cluster.address(), batch(&lines)).await;
    let body = r#"{"state":"Queued","event":"start","where":"id >= '190'","max":3}"#;
    let take = post("/v1/machines/job/take", body).header("Idempotency-Key", "k");
    let first = cluster.check(take.clone()).await.1;
    let jobs = first["instances"].as_array().unwrap();
    assert!(jobs.iter().map(|job| job["id"].as_str().unwrap()).eq(["190", "191", "192"]));
    assert!(jobs.iter().all(|job| job["lease_ms"] == 3_600_000), "{first}");
    for node in 1..=3 {
        cluster.hand_over(node).await;
        assert_eq!(
            cluster.check_on(usize::try_from(node).unwrap() % 3, take.clone()).await.1,
            first
        );
    }
    assert_eq!(cluster.get("/v1/machines/job/count").await.1["states"]["Running"], 3);
}

#[tokio::test]
async fn batch_lines_are_fenced_and_malformed_tokens_are_errors() {
    let cluster = Cluster::one().await;
    cluster.check(put_toml("/v1/machines/job", JOB)).await;
    create(&cluster, "1").await;
    let job = cluster.check(take("k", "")).await.1["instances"][0].clone();
    let instance = cluster.get("/v1/machines/job/instances/1").await.1;
    assert_eq!((&instance["etag"], &instance["lease"]), (&job["etag"], &Value::Null));
    for (name, token) in [("lease", &job["etag"]), ("etag", &job["lease"]), ("lease", &json!(""))] {
        let body = json!({ "event": "finish", "expect": { name: token } }).to_string();
        let (status, error) = cluster.post("/v1/machines/job/instances/1/proposals", &body).await;
        assert_eq!(status, 400);
        assert!(error["detail"].as_str().unwrap().contains(&format!("invalid {name}")), "{error}");
    }
    let expect = json!({ "lease": job["lease"] });
    let line = json!({ "machine": "job", "id": "1", "event": "finish", "expect": expect });
    let responses = batch_responses(cluster.address(), batch(&[line.clone(), line])).await;
    assert_eq!(
        (&responses[0]["to"], &responses[1]["code"]),
        (&json!("Done"), &json!("lease_lost"))
    );
}

#[tokio::test]
async fn a_waiter_whose_client_has_gone_takes_nothing() {
    let cluster = Cluster::one().await;
    cluster.check(put_toml("/v1/machines/job", JOB)).await;
    let node = cluster.servers[0].node();
    node.wait(|status| status.feature_level >= Some(1)).await.unwrap();
    let before = node.read_stale(|_| ()).await.unwrap().applied.index.0;
    let body = r#"{"state":"Queued","event":"start"}"#;
    let request = format!(
        "POST /v1/machines/job/take?wait=1h HTTP/1.1\r\nHost: localhost\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut socket = TcpStream::connect(cluster.address()).await.unwrap();
    socket.write_all(request.as_bytes()).await.unwrap();
    // Its first attempt finds nothing.
    node.wait(|status| status.applied_index > before).await.unwrap();
    socket.shutdown().await.unwrap();
    // The server closes its side when it has dropped the request.
    let mut rest = Vec::new();
    let _ = tokio::time::timeout(DEADLINE, socket.read_to_end(&mut rest)).await.unwrap();
    create(&cluster, "1").await;
    assert_eq!(cluster.check(take("k", "")).await.1["instances"][0]["id"], "1");
}

#[tokio::test]
async fn instances_move_to_a_new_version_in_steps() {
    let cluster = Cluster::one().await;
    cluster.check(put_toml("/v1/machines/job", JOB)).await;
    for number in 0..5 {
        create(&cluster, &number.to_string()).await;
    }
    let next = JOB.replace("Queued", "Waiting").replace("version = 1", "version = 2");
    cluster.check(put_toml("/v1/machines/job", &next)).await;
    let plan = cluster.get("/v1/machines/job/migration").await.1;
    assert_eq!(plan["rows"][0]["error"], "version 2 has no state \"Queued\"", "{plan}");
    let with = next.replace("version = 2", "version = 3")
        + "[migrate]\nfrom = 1\nstates.Queued = \"Waiting\"\n";
    cluster.check(put_toml("/v1/machines/job", &with)).await;
    let plan = cluster.get("/v1/machines/job/migration").await.1;
    assert_eq!((&plan["version"], &plan["rows"][0]["to"]), (&json!(3), &json!("Waiting")));
    let (status, moved) = cluster.post("/v1/machines/job/migration", "").await;
    assert_eq!(
        (status, &moved["moved"], &moved["cursor"]),
        (200, &json!(5), &Value::Null),
        "{moved}"
    );
    let picture = send(cluster.address(), get("/v1/machines/job/diagram")).await;
    assert!(String::from_utf8_lossy(&picture.body).contains("▶ Waiting (5)"));
    let picture = send(cluster.address(), get("/v1/machines/job/diagram?format=dot")).await;
    assert!(String::from_utf8_lossy(&picture.body).contains("label=\"Waiting (5)"));
    let picture = send(cluster.address(), get("/v1/machines/job/diagram?format=svg")).await;
    assert!(
        picture.body.starts_with(b"<svg") && picture.headers["content-type"] == "image/svg+xml"
    );
}

#[tokio::test]
async fn instances_can_be_forced_and_deleted() {
    let cluster = Cluster::one().await;
    cluster.check(put_toml("/v1/machines/job", JOB)).await;
    create(&cluster, "1").await;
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
    let delete = |path: &str| post(path, "").method("DELETE");
    let (status, response) = cluster.check(delete("/v1/machines/job")).await;
    assert_eq!((status, &response["code"]), (409, &json!("conflict")), "{response}");
    for path in [instance, "/v1/machines/job"] {
        let (status, response) = cluster.check(delete(path)).await;
        assert_eq!((status, &response["outcome"]), (200, &json!("deleted")), "{response}");
    }
    assert_eq!(cluster.get("/v1/machines/job").await.0, 404);
    assert_eq!(cluster.check(delete("/v1/machines/lifecycle")).await.0, 400);
}

#[tokio::test]
async fn a_new_cluster_counts_its_first_writes() {
    let cluster = three().await;
    create(&cluster, "1").await;
    cluster.check(take("k", "")).await;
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
    cluster.check(put_toml("/v1/machines/job", JOB)).await;
    create(&cluster, "1").await;
    let instance = "/v1/machines/job/instances/1";
    let etag = async || cluster.get(instance).await.1["etag"].as_str().unwrap().to_owned();
    let stale = etag().await;
    cluster.check(put_toml("/v1/machines/job", &JOB.replace("version = 1", "version = 2"))).await;

    let (status, response) = cluster.post("/v1/machines/job/migration?version=1", "").await;
    assert_eq!((status, &response["code"]), (409, &json!("version_conflict")), "{response}");
    assert_eq!(cluster.post("/v1/machines/job/migration?version=2", "").await.1["moved"], 1);

    for (etag, expected) in [("x".to_owned(), 400), (stale, 409), (etag().await, 200)] {
        let path = format!("{instance}?force=true&reason=test&etag={etag}");
        let (status, response) = cluster.check(post(&path, "").method("DELETE")).await;
        assert_eq!(status, expected, "{response}");
    }
}

#[tokio::test]
async fn a_transaction_names_the_rejected_step() {
    let cluster = Cluster::one().await;
    cluster.check(put_toml("/v1/machines/job", JOB)).await;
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
