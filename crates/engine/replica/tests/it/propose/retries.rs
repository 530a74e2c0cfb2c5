//! Proposals at one replica: which are accepted, how they get to the leader, and how they complete.

use bytes::Bytes;
use quorate_raft::config::Config;
use quorate_raft::entry::{Entry, HardState, Membership, Payload};
use quorate_raft::message::Message;
use quorate_raft::status::Role;
use quorate_raft::stored::Stored;
use quorate_raft::types::{EntryId, Index, NodeId, Term};
use quorate_replica::config::ReplicaConfig;
use quorate_replica::effect::ProposalResponse;
use quorate_replica::error::{ProposeError, WasApplied};
use quorate_replica::input::{Input, Ticket};
use quorate_replica::request::{CommandEnvelope, CommandKind, RequestId};
use quorate_replica::wire::{ForwardResponse, PeerMessage};

use crate::apply::applier::{BUSY, envelope};
use crate::support::single_node::{
    ME, PEER, SingleNode, heartbeat, heartbeat_response, key, proposal_response, propose, raft,
    respond,
};

#[test]
fn invalid_proposals_are_rejected_immediately() {
    let mut driver = SingleNode::follower(|config| config.max_command_bytes = 8);
    let long =
        CommandEnvelope { body: Bytes::from_static(b"123456789"), ..CommandEnvelope::default() };
    let actor = CommandEnvelope { actor: Some("a".repeat(300)), ..CommandEnvelope::default() };
    let unnamed = CommandEnvelope { kind: CommandKind::OpenSession, ..CommandEnvelope::default() };
    let inputs = [long, actor, unnamed].into_iter().zip(1..);
    driver.turn(
        inputs
            .map(|(command, n)| Input::Propose {
                ticket: Ticket(n),
                command,
                explain: true,
                timeout_ticks: None,
            })
            .collect(),
    );
    let errors: Vec<_> =
        driver.outcomes().into_iter().map(|(_, outcome)| outcome.unwrap_err()).collect();
    assert_eq!(errors[0], ProposeError::TooLarge { bytes: 9, max_bytes: 8 });
    assert!(
        matches!(&errors[1], ProposeError::InvalidCommand(why) if why.to_string().contains("actor"))
    );
    assert!(
        matches!(&errors[2], ProposeError::InvalidCommand(why) if why.to_string().contains("sequence 0"))
    );
    assert_eq!(driver.forwarded(), []);
    assert_eq!(driver.replica.status().pending_len, 0);
}

#[test]
fn pending_proposals_are_bounded_by_count_and_bytes() {
    for (max_len, max_bytes) in [(3, 1 << 20), (100, 24)] {
        let mut driver = SingleNode::new(3, |config| {
            config.max_pending_len = max_len;
            config.max_pending_bytes = max_bytes;
        });
        driver.turn((1..=5).map(|n| propose(n, key(), n, false)).collect());
        let refused = [(4, Err(ProposeError::Overloaded)), (5, Err(ProposeError::Overloaded))];
        assert_eq!(driver.outcomes(), refused);
        driver.tick(999);
        assert_eq!(driver.outcomes(), []);
        driver.tick(1);
        let no_leader = |n| (n, Err(ProposeError::NoLeader { leader: None }));
        assert_eq!(
            driver.outcomes(),
            [no_leader(1), no_leader(2), no_leader(3)],
            "proposals that were never forwarded time out with NoLeader"
        );
        let status = driver.replica.status();
        assert_eq!((status.pending_len, status.pending_bytes), (0, 0));
        assert_eq!((status.metrics.rejected_overloaded, status.metrics.rejected_no_leader), (2, 3));
    }
}

#[test]
fn a_proposal_waits_for_a_leader_and_goes_to_it_once_it_is_known() {
    let mut driver = SingleNode::new(3, |_| {});
    driver.turn(vec![propose(1, key(), 5, false)]);
    assert_eq!(driver.forwarded(), []);
    driver.turn(vec![raft(PEER, 1, heartbeat(0, 1))]);
    let sent = driver.forwarded();
    assert_eq!((sent.len(), sent[0].0), (1, PEER));
    driver.turn(vec![respond(PEER, sent[0].1, proposal_response(5))]);
    assert_eq!(driver.outcomes(), [(1, Ok(5))]);
    // A second response from the leader to the same proposal is not passed on to the caller.
    driver.turn(vec![respond(PEER, sent[0].1, proposal_response(6))]);
    assert_eq!(driver.outcomes(), []);
}

