//! Membership changes.

use std::time::Duration;

use quorate::error::AdminRefusal;
use quorate::{ClusterError, NewMember, Role};

use crate::support::{
    BOUND, Words, all_connected, bounded, join, joining, leader, n, new_cluster, settled, start,
    start_all, stop, transfer_to, wait, words,
};

#[tokio::test(flavor = "multi_thread")]
async fn joining_node_discovers_its_peers() {
    let mut cluster = new_cluster(3);
    let mut nodes = start_all(&mut cluster).await;
    for number in 0..20 {
        bounded(nodes[0].propose(format!("{number}"))).await.expect("the cluster is available");
    }
    let fourth = join(&cluster, &nodes[0], NewMember::voter).await;
    assert_eq!(fourth.id(), n(4));
    settled(&fourth, 4, true).await;
    assert_eq!(words(&fourth).await.len(), 20, "the new node sees every write");
    assert_eq!(bounded(fourth.propose("from four".into())).await, Ok(21));
    // The new node is a voter like the others, so it can become the leader.
    transfer_to(&fourth, n(4)).await;

    let address = fourth.status().peer_address;
    stop(&fourth).await;
    drop(fourth);
    let fourth =
        joining(&cluster, &nodes[0], n(4)).listen(address).start(Words::default()).await.unwrap();
    settled(&fourth, 4, true).await;
    assert_eq!(bounded(fourth.propose("again".into())).await, Ok(22));
    nodes.push(fourth);
    all_connected(&nodes).await;
    let statuses = bounded(nodes[1].cluster_status(BOUND)).await;
    let statuses: Vec<_> = statuses
        .iter()
        .map(|member| (member.node, member.status.as_ref().map(|s| s.voter)))
        .collect();
    assert_eq!(statuses, (1..=4).map(|id| (n(id), Ok(true))).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_grows_to_three_and_shrinks_to_a_different_node() {
    let mut cluster = new_cluster(1);
    let mut nodes = start_all(&mut cluster).await;
    bounded(nodes[0].propose("kept".into())).await.expect("the cluster is available");
    for members in 2..=3 {
        let node = join(&cluster, &nodes[0], NewMember::voter).await;
        settled(&node, members, true).await;
        nodes.push(node);
    }
    // Removing the leader makes it transfer leadership first.
    transfer_to(&nodes[0], n(1)).await;
    bounded(nodes[1].remove_member(n(1))).await.expect("it is removed");
    wait(&nodes[1], |status| status.leader.is_some_and(|leader| leader != n(1))).await;
    wait(&nodes[0], |status| status.removed).await;
    assert!(matches!(bounded(nodes[0].ready()).await, Err(quorate::NodeError::Removed)));
    stop(&nodes.remove(0)).await;
    bounded(nodes[0].remove_member(n(2))).await.expect("it is removed");
    stop(&nodes.remove(0)).await;
    let last = &nodes[0];
    wait(last, |status| status.role == Role::Leader).await;
    assert_eq!(bounded(last.propose("alone".into())).await, Ok(2));
    let refused = bounded(last.remove_member(n(3))).await;
    let last_voter = ClusterError::Refused(AdminRefusal::LastVoter);
    assert_eq!(refused, Err(last_voter));
}

/// A node has lost its disk and is replaced by a node with a new id. If the old node starts again
/// with an empty data directory, the members refuse it.
///
/// Known bug (openraft #2002): a node returns with an empty log and a membership of only one node.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn replaced_node_cannot_come_back() {
    let mut cluster = new_cluster(3);
    // Use a long election timeout. The test compares terms, and would fail if a pause on a busy
    // host caused an election.
    cluster.config_mut().election_timeout = Duration::from_secs(4);
    let mut nodes = start_all(&mut cluster).await;
    let dead = (leader(&nodes).await + 1) % 3;
    let dead_id = nodes[dead].id();
    stop(&nodes.remove(dead)).await;
    let fourth =
        join(&cluster, &nodes[0], |address| NewMember::voter(address).replacing(dead_id)).await;
    settled(&fourth, 3, true).await;
    wait(&nodes[0], |status| status.peers.iter().all(|peer| peer.node != dead_id)).await;
    std::fs::remove_dir_all(cluster.data_dir(dead_id)).expect("its directory exists");
    let ghost = start(&mut cluster, dead_id).await;
    let term = nodes[0].status().term;
    assert_eq!(bounded(fourth.propose("served".into())).await, Ok(1));
    let refused =
        |status: &quorate::NodeStatus| status.peers.iter().all(|peer| peer.last_error.is_some());
    wait(&ghost, refused).await;
    assert_eq!(ghost.status().leader, None);
    assert_eq!(nodes[0].status().term, term, "the removed node causes no election");
    let again =
        bounded(nodes[0].add_member(NewMember::voter("127.0.0.1:1").with_id(dead_id))).await;
    let next = ClusterError::Refused(AdminRefusal::IdUsed { node: dead_id, next: n(5) });
    assert_eq!(again, Err(next));
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_serves_requests_but_does_not_count_towards_quorum() {
    let mut cluster = new_cluster(1);
    let nodes = start_all(&mut cluster).await;
    let learner = join(&cluster, &nodes[0], NewMember::learner).await;
    settled(&learner, 2, false).await;
    assert_eq!(bounded(learner.propose("through the learner".into())).await, Ok(1));
    stop(&learner).await;
    assert_eq!(
        bounded(nodes[0].propose("without it".into())).await,
        Ok(2),
        "one voter of one is a quorum"
    );
}
