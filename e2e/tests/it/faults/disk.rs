//! Tests of full disks and power failures. Each test puts the data of nodes on a small, separate file system.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate_api::instance::CreateInstance;
use quorate_client::{ClientError, RetryPolicy, WriteOptions};
use quorate_e2e::fault::disk::SmallDisk;
use quorate_e2e::fault::process::pause;
use quorate_e2e::{BOUND, Cluster, Options, http_get};

use crate::faults::single_node::{SOME, loaded, verify};
use crate::workload::load::connect_with;

/// Small log files, so that a node creates new ones often.
const SETTINGS: &str = "[limits]\nmax_command_bytes = \"64KiB\"\nsegment_bytes = \"256KiB\"\n";
/// A node with a full disk must refuse a write within this time. The value is below the timeouts of the client (3 s) and the
/// node (10 s), so a timeout cannot be mistaken for a refusal.
const WAITED: Duration = Duration::from_millis(2_500);
/// The number of power failures. Each one happens at another moment.
const OUTAGES: usize = 3;

/// Starts a cluster in which `nodes` have their data directories on `disk`.
fn cluster_on(disk: &SmallDisk, nodes: std::ops::Range<usize>) -> Cluster {
    let directory = |node| (node, disk.path().join(format!("n{}", node + 1)));
    let data_dirs: BTreeMap<_, _> = nodes.map(directory).collect();
    let options = Options { settings: SETTINGS, data_dirs, ..Options::default() };
    Cluster::start_with(options).expect("three servers start")
}

/// Fills the disk until more than half of `nodes` keep reporting a full disk, and returns the nodes that do. Filling once is not enough, because
/// nodes free space. The remaining nodes may never report a full disk: without commits, they do not use up their preallocated log files.
fn fill_for_good(cluster: &Cluster, disk: &SmallDisk, nodes: std::ops::Range<usize>) -> Vec<usize> {
    let begin = Instant::now();
    let says =
        |node: &usize| http_get(cluster.api(*node), "/readyz").is_ok_and(|answer| answer.contains("is full"));
    let (mut full, mut in_a_row) = (Vec::new(), 0);
    while in_a_row < 5 {
        disk.fill().expect("it can be filled");
        let before = std::mem::replace(&mut full, nodes.clone().filter(says).collect());
        in_a_row = if full.len() > nodes.len() / 2 && full == before { in_a_row + 1 } else { 0 };
        assert!(begin.elapsed() < BOUND, "the nodes do not say that their disk is full: only {full:?}");
    }
    full
}

/// Checks that `node`, whose disk is full, refuses a write at once. The error must name the full disk and say that the write was not accepted.
async fn refuses(cluster: &Cluster, node: usize) {
    let client = connect_with(&cluster.endpoint(node), RetryPolicy::never());
    let begin = Instant::now();
    let refused = client.create("lifecycle", &CreateInstance::default(), &WriteOptions::default()).await;
    let took = begin.elapsed();
    let Err(error @ ClientError::NotAccepted { .. }) = refused else {
        panic!("node {} must refuse: {refused:?}", node + 1)
    };
    let said = error.to_string();
    assert!(said.contains("this node's disk is full: the proposal was not accepted"), "{said}");
    assert!(took < WAITED, "at once, not after {took:?}");
}

/// Fills the disk of one node. Checks that this node refuses writes, while another node leads and writes continue. Then frees space, and checks that
/// the node recovers without a restart.
async fn pauses_when_full(disk: SmallDisk) {
    let mut cluster = cluster_on(&disk, 0..1);
    let (load, _) = loaded(&cluster).await;
    let pid = cluster.pid(0).expect("it runs");
    fill_for_good(&cluster, &disk, 0..1);
    refuses(&cluster, 0).await;
    cluster.wait_leader(1, |leader| leader != 0).expect("another node leads");
    load.progress(SOME).await;
    let metrics = http_get(cluster.api(0), "/metrics").expect("it answers");
    assert!(metrics.contains("\nquorate_log_paused 1\n"), "{metrics}");
    let status = cluster.cli(&["cluster", "status"]).expect("the command runs");
    assert!(String::from_utf8_lossy(&status.stdout).contains("(disk full)"), "{status:?}");
    disk.free().expect("there is space again");
    let freed = Instant::now();
    cluster.wait_ready(0).expect("it goes on");
    println!("ready {:?} after there was space", freed.elapsed());
    cluster.wait_log(0, "there is room on the disk again").expect("it says so");
    assert_eq!(cluster.pid(0).expect("it runs"), pid, "it is the same process");
    verify(&cluster, load).await;
    drop(cluster);
    drop(disk);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root to mount a tmpfs"]
async fn a_node_whose_disk_is_full_refuses_and_goes_on_without_a_restart_when_there_is_space() {
    pauses_when_full(SmallDisk::in_memory(4 << 20).expect("a small file system")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, a loop device and mkfs.ext4"]
async fn a_node_whose_device_is_full_refuses_and_goes_on_without_a_restart_when_there_is_space() {
    pauses_when_full(SmallDisk::on_device(16 << 20).expect("a small file system")).await;
}

/// All disks are full at once: the nodes accept no writes and lose none, and with free space the same processes continue.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, a loop device and mkfs.ext4"]
async fn with_the_disks_of_all_nodes_full_the_cluster_waits_for_space() {
    let disk = SmallDisk::on_device(16 << 20).expect("a small file system");
    let mut cluster = cluster_on(&disk, 0..3);
    let (load, _) = loaded(&cluster).await;
    let pids: Vec<u32> = (0..3).map(|node| cluster.pid(node).expect("it runs")).collect();
    for node in fill_for_good(&cluster, &disk, 0..3) {
        refuses(&cluster, node).await;
    }
    disk.free().expect("there is space again");
    let freed = Instant::now();
    for node in 0..3 {
        cluster.wait_ready(node).expect("it goes on");
    }
    println!("all are ready {:?} after there was space", freed.elapsed());
    for (node, pid) in pids.into_iter().enumerate() {
        assert_eq!(cluster.pid(node).expect("it runs"), pid, "node {} is the same process", node + 1);
    }
    verify(&cluster, load).await;
    drop(cluster);
    drop(disk);
}

/// A power failure of all nodes at once: all unsynced data is lost, which `kill -9` cannot show. Every acknowledged write must be there
/// afterwards. The processes are paused when it happens, so no sync is running.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, a loop device, mkfs.ext4 and python3"]
async fn whatever_was_acknowledged_survives_a_loss_of_power_of_all_nodes_at_once() {
    let disk = SmallDisk::on_device(256 << 20).expect("a small file system");
    let mut cluster = cluster_on(&disk, 0..3);
    let (load, _) = loaded(&cluster).await;
    for _ in 0..OUTAGES {
        for node in 0..cluster.size() {
            pause(cluster.pid(node).expect("it runs")).expect("it can be paused");
        }
        disk.power_off().expect("it can be taken away");
        for node in 0..cluster.size() {
            cluster.kill(node).expect("it was started");
        }
        disk.power_on().expect("no process uses it");
        for node in 0..cluster.size() {
            cluster.run(node).expect("it starts again");
        }
        for node in 0..cluster.size() {
            cluster.wait_ready(node).expect("and gets ready");
        }
        load.progress(SOME).await;
    }
    verify(&cluster, load).await;
    drop(cluster);
    drop(disk);
}
