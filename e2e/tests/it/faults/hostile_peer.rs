//! Tests in which an attacker sends messages to the peer ports of real servers.
//! `QUORATE_HOSTILE_SECONDS` sets the duration (default: 3), and `QUORATE_HOSTILE_SEED` the random
//! seed.

use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_e2e::{Cluster, ClusterOptions, TIMEOUT};
use quorate_raft::types::{GroupId, NodeId};
use quorate_transport::Frame;

use crate::attacker::{Attacker, Entropy, cpu_ticks, env_number, steal_identity};
use crate::workload::load::Load;

/// The sum of the peak resident memory of the first two nodes, in MiB.
#[cfg(target_os = "linux")]
fn peak_memory_mib(cluster: &Cluster) -> u64 {
    let peak_kib = |node| {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", cluster.pid(node).ok()?)).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
        line.split_whitespace().next()?.parse::<u64>().ok()
    };
    (0..2).map(|node| peak_kib(node).unwrap()).sum::<u64>() / 1024
}

/// Regression test: one hostile message could stop every node, or make elections impossible
/// forever.
#[tokio::test(flavor = "multi_thread")]
async fn a_hostile_member_cannot_stop_the_cluster() {
    let seconds = env_number("QUORATE_HOSTILE_SECONDS", 3);
    let seed = env_number("QUORATE_HOSTILE_SEED", 1);
    let mut cluster = Cluster::start(3).unwrap();
    let load = Load::start(&cluster, 2);
    load.progress(100).await;
    cluster.stop(2).unwrap();
    let mut hostile = Attacker::new(&cluster.peers(), steal_identity(&cluster.data_dir(2)));
    let look = |node: NodeId| {
        let position = usize::try_from(node.get() - 1).unwrap();
        let metric = |name| cluster.metric(position, name).unwrap();
        (metric("quorate_term"), metric("quorate_last_index"))
    };
    #[cfg(target_os = "linux")]
    let before_mib = peak_memory_mib(&cluster);
    let refused = |node| cluster.metric(node, "quorate_peer_invalid_messages_total").unwrap();
    let start = Instant::now();
    let duration = Duration::from_secs(seconds);
    let mut entropy = Entropy::new(seed);
    let mut sent = 0;
    while start.elapsed() < duration || (0..2).any(|node| refused(node) == 0) {
        assert!(start.elapsed() < duration + TIMEOUT, "invalid messages are not counted");
        sent += hostile
            .send_until(look, &mut entropy, Instant::now() + Duration::from_millis(500))
            .await;
    }
    hostile.end().await;
    let served = load.progress(1).await;
    println!(
        "seed {seed}: {sent} messages in {seconds} s; served {served:?} after the hostile member was cut off"
    );
    // The limit allows for the frames that two nodes buffer for the attacker's four connections
    // (docs/reference/limits.md).
    #[cfg(target_os = "linux")]
    assert!(
        peak_memory_mib(&cluster) < before_mib + 512,
        "a peer can make a node hold too much memory"
    );
    load.progress(100).await;
    // The cluster cannot distinguish the attacker from the node whose identity it stole, so the
    // operator removes that node.
    cluster.remove(2).unwrap();
    load.progress(100).await;
    load.stop().await.verify(&cluster).await;
}

/// Regression test: handshakes, checksums and decoding ran on the thread of the main loop, so heavy
/// peer traffic delayed heartbeats.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn peer_traffic_is_not_decoded_on_the_event_loop() {
    let cluster =
        Cluster::start_with(ClusterOptions { size: 1, ..ClusterOptions::default() }).unwrap();
    let process = cluster.pid(0).unwrap().to_string();
    let owner = quorate_wal::RealDisk::open(cluster.data_dir(0))
        .and_then(|disk| quorate_wal::owner_of(&disk));
    let name = owner.unwrap().unwrap().cluster;
    let identity = quorate_transport::Identity {
        cluster: name,
        group: GroupId::default(),
        node: NodeId::new(9),
        incarnation: 7,
    };
    let hostile = Attacker::with_incarnations(&cluster.peers(), identity, |_| 7);
    let before = cpu_ticks(&process, "n1 loop");
    let body = Bytes::from(vec![7; 4 << 20]);
    let started = Instant::now();
    while cpu_ticks(&process, "n1 links") < 20 {
        assert!(
            started.elapsed() < TIMEOUT,
            "the server does not read: {:?}",
            hostile.links[0].1[0].status()
        );
        // Send a large frame of an unknown kind. The node reads and checks the whole frame before
        // it closes the connection.
        let _ = hostile.links[0].1[0].try_send(Frame { kind: 200, body: body.clone() });
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let used = cpu_ticks(&process, "n1 loop") - before;
    assert!(used < 20, "the loop has used {used} clock ticks of CPU time");
    hostile.end().await;
}
