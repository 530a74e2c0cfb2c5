//! Three replicas with lost and repeated messages, isolated nodes and crashes. Each call completes
//! once, each command is applied at most once, and reads and proposals are linearizable. The checks
//! are in `support/cluster.rs`.

use quorate_raft::types::NodeId;
use quorate_replica::input::{Input, Ticket};
use quorate_replica::request::{CommandEnvelope, CommandKind, RequestId};
use quorate_replica::session::SessionLimits;
use quorate_replica::wire::{ForwardResponse, PeerMessage};

use crate::support::cluster::{Cluster, Faults};

/// Runs a cluster for each seed. `met` names the situations that the test must cover; each must
/// occur in at least one run.
fn check(seeds: std::ops::Range<u64>, faults: &Faults, load_percent: u64, met: &[&'static str]) {
    let mut counts = std::collections::BTreeMap::new();
    for seed in seeds {
        let mut cluster = Cluster::new(seed, faults.clone());
        cluster.run(2_000, load_percent);
        cluster.settle();
        for (what, count) in cluster.clients.counts {
            *counts.entry(what).or_insert(0) += count;
        }
    }
    for what in met {
        assert!(counts.contains_key(what), "{what} never happened: {counts:?}");
    }
}

#[test]
fn without_faults_every_request_succeeds() {
    let mut cluster = Cluster::new(1, Faults::none());
    cluster.run(500, 0);
    cluster.run(2_000, 100);
    cluster.settle();
    let counts = &cluster.clients.counts;
    assert_eq!(counts.keys().copied().collect::<Vec<_>>(), ["proposals succeeded", "reads served"]);
    assert!(counts["proposals succeeded"] >= 2_000);
}

/// Lost messages are sent again, and duplicate messages change nothing.
///
/// Known bug (omnipaxos #136): a forwarded proposal that is lost is neither retried nor failed.
/// Known bug (openraft #2095, fluree/db #1839): a proposal that is already in the log is forwarded
/// and applied twice.
#[test]
#[ignore = "needs a long run"]
fn lost_and_duplicated_messages_preserve_exactly_once() {
    let faults =
        Faults { loss_percent: 10, repeat_percent: 20, max_delay_ms: 10, ..Faults::none() };
    check(0..6, &faults, 80, &["proposals succeeded", "reads served"]);
}

/// Proposals and reads stay linearizable when a leader is isolated and loses its leadership.
///
/// Known bug (tikv #16069, #20000): a read uses the index of an earlier leader, or its response is
/// lost or reordered.
#[test]
#[ignore = "needs a long run"]
fn leader_changes_preserve_exactly_once_and_linearizability() {
    let faults = Faults {
        loss_percent: 2,
        repeat_percent: 5,
        max_delay_ms: 10,
        max_disk_ms: 5,
        max_apply_ms: 5,
        cut_permille: 4,
        ..Faults::none()
    };
    check(100..110, &faults, 80, &["proposals succeeded", "reads served"]);
}

/// Proposals and reads stay linearizable when nodes crash and restart from their disks, with an
/// empty state machine.
///
/// Known bug (openraft #881, #1246): an in-memory state machine has an older state after a restart.
/// Known bug (sorock, dragonboat #60): the list of applied requests is kept outside of the
/// replicated state, or expires by a wall clock.
#[test]
#[ignore = "needs a long run"]
fn restarts_preserve_exactly_once_and_linearizability() {
    let faults = Faults {
        loss_percent: 2,
        repeat_percent: 10,
        max_delay_ms: 10,
        max_disk_ms: 10,
        max_apply_ms: 10,
        cut_permille: 1,
        crash_permille: 4,
        ..Faults::none()
    };
    check(200..210, &faults, 80, &["proposals succeeded", "reads served", "asked again"]);
}

#[test]
#[ignore = "needs a long run"]
fn full_queues_reject_requests_and_all_others_complete() {
    let faults = Faults {
        loss_percent: 5,
        repeat_percent: 5,
        max_delay_ms: 20,
        max_disk_ms: 30,
        max_apply_ms: 40,
        cut_permille: 2,
        crash_permille: 2,
        small: true,
        ..Faults::none()
    };
    let met = ["proposals succeeded", "reads served", "overloaded", "entries read back"];
    check(300..308, &faults, 100, &met);
}

#[test]
#[ignore = "needs a long run"]
fn timeouts_report_whether_the_proposal_may_have_been_applied() {
    let faults = Faults {
        loss_percent: 20,
        max_delay_ms: 30,
        cut_permille: 8,
        crash_permille: 2,
        proposal_timeout_ticks: 100,
        ..Faults::none()
    };
    check(
        400..406,
        &faults,
        80,
        &["proposals succeeded", "timed out", "no leader", "reads refused"],
    );
}

/// With a small session table, new sessions close old ones all the time. Requests of closed
/// sessions are refused and never applied twice.
#[test]
#[ignore = "needs a long run"]
fn expired_sessions_never_apply_a_proposal_twice() {
    let limits = SessionLimits { max_sessions_len: 2, ..SessionLimits::default() };
    let faults = Faults { max_delay_ms: 3, limits, ..Faults::none() };
    check(500..503, &faults, 60, &["proposals succeeded", "session unknown"]);
}

/// The cluster has closed the node's own session. One proposal has an unknown outcome, and the next
/// one uses a new session.
#[test]
fn an_expired_node_session_is_replaced() {
    let limits = SessionLimits { max_sessions_len: 4, ..SessionLimits::default() };
    for at_leader in [true, false] {
        let mut cluster = Cluster::new(3, Faults { limits: limits.clone(), ..Faults::none() });
        cluster.run(500, 0);
        let leader = cluster.leader_at();
        let at = if at_leader { leader } else { (leader + 1) % 3 };
        cluster.clients.propose(&mut cluster.nodes[at], false);
        cluster.run(100, 0);
        for session in 1..=4 {
            cluster.nodes[leader].inputs.push(open_session(session));
        }
        cluster.run(100, 0);
        assert_eq!(cluster.clients.counted("proposals succeeded"), 1);
        cluster.clients.propose(&mut cluster.nodes[at], false);
        cluster.run(100, 0);
        assert_eq!(cluster.clients.counted("session unknown"), 1);
        cluster.clients.propose(&mut cluster.nodes[at], false);
        cluster.run(100, 0);
        assert_eq!(cluster.clients.counted("proposals succeeded"), 2, "leader: {at_leader}");
    }
}

/// A forwarded command that opens a session. Its sender does not wait for the response.
fn open_session(session: u128) -> Input {
    let command = CommandEnvelope {
        kind: CommandKind::OpenSession,
        request_id: Some(RequestId::Session { session, sequence: 0, acknowledged: 0 }),
        ..CommandEnvelope::default()
    };
    let ticket = Ticket(u64::try_from(session).unwrap());
    let proposals = vec![(ticket, command.encode().unwrap(), false)];
    Input::Received { from: NodeId::new(1), message: PeerMessage::Forward { proposals } }
}

/// Whether `message` is a `ForwardResponses` with a response that matches `is_wanted`.
fn responses(message: &PeerMessage, is_wanted: fn(&ForwardResponse) -> bool) -> bool {
    matches!(message, PeerMessage::ForwardResponses { responses } if responses.iter().any(|(_, response)| is_wanted(response)))
}

/// A follower forwards a proposal or a read to the leader. If the request or its response is lost,
/// the follower sends the request again.
#[test]
fn lost_forwards_and_responses_are_retransmitted() {
    for lose in [
        (|message| matches!(message, PeerMessage::Forward { .. })) as fn(&PeerMessage) -> bool,
        |message| matches!(message, PeerMessage::ForwardRead { .. }),
        |message| responses(message, |response| matches!(response, ForwardResponse::Proposal(_))),
        |message| {
            responses(message, |response| matches!(response, ForwardResponse::ReadIndex { .. }))
        },
    ] {
        let mut cluster = Cluster::new(4, Faults::none());
        cluster.run(500, 0);
        let follower = (cluster.leader_at() + 1) % 3;
        // A first proposal opens the node's own session, so that the message loss below hits a
        // proposal and not the opening.
        cluster.clients.propose(&mut cluster.nodes[follower], false);
        cluster.run(50, 0);
        cluster.faults.lose = lose;
        cluster.clients.propose(&mut cluster.nodes[follower], false);
        cluster.clients.read(&mut cluster.nodes[follower]);
        cluster.run(100, 0);
        let completed = |cluster: &Cluster| {
            cluster.clients.counted("proposals succeeded") + cluster.clients.counted("reads served")
        };
        assert_eq!(completed(&cluster), 2, "message loss blocks either the proposal or the read");
        cluster.faults.lose = |_| false;
        cluster.run(200, 0);
        assert_eq!(
            completed(&cluster),
            3,
            "the proposal and the read complete long before their timeout"
        );
        cluster.settle();
    }
}

/// A new leader overwrites the uncommitted entries of the old leader. The proposals in these
/// entries are retried with the same request ids, and are complete before they time out.
#[test]
fn proposals_whose_entries_were_overwritten_are_retried() {
    for seed in 0..5 {
        let mut cluster =
            Cluster::new(seed, Faults { proposal_timeout_ticks: 5_000, ..Faults::none() });
        cluster.run(500, 0);
        let old = cluster.leader_at();
        for _ in 0..10 {
            cluster.clients.propose(&mut cluster.nodes[old], false);
        }
        cluster.run(50, 0);
        assert_eq!(cluster.clients.counted("proposals succeeded"), 10);
        // The old leader is isolated and appends ten more entries. A follower sends its proposals
        // to the old leader, and then to the new one.
        cluster.cut = Some((cluster.nodes[old].id, cluster.now_ms + 600));
        for _ in 0..10 {
            cluster.clients.propose(&mut cluster.nodes[old], false);
            cluster.clients.read(&mut cluster.nodes[old]);
            cluster.clients.propose(&mut cluster.nodes[(old + 1) % 3], false);
        }
        cluster.run(590, 0);
        assert_eq!(
            cluster.clients.counted("proposals succeeded"),
            20,
            "the majority commits the follower's proposals"
        );
        assert_eq!(cluster.clients.counted("reads served"), 0, "an isolated node serves no read");
        cluster.run(400, 0);
        assert_eq!(
            cluster.clients.counted("proposals succeeded"),
            30,
            "all proposals succeed after the partition heals, seed {seed}"
        );
        assert_eq!(cluster.clients.counted("reads served"), 10);
        let retried: u64 =
            cluster.nodes.iter().map(|node| node.replica.status().metrics.proposals_retried).sum();
        assert!(retried >= 10, "the overwritten proposals are retried");
        cluster.settle();
    }
}

/// A leader crashes with proposals of its peers. The peers send them to the next leader
/// immediately, not after a timeout.
#[test]
fn forwarded_proposals_follow_the_leadership() {
    let mut cluster = Cluster::new(9, Faults { proposal_timeout_ticks: 5_000, ..Faults::none() });
    cluster.run(500, 0);
    let old = cluster.leader_at();
    let follower = (old + 1) % 3;
    cluster.clients.propose(&mut cluster.nodes[follower], false);
    cluster.run(50, 0);
    cluster.crash(old, 3_000);
    for _ in 0..10 {
        cluster.clients.propose(&mut cluster.nodes[follower], false);
        cluster.clients.read(&mut cluster.nodes[follower]);
    }
    cluster.run(800, 0);
    assert_eq!(cluster.clients.counted("proposals succeeded"), 11);
    assert_eq!(cluster.clients.counted("reads served"), 10);
    cluster.settle();
}
