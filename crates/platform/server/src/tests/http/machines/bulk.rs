//! Bulk jobs, and proposals that create their instance.

use serde_json::json;

use crate::tests::support::{Cluster, batch, post};

const BULK: &str = "/v1/machines/lifecycle/bulk";

#[tokio::test]
async fn a_repeated_request_starts_no_second_job() {
    let cluster = Cluster::one().await;
    let step = |id: u32| json!({ "machine": "lifecycle", "id": id.to_string() });
    let steps = json!({ "steps": (0..5).map(step).collect::<Vec<_>>() });
    assert_eq!(cluster.post("/v1/transactions", &steps.to_string()).await.0, 200);
    let request = post(BULK, r#"{"state":"Init","event":"start"}"#).header("Idempotency-Key", "k");
    let (status, job) = cluster.check(request.clone()).await;
    assert_eq!((status, &job["status"], &job["changed"]), (200, &json!("completed"), &json!(5)));
    assert_eq!(cluster.check(request).await.1, job);
    let jobs = cluster.get("/v1/bulk-jobs?machine=lifecycle").await.1["jobs"].take();
    assert_eq!(jobs, json!([cluster.get("/v1/bulk-jobs/1").await.1]));
    assert_eq!(cluster.post("/v1/bulk-jobs/1/cancel", "").await.1, jobs[0]);
    assert_eq!(cluster.get("/v1/bulk-jobs/2").await.1["code"], "job_not_found");
}

#[tokio::test]
async fn a_request_needs_one_filter_and_one_action() {
    let cluster = Cluster::one().await;
    cluster.post("/v1/machines/lifecycle/instances", r#"{"id":"1"}"#).await;
    for body in [
        r#"{"event":"start"}"#,
        r#"{"event":"start","all":true,"state":"Init"}"#,
        r#"{"all":true}"#,
        r#"{"all":true,"event":"start","delete":true}"#,
        r#"{"all":true,"event":"start","force":"x"}"#,
        r#"{"all":true,"delete":true,"force":" "}"#,
        r#"{"all":true,"event":"start","dry_run":true,"cursor":"x"}"#,
        r#"{"all":true,"event":"start","cursor":"x"}"#,
        r#"{"older_than":"soon","event":"start"}"#,
    ] {
        assert_eq!(cluster.post(BULK, body).await.0, 400, "{body}");
    }
    let (_, young) = cluster.post(BULK, r#"{"older_than":"1d","event":"start"}"#).await;
    assert_eq!(young["changed"], 0, "{young}");
    assert_eq!(cluster.get("/v1/machines/lifecycle/instances/1").await.1["revision"], 1);
}

#[tokio::test]
async fn proposals_and_batch_lines_create_missing_instances() {
    let cluster = Cluster::one().await;
    let path = "/v1/machines/lifecycle/instances/1/proposals";
    assert_eq!(cluster.post(path, r#"{"event":"start","context":{}}"#).await.0, 400);
    assert_eq!(cluster.post(path, r#"{"event":"stop","create":true}"#).await.0, 409);
    let (_, response) = cluster.post(path, r#"{"event":"start","create":true}"#).await;
    assert_eq!((&response["created"], &response["to"]), (&json!(true), &json!("Running")));

    let line =
        |id, event| json!({ "machine": "lifecycle", "id": id, "event": event, "create": true });
    let responses = cluster.run_batch(0, batch(&[line("1", "stop"), line("2", "start")])).await;
    let committed = responses.iter().filter(|line| line["outcome"] == "committed");
    let created: Vec<_> = committed.map(|line| line["created"] == true).collect();
    assert_eq!(created, [false, true], "{responses:?}");
}

#[tokio::test]
async fn a_prefix_selects_the_same_instances_in_lists_and_jobs() {
    let cluster = Cluster::one().await;
    let step = |id| json!({ "machine": "lifecycle", "id": id });
    let steps = json!({ "steps": (["a", r#"a"\'é"#, r#"a"\'é2"#, "b"].map(step)) });
    assert_eq!(cluster.post("/v1/transactions", &steps.to_string()).await.0, 200);
    for list in ["instances", "histories"] {
        let path = format!("/v1/machines/lifecycle/{list}?prefix=a%22%5C%27%C3%A9");
        assert_eq!(cluster.get(&path).await.1[list].as_array().unwrap().len(), 2);
        assert_eq!(cluster.get(&format!("{path}{}", "x".repeat(256))).await.0, 400);
    }
    for (prefix, condition, status, changed) in [
        (r#"a"\'é"#, None, 200, Some(2)),
        ("a", Some("id == 'b' || id == 'a' // a comment"), 200, Some(1)),
        ("a", Some("id == 'a' ? false : true"), 200, Some(2)),
        ("a", Some("true) || (true"), 409, None),
        ("", None, 400, None),
    ] {
        let body =
            json!({ "prefix": prefix, "where": condition, "event": "start", "dry_run": true });
        let (actual, job) = cluster.post(BULK, &body.to_string()).await;
        assert_eq!((actual, job["changed"].as_u64()), (status, changed), "{body}: {job}");
    }
}
