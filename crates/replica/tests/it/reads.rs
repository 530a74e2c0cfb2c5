//! Reads at one replica: what they wait for, their answers, and their limits.

use quorate_raft::types::Index;
use quorate_raft::types::NodeId;
use quorate_replica::error::ReadError;
use quorate_replica::input::Input;
use quorate_replica::input::Ticket;
use quorate_replica::wire::{ForwardAnswer, PeerMessage};

use crate::support::single_node::{PEER, Solo, answer, heartbeat, propose, raft};

#[test]
fn a_read_waits_until_the_applier_was_handed_its_index() {
    let mut solo = Solo::leader(|config| {
        config.max_apply_batch_len = 1;
        config.max_apply_inflight = 1;
    });
    solo.turn(vec![propose(1, None, 1, false), propose(2, None, 1, false)]);
    solo.turn(vec![Input::Read { ticket: Ticket(9) }]);
    assert_eq!(solo.reads, [], "only the first of both was handed over");
    solo.apply();
    let through = solo.replica.status().apply_through;
    assert_eq!(solo.reads, [(Ticket(9), Ok(through))]);
}

/// Reads get the current time even if no entry is appended. An application needs this to see that a deadline in its state has passed.
#[test]
fn the_time_of_a_read_passes_while_the_log_is_idle() {
    let mut solo = Solo::leader(|_| {});
    let times = [1, 2].map(|ticket| {
        solo.now_us += 5_000_000;
        solo.turn(vec![Input::Tick { elapsed: 1 }, Input::Read { ticket: Ticket(ticket) }]);
        solo.read_ms / 1_000
    });
    assert_eq!(times[1], times[0] + 5, "the second read is five seconds later");
    assert_eq!(solo.batches.len(), 0, "nothing was appended");
}

/// A follower ignores a read index that answers an outdated read request, or that comes from a node that it did not ask. Known bug R40.
#[test]
fn only_the_answer_to_an_open_question_serves_a_read() {
    let mut solo = Solo::follower(|_| {});
    let question = |solo: &mut Solo| {
        let found = solo.sent.drain(..).find_map(|(to, message)| match message {
            PeerMessage::ForwardRead { ticket } => Some((to, ticket)),
            _ => None,
        });
        found.unwrap()
    };
    let reply = |from, ticket, index| {
        answer(from, ticket, ForwardAnswer::ReadIndex { index: Index(index), time_ms: 5 })
    };
    solo.turn(vec![Input::Read { ticket: Ticket(1) }, Input::Read { ticket: Ticket(2) }]);
    let (to, first) = question(&mut solo);
    assert_eq!(to, PEER);
    // After a restart, request numbers begin at a different value, so they never match those of earlier read requests.
    let mut restarted = Solo::follower(|config| config.session = u128::from(u64::MAX) << 3);
    restarted.turn(vec![Input::Read { ticket: Ticket(1) }]);
    assert_ne!(question(&mut restarted).1, first);
    let other = NodeId::new(3);
    solo.turn(vec![raft(other, 2, heartbeat(0, 1))]);
    let (to, second) = question(&mut solo);
    assert_eq!(to, other, "the new leader is asked");
    assert_ne!(first, second);
    solo.turn(vec![reply(PEER, first, 0), reply(PEER, second, 0), reply(other, first, 0)]);
    assert_eq!(solo.reads, []);
    solo.turn(vec![reply(other, second, 0), reply(other, second, 0)]);
    assert_eq!(solo.reads, [(Ticket(1), Ok(Index(0))), (Ticket(2), Ok(Index(0)))]);
}

/// After a transfer, the old leader refuses read requests. The new leader is asked as soon as it is known, without a pause.
#[test]
fn a_read_that_an_old_leader_refused_goes_to_the_next_one_at_once() {
    let mut solo = Solo::follower(|_| {});
    let questions = |solo: &mut Solo| -> Vec<(NodeId, Ticket)> {
        let question = |(to, message)| {
            if let PeerMessage::ForwardRead { ticket } = message { Some((to, ticket)) } else { None }
        };
        solo.sent.drain(..).filter_map(question).collect()
    };
    solo.turn(vec![Input::Read { ticket: Ticket(1) }]);
    let ticket = questions(&mut solo)[0].1;
    solo.turn(vec![answer(PEER, ticket, ForwardAnswer::NotLeader)]);
    assert_eq!(questions(&mut solo), [], "the same leader would refuse it again");
    let other = NodeId::new(3);
    let heartbeat = heartbeat(0, 1);
    solo.turn(vec![raft(other, 2, heartbeat)]);
    let asked: Vec<NodeId> = questions(&mut solo).into_iter().map(|(to, _)| to).collect();
    assert_eq!(asked, [other]);
}

#[test]
fn reads_are_bounded_and_end_by_time() {
    let mut solo = Solo::new(3, |config| config.max_reads_len = 2);
    solo.turn((1..=3).map(|n| Input::Read { ticket: Ticket(n) }).collect());
    assert_eq!(solo.reads, [(Ticket(3), Err(ReadError::Overloaded))]);
    solo.reads.clear();
    solo.tick(999);
    assert_eq!(solo.reads, []);
    solo.tick(1);
    let nobody = Err(ReadError::NoLeader { leader: None });
    assert_eq!(solo.reads, [(Ticket(1), nobody.clone()), (Ticket(2), nobody)]);
    let mut solo = Solo::follower(|config| config.forward_retry_ticks = 10_000);
    solo.turn(vec![Input::Read { ticket: Ticket(1) }]);
    // The leader sends heartbeats, but does not answer the read request.
    for round in 2..=11 {
        solo.turn(vec![Input::Tick { elapsed: 100 }, raft(PEER, 1, heartbeat(0, round))]);
    }
    assert_eq!(solo.reads, [(Ticket(1), Err(ReadError::TimedOut))]);
}
