//! A node that starts on an older copy of its data directory has forgotten writes that it acknowledged.

use std::process::Command;
use std::time::Duration;

use quorate_e2e::{Cluster, Options};

use crate::workload::load::Load;

/// The number of clients; each has its own instance.
const CLIENTS: usize = 8;
/// This many acknowledgements show that the cluster works.
const SOME: usize = 50;
/// How long the leader stays down: several election timeouts, so that an unsafe election could happen. A correct cluster passes for any value.
const WITHOUT_LEADER: Duration = Duration::from_secs(3);

/// Restoring an older copy of a data directory must not lose an acknowledged write. Only the leader and one follower store the latest writes. That
/// follower then restarts on an older copy of its data directory, and the leader stops. The follower must not vote: its vote could elect the third node,
/// which lacks those writes. Known bug Q01.
#[tokio::test(flavor = "multi_thread")]
async fn an_older_copy_of_a_data_directory_costs_no_acknowledged_write() {
    let directories = tempfile::tempdir().expect("there is a directory for temporary files");
    let directory = |name: String| directories.path().join(name);
    let data_dirs = (0..3).map(|node| (node, directory(node.to_string()))).collect();
    let mut cluster =
        Cluster::start_with(Options { data_dirs, ..Options::default() }).expect("three servers start");
    let load = Load::start(&cluster, CLIENTS);
    load.progress(SOME).await;
    let leader = cluster.leader().expect("there is a leader");
    let (restored, third) = ((leader + 1) % 3, (leader + 2) % 3);

    let (data, copy) = (directory(restored.to_string()), directory("copy".to_owned()));
    cluster.kill(restored).expect("it runs");
    let copied = Command::new("cp").arg("-a").args([&data, &copy]).status().expect("cp runs");
    assert!(copied.success(), "the directory is copied");
    cluster.run(restored).expect("it starts again");
    cluster.wait_ready(restored).expect("it gets ready again");
    cluster.kill(third).expect("it runs");
    load.progress(SOME).await;

    cluster.kill(restored).expect("it runs");
    std::fs::remove_dir_all(&data).expect("the directory can be removed");
    std::fs::rename(&copy, &data).expect("the copy takes its place");
    cluster.run(restored).expect("it starts on the older copy");
    cluster.wait_log(restored, "this node lacks data that it has acknowledged").expect("it notices the loss");
    cluster.kill(leader).expect("it runs");
    cluster.run(third).expect("it starts again");
    tokio::time::sleep(WITHOUT_LEADER).await;
    cluster.run(leader).expect("it starts again");
    for node in 0..cluster.size() {
        cluster.wait_ready(node).expect("every node gets ready again");
    }
    load.progress(SOME).await;
    load.stop().await.verify(&cluster).await;
}
