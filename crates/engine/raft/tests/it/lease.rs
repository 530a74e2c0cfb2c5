//! Leases for reads (thesis 6.4.1): when a leader may serve a read without a round, and the
//! promises of the voters. The tests set the clock of each node, in milliseconds.

use quorate_raft::config::{Config, LeaseConfig};
use quorate_raft::entry::{Entry, HardState, Membership};
use quorate_raft::membership::Change;
use quorate_raft::message::{CampaignReason, Message};
use quorate_raft::ready::{Input, RaftEvent};
use quorate_raft::status::Role;
use quorate_raft::types::{EntryId, Index, Term};

use crate::support::cluster::{Cluster, id, small_config};

/// The length of a follower's lease promise. The leader's lease (`LEASE_MS`) is shorter: it allows
/// for 25 percent clock drift and a 1 ms margin.
const PROMISE_MS: u64 = 100;
const LEASE_MS: u64 = 79;
const DRIFT: u64 = 25;

fn config(node: u64, leases: bool) -> Config {
    let config = Config { vote_catch_up: true, ..small_config(node) };
    if leases { config.with_lease(PROMISE_MS * 1_000, DRIFT) } else { config }
}

/// A cluster at time 0 in which the nodes in `with` have leases.
fn cluster_of(count: u64, with: &[u64]) -> Cluster {
    let bootstrap = vec![Entry::bootstrap(Membership::from_voters((1..=count).map(id)))];
    let mut cluster =
        Cluster::from_logs((1..=count).map(|node| {
            (config(node, with.contains(&node)), HardState::default(), bootstrap.clone())
        }));
    clocks(&mut cluster, 0);
    cluster
}

fn clock(cluster: &mut Cluster, number: u64, ms: u64) {
    cluster.step(number, Input::Clock { monotonic_us: ms * 1_000 });
}

fn clocks(cluster: &mut Cluster, ms: u64) {
    for number in cluster.numbers() {
        clock(cluster, number, ms);
    }
}

/// Three nodes at time 1,000 ms. Node 1 leads, its no-op is committed everywhere, and its last
/// round was sent and acknowledged at that time.
fn led_by_one() -> Cluster {
    let mut cluster = cluster_of(3, &[1, 2, 3]);
    clocks(&mut cluster, 1_000);
    cluster.elect(1);
    cluster.tick(4);
    cluster
}

/// Whether a read at node 1 is served in the turn in which it arrives.
fn is_leased(cluster: &mut Cluster, ms: u64) -> bool {
    clock(cluster, 1, ms);
    let before = cluster.node(1).leased.len();
    let ticket = cluster.next_ticket();
    cluster.step(1, Input::ReadIndex { ticket });
    cluster.network.clear();
    cluster.node(1).leased.len() > before
}

#[test]
fn s6_4_1_reads_fall_back_to_read_index_when_the_lease_expires() {
    let mut cluster = led_by_one();
    assert!(is_leased(&mut cluster, 1_000));
    assert!(is_leased(&mut cluster, 1_000 + LEASE_MS - 1));
    assert!(!is_leased(&mut cluster, 1_000 + LEASE_MS));
    clocks(&mut cluster, 1_200);
    cluster.step(1, Input::ReadIndex { ticket: 1 });
    assert_eq!(cluster.network.len(), 2, "without a lease, a read starts a heartbeat round");
    cluster.settle();
    assert_eq!(cluster.node(1).reads.last(), Some(&(1, Index(2))));
    assert!(
        is_leased(&mut cluster, 1_200 + LEASE_MS - 1),
        "the heartbeat round of a ReadIndex request renews the lease"
    );
}

/// The lease starts when the heartbeat is sent, not when the response arrives: the peer's promise
/// may have begun at any time in between.
#[test]
fn s6_4_1_lease_starts_when_the_heartbeat_is_sent() {
    let mut cluster = led_by_one();
    clocks(&mut cluster, 2_000);
    cluster.step(1, Input::Tick { elapsed: 2, wall_ms: 0 });
    let sent = cluster.sent();
    clocks(&mut cluster, 2_050);
    cluster.network.extend(sent);
    cluster.settle();
    assert!(is_leased(&mut cluster, 2_000 + LEASE_MS - 1));
    assert!(!is_leased(&mut cluster, 2_000 + LEASE_MS));
}

