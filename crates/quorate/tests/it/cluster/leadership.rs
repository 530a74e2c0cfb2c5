//! Transfers of the leadership between real nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate::{AdminRefusal, ClusterError, Role, WasApplied};

use crate::support::{bounded, leader, n, new_cluster, shutdown, start, start_all, stop, transfer_to};

#[tokio::test(flavor = "multi_thread")]
async fn any_node_can_be_asked_for_another_leader() {
    let mut cluster = new_cluster(3);
    let nodes = start_all(&mut cluster).await;
    for to in [1, 2, 3, 3].map(n) {
        for asked in &nodes {
            transfer_to(asked, to).await;
        }
        bounded(nodes[0].wait(|status| status.leader == Some(to))).await.expect("the node runs");
    }
    let before = nodes[leader(&nodes).await].id();
    let mut chosen = before;
    while chosen == before {
        chosen = bounded(nodes[1].transfer_leadership()).await.unwrap_or(before);
    }
    let refused = bounded(nodes[1].transfer_leadership_to(n(9))).await.expect_err("there is no node 9");
    assert!(matches!(refused, ClusterError::Refused(AdminRefusal::NotVoter(_))), "{refused}");
    assert_eq!(refused.applied(), WasApplied::No);
    for node in &nodes {
        shutdown(&node).await;
    }
    let stopped = bounded(nodes[0].transfer_leadership()).await;
    assert_eq!(stopped, Err(ClusterError::Stopped { sent: false }));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_alone_has_nobody_to_hand_over_to() {
    let mut cluster = new_cluster(1);
    let nodes = start_all(&mut cluster).await;
    let refused = bounded(nodes[0].transfer_leadership()).await;
    assert_eq!(refused, Err(ClusterError::Refused(AdminRefusal::NoSuccessor)));
    assert_eq!(bounded(nodes[0].transfer_leadership_to(n(1))).await, Ok(n(1)), "it leads already");
    stop(&nodes[0]).await;
}

/// A leader hands over before it stops, so no caller waits for an election timeout. The test uses a long election timeout, so that a pause on a busy
/// machine causes no election.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_stopped_leaves_a_leader_behind() {
    let mut cluster = new_cluster(3);
    cluster.config_mut().election_timeout = Duration::from_secs(4);
    let mut nodes = start_all(&mut cluster).await;
    let old = nodes.remove(leader(&nodes).await);
    let led = bounded(old.wait(|status| status.role == Role::Leader)).await.expect("the node runs");
    stop(&old).await;
    // Ask the stopped node: its last status cannot show an election that happened after it was gone.
    let last = old.status();
    let next = nodes.iter().find(|node| Some(node.id()) == last.leader);
    let next = next.expect("another node leads when the old leader has stopped");
    assert_eq!(last.term, led.term + 1, "one election, won at once");
    assert_eq!(bounded(next.propose("served".into())).await, Ok(1));
}

/// All nodes are stopped and started in turn, as for an upgrade. Meanwhile no caller of the other nodes receives an
/// error.
#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_fails_nobody() {
    let mut cluster = new_cluster(3);
    let mut nodes = start_all(&mut cluster).await;
    let answered = Arc::new(AtomicU64::new(0));
    for (place, id) in cluster.ids().into_iter().enumerate() {
        let node = nodes.remove(place);
        let done = Arc::new(AtomicBool::new(false));
        let callers: Vec<_> = nodes
            .iter()
            .cloned()
            .map(|node| {
                let (done, answered) = (Arc::clone(&done), Arc::clone(&answered));
                tokio::spawn(async move {
                    while !done.load(Ordering::SeqCst) {
                        node.propose("word".into()).await?;
                        answered.fetch_add(1, Ordering::SeqCst);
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
        bounded(node.wait(|status| status.applied_index >= behind)).await.expect("the node runs");
        nodes.insert(place, node);
        done.store(true, Ordering::SeqCst);
        for caller in callers {
            assert_eq!(bounded(caller).await.expect("no panic"), Ok(()));
        }
    }
    let answered = usize::try_from(answered.load(Ordering::SeqCst)).expect("a count");
    assert!(answered > 0);
    let words = bounded(nodes[0].read(|words| words.0.len())).await.expect("the cluster serves");
    assert_eq!(words, answered, "each answered once, each applied once");
}
