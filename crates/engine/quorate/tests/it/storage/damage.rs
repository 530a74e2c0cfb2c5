//! A node fetches the damaged parts of its log or snapshot from its peers.

use std::path::Path;

use quorate::Index;
use quorate::Node;

use crate::support::{
    Words, bounded, n, new_cluster, propose, shutdown, start, start_all, use_small_snapshots, wait,
    words,
};

/// Flips a bit in each occurrence of `needle` in the files of `directory`. Returns the number of
/// occurrences.
fn damage(directory: &Path, needle: &[u8]) -> usize {
    let mut count = 0;
    for entry in std::fs::read_dir(directory).expect("the directory exists") {
        let path = entry.expect("it can be listed").path();
        let mut bytes = std::fs::read(&path).expect("it is a file");
        let offsets: Vec<usize> = bytes
            .windows(needle.len())
            .enumerate()
            .filter(|(_, here)| *here == needle)
            .map(|(at, _)| at)
            .collect();
        for at in &offsets {
            bytes[*at] ^= 1;
        }
        count += offsets.len();
        std::fs::write(&path, bytes).expect("it can be written");
    }
    count
}

/// Flips a bit in the last chunk of each snapshot in a data directory.
///
/// Searching the file for a command would not work: a chunk header can split the command, and
/// whether it does depends on the order in which concurrent proposals were applied.
fn damage_snapshots(data_dir: &Path) {
    let files = std::fs::read_dir(data_dir.join("snapshot")).expect("the directory exists");
    let snapshots: Vec<_> = files
        .map(|entry| entry.expect("it can be listed").path())
        .filter(|path| path.extension().is_some_and(|kind| kind == "taken" || kind == "received"))
        .collect();
    assert!(!snapshots.is_empty(), "a node with a compacted log has a snapshot");
    for path in snapshots {
        let mut bytes = std::fs::read(&path).expect("it is a file");
        *bytes.last_mut().expect("it is not empty") ^= 1;
        std::fs::write(&path, bytes).expect("it can be written");
    }
}

async fn repaired(node: &Node<Words>) {
    wait(node, |status| status.damaged_entries == 0 && !status.snapshot_lost).await;
}

/// Each node lost a different entry while all were stopped. They repair each other without a
/// leader, and then elect one.
#[tokio::test(flavor = "multi_thread")]
async fn damaged_entries_are_repaired_from_peers() {
    let mut cluster = new_cluster(3);
    let nodes = start_all(&mut cluster).await;
    propose(&nodes[0], 0, 30).await;
    let expected = words(&nodes[0]).await;
    for node in &nodes {
        assert_eq!(words(node).await, expected);
    }
    for node in nodes {
        shutdown(&node).await;
    }
    for id in cluster.ids() {
        let word = format!("word {} ", 3 + 7 * id.get());
        // A proposal that was retried after an election is in the log twice.
        assert!(damage(&cluster.data_dir(id).join("wal"), word.as_bytes()) > 0, "{word}");
    }
    let nodes = start_all(&mut cluster).await;
    propose(&nodes[0], 30, 1).await;
    for node in &nodes {
        let after = words(node).await;
        assert_eq!(after[..30], expected);
        repaired(node).await;
    }
}

/// A node whose only snapshot is damaged starts without a state and gets a snapshot from the
/// others.
#[tokio::test(flavor = "multi_thread")]
async fn damaged_snapshot_is_fetched_from_peers() {
    let mut cluster = new_cluster(3);
    use_small_snapshots(&mut cluster);
    let mut nodes = start_all(&mut cluster).await;
    let mut proposed = 0;
    while nodes.iter().any(|node| node.status().base_index < Index(200)) {
        propose(&nodes[0], proposed, 200).await;
        proposed += 200;
        assert!(proposed < 20_000, "the log is never compacted");
    }
    for node in nodes.drain(..) {
        shutdown(&node).await;
    }
    damage_snapshots(&cluster.data_dir(n(3)));
    // The node starts first, so that no peer can repair it before the test has seen the damage.
    let damaged = start(&mut cluster, n(3)).await;
    wait(&damaged, |status| status.snapshot_lost).await;
    nodes.extend([start(&mut cluster, n(1)).await, start(&mut cluster, n(2)).await]);
    propose(&nodes[0], proposed, 10).await;
    bounded(damaged.ready()).await.expect("the node runs");
    assert_eq!(words(&damaged).await, words(&nodes[0]).await);
    repaired(&damaged).await;
}
