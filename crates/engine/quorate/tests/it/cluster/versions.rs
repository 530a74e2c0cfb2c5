//! Clusters that mix two releases. The older release is the same binary with a lower feature level.

use quorate::group::GroupCommand;
use quorate::recovery::Survey;
use quorate::{Index, NewMember, Node, NodeError, NodeId, Proposal, ProposeError, RequestId};

use crate::support::{
    Cluster, Release, Words, bounded, failure, joining, n, new_cluster, propose, shutdown, socket,
    start, stop, use_small_snapshots, wait, words,
};

/// Waits until each node has this feature level.
async fn at_level(nodes: &[Node<Words>], level: u16) {
    for node in nodes {
        wait(node, |status| status.feature_level == Some(level)).await;
    }
}

async fn start_previous(cluster: &Cluster, id: NodeId) -> Node<Words> {
    let builder = cluster.builder(id).expect("a free port");
    builder.start(Words::of(Release::Previous)).await.expect("the node starts")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_command_is_refused_until_a_call_raises_the_level() {
    let mut cluster = new_cluster(3);
    cluster.config_mut().auto_raise_feature_level = false;
    let first = start(&mut cluster, n(1)).await;
    let second = start(&mut cluster, n(2)).await;
    let old = start_previous(&cluster, n(3)).await;
    bounded(first.ready()).await.expect("the node runs");
    let refusal = bounded(first.raise_feature_level(2)).await.expect_err("a member is too old");
    assert!(refusal.to_string().contains("or are unreachable: 3;"), "{refusal}");

    stop(&old).await;
    let third = start(&mut cluster, n(3)).await;
    bounded(third.ready()).await.expect("the node runs");
    let too_low = Some(ProposeError::LevelTooLow { required: 2, level: 1 });
    let new = Proposal::new("new".to_owned()).with_request_id(RequestId::Key("key".into()));
    assert_eq!(bounded(first.propose_with(new.clone())).await.err(), too_low);
    let group = ["old", "new"].map(|word| GroupCommand::new(&word.to_owned(), None).unwrap());
    let group = first.submit_group(Proposal::new(group.to_vec())).expect("it is valid");
    assert_eq!(bounded(group).await.err(), too_low);

    bounded(second.raise_feature_level(2)).await.expect("all members support it");
    bounded(third.propose_with(new)).await.expect("the level is in force");
    assert_eq!(words(&first).await, ["new"]);
}

/// `apply` must behave the same on all members during an upgrade. The cluster keeps its feature
/// level, and a downgrade stays possible, until every member reports a higher level. Then the level
/// rises automatically, and an older binary stops before it applies a newer command.
///
/// Known bug (Xline #526, #529): a new member is stopped immediately, or runs another version.
/// Known bug (etcd #11689): the result of apply depends on the binary: members differ during an
/// upgrade.
#[tokio::test(flavor = "multi_thread")]
async fn feature_level_rises_once_all_members_support_it() {
    let mut cluster = new_cluster(3);
    let first = start(&mut cluster, n(1)).await;
    let second = start(&mut cluster, n(2)).await;
    let old = start_previous(&cluster, n(3)).await;
    bounded(old.ready()).await.expect("the node runs");
    for number in 0..20 {
        bounded(first.propose(format!("{number}"))).await.expect("a quorum is running");
    }
    let nodes = [first, second, old];
    at_level(&nodes, 1).await;
    let levels: Vec<u16> = nodes.iter().map(|node| node.status().max_feature_level).collect();
    assert_eq!(levels, [2, 2, 1]);
    let [first, second, old] = nodes;
    stop(&old).await;
    drop(old);
    let third = start(&mut cluster, n(3)).await;
    at_level(&[first.clone(), second.clone(), third.clone()], 2).await;
    shutdown(&third).await;
    drop(third);
    let older = start_previous(&cluster, n(3)).await;
    let cause = failure(&older).await;
    assert!(matches!(cause, NodeError::BinaryTooOld(_)), "{cause}");
    assert!(cause.to_string().contains("feature level 2"), "{cause}");
    assert!(cause.to_string().contains("start a newer binary"), "{cause}");
    drop(older);
    let again = start(&mut cluster, n(3)).await;
    bounded(again.ready()).await.expect("the node runs");
    let all = words(&again).await.len();
    assert_eq!(all, 20);
    at_level(&[first, second, again], 2).await;
}

/// A cluster of one at feature level 2, whose log begins after a snapshot.
async fn one_at_level_two() -> (Cluster, Node<Words>) {
    let mut cluster = new_cluster(1);
    use_small_snapshots(&mut cluster);
    let node = start(&mut cluster, n(1)).await;
    at_level(std::slice::from_ref(&node), 2).await;
    let mut proposed = 0;
    while node.status().base_index == Index(0) {
        propose(&node, proposed, 200).await;
        proposed += 200;
    }
    (cluster, node)
}

/// Regression test: for a snapshot that was too new, the older binary reported a damaged data
/// directory and advised to replace the node.
#[tokio::test(flavor = "multi_thread")]
async fn older_binary_rejects_a_newer_local_snapshot() {
    let (mut cluster, node) = one_at_level_two().await;
    stop(&node).await;
    drop(node);
    let started = cluster.builder(n(1)).unwrap().start(Words::of(Release::Previous)).await;
    let refused = started.map(drop).expect_err("it does not understand its state");
    let message = refused.to_string();
    assert!(message.contains("feature level 2") && message.contains("newer binary"), "{message}");
    assert!(!message.contains("damaged") && !message.contains("replace"), "{message}");
    let directories = [cluster.data_dir(n(1))];
    let refused = Survey::open(&directories, 1)
        .check()
        .expect_err("nor can a recovery with it use the state")
        .to_string();
    assert!(refused.contains("feature level 2") && refused.contains("newer binary"), "{refused}");
    let again = start(&mut cluster, n(1)).await;
    assert!(!words(&again).await.is_empty());
}

/// Regression test: the older binary fetched a snapshot that was too new, replaced its log with it,
/// and reported a failed disk.
#[tokio::test(flavor = "multi_thread")]
async fn older_binary_does_not_fetch_a_newer_snapshot() {
    let (cluster, node) = one_at_level_two().await;
    let (id, message) = join_until_stopped(&cluster, &node, Words::of(Release::Previous)).await;
    assert!(message.contains("feature level 2") && message.contains("newer binary"), "{message}");
    assert!(message.contains("nothing is wrong with"), "{message}");
    let left =
        std::fs::read_dir(cluster.data_dir(id).join("snapshot")).expect("a directory").count();
    assert_eq!(left, 0, "nothing was fetched");
}

/// Regression test: an error of the application's `restore` was reported as a damaged disk, with
/// the advice to replace the node.
#[tokio::test(flavor = "multi_thread")]
async fn restore_error_is_not_reported_as_corruption() {
    let (cluster, node) = one_at_level_two().await;
    stop(&node).await;
    drop(node);
    let started = cluster.builder(n(1)).unwrap().start(Words::of(Release::Incompatible)).await;
    let message = started.map(drop).expect_err("it cannot read its state").to_string();
    assert!(
        message.contains("missing field") && message.contains("StateMachine::restore"),
        "{message}"
    );
    assert!(!message.contains("damaged") && !message.contains("replace"), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_error_on_a_peer_snapshot_is_not_a_disk_failure() {
    let (cluster, node) = one_at_level_two().await;
    let (_, message) = join_until_stopped(&cluster, &node, Words::of(Release::Incompatible)).await;
    assert!(
        message.contains("missing field") && message.contains("StateMachine::restore"),
        "{message}"
    );
    assert!(!message.contains("disk failed"), "{message}");
}

/// Adds a node that runs `machine` to the cluster, and waits until that node stops. Returns its id
/// and its error message.
async fn join_until_stopped(
    cluster: &Cluster,
    leader: &Node<Words>,
    machine: Words,
) -> (NodeId, String) {
    let socket = socket();
    let address = socket.local_addr().expect("it is bound").to_string();
    let id =
        bounded(leader.add_member(NewMember::learner(address))).await.expect("the node is added");
    let joined = joining(cluster, leader, id)
        .listener(socket)
        .start(machine)
        .await
        .expect("the node starts");
    (id, failure(&joined).await.to_string())
}
