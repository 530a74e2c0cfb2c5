//! A voter starts from an older copy of its data directory, as after the restore of a file system
//! or of a virtual machine.

use std::time::Duration;

use quorate::{Node, NodeError, NodeId};

use crate::support::{
    Cluster, Words, all_connected, bounded, copy, failure, leader, n, new_cluster, socket, start,
    start_all, stop, wait, words,
};

/// Prepares three nodes, of which only the first, the leader, has the last 20 writes. The second is
/// stopped, and its directory is replaced by an older copy. If `running` is set, that copy was
/// taken while the node ran. The third was stopped before the writes. Returns the cluster, the
/// leader and the three node ids.
async fn restored(running: bool) -> (Cluster, Node<Words>, [NodeId; 3]) {
    let mut cluster = new_cluster(3);
    let mut nodes = start_all(&mut cluster).await;
    bounded(nodes[0].propose("before".into())).await.expect("a quorum is running");
    all_connected(&nodes).await;
    let first = nodes.remove(leader(&nodes).await);
    let [second, third] = [nodes.remove(0), nodes.remove(0)];
    let [one, two, three] = [&first, &second, &third].map(|node| node.id());
    let image = cluster.data_dir(n(9));
    let second = if running {
        copy(&cluster.data_dir(two), &image);
        second
    } else {
        stop(&second).await;
        copy(&cluster.data_dir(two), &image);
        let second = start(&mut cluster, two).await;
        all_connected(&[first.clone(), second.clone(), third.clone()]).await;
        second
    };
    stop(&third).await;
    for number in 0..20 {
        bounded(first.propose(format!("{number}"))).await.expect("two of three nodes are a quorum");
    }
    stop(&second).await;
    std::fs::remove_dir_all(cluster.data_dir(two)).expect("the directory is unlocked");
    std::fs::rename(image, cluster.data_dir(two)).expect("the image takes its place");
    (cluster, first, [one, two, three])
}

/// Checks that `node` sees all 21 writes of the test.
async fn check_all(node: &Node<Words>) {
    assert_eq!(words(node).await.len(), 21);
}

/// Checks that the restored node catches up with the leader, and that all writes survive when that
/// leader then stops.
async fn catches_up(running: bool) {
    let (mut cluster, first, [_, two, three]) = restored(running).await;
    let second = start(&mut cluster, two).await;
    wait(&second, |status| status.catching_up).await;
    // The node rejoins only through an entry that the other two commit.
    let third = start(&mut cluster, three).await;
    wait(&second, |status| !status.catching_up).await;
    stop(&first).await;
    check_all(&second).await;
    check_all(&third).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_rolled_back_to_an_earlier_start_catches_up() {
    catches_up(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_rolled_back_to_a_live_copy_catches_up() {
    catches_up(true).await;
}

/// The leader stops before a node that was restored from an old copy can catch up. The restored
/// node learns from the third node that its data is outdated. Both lack acknowledged writes, so
/// they must elect no leader until the old leader returns.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn no_leader_is_elected_without_the_only_up_to_date_node() {
    let (mut cluster, first, [one, two, three]) = restored(false).await;
    stop(&first).await;
    let second = start(&mut cluster, two).await;
    let third = start(&mut cluster, three).await;
    wait(&second, |status| status.catching_up).await;
    let elected =
        tokio::time::timeout(Duration::from_secs(4), third.wait(|status| status.leader.is_some()))
            .await;
    assert!(elected.is_err(), "the two lack 20 writes that were acknowledged");
    let first = start(&mut cluster, one).await;
    for node in [&first, &second, &third] {
        check_all(node).await;
    }
    wait(&second, |status| !status.catching_up).await;
}

/// Two nodes run on copies of one data directory. The node that started later continues, and the
/// other stops with `Superseded`.
#[tokio::test(flavor = "multi_thread")]
async fn older_of_two_duplicate_processes_stops() {
    let mut cluster = new_cluster(3);
    let nodes = start_all(&mut cluster).await;
    all_connected(&nodes).await;
    let follower = (leader(&nodes).await + 1) % 3;
    let id = nodes[follower].id();
    let image = cluster.data_dir(n(9));
    copy(&cluster.data_dir(id), &image);
    let members = cluster.ids().into_iter().map(|id| (id, cluster.peer_address(id)));
    let builder = Node::builder(&image).id(id).peers(members).listener(socket());
    let newer = builder.start(Words::default()).await.expect("the copy starts");
    let cause = failure(&nodes[follower]).await;
    assert!(matches!(cause, NodeError::Superseded { .. }), "{cause}");
    drop(newer);
}
