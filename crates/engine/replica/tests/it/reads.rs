//! Reads at one replica: what they wait for, their responses, and their limits.

use quorate_raft::types::Index;
use quorate_raft::types::NodeId;
use quorate_replica::error::ReadError;
use quorate_replica::input::Input;
use quorate_replica::input::Ticket;
use quorate_replica::wire::{ForwardResponse, PeerMessage};

use crate::support::single_node::{PEER, SingleNode, heartbeat, propose, raft, respond};

#[test]
fn a_read_waits_until_its_index_is_dispatched_to_the_applier() {
    let mut driver = SingleNode::leader(|config| {
        config.max_apply_batch_len = 1;
        config.max_apply_inflight = 1;
    });
    driver.turn(vec![propose(1, None, 1, false), propose(2, None, 1, false)]);
    driver.turn(vec![Input::Read { ticket: Ticket(9) }]);
    assert_eq!(driver.reads, [], "only the first batch was dispatched");
    driver.apply();
    let through = driver.replica.status().apply_through;
    assert_eq!(driver.reads, [(Ticket(9), Ok(through))]);
}

/// Reads get the current time even if no entry is appended. An application needs this to see that a
/// deadline in its state has passed.
#[test]
fn the_time_of_a_read_passes_while_the_log_is_idle() {
    let mut driver = SingleNode::leader(|_| {});
    let times = [1, 2].map(|ticket| {
        driver.now_us += 5_000_000;
        driver.turn(vec![Input::Tick { elapsed: 1 }, Input::Read { ticket: Ticket(ticket) }]);
        driver.read_ms / 1_000
    });
    assert_eq!(times[1], times[0] + 5, "the second read is five seconds later");
    assert_eq!(driver.batches.len(), 0, "nothing was appended");
}

/// A follower ignores a read index for an outdated read request, or that comes from a node that it
/// did not ask.
#[test]
fn only_the_response_to_a_pending_request_serves_a_read() {
    let mut driver = SingleNode::follower(|_| {});
    let question = |driver: &mut SingleNode| {
        let found = driver.sent.drain(..).find_map(|(to, message)| match message {
            PeerMessage::ForwardRead { ticket } => Some((to, ticket)),
            _ => None,
        });
        found.unwrap()
    };
    let reply = |from, ticket, index| {
        respond(from, ticket, ForwardResponse::ReadIndex { index: Index(index), time_ms: 5 })
    };
    driver.turn(vec![Input::Read { ticket: Ticket(1) }, Input::Read { ticket: Ticket(2) }]);
    let (to, first) = question(&mut driver);
    assert_eq!(to, PEER);
    // After a restart, request numbers begin at a different value, so they never match those of
    // earlier read requests.
    let mut restarted = SingleNode::follower(|config| config.session = u128::from(u64::MAX) << 3);
    restarted.turn(vec![Input::Read { ticket: Ticket(1) }]);
    assert_ne!(question(&mut restarted).1, first);
    let other = NodeId::new(3);
    driver.turn(vec![raft(other, 2, heartbeat(0, 1))]);
    let (to, second) = question(&mut driver);
    assert_eq!(to, other, "the new leader is asked");
    assert_ne!(first, second);
    driver.turn(vec![reply(PEER, first, 0), reply(PEER, second, 0), reply(other, first, 0)]);
    assert_eq!(driver.reads, []);
    driver.turn(vec![reply(other, second, 0), reply(other, second, 0)]);
    assert_eq!(driver.reads, [(Ticket(1), Ok(Index(0))), (Ticket(2), Ok(Index(0)))]);
}

/// After a transfer, the old leader refuses read requests. The new leader is asked as soon as it is
/// known, without a pause.
#[test]
fn a_read_that_an_old_leader_refused_goes_to_the_next_one_immediately() {
    let mut driver = SingleNode::follower(|_| {});
    let questions = |driver: &mut SingleNode| -> Vec<(NodeId, Ticket)> {
        let question = |(to, message)| {
            if let PeerMessage::ForwardRead { ticket } = message {
                Some((to, ticket))
            } else {
                None
            }
        };
        driver.sent.drain(..).filter_map(question).collect()
    };
    driver.turn(vec![Input::Read { ticket: Ticket(1) }]);
    let ticket = questions(&mut driver)[0].1;
    driver.turn(vec![respond(PEER, ticket, ForwardResponse::NotLeader)]);
    assert_eq!(questions(&mut driver), [], "the read is not resent to the node that rejected it");
    let other = NodeId::new(3);
    let heartbeat = heartbeat(0, 1);
    driver.turn(vec![raft(other, 2, heartbeat)]);
    let asked: Vec<NodeId> = questions(&mut driver).into_iter().map(|(to, _)| to).collect();
    assert_eq!(asked, [other]);
}

#[test]
fn reads_are_bounded_and_time_out() {
    let mut driver = SingleNode::new(3, |config| config.max_reads_len = 2);
    driver.turn((1..=3).map(|n| Input::Read { ticket: Ticket(n) }).collect());
    assert_eq!(driver.reads, [(Ticket(3), Err(ReadError::Overloaded))]);
    driver.reads.clear();
    driver.tick(999);
    assert_eq!(driver.reads, []);
    driver.tick(1);
    let no_leader = Err(ReadError::NoLeader { leader: None });
    assert_eq!(driver.reads, [(Ticket(1), no_leader.clone()), (Ticket(2), no_leader)]);
    let mut driver = SingleNode::follower(|config| config.forward_retry_ticks = 10_000);
    driver.turn(vec![Input::Read { ticket: Ticket(1) }]);
    // The leader sends heartbeats, but does not respond to the read request.
    for round in 2..=11 {
        driver.turn(vec![Input::Tick { elapsed: 100 }, raft(PEER, 1, heartbeat(0, round))]);
    }
    assert_eq!(driver.reads, [(Ticket(1), Err(ReadError::TimedOut))]);
}
