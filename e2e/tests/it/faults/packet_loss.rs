//! Packet loss between network namespaces: half-open connections, lost responses and lossy links.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use quorate_e2e::fault::net::{Host, Namespaces, enter_namespaces};
use quorate_e2e::{Cluster, Network, TIMEOUT, http};

use crate::faults::single_node::{
    FEW_WRITES, Heal, check_leader_is_replaced, check_slow_follower, start_load, three_nodes,
    verify,
};

/// Runs the calling test again in a child process, inside new Linux namespaces. Only the child
/// executes `body`. `test` is the full name of the test.
pub(crate) fn run_isolated<F: Future<Output = ()>>(test: &str, body: impl FnOnce() -> F) {
    match enter_namespaces(test).unwrap() {
        Namespaces::Inside => {
            let long = Duration::from_secs(
                60 * crate::workload::random::env_number("E2E_LONG").unwrap_or(0),
            );
            let bounded = async { tokio::time::timeout(MAX_RUN + long, body()).await };
            let ended = tokio::runtime::Runtime::new().unwrap().block_on(bounded);
            ended.unwrap();
        }
        Namespaces::Outside(output) => {
            let out = String::from_utf8_lossy(&output.stdout);
            let err = String::from_utf8_lossy(&output.stderr);
            println!("{out}\n{err}");
            assert!(
                output.status.success(),
                "the test failed inside its namespaces: {}",
                output.status
            );
            assert!(out.contains("1 passed"), "no test of this name ran inside");
        }
    }
}

/// The time limit for a test that runs in its own Linux namespaces. It must be long enough for the
/// test that uses a large state.
const MAX_RUN: Duration = Duration::from_secs(20 * 60);

/// Sends an HTTP request that creates the instance `id` over an open connection.
fn send_create(stream: &mut TcpStream, id: &str) {
    let body = format!("{{\"id\":\"{id}\"}}");
    let head = format!(
        "POST /v1/machines/lifecycle/instances HTTP/1.1\r\nHost: {}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
        stream.peer_addr().unwrap(),
        body.len()
    );
    // Head and body go in one write: Nagle's algorithm would delay a second small packet until the
    // first is acknowledged.
    stream.write_all((head + &body).as_bytes()).unwrap();
}

/// Reads the status line of an HTTP response.
fn read_status_line(stream: &mut TcpStream) -> String {
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        response.push(byte[0]);
    }
    String::from_utf8(response).unwrap()
}