/// Each time the leader refuses a forwarded proposal, the follower sends the proposal again
/// unchanged, with the same request id.
#[test]
fn a_proposal_is_resent_unchanged_until_it_completes() {
    let mut driver = SingleNode::follower(|_| {});
    driver.turn(vec![propose(1, key(), 5, false)]);
    let mut sent = driver.forwarded();
    let first = sent[0].clone();
    for refusal in [ForwardResponse::NotLeader, ForwardResponse::Overloaded] {
        driver.turn(vec![respond(PEER, sent[0].1, refusal)]);
        assert_eq!(driver.forwarded(), [], "there is a pause before the next attempt");
        driver.tick(40);
        sent = driver.forwarded();
        assert_eq!(sent, std::slice::from_ref(&first));
    }
    driver.tick(99);
    assert_eq!(driver.forwarded(), []);
    driver.tick(1);
    assert_eq!(
        driver.forwarded(),
        std::slice::from_ref(&first),
        "a missing response is retried like a rejection"
    );
    // The same node leads in a later term. It may have lost the proposal, so the proposal is sent
    // again immediately.
    driver.turn(vec![raft(PEER, 2, heartbeat(0, 1))]);
    assert_eq!(driver.forwarded(), std::slice::from_ref(&first));
    // A new leader receives the proposal immediately. A late refusal from the earlier leader
    // changes nothing.
    let other = NodeId::new(3);
    driver.turn(vec![raft(other, 3, heartbeat(0, 1))]);
    assert_eq!(driver.forwarded(), [(other, first.1, first.2.clone())]);
    driver.turn(vec![respond(PEER, first.1, ForwardResponse::NotLeader)]);
    driver.tick(40);
    assert_eq!(driver.forwarded(), []);
    // The previous leader sends the proposal's reply late. The follower still accepts the reply.
    driver.turn(vec![respond(PEER, first.1, proposal_response(5))]);
    assert_eq!(driver.outcomes(), [(1, Ok(5))]);
    assert_eq!(driver.replica.status().metrics.forwards_sent, 6);
}

#[test]
fn a_sent_proposal_times_out_with_an_unknown_outcome() {
    let mut driver = SingleNode::follower(|config| config.forward_retry_ticks = 10_000);
    driver.turn(vec![propose(1, key(), 5, false)]);
    let sent = driver.forwarded();
    driver.turn(vec![respond(PEER, sent[0].1, ForwardResponse::Overloaded)]);
    driver.tick(1_000);
    assert_eq!(
        driver.outcomes(),
        [(1, Err(ProposeError::TimedOut))],
        "a copy of the message may be under way"
    );
}

/// A new leader overwrites the entry of a proposal on this node. Another node may still hold that
/// entry, and may commit it in a later term.
#[test]
fn a_proposal_whose_entry_was_replaced_ends_as_unknown() {
    let mut driver = SingleNode::leader_of(3, |_| {});
    let prev = driver.replica.raft().last();
    // The new leader has only one entry. It replaces the first proposal, and the second proposal is
    // cut off.
    driver.turn(vec![propose(1, key(), 5, false), propose(2, None, 6, false)]);
    let id = EntryId::new(2, prev.index.0 + 1);
    let entry =
        Entry { id, timestamp_ms: 1_000, uptime_ms: 1_000, payload: Payload::Noop { epoch: 1 } };
    let append = Message::AppendRequest { prev, entries: vec![entry], commit: prev.index };
    // An election starts in the same turn, so the node knows no leader and cannot send the
    // proposals again.
    driver.turn(vec![raft(PEER, 2, append), Input::Campaign]);
    assert_eq!(driver.replica.raft().last(), id);
    driver.tick(1_000);
    assert_eq!(driver.forwarded(), []);
    assert_eq!(driver.outcomes(), [1, 2].map(|ticket| (ticket, Err(ProposeError::TimedOut))));
}

/// A caller may have a shorter timeout than the node. The error still says whether the proposal was
/// sent.
#[test]
fn a_caller_can_set_a_shorter_timeout() {
    let impatient = |ticket, amount| {
        let command = envelope(key(), amount);
        let ticket = Ticket(ticket);
        Input::Propose { ticket, command, explain: false, timeout_ticks: Some(300) }
    };
    let mut driver = SingleNode::new(3, |_| {});
    driver.turn(vec![propose(1, key(), 5, false), impatient(2, 5), impatient(3, 6)]);
    driver.tick(299);
    assert_eq!(driver.outcomes(), []);
    driver.tick(1);
    let no_leader = |n| (n, Err(ProposeError::NoLeader { leader: None }));
    assert_eq!(driver.outcomes(), [no_leader(2), no_leader(3)]);
    driver.tick(700);
    assert_eq!(
        driver.outcomes(),
        [no_leader(1)],
        "the proposal with the default timeout expires later"
    );

    let mut driver = SingleNode::follower(|config| config.forward_retry_ticks = 10_000);
    driver.turn(vec![impatient(1, 5), impatient(2, 6)]);
    let sent = driver.forwarded();
    driver.turn(vec![respond(PEER, sent[0].1, proposal_response(5))]);
    assert_eq!(driver.outcomes(), [(1, Ok(5))]);
    driver.tick(300);
    assert_eq!(
        driver.outcomes(),
        [(2, Err(ProposeError::TimedOut))],
        "a forwarded proposal fails with TimedOut, not NoLeader"
    );
    assert_eq!(driver.replica.status().pending_len, 0);
}

