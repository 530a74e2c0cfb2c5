//! Proposals and reads on a healthy cluster and across the loss of its leader.

use std::collections::BTreeSet;

use quorate::trace::StepKind;
use quorate::{Node, Proposal, ProposeError, ReadError, RequestId};

use crate::support::{
    BOUND, Words, all_connected, bounded, leader, n, new_cluster, start, start_all, stop, wait,
    words,
};

#[tokio::test(flavor = "multi_thread")]
async fn every_node_accepts_proposals_and_reads_linearizably() {
    let mut cluster = new_cluster(3);
    let nodes = start_all(&mut cluster).await;
    for (count, node) in (1_u64..).zip(&nodes) {
        let reply =
            bounded(node.propose(format!("from {count}"))).await.expect("a quorum is running");
        assert_eq!(reply, count);
        for reader in nodes.iter().flat_map(|node| [node.clone(), node.with_inline_reads()]) {
            assert_eq!(
                words(&reader).await.len() as u64,
                count,
                "a read sees every proposal acknowledged before it"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_failover_and_a_full_restart() {
    let mut cluster = new_cluster(3);
    let mut nodes = start_all(&mut cluster).await;
    bounded(nodes[0].propose("first".into())).await.expect("a quorum is running");
    let gone = leader(&nodes).await;
    let gone_id = nodes[gone].id();
    stop(&nodes.remove(gone)).await;
    assert_eq!(bounded(nodes[0].propose("second".into())).await.expect("two of three remain"), 2);
    nodes.push(start(&mut cluster, gone_id).await);
    assert_eq!(words(&nodes[2]).await, ["first", "second"], "the restarted node has caught up");
    for node in nodes.drain(..) {
        stop(&node).await;
    }
    let nodes = start_all(&mut cluster).await;
    for node in &nodes {
        assert_eq!(words(node).await, ["first", "second"]);
    }
}

/// Regression test: the replica ignored the configured `max_command_bytes` and kept its own default
/// of 1 MiB.
#[tokio::test(flavor = "multi_thread")]
async fn commands_are_accepted_up_to_the_configured_size() {
    let mut cluster = new_cluster(1);
    cluster.config_mut().max_command_bytes = 2 << 20;
    cluster.config_mut().segment_bytes = 8 << 20;
    let node = start(&mut cluster, n(1)).await;
    let max_bytes = cluster.config().max_command_bytes;
    assert_eq!(bounded(node.propose("x".repeat(max_bytes))).await, Ok(1));
    let bytes = max_bytes + 1;
    assert_eq!(
        bounded(node.propose("x".repeat(bytes))).await,
        Err(ProposeError::TooLarge { bytes, max_bytes })
    );
}

/// While the inbox is at its byte limit, new proposals are refused immediately. Refused proposals
/// do not count against the limit.
#[tokio::test(flavor = "multi_thread")]
async fn full_inbox_rejects_new_proposals_and_keeps_accepted_ones() {
    let mut cluster = new_cluster(1);
    cluster.config_mut().max_command_bytes = 1 << 20;
    cluster.config_mut().max_inbox_bytes = 2 << 20;
    let node = start(&mut cluster, n(1)).await;
    let callers: Vec<_> = (0..64)
        .map(|_| {
            let node = node.clone();
            tokio::spawn(async move { node.propose("x".repeat(1 << 20)).await })
        })
        .collect();
    let mut kept = 0;
    for caller in callers {
        match bounded(caller).await.expect("no panic") {
            Ok(_) => kept += 1,
            Err(error) => {
                assert_eq!(
                    error,
                    ProposeError::Overloaded,
                    "the error says that nothing was applied"
                )
            }
        }
    }
    assert!(kept >= 2, "the budget holds two commands, but only {kept} were accepted");
    let whole = bounded(node.propose("y".repeat(1 << 20))).await.expect("the budget is free again");
    assert_eq!(whole, kept + 1, "exactly the accepted proposals were applied");
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_gets_the_original_reply_after_failover_and_restart() {
    let mut cluster = new_cluster(3);
    let mut nodes = start_all(&mut cluster).await;
    bounded(nodes[0].open_session(7)).await.expect("a quorum is running");
    let id = RequestId::Session { session: 7, sequence: 1, acknowledged: 0 };
    let request = |word: &str| Proposal::new(word.to_string()).with_request_id(id.clone());
    let first =
        bounded(nodes[0].propose_with(request("once"))).await.expect("a quorum is running").reply;
    let gone = leader(&nodes).await;
    let gone_id = nodes[gone].id();
    stop(&nodes.remove(gone)).await;
    for node in &nodes {
        let again =
            bounded(node.propose_with(request("once"))).await.expect("two of three remain").reply;
        assert_eq!(again, first);
        let other =
            bounded(node.propose_with(request("another"))).await.map(|proposed| proposed.reply);
        assert_eq!(
            other,
            Err(ProposeError::IdempotencyConflict),
            "the same id with another command is refused"
        );
    }
    let back = start(&mut cluster, gone_id).await;
    assert_eq!(
        bounded(back.propose_with(request("once"))).await.expect("all nodes are running").reply,
        first
    );
    assert_eq!(words(&back).await, ["once"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_lists_each_step_of_a_forwarded_proposal() {
    let mut cluster = new_cluster(3);
    let nodes = start_all(&mut cluster).await;
    // A follower may have become the leader meanwhile: then the test asks another node.
    let steps = loop {
        let led = leader(&nodes).await;
        let term = nodes[0].status().term;
        let proposal = Proposal::new("explained".to_string()).explained();
        let proposed = bounded(nodes[(led + 1) % 3].propose_with(proposal))
            .await
            .expect("a quorum is running");
        if leader(&nodes).await == led && nodes[0].status().term == term {
            break proposed.steps.expect("steps were requested");
        }
    };
    let has = |expected: fn(&StepKind) -> bool| steps.iter().any(|step| expected(&step.kind));
    assert!(has(|step| matches!(step, StepKind::Accepted)), "{steps:?}");
    assert!(has(|step| matches!(step, StepKind::Forwarded { .. })), "{steps:?}");
    assert!(has(|step| matches!(step, StepKind::Appended { .. })), "{steps:?}");
    assert!(has(|step| matches!(step, StepKind::Committed)), "{steps:?}");
    assert!(has(|step| matches!(step, StepKind::Applied)), "{steps:?}");
    let acknowledged =
        steps.iter().filter(|step| matches!(step.kind, StepKind::Acknowledged { .. })).count();
    assert!(acknowledged >= 2, "a quorum has acknowledged before the commit: {steps:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_proposals_are_each_applied_once() {
    let mut cluster = new_cluster(3);
    let nodes = start_all(&mut cluster).await;
    let tasks: Vec<_> = (0..1000)
        .map(|number| {
            let node = nodes[number % 3].clone();
            tokio::spawn(async move { node.propose(format!("{number}")).await })
        })
        .collect();
    for task in tasks {
        bounded(task).await.expect("no client panics").expect("a quorum is running");
    }
    let mut seen: Vec<usize> =
        words(&nodes[0]).await.iter().map(|word| word.parse().expect("a number")).collect();
    seen.sort_unstable();
    assert_eq!(seen, (0..1000).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_status_reports_unreachable_members() {
    let mut cluster = new_cluster(3);
    let mut nodes = start_all(&mut cluster).await;
    all_connected(&nodes).await;
    let all = bounded(nodes[0].cluster_status(BOUND)).await;
    assert_eq!(all.iter().filter(|member| member.status.is_ok()).count(), 3, "{all:?}");
    stop(&nodes.pop().expect("three nodes")).await;
    wait(&nodes[0], |status| status.peers.iter().any(|peer| peer.node == n(3) && !peer.connected))
        .await;
    let partial = bounded(nodes[0].cluster_status(BOUND)).await;
    let reached: Vec<bool> = partial.iter().map(|member| member.status.is_ok()).collect();
    assert_eq!(reached, [true, true, false], "{partial:?}");
}

/// A stale read needs no leader and no quorum. It also returns the last applied entry, and how long
/// ago the node heard from a leader.
#[tokio::test(flavor = "multi_thread")]
async fn stale_read_needs_no_quorum_and_reports_its_age() {
    let mut cluster = new_cluster(3);
    let nodes = start_all(&mut cluster).await;
    for number in 0..3 {
        bounded(nodes[0].propose(format!("{number}"))).await.expect("three nodes are a quorum");
    }
    let leader_index = leader(&nodes).await;
    bounded(nodes[leader_index].read(|_| ())).await.expect("the read succeeds");
    let seen = bounded(nodes[leader_index].read_stale(|words| words.list.len()))
        .await
        .expect("the node runs");
    assert!(seen.value == 3 && seen.applied.index.0 >= 5, "{seen:?}");
    assert!(seen.last_contact.is_some() && seen.timestamp_ms > 0, "{seen:?}");
    let alone = nodes[(leader_index + 1) % 3].clone();
    words(&alone).await;
    for node in &nodes {
        if node.id() != alone.id() {
            stop(node).await;
        }
    }
    wait(&alone, |status| status.leader.is_none()).await;
    let seen = bounded(alone.read_stale(|words| words.list.len())).await.expect("the node runs");
    assert_eq!((seen.value, seen.last_contact), (3, None));
    stop(&alone).await;
    assert_eq!(bounded(alone.read_stale(|words| words.list.len())).await, Err(ReadError::Stopped));
}

/// Proposes 100 words concurrently, and checks that each is applied once and gets its own reply.
/// Returns the number of their entries.
async fn count_entries_of_burst(node: &Node<Words>) -> usize {
    let before = words(node).await.len();
    let word = |number| if number % 10 == 5 { "full".to_owned() } else { format!("{number}") };
    let submit = |number| node.submit(Proposal::new(word(number))).expect("the node accepts it");
    let mut proposed = Vec::new();
    for pending in Vec::from_iter((0..100).map(submit)) {
        proposed.push(bounded(pending).await.expect("the node runs"));
    }
    let words = words(node).await;
    assert_eq!(words.len(), before + 100);
    for (number, proposed) in proposed.iter().enumerate() {
        let len = usize::try_from(proposed.reply).expect("it is small");
        assert_eq!(words[len - 1], word(number));
    }
    BTreeSet::from_iter(proposed.iter().map(|proposed| proposed.index)).len()
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_proposals_share_entries_and_survive_a_full_one() {
    let mut cluster = new_cluster(1);
    let node = start(&mut cluster, n(1)).await;
    // Whether commands share an entry depends on timing.
    bounded(async { while count_entries_of_burst(&node).await > 50 {} }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_packing_each_proposal_has_its_own_entry() {
    let mut cluster = new_cluster(1);
    cluster.config_mut().pack_proposals = false;
    let node = start(&mut cluster, n(1)).await;
    for _ in 0..3 {
        assert_eq!(count_entries_of_burst(&node).await, 100);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_queued_proposal_ends_when_its_node_stops() {
    let mut cluster = new_cluster(1);
    let node = start(&mut cluster, n(1)).await;
    let submit = || node.submit(Proposal::new("word".to_owned()));
    let queued = Vec::from_iter((0..1_000).map(|_| submit().expect("the node accepts it")));
    stop(&node).await;

    assert_eq!(submit().err(), Some(ProposeError::Stopped { sent: false }));
    for pending in queued {
        let result = bounded(pending).await;
        assert!(matches!(result, Ok(_) | Err(ProposeError::Stopped { .. })), "{result:?}");
    }
}
