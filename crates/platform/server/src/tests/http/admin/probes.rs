//! Tests of the health probes `/livez` and `/readyz`.

use std::time::Duration;

use serde_json::{Value, json};

use crate::tests::support::{Cluster, get};

#[tokio::test]
async fn a_node_that_serves_is_live_and_ready() {
    let cluster = Cluster::one().await;
    let well = |status, response: &Value| (status, response) == (200, &json!({ "ok": true }));
    cluster.get_until("/livez", well).await;
    cluster.get_until("/readyz", well).await;
    let health = cluster.get_until("/readyz?verbose", |status, _| status == 200).await;
    let names: Vec<_> =
        health["checks"].as_array().unwrap().iter().map(|check| &check["name"]).collect();
    let expected =
        ["loop", "member", "leader", "applied", "disk", "progress", "damage", "shutdown"];
    assert_eq!(names, expected, "{health}");
    let health =
        cluster.get_until("/readyz?verbose&exclude=disk,applied", |status, _| status == 200).await;
    assert_eq!(health["checks"].as_array().unwrap().len(), 6);
    cluster.fails(get("/readyz?exclude=nothing"), 400, "invalid_argument").await;
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn a_node_without_a_quorum_is_live_and_not_ready() {
    let mut cluster = Cluster::new(2).start().await;
    cluster.get_until("/readyz", |status, _| status == 200).await;
    cluster.stop_node(2).await;
    cluster.get_until("/readyz?exclude=leader", |status, _| status == 503).await;
    cluster.get_until("/livez", |status, _| status == 200).await;
    let problem = cluster.fails(get("/readyz"), 503, "not_ready").await;
    let failed: Vec<_> =
        problem["checks"].as_array().unwrap().iter().map(|check| &check["name"]).collect();
    assert!(failed.contains(&&json!("applied")), "{problem}");
    cluster.get_until("/readyz?exclude=applied,leader", |status, _| status == 200).await;
}

#[tokio::test]
async fn a_draining_node_is_not_ready_and_still_serves() {
    let cluster = Cluster::one_with(|config| config.timeouts.drain = Duration::ZERO).await;
    cluster.get_until("/readyz", |status, _| status == 200).await;

    cluster.servers[0].drain().await;
    assert_eq!(cluster.get("/readyz").await.0, 503);
    cluster.get_until("/readyz?exclude=shutdown", |status, _| status == 200).await;
    cluster.get_until("/livez", |status, _| status == 200).await;
    assert_eq!(cluster.post("/v1/machines/lifecycle/instances", "{}").await.0, 201);
}