#[test]
fn forward_messages_are_bounded_in_size() {
    let mut driver = SingleNode::follower(|config| config.max_forward_bytes = 40);
    driver.turn((1..=7).map(|n| propose(n, key(), n, false)).collect());
    let sizes: Vec<usize> = driver
        .sent
        .iter()
        .filter_map(|(_, message)| match message {
            PeerMessage::Forward { proposals } => Some(proposals.len()),
            _ => None,
        })
        .collect();
    assert_eq!(
        sizes,
        [3, 3, 1],
        "a message is closed once it reaches 40 bytes, at 17 bytes per proposal"
    );
}

/// The node opens its own session before it sends the first proposal without a request id. Each
/// proposal then gets the next sequence of that session, and acknowledges the replies before the
/// oldest pending proposal.
#[test]
fn proposals_without_a_request_id_use_the_node_session() {
    let mut driver = SingleNode::follower(|_| {});
    driver.turn((1..=3).map(|n| propose(n, None, n, false)).collect());
    let sent = driver.forwarded();
    let opening = CommandEnvelope::decode(&sent[0].2).unwrap();
    assert_eq!(
        (sent.len(), opening.kind),
        (1, CommandKind::OpenSession),
        "only OpenSession is forwarded until the session is open"
    );
    driver.turn(vec![respond(PEER, sent[0].1, proposal_response(0))]);
    let ids = |sent: &[(NodeId, Ticket, Bytes)]| -> Vec<(u128, u64, u64)> {
        let id = |command: &Bytes| match CommandEnvelope::decode(command).unwrap().request_id {
            Some(RequestId::Session { session, sequence, acknowledged }) => {
                (session, sequence, acknowledged)
            }
            other => panic!("{other:?}"),
        };
        sent.iter().map(|(_, _, command)| id(command)).collect()
    };
    let sent = driver.forwarded();
    assert_eq!(ids(&sent), [(77, 1, 0), (77, 2, 0), (77, 3, 0)]);
    driver.turn(vec![respond(PEER, sent[1].1, proposal_response(0)), propose(4, None, 4, false)]);
    assert_eq!(
        ids(&driver.forwarded()),
        [(77, 4, 0)],
        "nothing is acknowledged while sequence 1 is pending"
    );
    driver.turn(vec![respond(PEER, sent[0].1, proposal_response(0)), propose(5, None, 5, false)]);
    assert_eq!(
        ids(&driver.forwarded()),
        [(77, 5, 2)],
        "sequences 1 and 2 are acknowledged once both complete"
    );
}

#[test]
fn a_follower_responds_not_leader_to_forwarded_requests() {
    let mut driver = SingleNode::follower(|_| {});
    let command = envelope(key(), 5).encode().unwrap();
    let proposals = vec![(Ticket(8), command, false)];
    let from = NodeId::new(3);
    driver.turn(vec![
        Input::Received { from, message: PeerMessage::Forward { proposals } },
        Input::Received { from, message: PeerMessage::ForwardRead { ticket: Ticket(9) } },
    ]);
    let responses =
        vec![(Ticket(8), ForwardResponse::NotLeader), (Ticket(9), ForwardResponse::NotLeader)];
    assert!(driver.sent.contains(&(from, PeerMessage::ForwardResponses { responses })));
    assert_eq!(driver.replica.status().forwarded_len, 0);
}

