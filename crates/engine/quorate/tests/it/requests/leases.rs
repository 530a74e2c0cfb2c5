//! Tests of lease-based reads, with real nodes and real clocks.

use std::time::Instant;

use quorate::{Node, ReadMode};

use crate::support::{BOUND, Words, bounded, new_cluster, shutdown, start_all, words};

/// Returns the number of reads that `node` has confirmed by `method`, from its Prometheus metrics.
fn confirmed(node: &Node<Words>, method: &str) -> u64 {
    let text = node.metrics_text();
    let line = text.lines().find_map(|line| {
        line.strip_prefix(&format!("quorate_reads_confirmed_total{{method=\"{method}\"}} "))
    });
    line.expect("the counter is there").parse().expect("a number")
}

/// Reads on followers also use the lease: the leader serves their read requests immediately.
#[tokio::test(flavor = "multi_thread")]
async fn reads_on_every_node_use_the_lease() {
    let mut cluster = new_cluster(3);
    cluster.config_mut().read_mode = ReadMode::Lease;
    let nodes = start_all(&mut cluster).await;
    // Repeat until ten reads have used a lease. On a busy host the leader may change, and late
    // heartbeats can let the lease expire.
    let begin = Instant::now();
    let mut written = 0;
    while nodes.iter().map(|node| confirmed(node, "lease")).sum::<u64>() < 10
        || nodes.iter().all(|node| node.status().lease.is_none())
    {
        assert!(begin.elapsed() < BOUND, "no read uses a lease");
        written = bounded(nodes[0].propose("word".into())).await.expect("there is a leader");
        for node in &nodes {
            let seen = words(node).await.len() as u64;
            assert_eq!(seen, written, "a read sees what was acknowledged before it");
        }
    }
    assert!(written > 0);
    for node in &nodes {
        shutdown(node).await;
    }
}

/// Without leases no read depends on a clock.
#[tokio::test(flavor = "multi_thread")]
async fn reads_use_read_index_by_default() {
    let mut cluster = new_cluster(3);
    let nodes = start_all(&mut cluster).await;
    // Keep reading until a metric counts a read, because nodes publish their metrics with a delay.
    while nodes.iter().all(|node| confirmed(node, "read_index") == 0) {
        for node in &nodes {
            words(node).await;
        }
    }
    for node in &nodes {
        assert_eq!((confirmed(node, "lease"), node.status().lease), (0, None));
        shutdown(node).await;
    }
}