/// A peer promises not to vote for a certain time, but its clock may run faster than the leader's
/// clock. So the leader's lease must be shorter than the promised time.
#[test]
fn s6_4_1_lease_allows_for_clock_drift() {
    let lease_us = |percent| {
        LeaseConfig { promise_us: 0, max_clock_drift_percent: percent }.lease_us(1_000_000)
    };
    assert_eq!(lease_us(1), 989_099);
    assert_eq!(lease_us(10), 908_090);
    assert_eq!(lease_us(100), 499_000);
    let verdict =
        |promise_us, percent| small_config(1).with_lease(promise_us, percent).validate().is_ok();
    assert!(verdict(100_000, 10) && verdict(100_000, 100));
    assert!(!verdict(100_000, 0), "a maximum clock drift of 0 is invalid");
    assert!(!verdict(100_000, 101));
    assert!(!verdict(1_000, 10), "a promise too short to yield a lease is invalid");
    assert!(!verdict(u64::MAX, 10));
}

/// A leader does not know the newest commit index until it has committed an entry of its own term,
/// so until then it serves no read, even with a valid lease.
#[test]
fn s6_4_1_a_new_leader_reads_nothing_before_its_no_op_is_committed() {
    let mut cluster = led_by_one();
    clocks(&mut cluster, 2_000);
    cluster.slow_disks = [id(1), id(3)].into();
    cluster.step(2, Input::Campaign);
    cluster.settle();
    for node in [1, 3] {
        cluster.persist(node, 9);
    }
    cluster.settle();
    assert_eq!(cluster.raft(2).role(), Role::Leader);
    cluster.tick(4);
    assert!(cluster.raft(2).lease_left_us().is_some(), "the new leader holds a lease");
    cluster.step(2, Input::ReadIndex { ticket: 1 });
    cluster.settle();
    assert_eq!((cluster.node(2).leased.len(), cluster.node(2).reads.len()), (0, 0));
    cluster.slow_disks.clear();
    cluster.persist(3, 9);
    cluster.settle();
    assert_eq!(cluster.node(2).leased, [(1, cluster.raft(2).commit_index())]);
}

/// A node neither votes nor campaigns until its lease promise ends by the monotonic clock (thesis
/// 4.2.3). This holds even if its election timer fires early, or an operator requests an election.
#[test]
fn s6_4_1_promise_forbids_voting_and_campaigning() {
    for (ms, is_free) in [(1_000 + PROMISE_MS - 1, false), (1_000 + PROMISE_MS, true)] {
        let mut cluster = led_by_one();
        cluster.cut(1);
        clocks(&mut cluster, ms);
        cluster.step(2, Input::Tick { elapsed: 50, wall_ms: 0 });
        let campaigns = cluster.node(2).events.contains(&RaftEvent::PreVoteStarted(Term(2)));
        assert_eq!(
            campaigns, is_free,
            "node 2 starts a pre-vote only after its promise expires; at {ms} ms"
        );

        let mut cluster = led_by_one();
        cluster.step(2, Input::Tick { elapsed: 50, wall_ms: 0 });
        clock(&mut cluster, 2, ms);
        let last = EntryId::new(1, 2);
        let responses = cluster.ask(3, 2, 2, Message::PreVoteRequest { last, two_voters: false });
        assert_eq!(responses[0].message, Message::PreVoteResponse { granted: is_free });
        for reason in [CampaignReason::ElectionTimeout, CampaignReason::Operator] {
            let responses =
                cluster.ask(3, 2, 2, Message::VoteRequest { last, reason, two_voters: false });
            assert_eq!(
                responses[0].message,
                Message::VoteResponse { granted: is_free, wall_ms: 0, steady_ms: 0 },
                "{reason:?} at {ms}"
            );
            assert_eq!(
                cluster.raft(2).term() == Term(2),
                is_free,
                "a vote that is withheld raises no term"
            );
        }

        let mut cluster = led_by_one();
        clock(&mut cluster, 2, ms);
        cluster.step(2, Input::Campaign);
        assert_eq!(cluster.raft(2).role() == Role::Candidate, is_free);
        let withheld = RaftEvent::VoteWithheld { from: id(2), after_start: false };
        assert_eq!(cluster.node(2).events.contains(&withheld), !is_free);
    }
}

