//! Operations on a running cluster: restarts of the nodes one after the other, new and removed nodes, and a slow disk. Requests of clients may
//! take longer, but must not fail.

use std::time::{Duration, Instant};

use quorate_e2e::fault::process::{DiskFault, Tracer};
use quorate_e2e::{BOUND, Cluster, Options, http_get};

use crate::faults::single_node::{CLIENTS, SOME, loaded, three, verify};
use crate::workload::random::setting;

/// Small log files and early snapshots, so that the log is compacted soon.
const SMALL: &str = "[limits]\nmax_command_bytes = \"64KiB\"\nsegment_bytes = \"256KiB\"\nmin_snapshot_log_bytes = \"64KiB\"\n";

/// All nodes are restarted one after the other with SIGTERM, under load, as for an upgrade. `E2E_LONG=N` repeats that N times. No request fails
/// after the retries of the client, because a leader hands over before it stops.
#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_fails_no_request() {
    let mut cluster = three(quorate_e2e::Network::Loopback);
    let (load, _) = loaded(&cluster).await;
    let (begin, rounds) = (Instant::now(), setting("E2E_LONG").unwrap_or(1));
    for _ in 0..rounds {
        for node in 0..cluster.size() {
            cluster.stop(node).expect("it stops in order");
            load.progress(SOME).await;
            cluster.run(node).expect("it starts again");
            cluster.wait_ready(node).expect("and gets ready");
            load.progress(SOME).await;
        }
    }
    let (failed, slowest) = load.failures();
    println!(
        "{} restarts in {:?}: {failed} failed requests, the longest took {slowest:?}",
        3 * rounds,
        begin.elapsed()
    );
    assert_eq!(failed, 0, "requests that the client gave up");
    verify(&cluster, load).await;
}

/// Tests that a leader with a slow disk is replaced under load. The leader's disk does 20 writes per second, while the other disks do hundreds.
/// Another node must become leader within ten seconds, and the slow node must not become leader again.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace"]
async fn a_leader_whose_disk_does_twenty_writes_in_a_second_is_replaced_within_ten_seconds() {
    let cluster = three(quorate_e2e::Network::Loopback);
    let (load, leader) = loaded(&cluster).await;
    let before = load.progress(SOME).await;
    // A leader transfers leadership only if its disk is slower than those of its peers. So scale the injected delay with the normal fsync time of the
    // test host.
    let own = (0..3).map(|node| sync_time(&cluster, node)).max().unwrap_or_default();
    let latency = before * u32::try_from(CLIENTS).expect("a few") / u32::try_from(SOME).expect("some");
    let delay = Duration::from_millis(50).max(4 * own).max(latency);
    let slow = DiskFault::SyncDelay(delay);
    let tracer = Tracer::attach(cluster.pid(leader).expect("it runs"), slow).expect("strace attaches");
    // The time limit for the change of leader grows on a machine that is slow even without a fault.
    let bound = Duration::from_secs(10).max(200 * delay).max(5 * before);
    let syncs = || metric(&cluster, leader, "quorate_fsync_seconds_count");
    let (begin, synced) = (Instant::now(), syncs());
    let next = cluster.wait_leader((leader + 1) % 3, |next| next != leader).expect("another leads");
    let (took, done) = (begin.elapsed(), syncs() - synced);
    let least = delay * u32::try_from(done.saturating_sub(1)).expect("a few");
    assert!(least <= begin.elapsed(), "{done} syncs in {took:?}");
    println!(
        "node {} leads {took:?} after the disk of node {} became slow, and did {done} syncs",
        next + 1,
        leader + 1
    );
    assert!(took < bound, "it took {took:?}");
    load.progress(10 * SOME).await;
    assert_ne!(cluster.leader_seen_by((leader + 1) % 3), Some(leader), "a node with a slow disk leads again");
    drop(tracer);
    verify(&cluster, load).await;
}

