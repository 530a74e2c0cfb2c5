//! Leadership transfers (thesis 3.10). Longer scenarios are in the golden scripts.

use bytes::Bytes;
use quorate_raft::membership::AdminRefusal;
use quorate_raft::message::Message;
use quorate_raft::ready::{AdminOutcome, Input, Refusal};
use quorate_raft::status::Role;
use quorate_raft::types::Term;

use crate::support::cluster::{Cluster, id};

/// Requests a transfer from `from` to `to` with ticket 7.
fn transfer(cluster: &mut Cluster, from: u64, to: Option<u64>) {
    cluster.step(from, Input::Transfer { ticket: 7, to: to.map(id) });
}

/// A cluster of three. Node 1 leads, and all logs are equal.
fn led_by_one() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.tick(4);
    cluster
}

/// A complete transfer: it takes less than an election timeout, and the old leader becomes a
/// follower.
#[test]
fn s3_10_transfer_to_an_up_to_date_node_is_immediate() {
    for to in [Some(3), None] {
        let mut cluster = led_by_one();
        transfer(&mut cluster, 1, to);
        cluster.settle();
        let leader = to.unwrap_or(2);
        assert_eq!(
            cluster.leaders(),
            [leader],
            "the transfer target, by default the lowest up-to-date id, becomes leader"
        );
        assert_eq!(cluster.raft(leader).term(), Term(2));
        assert_eq!(cluster.node(1).ended, [(7, AdminOutcome::Transferred { from: Term(1) })]);
        cluster.propose(leader, b"a");
        cluster.settle();
        cluster.tick(4);
        assert_eq!(cluster.raft(1).commit_index(), cluster.raft(leader).last().index);
    }
}

/// In a leadership transfer, the leader sends `TimeoutNow` only after the target node has all
/// entries. Meanwhile the leader appends no new entries. A target with missing entries would lose
/// the election and leave the cluster without a leader.
#[test]
fn s3_10_successor_catches_up_before_timeout_now() {
    let mut cluster = led_by_one();
    cluster.cut(3);
    cluster.propose(1, b"a");
    cluster.settle();
    transfer(&mut cluster, 1, Some(3));
    let timeouts_sent = |cluster: &mut Cluster| {
        let sent = cluster.sent();
        let count =
            sent.iter().filter(|sent| matches!(sent.message, Message::TimeoutNow { .. })).count();
        cluster.network.extend(sent);
        count
    };
    assert_eq!(timeouts_sent(&mut cluster), 0);
    cluster.propose(1, b"not now");
    assert_eq!(cluster.node(1).refused, [(7, Refusal::TransferInProgress)]);
    cluster.heal();
    cluster.tick(6);
    assert_eq!(cluster.leaders(), [3]);
    assert_eq!(cluster.terms(3), cluster.terms(1));
}

/// If a leadership transfer does not finish within one election timeout, the leader aborts it and
/// accepts proposals again (thesis 3.10).
#[test]
fn s3_10_transfer_times_out() {
    let mut cluster = led_by_one();
    cluster.cut(3);
    transfer(&mut cluster, 1, Some(3));
    cluster.tick(9);
    cluster.propose(1, b"early");
    assert_eq!(cluster.node(1).refused, [(5, Refusal::TransferInProgress)]);
    cluster.tick(1);
    assert_eq!(
        cluster.node(1).ended,
        [(7, AdminOutcome::Refused(AdminRefusal::TransferTimedOut { to: id(3) }))]
    );
    cluster.propose(1, b"late");
    cluster.settle();
    assert_eq!(cluster.leaders(), [1]);
    assert_eq!(cluster.raft(1).commit_index(), cluster.raft(1).last().index);
}

/// A request for an impossible leadership transfer is refused immediately, and the refusal gives
/// the reason.
#[test]
fn s3_10_invalid_transfers_are_refused() {
    let refused = |cluster: &mut Cluster, from: u64, to: Option<u64>| {
        transfer(cluster, from, to);
        let (ticket, end) = cluster.nodes.get_mut(&id(from)).expect("it is there").ended.remove(0);
        assert_eq!(ticket, 7);
        match end {
            AdminOutcome::Refused(refusal) => refusal,
            AdminOutcome::Done { .. }
            | AdminOutcome::Transferred { .. }
            | AdminOutcome::LeadershipLost => {
                panic!("it was not refused: {end:?}")
            }
        }
    };
    let mut cluster = led_by_one();
    let not_leader = AdminRefusal::NotLeader { leader: Some(id(1)) };
    assert_eq!(refused(&mut cluster, 2, Some(3)), not_leader);
    assert_eq!(refused(&mut cluster, 1, Some(4)), AdminRefusal::NotVoter(id(4)));
    cluster.cut(3);
    transfer(&mut cluster, 1, Some(3));
    assert_eq!(refused(&mut cluster, 1, Some(2)), AdminRefusal::TransferInProgress { to: id(3) });
    assert_eq!(refused(&mut cluster, 1, None), AdminRefusal::TransferInProgress { to: id(3) });
    let mut alone = Cluster::new(1);
    alone.elect(1);
    assert_eq!(refused(&mut alone, 1, None), AdminRefusal::NoSuccessor);
}