/// A restarted node does not vote for the length of a lease promise: the leader may still rely on a
/// promise that the node forgot in the crash.
#[test]
fn s6_4_1_restarted_node_waits_out_a_promise() {
    let mut cluster = led_by_one();
    cluster.crash(2);
    cluster.restart(2);
    let last = EntryId::new(1, 2);
    let ask = |cluster: &mut Cluster| {
        let responses = cluster.ask(
            3,
            2,
            2,
            Message::VoteRequest {
                last,
                reason: CampaignReason::Transfer { round: 99 },
                two_voters: false,
            },
        );
        responses[0].message == Message::VoteResponse { granted: true, wall_ms: 0, steady_ms: 0 }
    };
    assert!(!ask(&mut cluster), "a restarted node grants no vote before it reads its clock");
    clock(&mut cluster, 2, 5);
    assert!(!ask(&mut cluster));
    assert!(
        cluster
            .node(2)
            .events
            .contains(&RaftEvent::VoteWithheld { from: id(3), after_start: true })
    );
    clock(&mut cluster, 2, 5 + PROMISE_MS - 1);
    assert!(!ask(&mut cluster));
    clock(&mut cluster, 2, 5 + PROMISE_MS);
    assert!(ask(&mut cluster));
}

/// The leader's lease ends when the leader asks another node to take over. Lease promises from
/// before that request do not restore the lease.
#[test]
fn s6_4_1_transfer_revokes_the_lease_until_a_later_round() {
    let mut cluster = led_by_one();
    assert!(is_leased(&mut cluster, 1_010));
    cluster.cut(2);
    cluster.step(1, Input::Transfer { ticket: 1, to: Some(id(2)) });
    assert!(cluster.node(1).events.contains(&RaftEvent::LeaseReleased));
    assert!(!is_leased(&mut cluster, 1_010));
    // There is no lease until the leadership transfer times out: during a transfer, heartbeats ask
    // for no lease promises.
    cluster.tick(9);
    assert!(!is_leased(&mut cluster, 1_010));
    cluster.tick(1);
    assert_eq!(cluster.node(1).ended.len(), 1);
    assert!(
        !is_leased(&mut cluster, 1_010),
        "a transfer releases the voters from their lease promises"
    );
    cluster.heal();
    cluster.tick(2);
    assert!(is_leased(&mut cluster, 1_010 + LEASE_MS - 1));
}

/// The TimeoutNow of a failed leadership transfer arrives late and starts an election. Meanwhile, a
/// voter has acknowledged newer heartbeats, and so has promised again not to vote for another node.
/// The voter keeps this promise.
#[test]
fn s6_4_1_stale_timeout_now_does_not_release_later_promises() {
    let mut cluster = led_by_one();
    cluster.step(1, Input::Transfer { ticket: 1, to: Some(id(2)) });
    let timeout_now =
        cluster.sent().into_iter().find(|sent| matches!(sent.message, Message::TimeoutNow { .. }));
    let timeout_now = timeout_now.expect("the peer has caught up");
    let Message::TimeoutNow { round } = timeout_now.message else { panic!("expected TimeoutNow") };
    cluster.cuts.insert((id(1), id(2)));
    cluster.tick(12);
    assert!(is_leased(&mut cluster, 1_010), "node 3 has acknowledged newer rounds");
    // Deliver the delayed `TimeoutNow`. Node 2 has missed all heartbeats sent after that message,
    // so it starts an election. Node 3 has received those heartbeats.
    cluster.network.clear();
    cluster.cuts = [(id(2), id(1))].into();
    cluster.deliver(timeout_now);
    assert_eq!(
        cluster.raft(2).role(),
        Role::Candidate,
        "node 2 campaigns, because it cannot tell that the TimeoutNow is stale"
    );
    cluster.settle();
    assert_eq!(cluster.leaders(), [1]);
    let last = EntryId::new(1, 2);
    let reason = CampaignReason::Transfer { round };
    let responses = cluster.ask(
        2,
        3,
        cluster.raft(3).term().0 + 1,
        Message::VoteRequest { last, reason, two_voters: false },
    );
    assert_eq!(
        responses[0].message,
        Message::VoteResponse { granted: false, wall_ms: 0, steady_ms: 0 }
    );
}

/// A follower with leases turned off gives no promises, so its heartbeat responses do not count for
/// the leader's lease.
#[test]
fn s6_4_1_only_responses_with_a_promise_count() {
    for (with, holds) in [(&[1, 2][..], true), (&[1][..], false), (&[2, 3][..], false)] {
        let mut cluster = cluster_of(3, with);
        clocks(&mut cluster, 1_000);
        cluster.elect(1);
        cluster.tick(4);
        assert_eq!(is_leased(&mut cluster, 1_000), holds, "leases at {with:?}");
    }
}

