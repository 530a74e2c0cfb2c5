//! The storage settings, the quota, and the state after a restart.

use serde_json::{Value, json};

use crate::tests::support::{Cluster, INSTANCES, post, put, put_toml};

async fn set(cluster: &Cluster, change: Value) -> (u16, Value) {
    cluster.check(put("/v1/storage", &change.to_string())).await
}

#[tokio::test]
async fn at_the_quota_new_work_is_rejected_and_existing_work_goes_on() {
    let cluster = Cluster::one().await;
    let defaults = json!({ "quota_bytes": 100_u64 << 30, "feed_max_age_ms": 604_800_000, "feed_max_bytes": 4_u64 << 30 });
    assert_eq!(cluster.get("/v1/storage").await.1["settings"], defaults);
    for id in 0..40 {
        assert_eq!(cluster.post(INSTANCES, &format!(r#"{{"id":"{id}"}}"#)).await.0, 201);
    }
    let used = cluster.get("/v1/storage").await.1["used_bytes"].clone();
    let (status, usage) = set(&cluster, json!({ "quota_bytes": used })).await;
    assert_eq!((status, &usage["settings"]["quota_bytes"]), (200, &used));
    assert_eq!(usage["settings"]["feed_max_bytes"], defaults["feed_max_bytes"]);
    assert_eq!(cluster.get("/v1/cluster?timeout=30s").await.1["storage"], usage);

    let door = "format=1\nmachine='door'\nversion=1\ninitial='A'\n[states.A]\n";
    let new_work = [post(INSTANCES, r#"{"id":"new"}"#), put_toml("/v1/machines/door", door)];
    for request in new_work.clone() {
        cluster.fails(request, 409, "quota_exceeded").await;
    }
    assert_eq!(
        cluster.post(&format!("{INSTANCES}/0/proposals"), r#"{"event":"start"}"#).await.0,
        200
    );

    assert_eq!(set(&cluster, json!({ "quota_bytes": 0 })).await.0, 400);
    assert_eq!(
        set(&cluster, json!({ "quota_bytes": u64::MAX, "feed_max_age_ms": u64::MAX })).await.0,
        200
    );
    for request in new_work {
        assert_eq!(cluster.check(request).await.0, 201);
    }
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn a_long_history_survives_checkpoints_and_a_restart() {
    let mut cluster = Cluster::one_with(|config| config.limits.memory = Some(640 << 10)).await;
    assert_eq!(cluster.post(INSTANCES, r#"{"id":"a"}"#).await.0, 201);
    let cycle = ["start", "stop", "reset"]
        .map(|event| json!({ "machine": "lifecycle", "id": "a", "event": event }));
    let steps = json!({ "steps": cycle.iter().cycle().take(120).collect::<Vec<_>>() }).to_string();
    let mut revision = 1;
    while revision < 1_200 || cluster.node().status().snapshot_index.0 == 0 {
        assert_eq!(cluster.post("/v1/transactions", &steps).await.0, 200);
        revision += 120;
    }
    let before = cluster.get(&format!("{INSTANCES}/a/history?limit=1000")).await.1;
    assert_eq!((&before["records"][0]["revision"], &before["next"]), (&json!(1), &json!(1_001)));

    cluster.restart().await;
    assert_eq!(cluster.get(&format!("{INSTANCES}/a")).await.1["revision"], revision);
    assert_eq!(cluster.get(&format!("{INSTANCES}/a/history?limit=1000")).await.1, before);
}
