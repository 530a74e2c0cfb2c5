//! A killed leader is replaced without an election timeout, and reset connections cause no
//! election.
//!
//! The election timeout is an hour, so nothing depends on the speed of the host: every election in
//! these tests is caused by a refused connection.

use quorate_e2e::{Cluster, ClusterOptions, Network, http, wait_until};

use crate::workload::load::Load;

const FIRST_ELECTION: &str = "[limits]\nsegment_bytes = \"4MiB\"\n[timeouts]\nelection = \"2s\"\n";
const NO_ELECTION: &str = "[limits]\nsegment_bytes = \"4MiB\"\n[timeouts]\nelection = \"1h\"\nproposal = \"1h\"\nread = \"1h\"\n";

/// Starts three nodes that have a leader and an election timeout of an hour.
fn start(network: Network) -> Cluster {
    let options = ClusterOptions { network, settings: FIRST_ELECTION, ..ClusterOptions::default() };
    let mut cluster = Cluster::start_with(options).unwrap();
    cluster.reconfigure(0, NO_ELECTION).unwrap();
    wait_until("node 1 leads", || {
        cluster.cli(&["cluster", "transfer", "1"]).unwrap();
        cluster.leader_seen_by(0) == Some(0)
    })
    .unwrap();
    for node in [1, 2] {
        cluster.reconfigure(node, NO_ELECTION).unwrap();
    }
    wait_connected(&cluster);
    cluster
}

fn wait_connected(cluster: &Cluster) {
    let is_connected = |node| {
        let metrics = http::get(cluster.api(node), "/metrics").unwrap_or_default();
        let is_up =
            |line: &&str| line.starts_with("quorate_peer_connected{") && line.ends_with(" 1");
        metrics.lines().filter(is_up).count() == 2
    };
    wait_until("all nodes are connected", || (0..3).all(is_connected)).unwrap();
}

/// Kills the leader three times, each time right after another node has restarted.
fn check_kills(network: Network) {
    let mut cluster = start(network);
    for round in 0..3 {
        let leader = cluster.leader().unwrap();
        cluster.kill(leader).unwrap();
        cluster.wait_leader((leader + 1) % 3, |new| new != leader).unwrap();
        let created = cluster.cli(&["create", &format!("lifecycle/{round}")]).unwrap();
        assert!(created.status.success(), "{created:?}");
        cluster.start_node(leader).unwrap();
        cluster.wait_ready(leader).unwrap();
        wait_connected(&cluster);
    }
}

#[test]
fn a_killed_leader_is_replaced_without_an_election_timeout() {
    check_kills(Network::Loopback);
}

#[test]
fn a_killed_leader_behind_a_proxy_is_replaced_without_an_election_timeout() {
    check_kills(Network::Mesh);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run under load"]
async fn reset_connections_cause_no_election_and_stall_no_write() {
    let cluster = start(Network::Mesh);
    let terms = || [0, 1, 2].map(|node| cluster.metric(node, "quorate_term").unwrap());
    let before = terms();
    let load = Load::start(&cluster, 4);
    for round in 0..12 {
        cluster.mesh().unwrap().reset(round % 3);
        load.progress(20).await;
        wait_connected(&cluster);
    }
    let result = load.stop().await;
    assert_eq!(terms(), before);
    result.verify(&cluster).await;
}
