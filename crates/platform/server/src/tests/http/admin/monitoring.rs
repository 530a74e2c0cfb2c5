//! Elections, recent metrics and findings stay true when nodes restart.

use serde_json::{Value, json};

use crate::tests::support::{Cluster, get};

const ELECTIONS: &str = "/v1/cluster/elections";

fn items(list: &Value) -> &[Value] {
    list.as_array().unwrap()
}

#[tokio::test]
async fn restarting_followers_changes_no_election() {
    let mut cluster = Cluster::new(3).start().await;
    for node in [1, 2, 3] {
        cluster.hand_over(node).await;
    }
    let before = cluster.get(ELECTIONS).await.1["elections"].take();
    let before = items(&before);
    let term = cluster.servers[2].node().status().term;
    assert!((1..=3).all(|node| before.iter().any(|it| it["leader"] == node)), "{before:?}");
    assert!(before.is_sorted_by(|a, b| a["term"].as_u64() > b["term"].as_u64()), "{before:?}");
    // In the end, no node that has won an election remembers doing so.
    for node in [1, 2, 3] {
        if node == 3 {
            cluster.hand_over(1).await;
        }
        cluster.stop_node(node).await;
        cluster.start_node(node).await;
        // The first successful response must be complete.
        let mut lists = vec![cluster.get_until(ELECTIONS, |status, _| status == 200).await];
        for server in 1..3 {
            lists.push(cluster.check_on(server, get(ELECTIONS)).await.1);
        }
        for list in lists {
            let added = items(&list["elections"]).strip_suffix(before);
            let added = added.unwrap_or_else(|| panic!("{list} after {before:?}"));
            // A busy host may cause real elections.
            let newest = cluster.servers.iter().map(|it| it.node().status().term).max().unwrap();
            let is_real =
                |it: &Value| (term.0 + 1..=newest.0).contains(&it["term"].as_u64().unwrap());
            assert!(added.iter().all(is_real), "{list} after {before:?}");
        }
        cluster.node().ready().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn a_node_that_catches_up_reports_no_traffic_and_a_stopped_one_is_a_finding() {
    let mut cluster = Cluster::new(3).start().await;
    let create = async |cluster: &Cluster, name: &str| {
        let step = |id: u32| json!({ "machine": "lifecycle", "id": format!("{name}-{id}") });
        let steps = json!({ "steps": (0..100).map(step).collect::<Vec<_>>() });
        assert_eq!(cluster.post("/v1/transactions", &steps.to_string()).await.0, 200);
    };
    create(&cluster, "replayed").await;
    cluster.stop_node(3).await;
    create(&cluster, "missed").await;
    let findings = cluster.get("/v1/cluster/findings").await.1;
    let finding = items(&findings["findings"]).iter().find(|it| it["node"] == 3).unwrap();
    assert_eq!([&finding["severity"], &finding["code"]], ["error", "unreachable"], "{findings}");
    cluster.start_node(3).await;

    let samples_until = async |after_ms: &Value, wanted: &dyn Fn(&Value) -> bool| {
        let path = format!("/v1/cluster/metrics?after_ms={after_ms}");
        let has_sample = |_, metrics: &Value| items(&metrics["samples"]).iter().any(wanted);
        let metrics = cluster.get_until(&path, has_sample).await;
        assert_eq!(metrics["node"], 3);
        items(&metrics["samples"]).to_vec()
    };
    let rate = |sample: &Value| sample["transitions_per_s"].as_f64();
    let idle = samples_until(&json!(0), &|sample| rate(sample).is_some()).await;
    assert_eq!(rate(&idle[0]), None);
    assert!(idle.iter().filter_map(rate).all(|rate| rate == 0.0), "{idle:?}");
    assert!(idle.iter().all(|sample| sample["commit_p50_us"].is_null()), "{idle:?}");

    // On a busy host an interval may have no rate, so repeat until one has.
    let mut last_ms = idle.last().unwrap()["time_ms"].clone();
    for round in 0.. {
        assert!(round < 50, "no interval shows the traffic");
        create(&cluster, &round.to_string()).await;
        let busy = samples_until(&last_ms, &|sample| sample["commit_p99_us"].is_u64()).await;
        assert!(busy[0]["time_ms"].as_u64() > last_ms.as_u64());
        last_ms = busy.last().unwrap()["time_ms"].clone();
        if let Some(rate) = busy.iter().filter_map(rate).find(|rate| *rate > 0.0) {
            assert!((25.0..=200.0).contains(&rate), "100 creations in one interval: {busy:?}");
            break;
        }
    }
    samples_until(&last_ms, &|sample| sample["commit_p99_us"].is_null()).await;
}