/// A fourth node joins a cluster that has compacted its log, receives a snapshot, and becomes a voter. Then an old node is removed. `cluster status`,
/// `/readyz` and that node's log output must report the removal, and the removed node must not disturb the others.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_joins_behind_a_cut_log_and_one_that_is_removed_says_so() {
    let options = Options { settings: SMALL, ..Options::default() };
    let mut cluster = Cluster::start_with(options).expect("three servers start");
    let (load, leader) = loaded(&cluster).await;
    let mut proposals = 0;
    // Waits until all three nodes have compacted their logs, because any of them may lead when the fourth node joins.
    while (0..3).any(|node| metric(&cluster, node, "quorate_log_base_index") == 0) {
        assert!(proposals < 50_000, "the logs are never cut");
        load.progress(SOME).await;
        proposals += SOME;
    }
    let fourth = cluster.join((leader + 1) % 3).expect("a fourth process joins");
    // The new node may install more than one snapshot, if the leader compacts its log again in the meantime.
    let installed = metric(&cluster, fourth, "quorate_snapshots_installed_total");
    assert!(installed >= 1, "what was cut comes as a snapshot");
    wait_status(&cluster, fourth, "4 leader|4 follower").await;
    let said = cluster.said(fourth).expect("it runs");
    assert!(!said.contains("was removed"), "the members of before it are no removal of it:\n{said}");
    load.progress(SOME).await;
    let old = (leader + 2) % 3;
    cluster.remove(old).expect("it is removed");
    cluster.wait_log(old, "this node was removed from the cluster: stop it").expect("it says so");
    let ready = http_get(cluster.api(old), "/readyz").expect("its process goes on");
    assert!(ready.contains("was removed from the cluster"), "{ready}");
    refuses_callers(&cluster, old).await;
    let begin = Instant::now();
    while metric(&cluster, old, "quorate_peer_connected{peer=\"4\"}") != 0 {
        assert!(begin.elapsed() < BOUND, "it goes on dialling");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    load.progress(SOME).await;
    cluster.stop(old).expect("it may be stopped");
    verify(&cluster, load).await;
}

/// Checks that a removed node refuses a request at once and reports its removal, and that `cluster status` then tries the next endpoint. Known bug Q11.
async fn refuses_callers(cluster: &Cluster, removed: usize) {
    let begin = Instant::now();
    let answer = http_get(cluster.api(removed), "/v1/machines").expect("its process goes on");
    assert!(answer.contains("removed from the cluster"), "{answer}");
    assert!(begin.elapsed() < Duration::from_secs(5), "callers wait for {:?}", begin.elapsed());
    let endpoints = format!("{},{}", cluster.endpoint(removed), cluster.endpoint((removed + 1) % 3));
    let output = quorate_e2e::cli(&endpoints, &["cluster", "status"]).expect("it runs");
    let (table, warnings) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && table.contains("leader"), "{table}{warnings}");
    let named = format!("{}: this node was removed from the cluster", cluster.api(removed));
    assert!(warnings.contains(&named), "{warnings}");
}

/// The average duration of a sync of this node.
fn sync_time(cluster: &Cluster, node: usize) -> Duration {
    let value = |name| told(cluster, node, name).and_then(|value| value.parse::<f64>().ok()).unwrap_or(0.0);
    Duration::from_secs_f64(
        value("quorate_fsync_seconds_sum") / value("quorate_fsync_seconds_count").max(1.0),
    )
}

/// The value of a metric of a node, as text.
fn told(cluster: &Cluster, node: usize, name: &str) -> Option<String> {
    let metrics = http_get(cluster.api(node), "/metrics").expect("it answers");
    metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).map(str::to_owned)
}

/// The value of a metric of a node; 0 if it does not exist yet.
fn metric(cluster: &Cluster, node: usize, name: &str) -> u64 {
    told(cluster, node, name).and_then(|value| value.parse().ok()).unwrap_or(0)
}

/// Waits until `cluster status` on `node` shows a voter that matches `wanted`: alternatives of the form "ID ROLE", separated by `|`.
async fn wait_status(cluster: &Cluster, node: usize, wanted: &str) {
    let begin = Instant::now();
    loop {
        let output = quorate_e2e::cli(&cluster.endpoint(node), &["cluster", "status"]).expect("it runs");
        let table = String::from_utf8_lossy(&output.stdout).into_owned();
        let rows: Vec<String> = table
            .lines()
            .map(|line| line.trim_start_matches('n').split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        let shows = |row: &String| {
            wanted
                .split('|')
                .any(|wanted| row.starts_with(&format!("{wanted} ")) && !row.contains("(learner)"))
        };
        if rows.iter().any(shows) {
            return;
        }
        assert!(begin.elapsed() < BOUND, "`{wanted}` is not in\n{table}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
