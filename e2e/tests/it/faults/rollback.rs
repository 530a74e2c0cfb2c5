//! A node that starts from an old copy of its data directory has lost writes that it acknowledged.

use std::process::Command;
use std::time::Duration;

use quorate_e2e::{Cluster, ClusterOptions};

use crate::workload::load::Load;

/// The number of clients; each has its own instance.
const CLIENTS: usize = 8;
/// Enough acknowledged writes to show that the cluster makes progress.
const SOME_WRITES: usize = 50;
/// How long the leader stays down: several election timeouts, so that an unsafe election could
/// happen. A correct cluster passes for any value.
const WITHOUT_LEADER: Duration = Duration::from_secs(3);

/// Restoring an older copy of a data directory must not lose an acknowledged write. Only the leader
/// and one follower store the latest writes. That follower then restarts on an older copy of its
/// data directory, and the leader stops. The follower must not vote: its vote could elect the third
/// node, which lacks those writes. Known bug Q01.
#[tokio::test(flavor = "multi_thread")]
async fn a_rolled_back_data_directory_loses_no_acknowledged_write() {
    let directories = tempfile::tempdir().unwrap();
    let directory = |name: String| directories.path().join(name);
    let data_dirs = (0..3).map(|node| (node, directory(node.to_string()))).collect();
    let mut cluster =
        Cluster::start_with(ClusterOptions { data_dirs, ..ClusterOptions::default() }).unwrap();
    let load = Load::start(&cluster, CLIENTS);
    load.progress(SOME_WRITES).await;
    let leader = cluster.leader().unwrap();
    let (restored, third) = ((leader + 1) % 3, (leader + 2) % 3);

    let (data, copy) = (directory(restored.to_string()), directory("copy".to_owned()));
    cluster.kill(restored).unwrap();
    let copied = Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap();
    assert!(copied.success(), "the directory is copied");
    cluster.start_node(restored).unwrap();
    cluster.wait_ready(restored).unwrap();
    cluster.kill(third).unwrap();
    load.progress(SOME_WRITES).await;

    cluster.kill(restored).unwrap();
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&copy, &data).unwrap();
    cluster.start_node(restored).unwrap();
    cluster
        .wait_log(restored, "data directory is an older copy and lacks acknowledged data")
        .unwrap();
    cluster.kill(leader).unwrap();
    cluster.start_node(third).unwrap();
    tokio::time::sleep(WITHOUT_LEADER).await;
    cluster.start_node(leader).unwrap();
    for node in 0..cluster.size() {
        cluster.wait_ready(node).unwrap();
    }
    load.progress(SOME_WRITES).await;
    load.stop().await.verify(&cluster).await;
}
