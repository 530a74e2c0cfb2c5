//! Tests of lease-based reads, with real nodes and real clocks.

use std::time::Instant;

use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;
use quorate::{Node, Reads};

use crate::cluster::{BOUND, Cluster, Words, bounded};

/// Reads the counter `name` from the Prometheus metrics of `node`.
fn counted(node: &Node<Words>, name: &str) -> u64 {
    let mut registry = Registry::default();
    node.register_metrics(&mut registry);
    let mut text = String::new();
    encode(&mut text, &registry).expect("text takes everything");
    let line = text.lines().find_map(|line| line.strip_prefix(&format!("{name}_total ")));
    line.expect("the counter is there").parse().expect("a number")
}

/// Reads on followers also use the lease: the leader answers their read requests at once.
#[tokio::test(flavor = "multi_thread")]
async fn reads_on_every_node_are_answered_by_the_lease() {
    let mut cluster = Cluster::new(3);
    cluster.config.reads = Reads::Lease;
    let nodes = cluster.start_all().await;
    // Repeat until ten reads have used a lease. On a busy machine the leader may change, and late heartbeats can let the lease expire.
    let (begin, mut written) = (Instant::now(), 0);
    while nodes.iter().map(|node| counted(node, "quorate_reads_by_lease")).sum::<u64>() < 10
        || nodes.iter().all(|node| node.status().lease_ms == 0)
    {
        assert!(begin.elapsed() < BOUND, "no read uses a lease");
        written = bounded(nodes[0].propose("word".into())).await.expect("a leader is there");
        for node in &nodes {
            let seen =
                bounded(node.read(|words: &Words| words.0.len() as u64)).await.expect("a leader is there");
            assert_eq!(seen, written, "a read sees what was acknowledged before it");
        }
    }
    assert!(written > 0);
    for node in &nodes {
        bounded(node.stop_at_once()).await;
    }
}

/// Without leases no read depends on a clock.
#[tokio::test(flavor = "multi_thread")]
async fn without_leases_every_read_takes_a_round() {
    let mut cluster = Cluster::new(3);
    let nodes = cluster.start_all().await;
    // Keep reading until a metric counts a read, because nodes publish their metrics with a delay.
    while nodes.iter().all(|node| counted(node, "quorate_reads_by_round") == 0) {
        for node in &nodes {
            bounded(node.read(|words: &Words| words.0.len())).await.expect("a leader is there");
        }
    }
    for node in &nodes {
        assert_eq!((counted(node, "quorate_reads_by_lease"), node.status().lease_ms), (0, 0));
        bounded(node.stop_at_once()).await;
    }
}