/// Peers have forwarded proposals to a leader, and the leader loses the leadership before it
/// commits them. It must respond to these proposals immediately with `NotLeader`.
#[test]
fn forwarding_peers_are_notified_when_leadership_is_lost() {
    let mut driver = SingleNode::new(3, |_| {});
    driver.turn(vec![Input::Campaign]);
    driver.turn(vec![raft(
        PEER,
        1,
        Message::VoteResponse { granted: true, wall_ms: 0, steady_ms: 0 },
    )]);
    let proposals = vec![(Ticket(8), envelope(key(), 5).encode().unwrap(), false)];
    driver.turn(vec![Input::Received { from: PEER, message: PeerMessage::Forward { proposals } }]);
    assert_eq!(driver.replica.status().forwarded_len, 1);
    driver.sent.clear();
    let other = NodeId::new(3);
    driver.turn(vec![raft(other, 2, heartbeat(0, 1))]);
    let lost =
        PeerMessage::ForwardResponses { responses: vec![(Ticket(8), ForwardResponse::NotLeader)] };
    assert!(driver.sent.contains(&(PEER, lost)), "{:?}", driver.sent);
    assert_eq!(driver.replica.status().forwarded_len, 0);
}

/// Regression test: a reply that did not fit in a frame was dropped, and the peer retried until its
/// timeout, although the outcome was known.
#[test]
fn an_oversized_reply_is_reported_as_applied() {
    let mut driver = SingleNode::leader(|config| config.max_reply_bytes = 7);
    let proposals = vec![(Ticket(8), envelope(key(), 5).encode().unwrap(), false)];
    driver.turn(vec![Input::Received { from: PEER, message: PeerMessage::Forward { proposals } }]);
    driver.apply();
    let response = driver.sent.drain(..).find_map(|(_, message)| match message {
        PeerMessage::ForwardResponses { mut responses } => responses.pop(),
        _ => None,
    });
    let Some((Ticket(8), ForwardResponse::Proposal(ProposalResponse { outcome: Err(error), .. }))) =
        response
    else {
        panic!("{response:?}");
    };
    assert_eq!(error.applied(), WasApplied::Yes);
    assert!(
        error.to_string().contains("it is 8 bytes, and the leader can send at most 7"),
        "{error}"
    );
    // A caller at the leader gets the reply.
    driver.turn(vec![propose(1, None, 5, false)]);
    driver.apply();
    driver.turn(Vec::new());
    driver.apply();
    assert!(matches!(driver.outcomes()[..], [(1, Ok(_))]));
}

/// A peer repeats a proposal that does not complete in time. If each copy were appended, a slow
/// leader would get even more load.
#[test]
fn a_duplicate_forward_is_not_appended_twice() {
    let mut driver = SingleNode::leader(|_| {});
    let forward = |ticket| Input::Received {
        from: PEER,
        message: PeerMessage::Forward {
            proposals: vec![(Ticket(ticket), envelope(key(), 5).encode().unwrap(), false)],
        },
    };
    let replied = |driver: &mut SingleNode| -> Vec<Ticket> {
        let responses = driver.sent.drain(..).filter_map(|(_, message)| match message {
            PeerMessage::ForwardResponses { responses } => Some(responses),
            _ => None,
        });
        responses.flatten().map(|(ticket, _)| ticket).collect()
    };
    let before = driver.replica.raft().last().index.0;
    driver.turn(vec![forward(8), forward(8)]);
    driver.turn(vec![forward(8)]);
    assert_eq!(
        driver.replica.raft().last().index.0,
        before + 1,
        "a duplicate of a pending forward is not appended"
    );
    assert_eq!(replied(&mut driver), [], "no response is sent before the entry is applied");
    driver.apply();
    assert_eq!(replied(&mut driver), [Ticket(8)]);
    // If the response is lost, the peer forwards the proposal again. The leader appends it again,
    // and the session table returns the first response.
    driver.turn(vec![forward(8)]);
    driver.apply();
    assert_eq!(replied(&mut driver), [Ticket(8)]);
    // Forwarded proposals with different tickets each get a response, even if they have the same
    // request id.
    driver.turn(vec![forward(9), forward(10)]);
    driver.apply();
    assert_eq!(replied(&mut driver), [Ticket(9), Ticket(10)]);
}

#[test]
fn a_leader_whose_applier_is_behind_refuses_proposals() {
    let mut driver = SingleNode::leader(|config| config.max_apply_lag_len = 2);
    driver.turn((1..=3).map(|n| propose(n, key(), 1, false)).collect());
    driver.turn(vec![propose(4, key(), 1, false)]);
    assert_eq!(driver.outcomes(), [(4, Err(ProposeError::Overloaded))]);
    let proposals = vec![(Ticket(8), envelope(key(), 1).encode().unwrap(), false)];
    driver.turn(vec![Input::Received { from: PEER, message: PeerMessage::Forward { proposals } }]);
    let overloaded =
        PeerMessage::ForwardResponses { responses: vec![(Ticket(8), ForwardResponse::Overloaded)] };
    assert_eq!(driver.sent, [(PEER, overloaded)]);
    driver.apply();
    assert_eq!(driver.outcomes(), [(1, Ok(1)), (2, Ok(1)), (3, Ok(1))]);
    driver.turn(vec![propose(5, key(), 1, false)]);
    driver.apply();
    assert_eq!(driver.outcomes(), [(5, Ok(1))]);
}

