//! Paths of nested states, and event names with dots and spaces, in requests.

use serde_json::json;

use crate::tests::support::{Cluster, put_toml};

const JOB: &str = r#"
format = 1
machine = "job"
version = 1
initial = "Queued"
states.Queued.initial = "Just in"
states.Queued.states."Just in" = {}
states.Queued.on."worker.*" = "Running"
states.Running.initial = "Fetch"
states.Running.states.Fetch.on."file fetched" = "Encode"
states.Running.states.Encode.on.again = "Fetch"
"#;
const MACHINE: &str = "/v1/machines/job";

#[tokio::test]
async fn every_operation_accepts_a_parent_and_an_event_with_dots_and_spaces() {
    let cluster = Cluster::one().await;
    assert_eq!(cluster.check(put_toml(MACHINE, JOB)).await.0, 201);
    let read = async |path: &str| cluster.get(&format!("{MACHINE}/{path}")).await.1;
    let write = async |path: &str, body: serde_json::Value| {
        cluster.post(&format!("{MACHINE}/{path}"), &body.to_string()).await.1
    };

    write("instances", json!({ "id": "1" })).await;
    let started = write("instances/1/proposals", json!({ "event": "worker.is ready" })).await;
    assert_eq!(started["event"], "worker.is ready");
    assert_eq!(started["to"], "Running.Fetch");
    let expect = json!({ "state": "Running" });
    for event in ["file fetched", "again"] {
        let moved =
            write("instances/1/proposals", json!({ "event": event, "expect": expect })).await;
        assert_eq!(moved["outcome"], "committed", "{moved}");
    }
    let bulk = write("bulk", json!({ "state": "Running", "to": "Running.Encode" })).await;
    assert_eq!(bulk["changed"], 1, "{bulk}");

    let waited = read("instances/1/wait?wait=2m&state=Queued.Just%20in,Running").await;
    assert_eq!(
        (&waited["outcome"], &waited["state"]),
        (&json!("reached"), &json!("Running.Encode"))
    );
    assert_eq!(read("instances?state=Running").await["instances"][0]["id"], "1");
    assert_eq!(read("count").await["parents"], json!({ "Queued": 0, "Running": 1 }));

    // A wildcard labels its events, because callers can choose their names freely.
    let edge = r#"from="Queued.Just in",event="worker.*",to="Running.Fetch"} 1"#;
    cluster.metrics_with(edge).await;
}
