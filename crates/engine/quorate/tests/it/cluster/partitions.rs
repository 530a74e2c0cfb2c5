//! Network partitions, and the controls of `TestCluster` itself.

use std::time::Duration;

use quorate::{Index, Proposal, RequestId, WasApplied};

use crate::support::{all_connected, bounded, n, new_cluster, start, start_all, wait, words};

#[tokio::test]
async fn isolated_leader_commits_nothing_and_catches_up_after_healing() {
    let mut cluster = new_cluster(3);
    start_all(&mut cluster).await;
    let old = cluster.node(bounded(cluster.leader()).await);
    bounded(old.propose("before".into())).await.unwrap();
    assert_eq!(words(&old).await, ["before"]);

    cluster.isolate(old.id());
    let lost = Proposal::new("retried".to_owned()).with_request_id(RequestId::Key("key".into()));
    let error = bounded(old.propose_with(lost.clone().with_timeout(Duration::from_millis(300))))
        .await
        .unwrap_err();
    assert_ne!(error.applied(), WasApplied::Yes, "{error}");

    let new = cluster.node(bounded(cluster.leader()).await);
    assert_ne!(new.id(), old.id());
    assert_eq!(bounded(new.propose("during".into())).await, Ok(2));
    wait(&old, |status| status.leader.is_none()).await;
    assert_eq!(
        bounded(old.read_stale(|words| words.list.clone())).await.unwrap().value,
        ["before"]
    );

    cluster.heal();
    assert_eq!(bounded(old.propose_with(lost)).await.unwrap().reply, 3);
    for node in cluster.nodes() {
        assert_eq!(words(&node).await, ["before", "during", "retried"]);
    }
}

#[tokio::test]
async fn partition_cuts_exactly_the_links_between_the_groups() {
    let mut cluster = new_cluster(4);
    let nodes = start_all(&mut cluster).await;
    all_connected(&nodes).await;
    let connected_to = async |id: u64, expected: &[u64]| {
        let node = cluster.node(n(id));
        let matches = node.wait(|status| {
            status.peers.iter().all(|peer| peer.connected == expected.contains(&peer.node.get()))
        });
        bounded(matches).await.unwrap();
    };

    cluster.partition([n(1), n(2)]);
    for (id, partner) in [(1, 2), (2, 1), (3, 4), (4, 3)] {
        connected_to(id, &[partner]).await;
    }
    // Partitions add up.
    cluster.isolate(n(4));
    for (id, expected) in [(1, &[2][..]), (3, &[]), (4, &[])] {
        connected_to(id, expected).await;
    }
    cluster.heal();
    all_connected(&nodes).await;
}

#[tokio::test]
async fn partition_survives_a_restart() {
    let mut cluster = new_cluster(3);
    let nodes = start_all(&mut cluster).await;
    all_connected(&nodes).await;
    cluster.isolate(n(3));
    let isolated = bounded(cluster.restart_node(n(3))).await.unwrap();
    bounded(nodes[0].propose("missed".into())).await.unwrap();

    let attempted = isolated.wait(|status| {
        status.peers.len() == 2 && status.peers.iter().all(|peer| peer.last_error.is_some())
    });
    assert_eq!(bounded(attempted).await.unwrap().leader, None);
    cluster.heal();
    assert_eq!(words(&isolated).await, ["missed"]);
}

#[tokio::test]
async fn stopped_leader_is_replaced_and_restarts_with_its_data() {
    let mut cluster = new_cluster(3);
    start_all(&mut cluster).await;
    let id = bounded(cluster.leader()).await;
    let handle = cluster.node(id);
    bounded(handle.propose("kept".into())).await.unwrap();
    let commit = bounded(handle.read_stale(|_| ())).await.unwrap().applied.index.0;

    bounded(cluster.stop_node(id)).await.unwrap();
    assert!(bounded(handle.propose("lost".into())).await.is_err());
    assert_eq!(cluster.nodes().len(), 2);
    assert_ne!(bounded(cluster.leader()).await, id);

    cluster.isolate(id);
    let restarted = start(&mut cluster, id).await;
    assert!(restarted.status().last_index >= Index(commit), "the entries come from its own disk");
    cluster.heal();
    assert_eq!(words(&restarted).await, ["kept"]);
}

#[tokio::test]
async fn dropping_the_cluster_stops_its_nodes_and_deletes_their_data() {
    let mut cluster = new_cluster(1);
    let node = start(&mut cluster, n(1)).await;
    let data_dir = cluster.data_dir(n(1));
    assert!(data_dir.is_dir());
    drop(cluster);
    bounded(node.stopped()).await.unwrap();
    assert!(!data_dir.exists());
}

#[test]
#[should_panic(expected = "n4 is not a node of this test cluster")]
fn unknown_ids_are_rejected() {
    new_cluster(3).isolate(n(4));
}
