//! Local reads with a lower bound, conditions on the state, and work on the leader.

use std::pin::{Pin, pin};
use std::task::{Context, Waker};
use std::time::Duration;

use quorate::trace::{Step, StepKind};
use quorate::{Index, NewMember, Node, NodeError, Proposal, ReadError, RequestId, Term};
use tokio::sync::{mpsc, oneshot};

use crate::support::{
    Words, bounded, elect_quickly, n, new_cluster, propose, shutdown, start, start_all,
    transfer_to, use_small_snapshots,
};

fn len(words: &Words) -> usize {
    words.list.len()
}

fn is_pending(future: Pin<&mut impl Future>) -> bool {
    future.poll(&mut Context::from_waker(Waker::noop())).is_pending()
}

async fn wait_for_len(node: &Node<Words>, min: usize) -> Result<usize, ReadError> {
    node.wait_for(move |words| Some(len(words)).filter(|len| *len >= min)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_index_of_a_proposal_shows_its_effect_on_every_node() {
    let mut cluster = new_cluster(3);
    let nodes = start_all(&mut cluster).await;
    let proposal = Proposal::new("word".to_owned()).with_request_id(RequestId::Key("key".into()));
    for node in &nodes {
        let proposed = bounded(node.propose_with(proposal.clone().explained())).await.unwrap();
        let has_index = |step: &Step| matches!(step.kind, StepKind::Appended { entry } if entry.index == proposed.index);
        assert!(proposed.steps.iter().flatten().any(has_index), "{proposed:?}");
        assert_eq!(nodes[2].read_at_least(proposed.index, len).await.unwrap().value, 1);
    }

    cluster.isolate(n(3));
    let index = bounded(nodes[0].propose_with(Proposal::new("new".into()))).await.unwrap().index;
    let mut read = pin!(nodes[2].read_at_least(index, len));
    assert!(is_pending(read.as_mut()));
    assert_eq!(nodes[2].read_stale(len).await.unwrap().value, 1);
    cluster.heal();
    assert_eq!(read.await.unwrap().value, 2);
}

#[tokio::test]
async fn a_read_of_an_entry_that_never_comes_times_out() {
    let mut cluster = new_cluster(1);
    elect_quickly(cluster.config_mut());
    cluster.config_mut().read_timeout = Duration::from_millis(200);
    let node = start_all(&mut cluster).await.remove(0);
    let index = u64::MAX;
    assert_eq!(
        bounded(node.read_at_least(Index(index), len)).await,
        Err(ReadError::Behind { index: Index(index) })
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_node_never_shows_an_older_state() {
    let mut cluster = new_cluster(3);
    propose(&start_all(&mut cluster).await[2], 0, 5).await;
    for loses_disk in [false, true] {
        cluster.stop_node(n(3)).await.unwrap();
        if loses_disk {
            std::fs::remove_dir_all(cluster.data_dir(n(3))).unwrap();
        }
        cluster.isolate(n(3));
        let node = start(&mut cluster, n(3)).await;
        let mut first_state = pin!(wait_for_len(&node, 0));
        assert!(is_pending(first_state.as_mut()) && !node.has_recovered());
        assert_eq!(node.read_stale(len).await, Err(ReadError::Recovering));
        assert_eq!(node.peek(len).await.unwrap().value, 0);
        cluster.heal();
        assert_eq!(bounded(first_state).await, Ok(5));
        assert_eq!(node.read_stale(len).await.unwrap().value, 5);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_from_a_peer_meets_a_condition() {
    let mut cluster = new_cluster(3);
    use_small_snapshots(&mut cluster);
    let nodes = start_all(&mut cluster).await;
    cluster.isolate(n(3));
    let mut grown = pin!(wait_for_len(&nodes[2], 1));
    assert!(is_pending(grown.as_mut()));
    let mut total = 0;
    while nodes[..2].iter().any(|node| node.status().base_index <= nodes[2].status().last_index) {
        propose(&nodes[0], total, 100).await;
        total += 100;
    }
    // These snapshots cover the whole log, so no entry follows that could wake the caller.
    for node in &nodes[..2] {
        bounded(node.backup()).await.unwrap();
    }
    cluster.heal();
    assert!(bounded(grown).await.unwrap() <= total);
}

#[tokio::test]
async fn waits_are_limited_and_survive_each_others_panics() {
    let mut cluster = new_cluster(1);
    let node = start_all(&mut cluster).await.remove(0);
    let mut waits: Vec<_> = (0..4_096).map(|_| Box::pin(wait_for_len(&node, 2))).collect();
    assert!(waits.iter_mut().all(|wait| is_pending(wait.as_mut())));
    assert_eq!(wait_for_len(&node, 0).await, Err(ReadError::Overloaded));
    assert!(
        is_pending(pin!(node.read_at_least(Index(u64::MAX), len))),
        "it has a limit of its own"
    );
    waits.truncate(1);

    let handle = node.clone();
    let panics = async move { handle.wait_for(|words| Some(words.list[0].len())).await };
    assert!(bounded(tokio::spawn(panics)).await.unwrap_err().is_panic());
    let mut unmet = pin!(wait_for_len(&node, 3));
    assert!(is_pending(unmet.as_mut()));
    propose(&node, 0, 2).await;
    assert_eq!(bounded(waits.remove(0)).await, Ok(2));
    shutdown(&node).await;
    assert_eq!(bounded(unmet).await, Err(ReadError::Stopped));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_runs_in_each_term_that_its_node_leads() {
    let mut cluster = new_cluster(3);
    let node = start_all(&mut cluster).await.remove(0);
    let (sender, mut runs) = mpsc::unbounded_channel();
    let task = node.while_leader(|term| {
        let (guard, dropped) = oneshot::channel::<()>();
        sender.send((term, dropped)).unwrap();
        async move {
            let _guard = guard;
            std::future::pending::<()>().await;
        }
    });
    let change_leaders = async {
        let mut last_term = Term(0);
        for _ in 0..2 {
            transfer_to(&node, n(1)).await;
            let (term, dropped) = runs.recv().await.unwrap();
            assert!(term > std::mem::replace(&mut last_term, term));
            transfer_to(&node, n(2)).await;
            dropped.await.unwrap_err();
        }
        shutdown(&node).await;
    };
    let (result, ()) = tokio::join!(bounded(task), bounded(change_leaders));
    assert!(matches!(result, Err(NodeError::Stopped)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_starts_only_when_its_leader_has_caught_up() {
    let mut cluster = new_cluster(1);
    let node = start_all(&mut cluster).await.remove(0);
    let (unblock, blocked) = std::sync::mpsc::channel::<()>();
    assert!(is_pending(pin!(node.read_stale(move |_| blocked.recv()))));
    let mut task = pin!(node.while_leader(std::future::ready));
    assert!(is_pending(task.as_mut()), "the node leads, but applies nothing");
    drop(unblock);
    assert_eq!(bounded(task).await.unwrap(), node.status().term);
}

#[tokio::test]
async fn a_cancelled_wait_drops_its_condition_on_an_idle_node() {
    let mut cluster = new_cluster(1);
    let node = start_all(&mut cluster).await.remove(0);
    propose(&node, 0, 1).await;
    let (sender, mut checks) = mpsc::unbounded_channel();
    let mut wait = Box::pin(node.wait_for(move |_| sender.send(()).err()));
    assert!(is_pending(wait.as_mut()));
    assert_eq!(bounded(checks.recv()).await, Some(()));
    drop(wait);
    assert_eq!(bounded(checks.recv()).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_says_why_it_cannot_recover() {
    let mut cluster = new_cluster(3);
    let node = start_all(&mut cluster).await.remove(0);
    transfer_to(&node, n(1)).await;
    cluster.stop_node(n(3)).await.unwrap();
    bounded(node.remove_member(n(3))).await.unwrap();
    // The members stay in touch with a removed node for a while, which could let it recover.
    for id in [n(1), n(2)] {
        cluster.restart_node(id).await.unwrap();
    }
    let removed = start(&mut cluster, n(3)).await;
    assert_eq!(bounded(wait_for_len(&removed, 1)).await, Err(ReadError::Removed));
    assert_eq!(removed.read_stale(len).await, Err(ReadError::Removed));
    assert!(matches!(bounded(removed.ready()).await, Err(quorate::NodeError::Removed)));
}

#[tokio::test]
async fn members_are_listed_even_if_they_are_unreachable() {
    let mut cluster = new_cluster(1);
    let node = start_all(&mut cluster).await.remove(0);
    let list =
        || Vec::from_iter(node.members().into_iter().map(|it| (it.node, it.address, it.voter)));
    let own = (n(1), Some(cluster.peer_address(n(1))), true);
    let id = bounded(node.add_member(NewMember::learner("127.0.0.1:1"))).await.unwrap();
    assert_eq!(list(), [own.clone(), (id, Some("127.0.0.1:1".to_owned()), false)]);
    bounded(node.remove_member(id)).await.unwrap();
    assert_eq!(list(), [own]);
}
