//! Tests of the health probes `/livez` and `/readyz`.

use std::time::Duration;

use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::{Value, json};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::tests::support::{Cluster, DEADLINE};

#[tokio::test]
async fn a_node_that_serves_is_live_and_ready() {
    let cluster = Cluster::one().await;
    let well = |status, response: &Value| (status, response) == (200, &json!({ "ok": true }));
    cluster.get_until("/livez", well).await;
    cluster.get_until("/readyz", well).await;
    let health = cluster.get_until("/readyz?verbose", |status, _| status == 200).await;
    let names: Vec<_> =
        health["checks"].as_array().unwrap().iter().map(|check| &check["name"]).collect();
    let expected = ["loop", "member", "leader", "applied", "disk", "damage", "shutdown"];
    assert_eq!(names, expected, "{health}");
    let health =
        cluster.get_until("/readyz?verbose&exclude=disk,applied", |status, _| status == 200).await;
    assert_eq!(health["checks"].as_array().unwrap().len(), 5);
    let (status, problem) = cluster.get("/readyz?exclude=nothing").await;
    assert_eq!((status, problem["code"].as_str()), (400, Some("invalid_argument")));
}

#[tokio::test]
async fn a_node_without_a_quorum_is_live_and_not_ready() {
    let mut cluster = Cluster::three().await;
    for server in cluster.servers.drain(1..) {
        server.shutdown().await;
    }
    cluster.get_until("/livez", |status, _| status == 200).await;
    let (status, problem) = cluster.get("/readyz").await;
    assert_eq!((status, problem["code"].as_str()), (503, Some("not_ready")), "{problem}");
    let failed: Vec<_> =
        problem["checks"].as_array().unwrap().iter().map(|check| &check["name"]).collect();
    assert!(failed.contains(&&json!("applied")), "{problem}");
    cluster.get_until("/readyz?exclude=applied,leader", |status, _| status == 200).await;
}

#[tokio::test]
async fn a_draining_node_fails_both_readiness_checks_and_still_serves() {
    let cluster = Cluster::one_with(|config| config.timeouts.drain = Duration::ZERO).await;
    let client = Client::builder(TokioExecutor::new()).http2_only(true).build_http();
    let origin = format!("http://{}", cluster.address()).parse().unwrap();
    let mut health = HealthClient::with_origin(client, origin);
    let mut updates = health.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    let mut wait_for = async |wanted| {
        while updates.message().await.unwrap().expect("the watch is open").status() != wanted {}
    };
    tokio::time::timeout(DEADLINE, wait_for(ServingStatus::Serving)).await.unwrap();

    cluster.servers[0].drain().await;
    tokio::time::timeout(DEADLINE, wait_for(ServingStatus::NotServing)).await.unwrap();
    assert_eq!(cluster.get("/readyz").await.0, 503);
    cluster.get_until("/readyz?exclude=shutdown", |status, _| status == 200).await;
    cluster.get_until("/livez", |status, _| status == 200).await;
    assert_eq!(cluster.post("/v1/machines/lifecycle/instances", "{}").await.0, 201);
}