/// In a joint membership a quorum of each set must have promised (thesis 4.3).
#[test]
fn s6_4_1_in_a_joint_membership_both_sets_must_have_promised() {
    let mut cluster = led_by_one();
    cluster.cut(3);
    clocks(&mut cluster, 2_000);
    // Nodes 1 and 2 are a quorum of three voters, but not of four. Node 4 does not exist.
    let add =
        Change::Add { node: Some(id(4)), address: "n4:1".into(), voter: true, replaces: None };
    cluster.step(1, Input::Change { ticket: 1, change: add });
    cluster.tick(4);
    assert!(is_leased(&mut cluster, 2_000), "a learner does not count");
    let mut cluster = led_by_one();
    clocks(&mut cluster, 2_000);
    cluster.step(1, Input::Change { ticket: 1, change: Change::Remove { node: id(3) } });
    assert!(cluster.raft(1).membership().is_joint());
    cluster.network.clear();
    cluster.cut(2);
    cluster.tick(4);
    assert!(cluster.raft(1).membership().is_joint());
    assert!(
        !is_leased(&mut cluster, 2_000),
        "nodes 1 and 3 are a quorum of the old set, node 1 alone is none of the new"
    );
}

#[test]
fn s6_4_1_a_single_voter_needs_no_promise() {
    let mut cluster = cluster_of(1, &[1]);
    clocks(&mut cluster, 1_000);
    cluster.elect(1);
    assert!(is_leased(&mut cluster, 99_000));
}

/// The leader computes its lease from the send times of heartbeat rounds, but stores only a limited
/// number of these times. The lease must also work when the number of rounds is far above that
/// limit.
#[test]
#[ignore = "needs a long run"]
fn s6_4_1_recorded_rounds_are_bounded() {
    let mut cluster = led_by_one();
    for step in 0..2_000 {
        clocks(&mut cluster, 3_000 + step / 20);
        cluster.tick(2);
    }
    // The leader has now sent far more heartbeat rounds than it can store send times for. One more
    // round must still extend the lease.
    clocks(&mut cluster, 3_100);
    cluster.tick(2);
    assert!(is_leased(&mut cluster, 3_100 + LEASE_MS / 2));
}

/// On a slow link, every response arrives after the next heartbeat was sent.
#[test]
fn s6_4_1_a_response_to_an_earlier_round_extends_the_lease() {
    let mut cluster = led_by_one();
    let [earlier, _lost] = [1_020, 1_040].map(|ms| {
        clocks(&mut cluster, ms);
        cluster.step(1, Input::Tick { elapsed: 2, wall_ms: 0 });
        cluster.sent()
    });
    cluster.network.extend(earlier);
    cluster.settle();
    assert!(is_leased(&mut cluster, 1_020 + LEASE_MS - 1));
    assert!(!is_leased(&mut cluster, 1_020 + LEASE_MS));
}

#[test]
fn lease_read_gets_the_current_timestamp() {
    let mut cluster = led_by_one();
    clock(&mut cluster, 1, 1_050);
    let mut raft = cluster.raft(1).clone();
    raft.step(Input::ReadIndex { ticket: 1 });
    let ready = raft.ready();
    assert_eq!((ready.lease_reads.len(), Some(ready.read_ms)), (1, raft.next_entry_ms()));
}

/// A successor that is given entries stands again in a later term, for which the transfer has not
/// released it from its promise. (Found by the simulator with seed 1798283000001032.)
#[test]
fn successor_keeps_its_promise_after_catching_up() {
    let mut cluster = led_by_one();
    let prev = cluster.raft(2).last();
    cluster.ask(1, 2, 1, Message::TimeoutNow { round: 99 });
    assert_eq!(cluster.raft(2).role(), Role::Candidate);
    cluster.cut(2);
    cluster.propose(1, b"a");
    let entries =
        cluster.raft(1).entries(prev.index.next(), prev.index.next(), usize::MAX).unwrap();
    cluster.heal();
    cluster.ask(1, 2, 2, Message::VoteCatchUp { prev, entries });
    assert_eq!(
        (cluster.raft(2).last(), cluster.raft(2).role()),
        (cluster.raft(1).last(), Role::Follower)
    );
}
