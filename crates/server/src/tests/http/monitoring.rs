//! Elections, recent metrics and findings stay true when nodes restart.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use crate::{Listeners, MemberSettings, Server, ServerConfig};
use serde_json::{Value, json};

use crate::tests::support::{Cluster, DEADLINE, get, settings};

const ELECTIONS: &str = "/v1/cluster/elections";

/// A stopped node, which keeps its port.
struct Stopped(ServerConfig, Listeners);

/// Stops a node, after which `cluster.servers` has the other two.
async fn stop(cluster: &mut Cluster, id: u64) -> Stopped {
    let mut config = settings(&cluster.directory.path().join(id.to_string()));
    config.node.id = id;
    for server in &cluster.servers {
        let id = server.node().id().get();
        let peer = server.peer_address().to_string();
        config.cluster.members.push(MemberSettings { id, peer, api: None });
    }
    let place = cluster.servers.iter().position(|server| server.node().id().get() == id);
    let server = cluster.servers.remove(place.unwrap());
    let address = server.peer_address();
    server.shutdown().await;
    Stopped(config, Listeners { api: None, peer: Some(TcpListener::bind(address).unwrap()) })
}

/// The node becomes the first of `cluster.servers`.
async fn restart(cluster: &mut Cluster, Stopped(config, listeners): Stopped) {
    cluster.servers.insert(0, Server::start_on(config, listeners).await.unwrap());
}

fn items(list: &Value) -> &[Value] {
    list.as_array().unwrap()
}

#[tokio::test]
async fn restarting_followers_changes_no_election() {
    let mut cluster = Cluster::three().await;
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
        let stopped = stop(&mut cluster, node).await;
        restart(&mut cluster, stopped).await;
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
            let is_real = |it: &Value| (term + 1..=newest).contains(&it["term"].as_u64().unwrap());
            assert!(added.iter().all(is_real), "{list} after {before:?}");
        }
        cluster.servers[0].node().ready().await.unwrap();
    }
}

#[tokio::test]
async fn a_node_that_catches_up_reports_no_traffic_and_a_stopped_one_is_a_finding() {
    let mut cluster = Cluster::three().await;
    let create = async |cluster: &Cluster, name: &str| {
        let step = |id: u32| json!({ "machine": "lifecycle", "id": format!("{name}-{id}") });
        let steps = json!({ "steps": (0..100).map(step).collect::<Vec<_>>() });
        assert_eq!(cluster.post("/v1/transactions", &steps.to_string()).await.0, 200);
    };
    create(&cluster, "replayed").await;
    let stopped = stop(&mut cluster, 3).await;
    create(&cluster, "missed").await;
    let findings = cluster.get("/v1/cluster/findings").await.1;
    let finding = items(&findings["findings"]).iter().find(|it| it["node"] == 3).unwrap();
    assert_eq!([&finding["severity"], &finding["code"]], ["error", "unreachable"], "{findings}");
    restart(&mut cluster, stopped).await;

    let samples_until = async |after_ms: &Value, wanted: &dyn Fn(&Value) -> bool| {
        let path = format!("/v1/cluster/metrics?after_ms={after_ms}");
        let begin = Instant::now();
        loop {
            let metrics = cluster.get(&path).await.1;
            assert_eq!(metrics["node"], 3);
            if items(&metrics["samples"]).iter().any(wanted) {
                return items(&metrics["samples"]).to_vec();
            }
            assert!(begin.elapsed() < DEADLINE, "{metrics}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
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