fn is_silent(stream: &mut TcpStream) -> bool {
    stream.set_nonblocking(true).unwrap();
    let response = stream.read(&mut [0]);
    stream.set_nonblocking(false).unwrap();
    response.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

fn exists(cluster: &Cluster, node: usize, id: &str) -> bool {
    let path = format!("/v1/machines/lifecycle/instances/{id}");
    http::get(cluster.api(node), &path).unwrap().starts_with("HTTP/1.1 200")
}

/// Checks the test network itself: packets are lost in one direction only, the sender gets no
/// error, and TCP retransmits after the fault.
#[test]
#[ignore = "needs network namespaces and iproute2"]
fn packets_are_dropped_one_way_and_retransmitted() {
    run_isolated("faults::packet_loss::packets_are_dropped_one_way_and_retransmitted", || async {
        let cluster = three_nodes(Network::Net);
        let net = cluster.net().unwrap();
        let address: SocketAddr = cluster.api(0).parse().unwrap();
        let connect = |timeout| TcpStream::connect_timeout(&address, timeout);
        let mut first = connect(TIMEOUT).unwrap();

        net.drop_packets(Host::Node(0), Host::Test).unwrap();
        send_create(&mut first, "response-lost");
        let start = Instant::now();
        while !exists(&cluster, 1, "response-lost") {
            assert!(
                start.elapsed() < TIMEOUT,
                "the request must arrive; only responses are dropped"
            );
        }
        assert!(is_silent(&mut first), "the response is dropped");
        let refused = connect(Duration::from_millis(500)).unwrap_err();
        assert_eq!(
            refused.kind(),
            ErrorKind::TimedOut,
            "a dropped packet must not look like a refusal"
        );
        cluster.heal().unwrap();
        assert!(read_status_line(&mut first).contains("201"), "TCP retransmits");

        // Open the second connection just before its use, because a node closes idle connections.
        let mut second = connect(TIMEOUT).unwrap();
        net.drop_packets(Host::Test, Host::Node(0)).unwrap();
        send_create(&mut second, "request-lost");
        let other: SocketAddr = cluster.api(1).parse().unwrap();
        let mut third = TcpStream::connect(other).unwrap();
        send_create(&mut third, "delivered");
        assert!(read_status_line(&mut third).contains("201"), "the other nodes still serve");
        assert!(!exists(&cluster, 1, "request-lost"), "the request is dropped");
        cluster.heal().unwrap();
        assert!(read_status_line(&mut second).contains("201"), "TCP retransmits");
        assert!(exists(&cluster, 1, "request-lost"));
    });
}

#[test]
#[ignore = "needs network namespaces and iproute2"]
fn a_partitioned_leader_is_replaced() {
    run_isolated("faults::packet_loss::a_partitioned_leader_is_replaced", || async {
        let partition = |cluster: &Cluster, leader| {
            let net = cluster.net().unwrap();
            net.drop_from(leader).and_then(|()| net.drop_to(leader)).unwrap();
        };
        check_leader_is_replaced(three_nodes(Network::Net), partition).await;
    });
}

#[test]
#[ignore = "needs network namespaces and iproute2"]
fn a_leader_that_cannot_send_is_replaced() {
    run_isolated("faults::packet_loss::a_leader_that_cannot_send_is_replaced", || async {
        let partition =
            |cluster: &Cluster, leader| cluster.net().unwrap().drop_from(leader).unwrap();
        check_leader_is_replaced(three_nodes(Network::Net), partition).await;
    });
}

#[test]
#[ignore = "needs network namespaces and iproute2"]
fn a_leader_that_cannot_receive_is_replaced() {
    run_isolated("faults::packet_loss::a_leader_that_cannot_receive_is_replaced", || async {
        let partition = |cluster: &Cluster, leader| cluster.net().unwrap().drop_to(leader).unwrap();
        check_leader_is_replaced(three_nodes(Network::Net), partition).await;
    });
}

/// The leader applies proposals, but its responses to clients are dropped. The clients retry on
/// other nodes, and nothing is applied twice.
#[test]
#[ignore = "needs network namespaces and iproute2"]
fn lost_responses_cause_no_duplicates() {
    run_isolated("faults::packet_loss::lost_responses_cause_no_duplicates", || async {
        let cluster = three_nodes(Network::Net);
        let (load, leader) = start_load(&cluster).await;
        cluster.net().unwrap().drop_packets(Host::Node(leader), Host::Test).unwrap();
        load.progress(FEW_WRITES).await;
        let other = (leader + 1) % 3;
        println!(
            "node {} led, now {:?}",
            leader + 1,
            cluster.leader_seen_by(other).map(|node| node + 1)
        );
        cluster.heal().unwrap();
        verify(&cluster, load).await;
    });
}

/// Packets between the leader and a follower are lost until their TCP connections time out. The
/// nodes reconnect when the network works again.
#[test]
#[ignore = "needs network namespaces and iproute2"]
fn dead_peer_connections_time_out_and_reconnect() {
    run_isolated("faults::packet_loss::dead_peer_connections_time_out_and_reconnect", || async {
        let slow = |cluster: &Cluster, leader: usize, follower: usize| {
            let net = cluster.net().unwrap();
            net.drop_packets(Host::Node(leader), Host::Node(follower)).unwrap();
            net.drop_packets(Host::Node(follower), Host::Node(leader)).unwrap();
            Box::new(move |cluster: &Cluster| {
                cluster.wait_log(leader, "timed out").unwrap();
                cluster.heal().unwrap();
            }) as Heal
        };
        check_slow_follower(three_nodes(Network::Net), slow).await;
    });
}

/// A node is killed while the network drops its packets, so its peers never see its connections
/// close. The restarted node must still rejoin.
#[test]
#[ignore = "needs network namespaces and iproute2"]
fn a_node_restarted_during_a_partition_rejoins() {
    run_isolated("faults::packet_loss::a_node_restarted_during_a_partition_rejoins", || async {
        let mut cluster = three_nodes(Network::Net);
        let (load, leader) = start_load(&cluster).await;
        let net = cluster.net().unwrap();
        net.drop_from(leader).and_then(|()| net.drop_to(leader)).unwrap();
        cluster.kill(leader).unwrap();
        let other = (leader + 1) % 3;
        cluster.wait_leader(other, |new| new != leader).unwrap();
        load.progress(FEW_WRITES).await;
        cluster.start_node(leader).unwrap();
        load.progress(FEW_WRITES).await;
        cluster.heal().unwrap();
        cluster.wait_ready(leader).unwrap();
        verify(&cluster, load).await;
    });
}

/// The link to one follower carries 256 kilobits per second and drops the packets above that rate.
#[test]
#[ignore = "needs network namespaces and iproute2"]
fn a_lossy_follower_link_does_not_delay_commits() {
    run_isolated("faults::packet_loss::a_lossy_follower_link_does_not_delay_commits", || async {
        let slow = |cluster: &Cluster, _: usize, follower: usize| {
            cluster.net().unwrap().limit_with_loss(follower, 256).unwrap();
            Box::new(move |cluster: &Cluster| {
                let start = Instant::now();
                let net = cluster.net().unwrap();
                // On a slow host, the test's traffic may not saturate the link. So halve the link's
                // bandwidth repeatedly until it drops packets.
                let mut kilobits = 256;
                let dropped = loop {
                    std::thread::sleep(Duration::from_millis(200));
                    match net.dropped(follower).unwrap() {
                        0 => assert!(start.elapsed() < TIMEOUT, "no packet was dropped"),
                        dropped => break dropped,
                    }
                    kilobits = (kilobits / 2).max(8);
                    net.limit_with_loss(follower, kilobits).unwrap();
                };
                println!("{dropped} packets were lost");
                cluster.heal().unwrap();
            }) as Heal
        };
        check_slow_follower(three_nodes(Network::Net), slow).await;
    });
}
