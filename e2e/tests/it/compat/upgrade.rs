//! A cluster of the last release is upgraded to this build, one node at a time.

use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_e2e::{Cluster, ClusterOptions, quorate, wait_until};
use quorate_replica::apply::CHECKSUM_INTERVAL;
use serde_json::json;
use tokio::task::block_in_place;

use super::exchange::{Api, Request};
use super::workload::Workload;
use crate::workload::load::Load;

/// Early checkpoints and small segments, so that the log is compacted soon.
const SETTINGS: &str = "[limits]\nmax_command_bytes = \"16KiB\"\nsegment_bytes = \"96KiB\"\nmin_snapshot_log_bytes = \"16KiB\"\n";

/// The binary of the last release.
fn release() -> PathBuf {
    let built = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/compat/quorate");
    let path = std::env::var_os("E2E_RELEASE").map_or(built, PathBuf::from);
    assert!(path.exists(), "{} is missing; run `cargo xtask compat build`", path.display());
    path
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the last release: cargo xtask compat build"]
async fn a_rolling_upgrade_and_a_rollback_lose_nothing() {
    let (old, new) = (&release(), quorate().unwrap());
    let programs = (0..3).map(|node| (node, old.clone())).collect();
    let options = ClusterOptions { settings: SETTINGS, programs, ..ClusterOptions::default() };
    let mut cluster = Cluster::start_with(options).unwrap();
    let load = Load::start(&cluster, 1);
    let apis = [0, 1, 2].map(|node| Api::new(&cluster, node));
    let before = Workload::new(&apis[1], "before");
    let receipts = block_in_place(|| before.populate());
    let mut observed = block_in_place(|| before.observe(&receipts));

    // A new node follows, then leads, and is then rolled back onto the files that it wrote.
    replace(&mut cluster, &load, 0, new).await;
    lead(&cluster, &load, 1).await;
    lead(&cluster, &load, 0).await;
    let during = Workload::new(&apis[1], "during");
    observed.extend(block_in_place(|| during.observe(&during.populate())));
    replace(&mut cluster, &load, 0, old).await;
    block_in_place(|| apis[0].replay(&observed));

    // The other two nodes have the same version each time, so the snapshot must cross versions.
    replace_from_snapshot(&mut cluster, &load, 0, new).await;
    block_in_place(|| apis[0].replay(&observed));
    replace(&mut cluster, &load, 1, new).await;
    replace_from_snapshot(&mut cluster, &load, 2, old).await;
    block_in_place(|| apis[2].replay(&observed));
    check_cli(&cluster, new, 2);

    // Feature level 2 begins only when the last node is upgraded.
    let statistics =
        |node: usize| apis[node].send(Request::new("GET /v1/machines/before/statistics"));
    let pinned = || apis[0].send(Request::new("POST /v1/machines/lifecycle/migration?version=1"));
    assert_eq!(block_in_place(|| statistics(0)).response["edges"], json!([]));
    assert_eq!(block_in_place(pinned).response["code"], "not_supported");
    replace(&mut cluster, &load, 2, new).await;
    block_in_place(|| wait_until("the level has risen", || pinned().status == 200)).unwrap();
    check_cli(&cluster, old, 0);
    block_in_place(|| before.proceed(&receipts));
    let edges = block_in_place(|| [0, 1, 2].map(|node| statistics(node).response["edges"].take()));
    assert!(edges[0][0]["median_ms"].is_u64(), "{edges:?}");
    assert!(edges.iter().all(|of_node| *of_node == edges[0]), "{edges:?}");
    assert_no_divergence(&cluster, &load).await;
    load.stop().await.verify(&cluster).await;
}

async fn replace(cluster: &mut Cluster, load: &Load, node: usize, program: &Path) {
    stop(cluster, load, node).await;
    start(cluster, load, node, program).await;
}

/// Keeps the node down until the others have compacted the entries that it needs.
async fn replace_from_snapshot(cluster: &mut Cluster, load: &Load, node: usize, program: &Path) {
    stop(cluster, load, node).await;
    let others = [(node + 1) % 3, (node + 2) % 3];
    let metric = |name| others.map(|other| cluster.metric(other, name).unwrap());
    let missed = metric("quorate_last_index").into_iter().max().unwrap();
    while metric("quorate_log_base_index").iter().any(|base| *base <= missed) {
        // It is rejected, but fills the log faster than the load does.
        let padding = json!({ "event": "start", "data": { "text": "x".repeat(12_000) } });
        let request = Request::new("POST /v1/machines/lifecycle/instances/none/proposals");
        let request = request.body("application/json", padding.to_string());
        assert_eq!(block_in_place(|| Api::new(cluster, others[0]).send(request)).status, 404);
    }
    start(cluster, load, node, program).await;
    let has_snapshot =
        || cluster.metric(node, "quorate_snapshots_installed_total").is_ok_and(|count| count > 0);
    block_in_place(|| wait_until("the node has installed a snapshot", has_snapshot)).unwrap();
}

async fn stop(cluster: &mut Cluster, load: &Load, node: usize) {
    // A restart resets the counters.
    assert_no_divergence(cluster, load).await;
    block_in_place(|| cluster.stop(node)).unwrap();
}

async fn start(cluster: &mut Cluster, load: &Load, node: usize, program: &Path) {
    cluster.set_program(node, program);
    cluster.start_node(node).unwrap();
    block_in_place(|| cluster.wait_ready(node)).unwrap();
    load.progress(10).await;
}

async fn lead(cluster: &Cluster, load: &Load, node: usize) {
    let transfer = || {
        cluster.cli(&["cluster", "transfer", &(node + 1).to_string()]).unwrap();
        cluster.leader_seen_by(node) == Some(node)
    };
    block_in_place(|| wait_until("the node leads", transfer)).unwrap();
    load.progress(10).await;
}

/// Nodes compare a hash of all replies at regular indexes. A node that differs from a quorum stops.
async fn assert_no_divergence(cluster: &Cluster, load: &Load) {
    let applied = |node| {
        let index = cluster.metric(node, "quorate_applied_index");
        index.unwrap_or_else(|_| panic!("{}", cluster.log_text(node).unwrap()))
    };
    let compared = applied(0).next_multiple_of(CHECKSUM_INTERVAL);
    while cluster.members().into_iter().any(|node| applied(node) < compared) {
        load.progress(5).await;
    }
    load.progress(5).await;
    for node in cluster.members() {
        let count = cluster.metric(node, "quorate_divergences_total").ok();
        assert_eq!(count, Some(0), "{}", cluster.log_text(node).unwrap());
    }
}

/// Runs the CLI of one version against a node of the other.
fn check_cli(cluster: &Cluster, program: &Path, node: usize) {
    let directory = tempfile::tempdir().unwrap();
    let script = "init queue NAME
        apply NAME.toml
        create NAME/1 --context {\"tenant\":\"acme\"}
        take NAME start --state Queued
        propose NAME/1 finish --explain
        wait NAME/1
        get NAME/1
        history NAME/1
        list before
        count before
        migrate NAME
        machine list
        export before
        delete NAME/1
        cluster status
        webhook list
        storage show
        backup create --file cluster.backup";
    for line in script.replace("NAME", &format!("jobs{node}")).lines() {
        let mut command = Command::new(program);
        command.args(line.split_whitespace()).current_dir(directory.path());
        command.env("QUORATE_ENDPOINTS", cluster.endpoint(node)).env("QUORATE_TIMEOUT", "3m");
        let mut last = None;
        // Exit code 6: the cluster was unavailable, and nothing was applied.
        let run = || last.insert(command.output().unwrap()).status.code() != Some(6);
        block_in_place(|| wait_until("the cluster is available", run)).unwrap();
        let output = last.unwrap();
        assert!(output.status.success(), "{command:?}: {output:?}");
    }
}
