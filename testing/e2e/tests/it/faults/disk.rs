//! Tests of full disks and power failures. Each test puts the data of nodes on a small, separate
//! file system.

use std::collections::BTreeMap;

use quorate_client::{ClientError, RetryPolicy};
use quorate_e2e::fault::disk::TestDisk;
use quorate_e2e::fault::process::pause;
use quorate_e2e::{Cluster, ClusterOptions, http};

use crate::disks::support::{
    create_documents, create_large_document, define_documents, run, wait_until,
};
use crate::workload::load::{Load, connect_with};

/// Small log files, so that a node creates new ones often. Without a watermark, the load continues
/// until a disk is really full.
const SETTINGS: &str = r#"
[storage]
reserved_space = "0"
[limits]
max_command_bytes = "64KiB"
segment_bytes = "256KiB"
"#;

/// Starts a cluster in which `nodes` have their data directories on `disk`.
fn cluster_on(disk: &TestDisk, nodes: std::ops::Range<usize>) -> Cluster {
    let directory = |node| (node, disk.path().join(format!("n{}", node + 1)));
    let data_dirs: BTreeMap<_, _> = nodes.map(directory).collect();
    let options = ClusterOptions { settings: SETTINGS, data_dirs, ..ClusterOptions::default() };
    Cluster::start_with(options).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, a loop device and mkfs.ext4"]
async fn a_node_refuses_writes_while_its_disk_is_full_and_resumes_without_a_restart() {
    let disk = TestDisk::on_device(16 << 20).unwrap();
    let mut cluster = cluster_on(&disk, 0..1);
    define_documents(cluster.api(1));
    let load = Load::start(&cluster).await;
    // Filling the disk once is not enough, because the node frees space.
    let mut in_a_row = 0;
    wait_until("the disk stays full", || {
        disk.fill().unwrap();
        // Even a rejected document uses up some of the preallocated log file.
        create_large_document(cluster.api(1), 0);
        let is_full = http::get(cluster.api(0), "/readyz").is_ok_and(|it| it.contains("is full"));
        in_a_row = if is_full { in_a_row + 1 } else { 0 };
        in_a_row == 5
    });

    let client = connect_with(&cluster.endpoint(0), RetryPolicy::never());
    let error = client.create("lifecycle", ()).await.unwrap_err();
    assert!(matches!(error, ClientError::NotAccepted { .. }), "{error:?}");
    assert!(error.to_string().contains("this node's disk is full"), "{error}");
    cluster.wait_leader(1, |leader| leader != 0).unwrap();
    load.progress().await;
    assert_eq!(cluster.metric(0, "quorate_disk_full").unwrap(), 1);
    let status = cluster.cli(&["cluster", "status"]).unwrap();
    assert!(String::from_utf8_lossy(&status.stdout).contains("(disk full)"), "{status:?}");

    disk.free().unwrap();
    cluster.wait_ready(0).unwrap();
    cluster.wait_log(0, "disk space is available").unwrap();
    load.verify(&cluster).await;
}

/// A power failure loses unsynced data, which `kill -9` does not. The processes are paused first,
/// so that no fsync is in progress.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, a loop device, mkfs.ext4 and python3"]
async fn acknowledged_writes_survive_a_power_failure_of_all_nodes() {
    let disk = TestDisk::on_device(256 << 20).unwrap();
    let mut cluster = cluster_on(&disk, 0..3);
    // These fill more than one log file, so the creation of a file must be durable too.
    define_documents(cluster.api(0));
    create_documents(cluster.api(0), 0..50);
    let load = Load::start(&cluster).await;
    (0..3).for_each(|node| pause(cluster.pid(node).unwrap()).unwrap());
    disk.power_off().unwrap();
    (0..3).for_each(|node| cluster.kill(node).unwrap());
    disk.power_on().unwrap();
    (0..3).for_each(|node| cluster.start_node(node).unwrap());
    (0..3).for_each(|node| cluster.wait_ready(node).unwrap());
    run(&cluster.endpoints(), &["get", "doc/document-49"]);
    load.verify(&cluster).await;
}
