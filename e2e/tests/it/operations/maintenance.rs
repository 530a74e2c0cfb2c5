//! Rolling restarts, membership changes and replacing a slow leader. Requests may be delayed, but
//! must not fail.

use std::time::{Duration, Instant};

use quorate_e2e::fault::process::{DiskFault, DiskFaultInjector};
use quorate_e2e::{Cluster, ClusterOptions, TIMEOUT, http};

use crate::faults::single_node::{CLIENTS, SOME_WRITES, start_load, three_nodes, verify};
use crate::workload::random::env_number;

/// Small log files and early snapshots, so that the log is compacted soon.
const COMPACT_EARLY: &str = "[limits]\nmax_command_bytes = \"64KiB\"\nsegment_bytes = \"256KiB\"\nmin_snapshot_log_bytes = \"64KiB\"\n";

/// All nodes are restarted one at a time with SIGTERM, under load, as for an upgrade. `E2E_LONG=N`
/// repeats that N times. No request fails after the retries of the client, because a leader hands
/// over before it stops.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run under load"]
async fn a_rolling_restart_fails_no_request() {
    let mut cluster = three_nodes(quorate_e2e::Network::Loopback);
    let (load, _) = start_load(&cluster).await;
    let start = Instant::now();
    let rounds = env_number("E2E_LONG").unwrap_or(1);
    for _ in 0..rounds {
        for node in 0..cluster.size() {
            cluster.stop(node).unwrap();
            load.progress(SOME_WRITES).await;
            cluster.start_node(node).unwrap();
            cluster.wait_ready(node).unwrap();
            load.progress(SOME_WRITES).await;
        }
    }
    let (failed, slowest) = load.failures();
    println!(
        "{} restarts in {:?}: {failed} failed requests, the longest took {slowest:?}",
        3 * rounds,
        start.elapsed()
    );
    assert_eq!(failed, 0, "requests failed after all retries");
    verify(&cluster, load).await;
}

/// Tests that a leader with a slow disk is replaced under load. The leader's disk does 20 writes
/// per second, while the other disks do hundreds. Another node must become leader within ten
/// seconds, and the slow node must not become leader again.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace"]
async fn a_leader_with_a_slow_disk_is_replaced() {
    let cluster = three_nodes(quorate_e2e::Network::Loopback);
    let (load, leader) = start_load(&cluster).await;
    let before = load.progress(SOME_WRITES).await;
    // A leader transfers leadership only if its disk is slower than those of its peers. So scale
    // the injected delay with the normal fsync time of the test host.
    let own = (0..3).map(|node| sync_time(&cluster, node)).max().unwrap_or_default();
    let latency = before * u32::try_from(CLIENTS).unwrap() / u32::try_from(SOME_WRITES).unwrap();
    let delay = Duration::from_millis(50).max(4 * own).max(latency);
    let slow = DiskFault::SyncDelay(delay);
    let injector = DiskFaultInjector::attach(cluster.pid(leader).unwrap(), slow).unwrap();
    // The time limit for the change of leader grows on a host that is slow even without a fault.
    let bound = Duration::from_secs(10).max(200 * delay).max(5 * before);
    let syncs = || metric(&cluster, leader, "quorate_fsync_seconds_count");
    let start = Instant::now();
    let synced = syncs();
    let next = cluster.wait_leader((leader + 1) % 3, |next| next != leader).unwrap();
    let took = start.elapsed();
    let done = syncs() - synced;
    let least = delay * u32::try_from(done.saturating_sub(1)).unwrap();
    assert!(least <= start.elapsed(), "{done} syncs in {took:?}");
    println!(
        "node {} leads {took:?} after the disk of node {} became slow, and did {done} syncs",
        next + 1,
        leader + 1
    );
    assert!(took < bound, "it took {took:?}");
    load.progress(10 * SOME_WRITES).await;
    assert_ne!(
        cluster.leader_seen_by((leader + 1) % 3),
        Some(leader),
        "a node with a slow disk leads again"
    );
    drop(injector);
    verify(&cluster, load).await;
}

