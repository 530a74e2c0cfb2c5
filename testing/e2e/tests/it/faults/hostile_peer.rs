//! The memory of nodes under attack, which only separate processes can show. The other rules for
//! hostile peers are tested in the crate `quorate`.

use std::time::{Duration, Instant};

use quorate_e2e::{Cluster, TIMEOUT};
use quorate_raft::types::NodeId;

use crate::attacker::{Attacker, Entropy};
use crate::workload::load::Load;

/// The sum of the peak resident memory of the first two nodes.
fn peak_memory_mib(cluster: &Cluster) -> u64 {
    let peak_kib = |node| {
        let path = format!("/proc/{}/status", cluster.pid(node).unwrap());
        let status = std::fs::read_to_string(path).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        line.split_whitespace().next().unwrap().parse::<u64>().unwrap()
    };
    (peak_kib(0) + peak_kib(1)) / 1024
}

/// Threat: a compromised node exhausts the other nodes' memory.
#[tokio::test(flavor = "multi_thread")]
async fn a_hostile_member_cannot_exhaust_the_memory_of_the_others() {
    let mut cluster = Cluster::start(3).unwrap();
    let load = Load::start(&cluster).await;
    cluster.stop(2).unwrap();
    let mut attacker = Attacker::impersonate(&cluster.peers(), &cluster.data_dir(2));
    let look = |id: NodeId| {
        let node = usize::try_from(id.get() - 1).unwrap();
        let metric = |name| cluster.metric(node, name).unwrap();
        (metric("quorate_term"), metric("quorate_last_index"))
    };
    let refused = |node| cluster.metric(node, "quorate_peer_invalid_messages_total").unwrap();
    let before_mib = peak_memory_mib(&cluster);
    let mut entropy = Entropy::new(1);
    let start = Instant::now();
    loop {
        attacker.send_until(look, &mut entropy, Instant::now() + Duration::from_secs(2)).await;
        if refused(0) > 0 && refused(1) > 0 {
            break;
        }
        assert!(start.elapsed() < TIMEOUT, "invalid messages are not counted");
    }
    attacker.end().await;
    load.progress().await;
    // This allows for the frames that two nodes buffer for the attacker's four connections.
    let after_mib = peak_memory_mib(&cluster);
    assert!(after_mib < before_mib + 512, "from {before_mib} MiB to {after_mib} MiB");

    // The cluster cannot tell the attacker from the node whose identity it stole.
    cluster.remove(2).unwrap();
    load.verify(&cluster).await;
}
