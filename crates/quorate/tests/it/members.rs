//! Changes of the members of a real cluster.

use std::net::TcpListener;
use std::time::Duration;

use quorate::{AdminRefusal, ClusterError, Node, Role};

use crate::cluster::{BOUND, Cluster, Words, all_met, bounded, hand_over, leader};

/// Starts a node that joins the cluster of `nodes`, with an empty directory and the id that the cluster gave it.
pub(crate) async fn join(
    cluster: &mut Cluster,
    nodes: &[Node<Words>],
    voter: bool,
    replaces: Option<u64>,
) -> Node<Words> {
    let socket = cluster.socket();
    let address = socket.local_addr().expect("it is bound").to_string();
    let id = bounded(nodes[0].add_member(&address, None, voter, replaces)).await.expect("it is added");
    start_joined(cluster, nodes[0].cluster_id().expect("the cluster runs"), id, Some(socket), &address).await
}

async fn start_joined(
    cluster: &Cluster,
    name: quorate::ClusterId,
    id: u64,
    socket: Option<TcpListener>,
    address: &str,
) -> Node<Words> {
    let builder = Node::builder(cluster.directory(id)).id(id).joins(name).config(cluster.config.clone());
    let builder = match socket {
        Some(socket) => {
            socket.set_nonblocking(true).expect("a socket that does not block");
            builder.listen_on(socket)
        }
        None => builder.listen(address),
    };
    builder.start(Words::default()).await.expect("it starts")
}

/// Waits until the status of `node` shows a leader, a member count of `members`, and a voter flag equal to `voter`.
pub(crate) async fn settled(node: &Node<Words>, members: usize, voter: bool) {
    let is_settled = |status: &quorate::NodeStatus| {
        status.peers.len() + 1 == members && status.voter == voter && status.leader != 0
    };
    bounded(node.wait(is_settled)).await.expect("the node runs");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_joins_a_running_cluster_and_finds_the_others_by_itself() {
    let mut cluster = Cluster::new(3);
    let mut nodes = cluster.start_all().await;
    for n in 0..20 {
        bounded(nodes[0].propose(format!("{n}"))).await.expect("the cluster serves");
    }
    let fourth = join(&mut cluster, &nodes, true, None).await;
    assert_eq!(fourth.status().node, 4);
    settled(&fourth, 4, true).await;
    assert_eq!(bounded(fourth.read(|words| words.0.len())).await, Ok(20), "a read on the new node sees all");
    assert_eq!(bounded(fourth.propose("from four".into())).await, Ok(21));
    // The new node is a voter like the others, so it can become the leader.
    hand_over(&fourth, 4).await;

    // The new node restarts with the cluster id and no list of peers.
    let address = fourth.status().peer_address;
    bounded(fourth.stop()).await;
    drop(fourth);
    let fourth = start_joined(&cluster, nodes[0].cluster_id().unwrap(), 4, None, &address).await;
    settled(&fourth, 4, true).await;
    assert_eq!(bounded(fourth.propose("again".into())).await, Ok(22));
    nodes.push(fourth);
    all_met(&nodes).await;
    let told = bounded(nodes[1].cluster_status(BOUND)).await;
    let told: Vec<_> =
        told.iter().map(|member| (member.node, member.status.as_ref().map(|s| s.voter))).collect();
    assert_eq!(told, (1..=4).map(|id| (id, Ok(true))).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_of_one_grows_to_three_and_shrinks_to_another_one() {
    let mut cluster = Cluster::new(1);
    let mut nodes = cluster.start_all().await;
    bounded(nodes[0].propose("kept".into())).await.expect("the cluster serves");
    for members in 2..=3 {
        let node = join(&mut cluster, &nodes, true, None).await;
        settled(&node, members, true).await;
        nodes.push(node);
    }
    // The first node is removed although it leads: it hands the leadership over.
    hand_over(&nodes[0], 1).await;
    bounded(nodes[1].remove_member(1)).await.expect("it is removed");
    bounded(nodes[1].wait(|status| status.leader != 1 && status.leader != 0)).await.expect("the node runs");
    bounded(nodes.remove(0).stop()).await;
    bounded(nodes[0].remove_member(2)).await.expect("it is removed");
    bounded(nodes.remove(0).stop()).await;
    let last = &nodes[0];
    bounded(last.wait(|status| status.role == Role::Leader)).await.expect("the node runs");
    assert_eq!(bounded(last.propose("alone".into())).await, Ok(2));
    let refused = bounded(last.remove_member(3)).await;
    let last_voter = ClusterError::Refused(AdminRefusal::LastVoter);
    assert_eq!(refused, Err(last_voter));
}

/// A node has lost its disk and is replaced by a node with a new id. If the old node starts again with an empty data directory, the members refuse it.
/// Known bugs R43 and T23.
#[tokio::test(flavor = "multi_thread")]
async fn a_dead_node_is_replaced_in_one_request_and_never_comes_back() {
    let mut cluster = Cluster::new(3);
    // Use a long election timeout. The test compares terms, and would fail if a pause on a busy machine caused an election.
    cluster.config.election_timeout = Duration::from_secs(4);
    let mut nodes = cluster.start_all().await;
    let dead = (leader(&nodes).await + 1) % 3;
    let dead_id = nodes[dead].status().node;
    bounded(nodes.remove(dead).stop()).await;
    let fourth = join(&mut cluster, &nodes, true, Some(dead_id)).await;
    settled(&fourth, 3, true).await;
    bounded(nodes[0].wait(|status| status.peers.iter().all(|peer| peer.node != dead_id)))
        .await
        .expect("it runs");
    std::fs::remove_dir_all(cluster.directory(dead_id)).expect("its directory is there");
    let ghost = cluster.start(dead_id).await;
    let term = nodes[0].status().term;
    assert_eq!(bounded(fourth.propose("served".into())).await, Ok(1));
    let refused = |status: &quorate::NodeStatus| status.peers.iter().all(|peer| !peer.last_error.is_empty());
    bounded(ghost.wait(refused)).await.expect("the ghost runs");
    assert_eq!(ghost.status().leader, 0);
    assert_eq!(nodes[0].status().term, term, "it disturbs nobody");
    let again = bounded(nodes[0].add_member("127.0.0.1:1", Some(dead_id), true, None)).await;
    let next = ClusterError::Refused(AdminRefusal::IdUsed {
        node: quorate::NodeId::new(dead_id),
        next: quorate::NodeId::new(5),
    });
    assert_eq!(again, Err(next));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_serves_and_does_not_count() {
    let mut cluster = Cluster::new(1);
    let nodes = cluster.start_all().await;
    let learner = join(&mut cluster, &nodes, false, None).await;
    settled(&learner, 2, false).await;
    assert_eq!(bounded(learner.propose("through the learner".into())).await, Ok(1));
    bounded(learner.stop()).await;
    assert_eq!(bounded(nodes[0].propose("without it".into())).await, Ok(2), "one voter of one is a quorum");
}
