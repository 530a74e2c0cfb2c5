//! Tests with an attacker that has stolen the identity of a cluster member. The attacker sends
//! messages of every kind, with boundary values and random changes.
//!
//! `QUORATE_HOSTILE_SECONDS` sets the duration of the attack (default: 3). `QUORATE_HOSTILE_SEED`
//! sets the random seed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate::{NewMember, Node, NodeId};
use quorate_raft::types::GroupId;
use quorate_replica::wire;
use quorate_replica::wire::PeerMessage;
use quorate_transport::{Frame, Listener};
use tokio::sync::mpsc;

use crate::support::attacker::{
    Attacker, Entropy, cpu_ticks, env_number, incarnation_for, steal_identity,
};
use crate::support::{
    BOUND, Words, addresses, all_connected, bounded, join, n, new_cluster, settled, start,
    start_all, stop, until, words,
};

/// Regression test: a single hostile message could stop every node, or make elections impossible
/// forever.
///
/// Threat (etcd audit, finding 6): a compromised node crashes the others with its messages.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn hostile_member_cannot_stop_the_others() {
    let seconds = env_number("QUORATE_HOSTILE_SECONDS", 3);
    let seed = env_number("QUORATE_HOSTILE_SEED", 1);
    let mut cluster = new_cluster(3);
    let mut nodes = start_all(&mut cluster).await;
    all_connected(&nodes).await;
    for number in 0..20 {
        bounded(nodes[0].propose(format!("{number}"))).await.expect("all nodes are running");
    }
    stop(&nodes.pop().expect("there are three")).await;
    let mut hostile = Attacker::impersonate(&addresses(&cluster), &cluster.data_dir(n(3)));
    let term_and_last = |id: NodeId| {
        let node = nodes.iter().find(|node| node.id() == id).expect("the node runs");
        (node.status().term.0, node.status().last_index.0)
    };
    let mut entropy = Entropy::new(seed);
    let mut sent = 0;
    let begun = Instant::now();
    let refused = |node: &Node<Words>| node.metrics().invalid_messages;
    while begun.elapsed() < Duration::from_secs(seconds)
        || nodes.iter().any(|node| refused(node) == 0)
    {
        assert!(
            begun.elapsed() < Duration::from_secs(seconds) + BOUND,
            "invalid messages are not counted"
        );
        sent += hostile
            .send_until(term_and_last, &mut entropy, Instant::now() + Duration::from_millis(500))
            .await;
    }
    hostile.end().await;
    let cut_off = Instant::now();
    bounded(nodes[0].propose("after it".into())).await.expect("two of three nodes are a quorum");
    bounded(nodes[1].propose("after it, elsewhere".into()))
        .await
        .expect("two of three nodes are a quorum");
    let served_after = cut_off.elapsed();
    println!(
        "seed {seed}: {sent} messages in {seconds} s; served {served_after:?} after the hostile member was cut off"
    );
    let applied = words(&nodes[0]).await;
    assert_eq!(words(&nodes[1]).await, applied);
    assert!(
        (0..20).all(|number| applied[number] == number.to_string()),
        "what was acknowledged is there"
    );
    // The directories are intact: each node starts again.
    for node in nodes {
        stop(&node).await;
    }
    let nodes = [start(&mut cluster, n(1)).await, start(&mut cluster, n(2)).await];
    bounded(nodes[0].propose("again".into())).await.expect("two of three nodes are a quorum");
}

/// A node proves its identity with a hash of its incarnation. The hash must differ for each peer,
/// because the peer learns it and could reuse it.
///
/// Here node 3 claims to be node 2: it sends node 1 the hash that node 2 uses for node 3. Node 1
/// must refuse the connection. Otherwise node 3 could also vote as node 2, and form a quorum alone.
///
/// Threat: a compromised node impersonates another member to vote twice.
#[tokio::test(flavor = "multi_thread")]
async fn member_cannot_impersonate_another() {
    let mut cluster = new_cluster(3);
    let mut nodes = start_all(&mut cluster).await;
    all_connected(&nodes).await;
    stop(&nodes.remove(1)).await;
    let second = steal_identity(&cluster.data_dir(n(2)));
    let known_to_third = incarnation_for(second.incarnation, NodeId::new(3));
    let hostile =
        Attacker::with_incarnations(&addresses(&cluster), second, move |_| known_to_third);
    let (to, links) = &hostile.links[0];
    assert_eq!(to.get(), 1);
    until(|| links[0].status().last_error.is_some()).await;
    let refusal = links[0].status().last_error.expect("it was just found");
    assert!(refusal.contains("other incarnation"), "{refusal}");
    hostile.end().await;
}