/// The leader does not choose a successor that has been silent for an election timeout, because
/// that node may be down.
#[test]
fn s3_10_successor_must_be_reachable() {
    let mut cluster = led_by_one();
    cluster.cut(2);
    cluster.tick(12);
    transfer(&mut cluster, 1, None);
    cluster.settle();
    assert_eq!(cluster.leaders(), [3]);
}

/// The target of a leadership transfer is currently not allowed to vote, so it cannot take over. It
/// reports this to the leader immediately. Otherwise the leader would wait for a whole election
/// timeout, and accept no proposals during that time.
#[test]
fn successor_reports_that_it_may_not_vote() {
    let mut cluster = led_by_one();
    cluster.step(2, Input::RollbackDetected);
    let responses = cluster.ask(1, 2, 1, Message::TimeoutNow { round: 90 });
    let cannot_vote = |message: &Message| matches!(message, Message::HeartbeatResponse { health, .. } if !health.may_vote);
    assert!(responses.iter().any(|response| cannot_vote(&response.message)), "{responses:?}");
}

#[test]
fn a_successor_that_the_operator_named_is_never_replaced() {
    let mut cluster = led_by_one();
    cluster.step(2, Input::RollbackDetected);
    for response in cluster.ask(1, 2, 1, Message::TimeoutNow { round: 1 }) {
        cluster.deliver(response);
    }
    cluster.cut(2);
    transfer(&mut cluster, 1, Some(2));
    cluster.tick(30);
    assert_eq!(cluster.leaders(), [1]);
    let timed_out = AdminRefusal::TransferTimedOut { to: id(2) };
    assert_eq!(cluster.node(1).ended, [(7, AdminOutcome::Refused(timed_out))]);
}

/// Only the leader of the term can ask a node to take over. Messages of other nodes and of older
/// terms have no effect.
#[test]
fn s3_10_timeout_now_is_accepted_only_from_the_leader() {
    let mut cluster = led_by_one();
    assert_eq!(cluster.ask(3, 2, 1, Message::TimeoutNow { round: 1 }), []);
    assert_eq!(cluster.ask(2, 1, 1, Message::TimeoutNow { round: 1 }), []);
    assert_eq!(cluster.ask(1, 2, 0, Message::TimeoutNow { round: 1 }), []);
    assert_eq!(cluster.leaders(), [1]);
    assert_eq!(cluster.raft(2).role(), Role::Follower);
    // A repeated `TimeoutNow` has no effect, because the first one has moved the node to another
    // term.
    cluster.step(1, Input::Transfer { ticket: 7, to: Some(id(2)) });
    let word = cluster.sent().pop().expect("the successor is notified");
    cluster.deliver(word.clone());
    cluster.settle();
    assert_eq!(cluster.leaders(), [2]);
    cluster.deliver(word);
    cluster.settle();
    assert_eq!((cluster.leaders(), cluster.raft(2).term()), (vec![2], Term(2)));
}

/// A lost TimeoutNow is repeated with the next heartbeat.
#[test]
fn s3_10_lost_timeout_now_is_resent() {
    let mut cluster = led_by_one();
    transfer(&mut cluster, 1, Some(2));
    cluster.network.clear();
    cluster.tick(2);
    assert_eq!(cluster.leaders(), [2]);
}

/// The leader still serves reads during a transfer. This is safe: once the successor is elected,
/// no quorum confirms a new read of the old leader.
#[test]
fn s3_10_reads_are_served_during_a_transfer() {
    let mut cluster = led_by_one();
    cluster.cuts.insert((id(1), id(3)));
    transfer(&mut cluster, 1, Some(3));
    cluster.step(1, Input::ReadIndex { ticket: 9 });
    cluster.settle();
    assert_eq!(cluster.node(1).reads, [(9, cluster.raft(1).commit_index())]);
}

/// A leader that loses its quorum during a transfer ends the transfer and responds to the request
/// once.
#[test]
fn s3_10_stepping_down_ends_a_transfer() {
    let mut cluster = led_by_one();
    cluster.cut(1);
    cluster.tick(5);
    transfer(&mut cluster, 1, Some(3));
    cluster.tick(6);
    assert_eq!(cluster.raft(1).role(), Role::Follower);
    assert_eq!(cluster.node(1).ended, [(7, AdminOutcome::Transferred { from: Term(1) })]);
    let ticket = 1;
    cluster.step(1, Input::Propose { ticket, command: Bytes::from_static(b"x"), timestamp_ms: 0 });
    assert_eq!(cluster.node(1).refused, [(1, Refusal::NotLeader { leader: None })]);
}
