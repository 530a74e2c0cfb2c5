//! Tests of full disks and power failures. Each test puts the data of nodes on a small, separate
//! file system.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate_client::{ClientError, RetryPolicy};
use quorate_e2e::fault::disk::TestDisk;
use quorate_e2e::fault::process::pause;
use quorate_e2e::{Cluster, ClusterOptions, TIMEOUT, http};

use crate::faults::single_node::{SOME_WRITES, start_load, verify};
use crate::workload::load::connect_with;

/// Small log files, so that a node creates new ones often. Without a watermark, the load goes on until
/// a disk is really full.
const SETTINGS: &str = r#"
[storage]
reserved_space = "0"
[limits]
max_command_bytes = "64KiB"
segment_bytes = "256KiB"
"#;
/// A node with a full disk must refuse a write within this time. The value is below the timeouts of
/// the client (3 s) and the node (10 s), so a timeout cannot be mistaken for a refusal.
const REJECTION_LIMIT: Duration = Duration::from_millis(2_500);
/// The number of power failures. Each one happens at another moment.
const OUTAGES: usize = 3;

/// Starts a cluster in which `nodes` have their data directories on `disk`.
fn cluster_on(disk: &TestDisk, nodes: std::ops::Range<usize>) -> Cluster {
    let directory = |node| (node, disk.path().join(format!("n{}", node + 1)));
    let data_dirs: BTreeMap<_, _> = nodes.map(directory).collect();
    let options = ClusterOptions { settings: SETTINGS, data_dirs, ..ClusterOptions::default() };
    Cluster::start_with(options).unwrap()
}

/// Fills the disk until more than half of `nodes` keep reporting a full disk, and returns the nodes
/// that do. Filling once is not enough, because nodes free space. The remaining nodes may never
/// report a full disk: without commits, they do not use up their preallocated log files.
fn keep_full(cluster: &Cluster, disk: &TestDisk, nodes: std::ops::Range<usize>) -> Vec<usize> {
    let start = Instant::now();
    let is_full = |node: &usize| {
        http::get(cluster.api(*node), "/readyz").is_ok_and(|response| response.contains("is full"))
    };
    let mut full = Vec::new();
    let mut in_a_row = 0;
    while in_a_row < 5 {
        disk.fill().unwrap();
        let before = std::mem::replace(&mut full, nodes.clone().filter(is_full).collect());
        in_a_row = if full.len() > nodes.len() / 2 && full == before { in_a_row + 1 } else { 0 };
        assert!(start.elapsed() < TIMEOUT, "too few nodes report a full disk: only {full:?}");
    }
    full
}

/// Checks that `node`, whose disk is full, refuses a write at once. The error must name the full
/// disk and say that the write was not accepted.
async fn assert_rejects_writes(cluster: &Cluster, node: usize) {
    let client = connect_with(&cluster.endpoint(node), RetryPolicy::never());
    let start = Instant::now();
    let refused = client.create("lifecycle", ()).await;
    let took = start.elapsed();
    let Err(error @ ClientError::NotAccepted { .. }) = refused else {
        panic!("node {} must refuse: {refused:?}", node + 1)
    };
    let output = error.to_string();
    assert!(output.contains("this node's disk is full: the proposal was not accepted"), "{output}");
    assert!(took < REJECTION_LIMIT, "the rejection took {took:?}");
}

/// Fills the disk of one node. Checks that this node refuses writes, while another node leads and
/// writes continue. Then frees space, and checks that the node recovers without a restart.
async fn check_full_disk(disk: TestDisk) {
    let mut cluster = cluster_on(&disk, 0..1);
    let (load, _) = start_load(&cluster).await;
    let pid = cluster.pid(0).unwrap();
    keep_full(&cluster, &disk, 0..1);
    assert_rejects_writes(&cluster, 0).await;
    cluster.wait_leader(1, |leader| leader != 0).unwrap();
    load.progress(SOME_WRITES).await;
    let metrics = http::get(cluster.api(0), "/metrics").unwrap();
    assert!(metrics.contains("\nquorate_disk_full 1\n"), "{metrics}");
    let status = cluster.cli(&["cluster", "status"]).unwrap();
    assert!(String::from_utf8_lossy(&status.stdout).contains("(disk full)"), "{status:?}");
    disk.free().unwrap();
    let freed = Instant::now();
    cluster.wait_ready(0).unwrap();
    println!("ready {:?} after there was space", freed.elapsed());
    cluster.wait_log(0, "disk space is available").unwrap();
    assert_eq!(cluster.pid(0).unwrap(), pid, "it is the same process");
    verify(&cluster, load).await;
    drop(cluster);
    drop(disk);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root to mount a tmpfs"]
async fn a_node_pauses_while_its_tmpfs_is_full() {
    check_full_disk(TestDisk::in_memory(4 << 20).unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, a loop device and mkfs.ext4"]
async fn a_node_pauses_while_its_ext4_is_full() {
    check_full_disk(TestDisk::on_device(16 << 20).unwrap()).await;
}

/// With all disks full, the nodes reject writes but lose none. They resume without a restart.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, a loop device and mkfs.ext4"]
async fn the_cluster_pauses_while_all_disks_are_full() {
    let disk = TestDisk::on_device(16 << 20).unwrap();
    let mut cluster = cluster_on(&disk, 0..3);
    let (load, _) = start_load(&cluster).await;
    let pids: Vec<u32> = (0..3).map(|node| cluster.pid(node).unwrap()).collect();
    for node in keep_full(&cluster, &disk, 0..3) {
        assert_rejects_writes(&cluster, node).await;
    }
    disk.free().unwrap();
    let freed = Instant::now();
    for node in 0..3 {
        cluster.wait_ready(node).unwrap();
    }
    println!("all are ready {:?} after there was space", freed.elapsed());
    for (node, pid) in pids.into_iter().enumerate() {
        assert_eq!(cluster.pid(node).unwrap(), pid, "node {} is the same process", node + 1);
    }
    verify(&cluster, load).await;
    drop(cluster);
    drop(disk);
}

/// A power failure loses unsynced data, which `kill -9` does not. The processes are paused first,
/// so that no fsync is in progress.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, a loop device, mkfs.ext4 and python3"]
async fn acknowledged_writes_survive_a_power_failure_of_all_nodes() {
    let disk = TestDisk::on_device(256 << 20).unwrap();
    let mut cluster = cluster_on(&disk, 0..3);
    let (load, _) = start_load(&cluster).await;
    for _ in 0..OUTAGES {
        for node in 0..cluster.size() {
            pause(cluster.pid(node).unwrap()).unwrap();
        }
        disk.power_off().unwrap();
        for node in 0..cluster.size() {
            cluster.kill(node).unwrap();
        }
        disk.power_on().unwrap();
        for node in 0..cluster.size() {
            cluster.start_node(node).unwrap();
        }
        for node in 0..cluster.size() {
            cluster.wait_ready(node).unwrap();
        }
        load.progress(SOME_WRITES).await;
    }
    verify(&cluster, load).await;
    drop(cluster);
    drop(disk);
}