/// Regression test: handshakes, checksums and decoding ran on the loop's thread, so heavy traffic
/// from a peer delayed the node's heartbeats.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn peer_traffic_is_decoded_off_the_event_loop() {
    // No other test has a node with this id, so the names of the threads are unique.
    let dir = tempfile::tempdir().expect("a temporary directory");
    let builder = Node::builder(dir.path()).id(n(77)).cluster_token("threads");
    let node = builder
        .peers([(n(77), "127.0.0.1:0")])
        .start(Words::default())
        .await
        .expect("the node starts");
    bounded(node.ready()).await.expect("the node runs");
    let cluster = node.cluster_id().unwrap();
    let group = GroupId::default();
    let identity =
        quorate_transport::Identity { cluster, group, node: NodeId::new(78), incarnation: 7 };
    let hostile = Attacker::with_incarnations(&[(77, node.status().peer_address)], identity, |_| 7);
    let before = cpu_ticks("self", "n77 loop");
    let body = Bytes::from(vec![7; 4 << 20]);
    bounded(async {
        while cpu_ticks("self", "n77 links") < 20 {
            // Send a large frame of an unknown kind. The node reads and checks the whole frame
            // before it closes the connection.
            let _ = hostile.links[0].1[0].try_send(Frame { kind: 200, body: body.clone() });
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
    let used = cpu_ticks("self", "n77 loop") - before;
    assert!(used < 20, "the loop has used {used} hundredths of a second meanwhile");
    hostile.end().await;
}

/// Regression test: a process connected with an id that the cluster had not given to a node yet.
/// Each member stored the incarnation of that process and refused the real node forever.
#[tokio::test(flavor = "multi_thread")]
async fn impostor_cannot_block_a_future_node_id() {
    let mut cluster = new_cluster(3);
    let nodes = start_all(&mut cluster).await;
    let identity = quorate_transport::Identity {
        cluster: nodes[0].cluster_id().unwrap(),
        group: GroupId::default(),
        node: NodeId::new(4),
        incarnation: 7,
    };
    let mut outsider = Attacker::new(&addresses(&cluster), identity);
    for _ in 0..6 {
        // Wait for the attacker's six connections: two to each of the three nodes.
        bounded(outsider.inbox.recv()).await.expect("it connects");
    }
    let fourth = join(&cluster, &nodes[0], NewMember::voter).await;
    assert_eq!(fourth.id(), n(4));
    settled(&fourth, 4, true).await;
    outsider.end().await;
    assert_eq!(bounded(fourth.propose("from four".into())).await, Ok(1));
}

/// Regression test: an attacker told the members that node 4 was at the attacker's address. The
/// members connected, stored the attacker's incarnation, and refused the real node 4 forever.
#[tokio::test(flavor = "multi_thread")]
async fn false_address_cannot_block_a_future_node_id() {
    let mut cluster = new_cluster(3);
    let nodes = start_all(&mut cluster).await;
    let identity = |id| quorate_transport::Identity {
        cluster: nodes[0].cluster_id().unwrap(),
        group: GroupId::default(),
        node: NodeId::new(id),
        incarnation: 7,
    };
    let outsider = Attacker::new(&addresses(&cluster), identity(9));
    let impostor = Attacker::new(&addresses(&cluster), identity(4));
    let listener = Listener::bind("127.0.0.1:0").await.expect("a free port");
    let (inbox, _received) = mpsc::channel(1_000);
    let listener = listener.serve(
        Arc::clone(&impostor.endpoint),
        inbox,
        |_| Ok::<_, std::convert::Infallible>(Some(())),
        &impostor.tasks,
        impostor.stop.clone(),
    );
    let members = vec![(NodeId::new(4), listener.local_addr().to_string())];
    let (kind, body) = wire::encode(&PeerMessage::MemberAddresses { members });
    bounded(async {
        while listener.status().connected.len() < 3 {
            for (_, links) in &outsider.links {
                let _ = links[0].try_send(Frame { kind, body: body.clone() });
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
    let fourth = join(&cluster, &nodes[0], NewMember::voter).await;
    assert_eq!(fourth.id(), n(4));
    settled(&fourth, 4, true).await;
    assert_eq!(bounded(fourth.propose("from four".into())).await, Ok(1));
    outsider.end().await;
    impostor.end().await;
}
