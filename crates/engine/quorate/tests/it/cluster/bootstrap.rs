//! Nodes with empty data directories: the first start of a cluster, and members that return without
//! their disks (ADR 4).

use std::time::Duration;

use quorate::error::{InitError, LogError};
use quorate::recovery::{RestoreOptions, restore};
use quorate::{ClusterError, NewMember, Node, StartError};

use crate::support::{
    Cluster, Words, all_connected, bounded, join, n, new_cluster, shutdown, start, start_all,
    start_recovered, wait, words,
};

/// Waits until the node reports a problem with `peer` that contains `words`.
async fn until_peer_error(node: &Node<Words>, peer: u64, words: &str) {
    wait(node, |status| {
        status.peers.iter().any(|known| {
            known.node == n(peer)
                && known.last_error.as_ref().is_some_and(|error| error.to_string().contains(words))
        })
    })
    .await;
}

async fn rejoined(node: &Node<Words>) {
    wait(node, |status| !status.bootstrapping && !status.catching_up && status.leader.is_some())
        .await;
}

/// Starts all nodes, commits the word "kept", and waits until every node has applied it.
async fn start_with_data(cluster: &mut Cluster) -> Vec<Node<Words>> {
    let nodes = start_all(cluster).await;
    all_connected(&nodes).await;
    bounded(nodes[0].propose("kept".to_owned())).await.expect("a quorum is running");
    for node in &nodes {
        assert_eq!(words(node).await, ["kept"]);
    }
    nodes
}

/// Starts a node that forms no cluster by itself.
async fn start_waiting(cluster: &Cluster, id: u64) -> Node<Words> {
    let builder = cluster.builder(n(id)).expect("a socket is free").init(false);
    builder.start(Words::default()).await.expect("the node starts")
}

async fn wipe(cluster: &Cluster, node: &Node<Words>) {
    shutdown(node).await;
    std::fs::remove_dir_all(cluster.data_dir(node.id())).expect("the directory is unlocked");
}

