//! The errors that an application gets for invalid configuration, unusable directories, and bugs in
//! its own code.

use bytes::Bytes;
use quorate::error::LogError;
use quorate::{Index, Node, NodeError, ProposeError, ReadError, StartError, WasApplied};

use crate::support::{
    BOUND, Words, applied_index, bounded, failure, n, new_cluster, start, start_all, wait,
};

/// A panic in the state machine stops the node, and all waiting callers receive an error.
///
/// Known bug (openraft dd29c2e, 1d5cc70): the state machine panics, the core continues, and callers
/// hang.
/// Known bug (NuRaft #426, #554, #617, #629, #657): callers that wait for a commit get no response
/// when the engine stops.
#[tokio::test(flavor = "multi_thread")]
async fn panic_in_apply_stops_the_node_and_fails_all_callers() {
    let mut cluster = new_cluster(1);
    let node = start(&mut cluster, n(1)).await;
    bounded(node.ready()).await.expect("the node runs");
    let waiting: Vec<_> = (0..100).map(|number| (node.clone(), number)).collect();
    let failed = bounded(node.propose("panic".into())).await.expect_err("apply panicked");
    assert_eq!(failed.applied(), WasApplied::Unknown, "{failed}");
    for (node, number) in waiting {
        let after =
            bounded(node.propose(format!("{number}"))).await.expect_err("the node is stopping");
        assert!(matches!(after, ProposeError::Stopped { .. }), "{after}");
    }
    let cause = failure(&node).await;
    assert!(
        matches!(&cause, NodeError::Panicked { component: "applier", message, .. } if message.contains("asked to panic")),
        "{cause}"
    );
    assert!(bounded(node.read(|words| words.list.len())).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn panic_in_a_read_propagates_to_the_caller() {
    let mut cluster = new_cluster(1);
    let node = start(&mut cluster, n(1)).await;
    let reader = node.clone();
    let read =
        tokio::spawn(async move { reader.read(|_: &Words| panic!("the caller's own")).await });
    assert!(bounded(read).await.expect_err("the panic resumes in the caller").is_panic());
    assert_eq!(bounded(node.propose("still here".into())).await, Ok(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn data_directory_is_locked() {
    let mut cluster = new_cluster(1);
    start(&mut cluster, n(1)).await;
    let second = cluster.builder(n(1)).unwrap().start(Words::default()).await;
    assert!(matches!(second, Err(StartError::Data { source: LogError::InUse, .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_peer_lists_are_rejected() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let check =
        async |id: u64, members: Vec<(u64, &str)>, expected: &str| match Node::builder(dir.path())
            .id(n(id))
            .peers(members.into_iter().map(|(id, address)| (n(id), address)))
            .start(Words::default())
            .await
        {
            Err(StartError::Config(error)) => {
                assert!(error.to_string().contains(expected), "{error}")
            }
            Err(other) => panic!("unexpected error: {other}"),
            Ok(_) => panic!("it started without {expected}"),
        };
    check(2, vec![(1, "127.0.0.1:0")], "needs its own address").await;
    check(1, vec![(1, "127.0.0.1:0"), (1, "127.0.0.1:0")], "two members").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn listen_and_data_directory_errors_are_distinct() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = taken.local_addr().expect("bound").to_string();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let in_use =
        Node::builder(dir.path().join("a")).address(&address).start(Words::default()).await;
    match in_use {
        Err(error @ StartError::Listen { .. }) => {
            assert!(error.to_string().contains(&address), "{error}")
        }
        Err(other) => panic!("unexpected error: {other}"),
        Ok(_) => panic!("the port is taken"),
    }
    let file = dir.path().join("file");
    std::fs::write(&file, "in the way").expect("a file");
    let no_directory = Node::builder(file.join("data")).start(Words::default()).await;
    assert!(matches!(
        no_directory,
        Err(StartError::Data { source: LogError::NotWritable { .. }, .. })
    ));
}

/// Reads share the applier's queue with committed entries. When slow reads pile up, new reads are
/// refused, so that the entries still fit.
#[tokio::test(flavor = "multi_thread")]
async fn excess_reads_are_rejected_without_stopping_the_node() {
    let mut cluster = new_cluster(1);
    let node = start(&mut cluster, n(1)).await;
    assert_eq!(bounded(node.propose("first".into())).await, Ok(1));
    let (release, released) = std::sync::mpsc::channel::<()>();
    let slow = node.clone();
    let (begin, begun) = tokio::sync::oneshot::channel::<()>();
    let slow = tokio::spawn(async move {
        let blocking_read = move |_: &Words| begin.send(()).is_ok() && released.recv().is_err();
        slow.read(blocking_read).await
    });
    // Wait until the slow read blocks the applier thread, so that all following reads queue up
    // behind it.
    bounded(begun).await.expect("it is read");
    let mut reads = tokio::task::JoinSet::new();
    for _ in 0..80 {
        for _ in 0..1_000 {
            let node = node.clone();
            reads.spawn(async move { node.read(|words: &Words| words.list.len()).await });
        }
        // Wait until the node has received the reads queued so far. A call to `cluster_status` does
        // this, because it passes through the same queue.
        bounded(node.cluster_status(BOUND)).await;
    }
    // While the applier is blocked, a read can only end by being refused.
    for _ in 0..40_000 {
        assert_eq!(bounded(reads.join_next()).await.unwrap().unwrap(), Err(ReadError::Overloaded));
    }
    let proposer = node.clone();
    let proposed = tokio::spawn(async move { proposer.propose("second".into()).await });
    bounded(
        node.wait(|status| {
            status.commit_index == status.last_index && status.last_index > Index(4)
        }),
    )
    .await
    .ok();
    drop(release);
    assert_eq!(bounded(proposed).await.expect("no panic"), Ok(2));
    assert_eq!(bounded(slow).await.expect("no panic"), Ok(true));
    for result in bounded(reads.join_all()).await {
        assert!(matches!(result, Ok(_) | Err(ReadError::Overloaded)), "{result:?}");
    }
}

/// The argument for `skip_entry`, from the error of a node that panicked in `apply`.
fn entry_to_skip(cause: &NodeError) -> String {
    let NodeError::Panicked { skip: Some(skip), .. } = cause else {
        panic!("the error does not say how to get past the entry: {cause}")
    };
    skip.to_string()
}

/// Regression test: one command that panicked in `apply` stopped all nodes at every start, and only
/// a new binary helped.
#[tokio::test(flavor = "multi_thread")]
async fn skip_entry_gets_a_cluster_past_a_panicking_command() {
    let mut cluster = new_cluster(3);
    let nodes = start_all(&mut cluster).await;
    bounded(nodes[0].propose("before".into())).await.expect("the cluster is available");
    let mut proposal = quorate::Proposal::new("panic".to_string());
    proposal.request_id = Some(quorate::RequestId::Key(Bytes::from_static(b"one key")));
    let again = proposal.clone();
    let node = nodes[0].clone();
    let waits = tokio::spawn(async move { node.propose_with(proposal).await.map(drop) });
    let cause = bounded(async {
        tokio::select! {
            cause = nodes[0].stopped() => cause,
            cause = nodes[1].stopped() => cause,
            cause = nodes[2].stopped() => cause,
        }
    });
    let name = entry_to_skip(&cause.await.expect_err("apply panicked"));
    // Stop all nodes explicitly. After the leader panics, the other nodes may still be running,
    // because they may not know that the entry is committed.
    for node in &nodes {
        let _ = bounded(node.shutdown_now()).await;
    }
    bounded(waits).await.expect("the task runs").expect_err("the command was not applied");
    drop(nodes);

    // Tell all nodes to skip the entry whose command panics. The argument of `skip_entry` includes
    // a checksum, and node 1 gets a wrong checksum. So node 1 does not skip the entry, and panics
    // again.
    let (id, _) = name.rsplit_once(':').expect("a checksum is part of the name");
    let mut nodes = Vec::new();
    for (node, skip) in cluster.ids().into_iter().zip([&format!("{id}:0"), &name, &name]) {
        let builder = cluster.builder(node).unwrap().skip_entry(skip);
        nodes.push(builder.start(Words::default()).await.expect("the node starts"));
    }
    assert_eq!(entry_to_skip(&failure(&nodes[0]).await), name);
    let repeated = bounded(nodes[1].propose_with(again)).await.expect_err("it is never applied");
    assert_eq!(repeated.applied(), WasApplied::No, "{repeated}");
    assert_eq!(bounded(nodes[2].propose("after".into())).await, Ok(2));
}

/// A node calls `StateMachine::check` before it appends a command to the log. So an application can
/// refuse a command that would panic in `apply`.
#[tokio::test(flavor = "multi_thread")]
async fn command_that_fails_the_check_never_enters_the_log() {
    let mut cluster = new_cluster(1);
    let node = start(&mut cluster, n(1)).await;
    assert_eq!(bounded(node.propose("one".into())).await, Ok(1));
    // Raising the feature level takes an entry too.
    wait(&node, |status| status.feature_level == Some(2)).await;
    let before = applied_index(&node).await;
    let refused = bounded(node.propose("invalid".into())).await.expect_err("the check refuses it");
    assert!(refused.to_string().contains("not a word"), "{refused}");
    assert_eq!(refused.applied(), WasApplied::No);
    assert_eq!(bounded(node.propose("two".into())).await, Ok(2));
    assert_eq!(applied_index(&node).await, before + 1, "only the second command has an entry");
}
