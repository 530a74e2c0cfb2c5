//! Releases that give other replies or other states, and the way back from them.

use quorate::error::LogError;
use quorate::recovery::Survey;
use quorate::status::Verification;
use quorate::{Index, Node, NodeError, StartError};

use crate::support::{
    Cluster, Release, Words, bounded, failure, n, new_cluster, propose, shutdown, start_all,
    start_recovered, use_small_snapshots, wait, words,
};

async fn run(cluster: &mut Cluster, id: u64, release: Release) -> Node<Words> {
    cluster
        .builder(n(id))
        .expect("a socket is free")
        .start(Words::of(release))
        .await
        .expect("the node starts")
}

/// Returns the result of `node`, once it has heard from both peers.
async fn verify(node: &Node<Words>) -> Verification {
    let index = bounded(node.verify_storage()).await.expect("the request is applied");
    let is_done =
        |it: &Verification| it.index >= index && it.agrees_with.len() + it.differs_from.len() == 2;
    let status = wait(node, |status| status.storage.verification.as_ref().is_some_and(is_done));
    status.await.storage.verification.expect("it is done")
}

#[tokio::test(flavor = "multi_thread")]
async fn other_replies_are_reported_and_stop_no_node() {
    let mut cluster = new_cluster(3);
    let nodes = start_all(&mut cluster).await;
    shutdown(&nodes[0]).await;
    let upgraded = run(&mut cluster, 1, Release::OtherReplies).await;
    propose(&nodes[1], 0, 70).await;
    wait(&upgraded, |status| status.divergences > 0).await;
    assert_eq!(verify(&upgraded).await.agrees_with, [n(2), n(3)]);
    assert_eq!(words(&upgraded).await.len(), 70);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn verification_finds_a_difference_that_no_reply_shows() {
    let mut cluster = new_cluster(3);
    let first = run(&mut cluster, 1, Release::Current).await;
    let _second = run(&mut cluster, 2, Release::Current).await;
    let third = run(&mut cluster, 3, Release::Capitals).await;
    bounded(first.ready()).await.unwrap();
    assert_eq!(verify(&first).await.differs_from, []);
    bounded(first.propose("word".into())).await.unwrap();

    let Verification { agrees_with, differs_from, bytes, .. } = verify(&first).await;
    assert_eq!((agrees_with, differs_from, bytes), (vec![n(2)], vec![n(3)], 4));
    wait(&third, |status| status.divergences == 2).await;
    assert_eq!(words(&third).await, ["WORD"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn a_rollout_that_changes_the_digest_stops_one_node_and_can_be_rolled_back() {
    let mut cluster = new_cluster(3);
    let nodes = start_all(&mut cluster).await;
    drop(bounded(nodes[0].backup()).await.expect("a snapshot is taken"));
    shutdown(&nodes[0]).await;
    let first = run(&mut cluster, 1, Release::Doubling).await;
    wait(&first, |status| status.peers.iter().filter(|peer| peer.connected).count() == 2).await;
    propose(&nodes[2], 0, 70).await;
    let cause = failure(&first).await;
    let NodeError::Diverged { index, peers } = &cause else { panic!("unexpected cause: {cause}") };
    assert_eq!((index.0, peers.as_slice()), (64, &[n(2), n(3)][..]), "{cause}");

    // This release could not tell whether the snapshot is from before the fault.
    let refused = cluster.builder(n(1)).unwrap().start(Words::of(Release::OtherDigest)).await;
    assert!(matches!(refused, Err(StartError::Data { source: LogError::Diverged, .. })));

    // The rollout continues, and a supervisor restarts the first node. That must not outvote the
    // third.
    shutdown(&nodes[1]).await;
    let second = run(&mut cluster, 2, Release::Doubling).await;
    let first = run(&mut cluster, 1, Release::Doubling).await;
    assert!(matches!(failure(&first).await, NodeError::Diverged { .. }));
    assert_eq!(words(&second).await.len(), 140);
    assert_eq!(words(&nodes[2]).await.len(), 70);

    shutdown(&second).await;
    let first = run(&mut cluster, 1, Release::Current).await;
    let _second = run(&mut cluster, 2, Release::Current).await;
    assert_eq!(words(&first).await.len(), 70);
    assert_eq!(verify(&first).await.agrees_with, [n(2), n(3)]);
    assert!(!cluster.data_dir(n(1)).join("DIVERGED").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_snapshot_has_diverged_must_start_over() {
    let mut cluster = new_cluster(3);
    let first = run(&mut cluster, 1, Release::Doubling).await;
    let second = run(&mut cluster, 2, Release::Current).await;
    let third = run(&mut cluster, 3, Release::Current).await;
    for node in [&first, &second, &third] {
        words(node).await;
    }
    // Without a quorum against it, the first node has the time to take a snapshot.
    shutdown(&third).await;
    propose(&second, 0, 70).await;
    drop(bounded(first.backup()).await.expect("a snapshot is taken"));
    let _third = run(&mut cluster, 3, Release::Current).await;
    assert!(matches!(failure(&first).await, NodeError::Diverged { .. }));

    let refused = cluster.start_node(n(1)).await;
    assert!(matches!(refused, Err(StartError::Data { source: LogError::Diverged, .. })));
    std::fs::remove_dir_all(cluster.data_dir(n(1))).expect("the directory is unlocked");
    assert_eq!(words(&run(&mut cluster, 1, Release::Current).await).await.len(), 70);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_a_faulty_majority_has_stopped_comes_back_after_their_rollback() {
    let mut cluster = new_cluster(3);
    let first = run(&mut cluster, 1, Release::Doubling).await;
    let second = run(&mut cluster, 2, Release::Doubling).await;
    let healthy = run(&mut cluster, 3, Release::Current).await;
    for node in [&first, &second, &healthy] {
        words(node).await;
    }
    propose(&first, 0, 70).await;
    assert!(matches!(failure(&healthy).await, NodeError::Diverged { .. }));

    shutdown(&first).await;
    shutdown(&second).await;
    let _first = run(&mut cluster, 1, Release::Current).await;
    let _second = run(&mut cluster, 2, Release::Current).await;
    // Like a supervisor, restart it if its peers were too slow to answer.
    let healthy = bounded(async {
        loop {
            let node = run(&mut cluster, 3, Release::Current).await;
            if node.ready().await.is_ok() {
                return node;
            }
        }
    })
    .await;
    assert_eq!(words(&healthy).await.len(), 70);
    assert!(!cluster.data_dir(n(3)).join("DIVERGED").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_digest_of_the_replies_another_reply_stops_a_node_for_good() {
    let mut cluster = new_cluster(3);
    let first = run(&mut cluster, 1, Release::HashesReplies(1)).await;
    let second = run(&mut cluster, 2, Release::HashesReplies(0)).await;
    let third = run(&mut cluster, 3, Release::HashesReplies(0)).await;
    for node in [&first, &second, &third] {
        words(node).await;
    }
    propose(&second, 0, 70).await;
    assert!(matches!(failure(&first).await, NodeError::Diverged { .. }));
    let refused = cluster.builder(n(1)).unwrap().start(Words::of(Release::HashesReplies(0))).await;
    assert!(matches!(refused, Err(StartError::Data { source: LogError::Diverged, .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_snapshot_of_a_faulty_majority_does_not_replace_the_state_that_it_has_outvoted() {
    let mut cluster = new_cluster(3);
    use_small_snapshots(&mut cluster);
    let healthy = run(&mut cluster, 3, Release::Current).await;
    let first = run(&mut cluster, 1, Release::Doubling).await;
    let second = run(&mut cluster, 2, Release::Doubling).await;
    for node in [&first, &second, &healthy] {
        words(node).await;
    }
    // These are too short to cause a snapshot.
    for _ in 0..64 {
        bounded(first.propose("a".into())).await.unwrap();
    }
    assert!(matches!(failure(&healthy).await, NodeError::Diverged { .. }));
    while [&first, &second].iter().any(|node| node.status().base_index < Index(200)) {
        propose(&first, 0, 200).await;
    }
    let healthy = run(&mut cluster, 3, Release::Current).await;
    assert!(matches!(failure(&healthy).await, NodeError::Diverged { .. }));
    assert!(cluster.data_dir(n(3)).join("DIVERGED").exists());

    // So the only correct state can still become a new cluster.
    let survey = Survey::open([cluster.data_dir(n(3))], 2);
    let abandoned = survey.best().expect("the directory is intact").cluster;
    let dir = tempfile::tempdir().expect("a directory");
    let recovered = survey.recover(dir.path(), abandoned).expect("one node is no quorum");
    let words = words(&start_recovered(&recovered, Words::default()).await).await;
    let copies = words.iter().filter(|word| *word == "a").count();
    // The node may have stopped before the last few commands reached it.
    assert!((50..=64).contains(&copies), "{copies}");
}
