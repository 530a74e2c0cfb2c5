//! Snapshots in a running node: the log stays bounded, a restart uses the newest snapshot, and a node that needs
//! compacted entries gets a snapshot from the others.

use std::path::Path;

use quorate::{Config, Node};

use crate::cluster::{Cluster, Words, bounded, leader};

/// Configures the cluster to take a snapshot after about 16 KiB of log. Snapshots are sent in small chunks, and log segments are small too (128 KiB).
pub(crate) fn small(cluster: &mut Cluster) {
    cluster.config = Config {
        max_command_bytes: 1024,
        segment_bytes: 128 << 10,
        min_snapshot_log_bytes: 16 << 10,
        snapshot_chunk_bytes: 1000,
        ..cluster.config.clone()
    };
}

/// Proposes `count` text commands, numbered starting at `from`. Up to 50 proposals run concurrently.
pub(crate) async fn propose(node: &Node<Words>, from: usize, count: usize) {
    for first in (from..from + count).step_by(50) {
        let words = (first..(first + 50).min(from + count)).map(|n| format!("word {n} {}", "x".repeat(200)));
        let proposals = words.map(|word| {
            let node = node.clone();
            tokio::spawn(async move { node.propose(word).await })
        });
        for proposal in proposals.collect::<Vec<_>>() {
            bounded(proposal).await.expect("the task runs").expect("a quorum runs");
        }
    }
}

fn files(directory: &Path) -> Vec<String> {
    let names = std::fs::read_dir(directory).expect("the directory is there");
    names.map(|entry| entry.expect("it can be listed").file_name().to_string_lossy().into_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_stays_bounded_and_a_restart_begins_with_the_newest_snapshot() {
    let mut cluster = Cluster::new(1);
    small(&mut cluster);
    let node = cluster.start(1).await;
    bounded(node.ready()).await.expect("the node runs");
    let mut max_segments = 0;
    for round in 0..20 {
        propose(&node, round * 150, 150).await;
        max_segments = max_segments.max(files(&cluster.directory(1).join("wal")).len());
    }
    let told: Vec<String> = bounded(node.read(|words| words.0.clone())).await.expect("the node runs");
    assert!(told.len() == 3000 && max_segments < 40, "{} words, {max_segments} segments", told.len());
    // Snapshots are written and the log is compacted in the background.
    bounded(node.wait(|status| status.base_index > 0)).await.expect("the node runs");
    bounded(node.stop()).await;

    let snapshots = files(&cluster.directory(1).join("snapshot"));
    assert!((1..=2).contains(&snapshots.len()), "{snapshots:?}");
    assert!(!cluster.directory(1).join("wal/0000000000000001.seg").exists(), "the front of the log is gone");
    let node = cluster.start(1).await;
    let status = node.status();
    assert!(status.base_index > 0 && status.snapshot_index >= status.base_index, "{status:?}");
    bounded(node.ready()).await.expect("the node runs");
    assert_eq!(bounded(node.read(|words| words.0.clone())).await, Ok(told));
    propose(&node, 3000, 10).await;
    bounded(node.stop()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_lacks_what_is_compacted_gets_the_snapshot_and_then_the_rest() {
    let mut cluster = Cluster::new(3);
    small(&mut cluster);
    let mut nodes = cluster.start_all().await;
    propose(&nodes[0], 0, 10).await;
    let leads = leader(&nodes).await;
    let behind = (leads + 1) % 3;
    let id = nodes[behind].status().node;
    bounded(nodes.remove(behind).stop()).await;
    let mut proposed = 10;
    while nodes.iter().any(|node| node.status().base_index < 200) {
        propose(&nodes[0], proposed, 200).await;
        proposed += 200;
        assert!(proposed < 20_000, "the log is never compacted");
    }
    let late = cluster.start(id).await;
    propose(&nodes[0], proposed, 100).await;
    proposed += 100;
    bounded(late.ready()).await.expect("the node runs");
    let own = bounded(late.read(|words| words.0.clone())).await.expect("a quorum runs");
    let others = bounded(nodes[0].read(|words| words.0.clone())).await.expect("a quorum runs");
    assert!(own == others && own.len() == proposed, "{} of {proposed}", own.len());
    let status = late.status();
    assert!(status.base_index >= 200, "the log begins behind the snapshot: {status:?}");
    propose(&late, proposed, 10).await;
    for node in nodes.into_iter().chain([late]) {
        bounded(node.stop()).await;
    }
}