/// A fourth node joins a cluster that has compacted its log, receives a snapshot, and becomes a
/// voter. Then an old node is removed. `cluster status`, `/readyz` and that node's log output must
/// report the removal, and the removed node must not disturb the others.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run under load"]
async fn a_node_joins_by_snapshot_and_another_is_removed() {
    let options = ClusterOptions { settings: COMPACT_EARLY, ..ClusterOptions::default() };
    let mut cluster = Cluster::start_with(options).unwrap();
    let (load, leader) = start_load(&cluster).await;
    let mut proposals = 0;
    // Waits until all three nodes have compacted their logs, because any of them may lead when the
    // fourth node joins.
    while (0..3).any(|node| metric(&cluster, node, "quorate_log_base_index") == 0) {
        assert!(proposals < 50_000, "the logs were not compacted");
        load.progress(SOME_WRITES).await;
        proposals += SOME_WRITES;
    }
    let fourth = cluster.join((leader + 1) % 3).unwrap();
    // The new node may install more than one snapshot, if the leader compacts its log again in the
    // meantime.
    let installed = metric(&cluster, fourth, "quorate_snapshots_installed_total");
    assert!(installed >= 1, "compacted entries must arrive as a snapshot");
    wait_status(&cluster, fourth, "4 leader|4 follower").await;
    let output = cluster.log_text(fourth).unwrap();
    assert!(
        !output.contains("was removed"),
        "an earlier membership was mistaken for a removal:\n{output}"
    );
    load.progress(SOME_WRITES).await;
    let old = (leader + 2) % 3;
    cluster.remove(old).unwrap();
    cluster.wait_log(old, "this node was removed from the cluster: stop it").unwrap();
    let ready = http::get(cluster.api(old), "/readyz").unwrap();
    assert!(ready.contains("was removed from the cluster"), "{ready}");
    assert_rejects_requests(&cluster, old).await;
    let start = Instant::now();
    while metric(&cluster, old, "quorate_peer_connected{peer=\"4\"}") != 0 {
        assert!(start.elapsed() < TIMEOUT, "the removed node is still connected");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    load.progress(SOME_WRITES).await;
    cluster.stop(old).unwrap();
    verify(&cluster, load).await;
}

/// Checks that a removed node refuses a request at once and reports its removal, and that `cluster
/// status` then tries the next endpoint.
async fn assert_rejects_requests(cluster: &Cluster, removed: usize) {
    let start = Instant::now();
    let response = http::get(cluster.api(removed), "/v1/machines").unwrap();
    assert!(response.contains("removed from the cluster"), "{response}");
    assert!(start.elapsed() < Duration::from_secs(5), "the request took {:?}", start.elapsed());
    let endpoints =
        format!("{},{}", cluster.endpoint(removed), cluster.endpoint((removed + 1) % 3));
    let output = quorate_e2e::cli(&endpoints, &["cluster", "status"]).unwrap();
    let table = String::from_utf8_lossy(&output.stdout);
    let warnings = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && table.contains("leader"), "{table}{warnings}");
    let named = format!("{} was removed from the cluster", cluster.api(removed));
    assert!(warnings.contains(&named), "{warnings}");
}

/// The average duration of a sync of this node.
fn sync_time(cluster: &Cluster, node: usize) -> Duration {
    let value = |name| {
        metric_text(cluster, node, name).and_then(|value| value.parse::<f64>().ok()).unwrap_or(0.0)
    };
    Duration::from_secs_f64(
        value("quorate_fsync_seconds_sum") / value("quorate_fsync_seconds_count").max(1.0),
    )
}

/// The value of a metric of a node, as text.
fn metric_text(cluster: &Cluster, node: usize, name: &str) -> Option<String> {
    let metrics = http::get(cluster.api(node), "/metrics").unwrap();
    metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).map(str::to_owned)
}

/// The value of a metric of a node; 0 if it does not exist yet.
fn metric(cluster: &Cluster, node: usize, name: &str) -> u64 {
    metric_text(cluster, node, name).and_then(|value| value.parse().ok()).unwrap_or(0)
}

/// Waits until `cluster status` on `node` shows a voter that matches `wanted`: alternatives of the
/// form "ID ROLE", separated by `|`.
async fn wait_status(cluster: &Cluster, node: usize, wanted: &str) {
    let start = Instant::now();
    loop {
        let output = quorate_e2e::cli(&cluster.endpoint(node), &["cluster", "status"]).unwrap();
        let table = String::from_utf8_lossy(&output.stdout).into_owned();
        let rows: Vec<String> = table
            .lines()
            .map(|line| {
                line.trim_start_matches('n').split_whitespace().collect::<Vec<_>>().join(" ")
            })
            .collect();
        let shows = |row: &String| {
            wanted
                .split('|')
                .any(|wanted| row.starts_with(&format!("{wanted} ")) && !row.contains("(learner)"))
        };
        if rows.iter().any(shows) {
            return;
        }
        assert!(start.elapsed() < TIMEOUT, "`{wanted}` is not in\n{table}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
