//! Snapshots in a running node: the log stays bounded, a restart uses the newest snapshot, and a
//! node that needs compacted entries gets a snapshot from the others.

use std::path::Path;

use crate::support::{
    bounded, elect_quickly, leader, n, new_cluster, propose, shutdown, start, start_all, stop,
    use_small_snapshots, wait, words,
};
use quorate::Index;

fn files(directory: &Path) -> Vec<String> {
    let names = std::fs::read_dir(directory).expect("the directory exists");
    names
        .map(|entry| entry.expect("it can be listed").file_name().to_string_lossy().into_owned())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn log_stays_bounded_and_restart_uses_the_latest_snapshot() {
    let mut cluster = new_cluster(1);
    use_small_snapshots(&mut cluster);
    let node = start(&mut cluster, n(1)).await;
    bounded(node.ready()).await.expect("the node runs");
    let mut max_segments = 0;
    for round in 0..20 {
        propose(&node, round * 150, 150).await;
        max_segments = max_segments.max(files(&cluster.data_dir(n(1)).join("wal")).len());
    }
    let expected: Vec<String> = words(&node).await;
    assert!(
        expected.len() == 3000 && max_segments < 40,
        "{} words, {max_segments} segments",
        expected.len()
    );
    // Snapshots are written and the log is compacted in the background.
    wait(&node, |status| status.base_index > Index(0)).await;
    stop(&node).await;

    let snapshots = files(&cluster.data_dir(n(1)).join("snapshot"));
    assert!((1..=2).contains(&snapshots.len()), "{snapshots:?}");
    assert!(
        !cluster.data_dir(n(1)).join("wal/0000000000000001.seg").exists(),
        "the first segment was deleted"
    );
    let node = start(&mut cluster, n(1)).await;
    let status = node.status();
    assert!(
        status.base_index > Index(0) && status.snapshot_index >= status.base_index,
        "{status:?}"
    );
    bounded(node.ready()).await.expect("the node runs");
    assert_eq!(bounded(node.read(|words| words.list.clone())).await, Ok(expected));
    propose(&node, 3000, 10).await;
    stop(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lagging_node_catches_up_from_a_snapshot() {
    let mut cluster = new_cluster(3);
    use_small_snapshots(&mut cluster);
    let mut nodes = start_all(&mut cluster).await;
    propose(&nodes[0], 0, 10).await;
    let leader_index = leader(&nodes).await;
    let behind = (leader_index + 1) % 3;
    let id = nodes[behind].id();
    stop(&nodes.remove(behind)).await;
    let mut proposed = 10;
    while nodes.iter().any(|node| node.status().base_index < Index(200)) {
        propose(&nodes[0], proposed, 200).await;
        proposed += 200;
        assert!(proposed < 20_000, "the log is never compacted");
    }
    let late = start(&mut cluster, id).await;
    propose(&nodes[0], proposed, 100).await;
    proposed += 100;
    bounded(late.ready()).await.expect("the node runs");
    let own = words(&late).await;
    let others = words(&nodes[0]).await;
    assert!(own == others && own.len() == proposed, "{} of {proposed}", own.len());
    let status = late.status();
    assert!(status.base_index >= Index(200), "the log starts after the snapshot: {status:?}");
    propose(&late, proposed, 10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_replays_only_what_neither_a_call_nor_a_graceful_stop_has_saved() {
    let mut cluster = new_cluster(1);
    elect_quickly(cluster.config_mut());
    let node = start(&mut cluster, n(1)).await;
    propose(&node, 0, 10).await;
    let saved = bounded(node.snapshot()).await.expect("the disk has space");
    propose(&node, 10, 5).await;
    shutdown(&node).await;

    let node = start(&mut cluster, n(1)).await;
    assert_eq!(node.status().snapshot_index, saved);
    assert_eq!(words(&node).await.len(), 15);
    stop(&node).await;

    let status = start(&mut cluster, n(1)).await.status();
    assert!(status.snapshot_index >= saved.plus(5) && status.entries_to_replay == 0, "{status:?}");
}