/// A leader whose disk does not return the entries for the applier cannot serve anyone. It must
/// give up the leadership.
#[test]
fn a_leader_that_cannot_read_back_unapplied_entries_transfers_leadership() {
    let bootstrap = Entry::bootstrap(Membership::from_voters((1..=3).map(NodeId::new)));
    let noop = |index| Entry {
        id: EntryId::new(1, index),
        timestamp_ms: 0,
        uptime_ms: 0,
        payload: Payload::Noop { epoch: 1 },
    };
    let hard_state = HardState { term: Term(1), vote: None, rolled_back: false };
    let mut stored = Stored::from_entries(hard_state, vec![bootstrap, noop(2), noop(3)]);
    stored.tail.drain(..2);
    let mut driver = SingleNode::of(stored, |_| {});
    driver.turn(vec![Input::Campaign]);
    driver.turn(vec![raft(
        PEER,
        2,
        Message::VoteResponse { granted: true, wall_ms: 0, steady_ms: 0 },
    )]);
    driver.turn(vec![raft(PEER, 2, Message::AppendResponse { matched: Index(4) })]);
    assert_eq!(driver.fetches, [(Index(1), Index(4))], "the first entries are no longer in memory");
    let leads = |driver: &SingleNode| driver.replica.status().raft.role == Role::Leader;
    let mut ticks = 0;
    while leads(&driver) && ticks < 10_000 {
        ticks += 100;
        let mut response = heartbeat_response(0, 0);
        if let Message::HeartbeatResponse { health, .. } = &mut response {
            // The peers do apply, but are not up to date for a transfer.
            health.applied = Index(1);
        }
        let alive = |peer| raft(peer, 2, response.clone());
        driver.turn(vec![Input::Tick { elapsed: 100 }, alive(PEER), alive(NodeId::new(3))]);
    }
    assert_eq!(ticks, 4 * Config::new(ME).election_timeout_ticks);
}

#[test]
fn batches_in_flight_to_the_applier_are_bounded() {
    let mut driver = SingleNode::leader(|config| {
        config.max_apply_batch_len = 2;
        config.max_apply_inflight = 3;
    });
    driver.turn((1..=10).map(|n| propose(n, None, n, false)).collect());
    let sizes: Vec<usize> = driver.batches.iter().map(|batch| batch.entries.len()).collect();
    assert_eq!(sizes, [2, 2, 2]);
    driver.apply();
    driver.apply();
    assert_eq!(driver.outcomes().len(), 10);
    assert_eq!(driver.replica.status().applied_through, driver.replica.status().apply_through);
}

#[test]
fn a_setting_of_zero_is_refused_by_name() {
    let config = ReplicaConfig { max_reads_len: 0, ..ReplicaConfig::new(1, 1) };
    assert_eq!(config.validate().unwrap_err().to_string(), "max_reads_len must be greater than 0");
    assert_eq!(ReplicaConfig::new(1, 1).validate(), Ok(()));
}

/// When a proposal completes, its scheduled retry must be removed. An assertion in
/// `PendingRequests` checks this.
#[test]
fn completed_requests_leave_no_state() {
    let mut driver = SingleNode::follower(|config| config.forward_retry_ticks = 1_000_000);
    for n in 0..3_000 {
        driver.turn(vec![propose(n, key(), 1, false)]);
        let sent = driver.forwarded();
        driver.turn(vec![respond(PEER, sent[0].1, proposal_response(1))]);
    }
    assert_eq!(driver.outcomes().len(), 3_000);
    let status = driver.replica.status();
    assert_eq!((status.pending_len, status.pending_bytes), (0, 0));
}

#[test]
fn a_transient_reply_to_one_of_several_copies_leaves_the_outcome_unknown() {
    let mut driver = SingleNode::follower(|config| config.forward_retry_ticks = 2);
    driver.turn(vec![propose(1, key(), BUSY, false), propose(2, key(), BUSY, false)]);
    let forwarded = driver.forwarded();
    let reply = |at: usize| respond(forwarded[at].0, forwarded[at].1, proposal_response(BUSY));
    driver.turn(vec![reply(0)]);
    driver.tick(2);
    driver.turn(vec![reply(1)]);
    assert_eq!(driver.outcomes(), [(1, Ok(BUSY)), (2, Err(ProposeError::TimedOut))]);
}