/// Two of three initial members used to form a cluster. After one of them lost its disk, it formed
/// a second one with the third.
#[tokio::test]
#[ignore = "needs a long run"]
async fn cluster_forms_only_when_all_initial_members_run() {
    let mut cluster = new_cluster(3);
    // Node 3 has a socket, but does not run yet.
    let _unstarted = cluster.builder::<Words>(n(3)).unwrap();
    let (one, two) = (start(&mut cluster, n(1)).await, start(&mut cluster, n(2)).await);
    until_peer_error(&one, 2, "the peer is up").await;
    until_peer_error(&one, 3, "waiting for the handshake").await;
    assert!(one.status().bootstrapping && one.cluster_id().is_none());
    assert_eq!(one.read_stale(|_| ()).await, Err(quorate::ReadError::Recovering));
    let early = two.submit(quorate::Proposal::new("early".to_owned())).unwrap();
    // A crash during the bootstrap needs no operator.
    shutdown(&one).await;
    let (one, three) = (start(&mut cluster, n(1)).await, start(&mut cluster, n(3)).await);
    assert_eq!(bounded(early).await.unwrap().reply, 1);
    assert_eq!([words(&one).await, words(&three).await], [["early"], ["early"]]);
    assert!(one.cluster_id() == two.cluster_id() && one.cluster_id() == three.cluster_id());
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn each_member_can_lose_its_disk_and_rejoin() {
    for size in [2, 3] {
        let mut cluster = new_cluster(size);
        let mut nodes = start_with_data(&mut cluster).await;
        let id = nodes[0].cluster_id();
        for (number, node) in cluster.ids().into_iter().zip(&mut nodes) {
            wipe(&cluster, node).await;
            *node = start(&mut cluster, number).await;
            rejoined(node).await;
            assert_eq!((node.cluster_id(), words(node).await), (id, vec!["kept".to_owned()]));
        }
    }
}

/// The volumes of two nodes fail to mount. The cluster must wait, and must accept the volumes when
/// they are back.
#[tokio::test]
async fn two_empty_members_wait_and_their_old_directories_may_return() {
    let mut cluster = new_cluster(3);
    let mut nodes = start_with_data(&mut cluster).await;
    for node in &nodes {
        shutdown(node).await;
    }
    let aside = |cluster: &Cluster, id| cluster.data_dir(id).with_extension("aside");
    for id in [n(1), n(2)] {
        std::fs::rename(cluster.data_dir(id), aside(&cluster, id)).unwrap();
    }
    for (id, node) in cluster.ids().into_iter().zip(&mut nodes) {
        *node = start(&mut cluster, id).await;
    }
    all_connected(&nodes).await;
    for (id, node) in cluster.ids().into_iter().zip(&mut nodes[..2]) {
        wait(node, |status| status.catching_up).await;
        assert_eq!(node.status().leader, None);
        wipe(&cluster, node).await;
        std::fs::rename(aside(&cluster, id), cluster.data_dir(id)).unwrap();
    }
    let (one, _two) = (start(&mut cluster, n(1)).await, start(&mut cluster, n(2)).await);
    assert_eq!(words(&one).await, ["kept"]);
}

/// The old directory has forgotten everything that its successor promised.
#[tokio::test]
async fn old_directory_is_rejected_once_its_successor_has_rejoined() {
    let mut cluster = new_cluster(3);
    let nodes = start_with_data(&mut cluster).await;
    shutdown(&nodes[2]).await;
    let aside = cluster.data_dir(n(3)).with_extension("aside");
    std::fs::rename(cluster.data_dir(n(3)), &aside).unwrap();
    let peers_len = |id| std::fs::metadata(cluster.data_dir(id).join("PEERS")).unwrap().len();
    let before = peers_len(n(1));
    let successor = start(&mut cluster, n(3)).await;
    rejoined(&successor).await;
    wait(&nodes[0], |_| {
        std::fs::metadata(cluster.data_dir(n(1)).join("PEERS")).unwrap().len() > before
    })
    .await;
    wipe(&cluster, &successor).await;
    std::fs::rename(aside, cluster.data_dir(n(3))).unwrap();
    until_peer_error(&start(&mut cluster, n(3)).await, 1, "newer data directory").await;
}

#[tokio::test]
async fn empty_directories_form_a_new_cluster_with_a_new_identity() {
    let mut cluster = new_cluster(3);
    let nodes = start_with_data(&mut cluster).await;
    for node in &nodes {
        wipe(&cluster, node).await;
    }
    let fresh = start_all(&mut cluster).await;
    assert!(words(&fresh[0]).await.is_empty());
    assert_ne!(fresh[0].cluster_id(), nodes[0].cluster_id());
}

#[tokio::test]
async fn any_initial_member_initializes_the_cluster_once() {
    let cluster = new_cluster(2);
    let two = start_waiting(&cluster, 2).await;
    let given_up = tokio::time::timeout(Duration::from_millis(10), two.init_cluster()).await;
    assert!(given_up.is_err(), "node 1 is missing");
    let one = start_waiting(&cluster, 1).await;
    until_peer_error(&one, 2, "the peer is up").await;
    assert_eq!(one.cluster_id(), None);

    let id = bounded(two.init_cluster()).await.unwrap();
    let exists = Err(InitError::AlreadyInitialized { cluster: id });
    assert_eq!(bounded(one.init_cluster()).await, exists);

    // The request reaches an empty node before that has found its cluster.
    wipe(&cluster, &one).await;
    cluster.isolate(n(1));
    let one = start_waiting(&cluster, 1).await;
    let (result, ()) = tokio::join!(biased; bounded(one.init_cluster()), async { cluster.heal() });
    assert_eq!(result, exists);
}

/// The application may forget `init(false)`, so the token alone must keep the node from forming a
/// cluster.
#[tokio::test]
async fn restored_node_that_has_lost_its_disk_forms_no_cluster() {
    let mut cluster = new_cluster(1);
    let node = start_with_data(&mut cluster).await.remove(0);
    let chunks = bounded(node.backup()).await.unwrap().collect::<Result<Vec<_>, _>>().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let backup = dir.path().join("backup");
    std::fs::write(&backup, chunks.concat()).unwrap();
    let mut options = RestoreOptions::default();
    options.max_feature_level = u16::MAX;
    let restored = restore(backup, dir.path().join("data"), &options).unwrap();

    std::fs::remove_dir_all(&restored.directory).unwrap();
    let node = start_recovered(&restored, Words::default()).await;
    assert_eq!(node.cluster_id(), None);
    assert_eq!(node.init_cluster().await, Err(InitError::Recovered));
    shutdown(&node).await;
}

#[tokio::test]
async fn cluster_that_initializes_itself_cannot_grow() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder(dir.path()).start(Words::default()).await.unwrap();
    let added = bounded(node.add_member(NewMember::learner("127.0.0.1:1"))).await;
    assert_eq!(added, Err(ClusterError::ImplicitInit));
    shutdown(&node).await;
}

/// The founder has no other node in its configuration, so it learns of its cluster only from an
/// incoming connection.
#[tokio::test]
async fn sole_founder_rejoins_a_cluster_that_has_grown() {
    let mut cluster = new_cluster(1);
    let founder = start_with_data(&mut cluster).await.remove(0);
    let joined = join(&cluster, &founder, NewMember::voter).await;
    wait(&joined, |status| status.voter && !status.catching_up).await;
    // The second commit follows the end of the joint membership.
    for word in ["two", "three"] {
        bounded(joined.propose(word.to_owned())).await.unwrap();
    }
    wipe(&cluster, &founder).await;
    let returned = start_waiting(&cluster, 1).await;
    rejoined(&returned).await;
    assert_eq!(returned.cluster_id(), joined.cluster_id());
    assert_eq!(words(&returned).await, ["kept", "two", "three"]);
}

#[tokio::test]
async fn token_mismatch_is_reported() {
    let mut cluster = new_cluster(2);
    let nodes = start_with_data(&mut cluster).await;
    shutdown(&nodes[1]).await;
    let start =
        || cluster.builder::<Words>(n(2)).unwrap().cluster_token("other").start(Words::default());
    assert!(matches!(
        start().await,
        Err(StartError::Data { source: LogError::TokenMismatch { .. }, .. })
    ));
    std::fs::remove_dir_all(cluster.data_dir(n(2))).unwrap();
    until_peer_error(&start().await.unwrap(), 1, "a different cluster token").await;
}
