//! Leadership transfer.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use quorate::error::AdminRefusal;
use quorate::{ClusterError, Node, NodeStatus, Role, WasApplied};
use tokio::sync::mpsc;

use crate::support::{
    Words, bounded, leader, n, new_cluster, shutdown, start, start_all, stop, transfer_to, wait,
    words,
};

#[tokio::test(flavor = "multi_thread")]
async fn any_node_can_request_a_leadership_transfer() {
    let mut cluster = new_cluster(3);
    let nodes = start_all(&mut cluster).await;
    for to in [1, 2, 3, 3].map(n) {
        for node in &nodes {
            transfer_to(node, to).await;
        }
        wait(&nodes[0], |status| status.leader == Some(to)).await;
    }
    let before = nodes[leader(&nodes).await].id();
    let mut chosen = before;
    while chosen == before {
        chosen = bounded(nodes[1].transfer_leadership()).await.unwrap_or(before);
    }
    let refused =
        bounded(nodes[1].transfer_leadership_to(n(9))).await.expect_err("there is no node 9");
    assert!(matches!(refused, ClusterError::Refused(AdminRefusal::NotVoter(_))), "{refused}");
    assert_eq!(refused.applied(), WasApplied::No);
    for node in &nodes {
        shutdown(node).await;
    }
    let stopped = bounded(nodes[0].transfer_leadership()).await;
    assert_eq!(stopped, Err(ClusterError::Stopped { sent: false }));
}

/// Reports a node's status whenever it is woken. A waker runs on the thread that sends
/// the response, so it sees what the fastest possible caller would see.
struct StatusAtWake {
    node: Node<Words>,
    statuses: mpsc::Sender<NodeStatus>,
}

impl Wake for StatusAtWake {
    fn wake(self: Arc<Self>) {
        let _ = self.statuses.try_send(self.node.status());
    }
}

/// Regression test: a node responded first, and published its status afterwards.
#[tokio::test(flavor = "multi_thread")]
async fn status_shows_the_new_leader_before_a_transfer_returns() {
    let mut cluster = new_cluster(2);
    start_all(&mut cluster).await;
    // On a busy host a transfer can fail, or another election can interfere. Only those attempts
    // are repeated.
    for _ in 0..10 {
        let node = cluster.node(bounded(cluster.leader()).await);
        let before = node.status();
        let (statuses, mut woken) = mpsc::channel(1);
        let waker = Waker::from(Arc::new(StatusAtWake { node: node.clone(), statuses }));
        let mut context = Context::from_waker(&waker);
        let mut transfer = pin!(node.transfer_leadership());
        if transfer.as_mut().poll(&mut context).is_ready() {
            continue;
        }
        let seen = bounded(woken.recv()).await.expect("the waker exists");
        if let Poll::Ready(Ok(leader)) = transfer.poll(&mut context)
            && before.is_leader()
            && seen.term <= before.term.next()
        {
            return assert_eq!(seen.leader, Some(leader));
        }
    }
    panic!("no transfer was undisturbed");
}

#[tokio::test(flavor = "multi_thread")]
async fn sole_voter_cannot_transfer_leadership() {
    let mut cluster = new_cluster(1);
    let nodes = start_all(&mut cluster).await;
    let refused = bounded(nodes[0].transfer_leadership()).await;
    assert_eq!(refused, Err(ClusterError::Refused(AdminRefusal::NoSuccessor)));
    assert_eq!(
        bounded(nodes[0].transfer_leadership_to(n(1))).await,
        Ok(n(1)),
        "it is already the leader"
    );
    stop(&nodes[0]).await;
}

/// A leader transfers leadership before it stops, so no caller waits for an election timeout. The
/// test uses a long election timeout, so that a pause on a busy machine causes no election.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn stopping_the_leader_transfers_leadership() {
    let mut cluster = new_cluster(3);
    cluster.config_mut().election_timeout = Duration::from_secs(4);
    let mut nodes = start_all(&mut cluster).await;
    let old = nodes.remove(leader(&nodes).await);
    let before = wait(&old, |status| status.role == Role::Leader).await;
    stop(&old).await;
    // Ask the stopped node: its last status cannot show an election that happened after it was
    // gone.
    let last = old.status();
    let next = nodes.iter().find(|node| Some(node.id()) == last.leader);
    let next = next.expect("another node leads when the old leader has stopped");
    assert_eq!(last.term, before.term.next(), "exactly one election took place");
    assert_eq!(bounded(next.propose("served".into())).await, Ok(1));
}

/// While the nodes restart one by one, as in an upgrade, no caller of the other nodes gets an
/// error.
#[tokio::test(flavor = "multi_thread")]
async fn rolling_restart_fails_no_proposals() {
    let mut cluster = new_cluster(3);
    let mut nodes = start_all(&mut cluster).await;
    let acknowledged = Arc::new(AtomicU64::new(0));
    for (index, id) in cluster.ids().into_iter().enumerate() {
        let node = nodes.remove(index);
        let done = Arc::new(AtomicBool::new(false));
        let callers: Vec<_> = nodes
            .iter()
            .cloned()
            .map(|node| {
                let done = Arc::clone(&done);
                let acknowledged = Arc::clone(&acknowledged);
                tokio::spawn(async move {
                    while !done.load(Ordering::SeqCst) {
                        node.propose("word".into()).await?;
                        acknowledged.fetch_add(1, Ordering::SeqCst);
                    }
                    Ok::<(), quorate::ProposeError>(())
                })
            })
            .collect();
        stop(&node).await;
        drop(node);
        let node = start(&mut cluster, id).await;
        bounded(node.ready()).await.expect("the node runs");
        let behind = nodes[0].status().commit_index;
        wait(&node, |status| status.applied_index >= behind).await;
        nodes.insert(index, node);
        done.store(true, Ordering::SeqCst);
        for caller in callers {
            assert_eq!(bounded(caller).await.expect("no panic"), Ok(()));
        }
    }
    let acknowledged = usize::try_from(acknowledged.load(Ordering::SeqCst)).expect("a count");
    assert!(acknowledged > 0);
    let applied = words(&nodes[0]).await.len();
    assert_eq!(applied, acknowledged, "each acknowledged proposal was applied once");
}
