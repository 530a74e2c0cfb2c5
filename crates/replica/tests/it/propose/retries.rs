//! Proposals at one replica: which are accepted, how they get to the leader, and how they are answered.

use bytes::Bytes;
use quorate_raft::config::Config;
use quorate_raft::entry::{Entry, HardState, Membership, Payload};
use quorate_raft::message::Message;
use quorate_raft::status::Role;
use quorate_raft::stored::Stored;
use quorate_raft::types::{EntryId, Index, NodeId, Term};
use quorate_replica::config::ReplicaConfig;
use quorate_replica::effect::Answered;
use quorate_replica::error::{ProposeError, WasApplied};
use quorate_replica::input::{Input, Ticket};
use quorate_replica::wire::{ForwardAnswer, PeerMessage};
use quorate_replica::request::{CommandEnvelope, CommandKind, RequestId};

use crate::apply::applier::envelope;
use crate::support::single_node::{ME, PEER, Solo, answer, answered, heartbeat, heartbeat_answer, key, propose, raft};

#[test]
fn what_can_never_be_applied_is_refused_at_once() {
    let mut solo = Solo::follower(|config| config.max_command_bytes = 8);
    let long = CommandEnvelope { body: Bytes::from_static(b"123456789"), ..CommandEnvelope::default() };
    let actor = CommandEnvelope { actor: Some("a".repeat(300)), ..CommandEnvelope::default() };
    let unnamed = CommandEnvelope { kind: CommandKind::OpenSession, ..CommandEnvelope::default() };
    let inputs = [long, actor, unnamed].into_iter().zip(1..);
    solo.turn(
        inputs
            .map(|(command, n)| Input::Propose {
                ticket: Ticket(n),
                command,
                explain: true,
                patience_ticks: None,
            })
            .collect(),
    );
    let errors: Vec<_> = solo.outcomes().into_iter().map(|(_, outcome)| outcome.unwrap_err()).collect();
    assert_eq!(errors[0], ProposeError::TooLarge { bytes: 9, max_bytes: 8 });
    assert!(matches!(&errors[1], ProposeError::Malformed(why) if why.contains("actor")));
    assert!(matches!(&errors[2], ProposeError::Malformed(why) if why.contains("sequence 0")));
    assert_eq!(solo.forwarded(), []);
    assert_eq!(solo.replica.status().pending_len, 0);
}

#[test]
fn no_more_proposals_wait_than_their_bounds_in_count_and_bytes() {
    for (max_len, max_bytes) in [(3, 1 << 20), (100, 24)] {
        let mut solo = Solo::new(3, |config| {
            config.max_pending_len = max_len;
            config.max_pending_bytes = max_bytes;
        });
        solo.turn((1..=5).map(|n| propose(n, key(), n, false)).collect());
        let refused = [(4, Err(ProposeError::Overloaded)), (5, Err(ProposeError::Overloaded))];
        assert_eq!(solo.outcomes(), refused);
        solo.tick(999);
        assert_eq!(solo.outcomes(), []);
        solo.tick(1);
        let nobody = |n| (n, Err(ProposeError::NoLeader { leader: None }));
        assert_eq!(solo.outcomes(), [nobody(1), nobody(2), nobody(3)], "none of them ever left");
        let status = solo.replica.status();
        assert_eq!((status.pending_len, status.pending_bytes), (0, 0));
        assert_eq!((status.metrics.refused_overloaded, status.metrics.refused_no_leader), (2, 3));
    }
}

#[test]
fn a_proposal_waits_for_a_leader_and_goes_to_it_once_it_is_known() {
    let mut solo = Solo::new(3, |_| {});
    solo.turn(vec![propose(1, key(), 5, false)]);
    assert_eq!(solo.forwarded(), []);
    solo.turn(vec![raft(PEER, 1, heartbeat(0, 1))]);
    let sent = solo.forwarded();
    assert_eq!((sent.len(), sent[0].0), (1, PEER));
    solo.turn(vec![answer(PEER, sent[0].1, answered(5))]);
    assert_eq!(solo.outcomes(), [(1, Ok(5))]);
    // A second answer from the leader to the same proposal is not passed on to the caller.
    solo.turn(vec![answer(PEER, sent[0].1, answered(6))]);
    assert_eq!(solo.outcomes(), []);
}

/// Each time the leader refuses a forwarded proposal, the follower sends the proposal again unchanged, with the same request id. Known bugs R32 and R67.
#[test]
fn a_proposal_is_sent_again_as_it_was_until_it_is_answered() {
    let mut solo = Solo::follower(|_| {});
    solo.turn(vec![propose(1, key(), 5, false)]);
    let mut sent = solo.forwarded();
    let first = sent[0].clone();
    for refusal in [ForwardAnswer::NotLeader, ForwardAnswer::Overloaded] {
        solo.turn(vec![answer(PEER, sent[0].1, refusal)]);
        assert_eq!(solo.forwarded(), [], "there is a pause before the next attempt");
        solo.tick(40);
        sent = solo.forwarded();
        assert_eq!(sent, std::slice::from_ref(&first));
    }
    solo.tick(99);
    assert_eq!(solo.forwarded(), []);
    solo.tick(1);
    assert_eq!(solo.forwarded(), std::slice::from_ref(&first), "no answer is as good as a refusal");
    // The same node leads in a later term. It may have lost the proposal, so the proposal is sent again at once.
    solo.turn(vec![raft(PEER, 2, heartbeat(0, 1))]);
    assert_eq!(solo.forwarded(), std::slice::from_ref(&first));
    // A new leader gets the proposal at once. A late refusal from the earlier leader changes nothing.
    let other = NodeId::new(3);
    solo.turn(vec![raft(other, 3, heartbeat(0, 1))]);
    assert_eq!(solo.forwarded(), [(other, first.1, first.2.clone())]);
    solo.turn(vec![answer(PEER, first.1, ForwardAnswer::NotLeader)]);
    solo.tick(40);
    assert_eq!(solo.forwarded(), []);
    // The previous leader sends the proposal's reply late. The follower still accepts the reply.
    solo.turn(vec![answer(PEER, first.1, answered(5))]);
    assert_eq!(solo.outcomes(), [(1, Ok(5))]);
    assert_eq!(solo.replica.status().metrics.forwards_sent, 6);
}

#[test]
fn a_proposal_that_was_sent_ends_as_unknown_when_its_time_is_over() {
    let mut solo = Solo::follower(|config| config.forward_retry_ticks = 10_000);
    solo.turn(vec![propose(1, key(), 5, false)]);
    let sent = solo.forwarded();
    solo.turn(vec![answer(PEER, sent[0].1, ForwardAnswer::Overloaded)]);
    solo.tick(1_000);
    assert_eq!(solo.outcomes(), [(1, Err(ProposeError::TimedOut))], "a copy of the message may be under way");
}

/// A new leader overwrites the entry of a proposal on this node. Another node may still hold that entry, and may commit it in a later term.
#[test]
fn a_proposal_whose_entry_was_replaced_ends_as_unknown() {
    let mut solo = Solo::leader_of(3, |_| {});
    let prev = solo.replica.raft().last();
    // The new leader has only one entry. It replaces the first proposal, and the second proposal is cut off.
    solo.turn(vec![propose(1, key(), 5, false), propose(2, None, 6, false)]);
    let id = EntryId::new(2, prev.index.0 + 1);
    let entry = Entry { id, timestamp_ms: 1_000, uptime_ms: 1_000, payload: Payload::Noop };
    let append = Message::AppendRequest { prev, entries: vec![entry], commit: prev.index };
    // An election starts in the same turn, so the node knows no leader and cannot send the proposals again.
    solo.turn(vec![raft(PEER, 2, append), Input::Campaign]);
    assert_eq!(solo.replica.raft().last(), id);
    solo.tick(1_000);
    assert_eq!(solo.forwarded(), []);
    assert_eq!(solo.outcomes(), [1, 2].map(|ticket| (ticket, Err(ProposeError::TimedOut))));
}

/// A caller may have a shorter timeout than the node. The error still says whether the proposal was sent.
#[test]
fn a_proposal_whose_caller_waits_for_less_ends_earlier_and_as_exactly() {
    let impatient = |ticket, amount| {
        let (command, ticket) = (envelope(key(), amount), Ticket(ticket));
        Input::Propose { ticket, command, explain: false, patience_ticks: Some(300) }
    };
    let mut solo = Solo::new(3, |_| {});
    solo.turn(vec![propose(1, key(), 5, false), impatient(2, 5), impatient(3, 6)]);
    solo.tick(299);
    assert_eq!(solo.outcomes(), []);
    solo.tick(1);
    let nobody = |n| (n, Err(ProposeError::NoLeader { leader: None }));
    assert_eq!(solo.outcomes(), [nobody(2), nobody(3)]);
    solo.tick(700);
    assert_eq!(solo.outcomes(), [nobody(1)], "the others are as patient as before");

    let mut solo = Solo::follower(|config| config.forward_retry_ticks = 10_000);
    solo.turn(vec![impatient(1, 5), impatient(2, 6)]);
    let sent = solo.forwarded();
    solo.turn(vec![answer(PEER, sent[0].1, answered(5))]);
    assert_eq!(solo.outcomes(), [(1, Ok(5))]);
    solo.tick(300);
    assert_eq!(solo.outcomes(), [(2, Err(ProposeError::TimedOut))], "it was sent");
    assert_eq!(solo.replica.status().pending_len, 0);
}

#[test]
fn proposals_of_a_turn_travel_in_messages_of_bounded_size() {
    let mut solo = Solo::follower(|config| config.max_forward_bytes = 40);
    solo.turn((1..=7).map(|n| propose(n, key(), n, false)).collect());
    let sizes: Vec<usize> = solo
        .sent
        .iter()
        .filter_map(|(_, message)| match message {
            PeerMessage::Forward { proposals } => Some(proposals.len()),
            _ => None,
        })
        .collect();
    assert_eq!(sizes, [3, 3, 1], "seventeen bytes each: a message is closed once it reaches its bound");
}

/// The node opens its own session before it sends the first proposal without a request id. Each proposal then gets the next sequence of that session,
/// and acknowledges the replies before the oldest unanswered proposal.
#[test]
fn proposals_without_a_request_id_get_one_of_the_nodes_session() {
    let mut solo = Solo::follower(|_| {});
    solo.turn((1..=3).map(|n| propose(n, None, n, false)).collect());
    let sent = solo.forwarded();
    let opening = CommandEnvelope::decode(&sent[0].2).unwrap();
    assert_eq!((sent.len(), opening.kind), (1, CommandKind::OpenSession), "nothing but the opening leaves");
    solo.turn(vec![answer(PEER, sent[0].1, answered(0))]);
    let ids = |sent: &[(NodeId, Ticket, Bytes)]| -> Vec<(u128, u64, u64)> {
        let id = |command: &Bytes| match CommandEnvelope::decode(command).unwrap().request_id {
            Some(RequestId::Session { session, sequence, acknowledged }) => (session, sequence, acknowledged),
            other => panic!("{other:?}"),
        };
        sent.iter().map(|(_, _, command)| id(command)).collect()
    };
    let sent = solo.forwarded();
    assert_eq!(ids(&sent), [(77, 1, 0), (77, 2, 0), (77, 3, 0)]);
    solo.turn(vec![answer(PEER, sent[1].1, answered(0)), propose(4, None, 4, false)]);
    assert_eq!(ids(&solo.forwarded()), [(77, 4, 0)], "the first is not answered yet");
    solo.turn(vec![answer(PEER, sent[0].1, answered(0)), propose(5, None, 5, false)]);
    assert_eq!(ids(&solo.forwarded()), [(77, 5, 2)], "the first two are");
}

#[test]
fn who_does_not_lead_says_so_to_those_who_forward() {
    let mut solo = Solo::follower(|_| {});
    let command = envelope(key(), 5).encode().unwrap();
    let proposals = vec![(Ticket(8), command, false)];
    let from = NodeId::new(3);
    solo.turn(vec![
        Input::Received { from, message: PeerMessage::Forward { proposals } },
        Input::Received { from, message: PeerMessage::ForwardRead { ticket: Ticket(9) } },
    ]);
    let answers = vec![(Ticket(8), ForwardAnswer::NotLeader), (Ticket(9), ForwardAnswer::NotLeader)];
    assert!(solo.sent.contains(&(from, PeerMessage::ForwardReply { answers })));
    assert_eq!(solo.replica.status().forwarded_len, 0);
}

/// Peers have forwarded proposals to a leader, and the leader loses the leadership before it commits them. It must answer these proposals immediately
/// with `NotLeader`.
#[test]
fn who_forwarded_is_told_at_once_that_the_leadership_is_lost() {
    let mut solo = Solo::new(3, |_| {});
    solo.turn(vec![Input::Campaign]);
    solo.turn(vec![raft(PEER, 1, Message::VoteResponse { granted: true, wall_ms: 0 })]);
    let proposals = vec![(Ticket(8), envelope(key(), 5).encode().unwrap(), false)];
    solo.turn(vec![Input::Received { from: PEER, message: PeerMessage::Forward { proposals } }]);
    assert_eq!(solo.replica.status().forwarded_len, 1);
    solo.sent.clear();
    let other = NodeId::new(3);
    solo.turn(vec![raft(other, 2, heartbeat(0, 1))]);
    let lost = PeerMessage::ForwardReply { answers: vec![(Ticket(8), ForwardAnswer::NotLeader)] };
    assert!(solo.sent.contains(&(PEER, lost)), "{:?}", solo.sent);
    assert_eq!(solo.replica.status().forwarded_len, 0);
}

/// Regression test: a reply that did not fit a frame was dropped, and the peer retried until its timeout, although the outcome was known.
#[test]
fn a_reply_that_is_too_large_to_travel_is_told_as_applied() {
    let mut solo = Solo::leader(|config| config.max_reply_bytes = 7);
    let proposals = vec![(Ticket(8), envelope(key(), 5).encode().unwrap(), false)];
    solo.turn(vec![Input::Received { from: PEER, message: PeerMessage::Forward { proposals } }]);
    solo.apply();
    let told = solo.sent.drain(..).find_map(|(_, message)| match message {
        PeerMessage::ForwardReply { mut answers } => answers.pop(),
        _ => None,
    });
    let Some((Ticket(8), ForwardAnswer::Answered(Answered { outcome: Err(error), .. }))) = told else {
        panic!("{told:?}");
    };
    assert_eq!(error.applied(), WasApplied::Yes);
    assert!(error.to_string().contains("it has 8 bytes, and the leader can send 7 at most"), "{error}");
    // A caller at the leader gets the reply.
    solo.turn(vec![propose(1, None, 5, false)]);
    solo.apply();
    solo.turn(Vec::new());
    solo.apply();
    assert!(matches!(solo.outcomes()[..], [(1, Ok(_))]));
}

/// A peer repeats a proposal that is not answered in time. If each copy were appended, a slow leader would get even more load.
#[test]
fn a_proposal_that_waits_at_this_leader_gets_no_second_place_in_its_log() {
    let mut solo = Solo::leader(|_| {});
    let forward = |ticket| Input::Received {
        from: PEER,
        message: PeerMessage::Forward {
            proposals: vec![(Ticket(ticket), envelope(key(), 5).encode().unwrap(), false)],
        },
    };
    let replied = |solo: &mut Solo| -> Vec<Ticket> {
        let answers = solo.sent.drain(..).filter_map(|(_, message)| match message {
            PeerMessage::ForwardReply { answers } => Some(answers),
            _ => None,
        });
        answers.flatten().map(|(ticket, _)| ticket).collect()
    };
    let before = solo.replica.raft().last().index.0;
    solo.turn(vec![forward(8), forward(8)]);
    solo.turn(vec![forward(8)]);
    assert_eq!(solo.replica.raft().last().index.0, before + 1, "it waits already");
    assert_eq!(replied(&mut solo), [], "and is answered once it is applied");
    solo.apply();
    assert_eq!(replied(&mut solo), [Ticket(8)]);
    // If the answer is lost, the peer forwards the proposal again. The leader appends it again, and the session table returns the first answer.
    solo.turn(vec![forward(8)]);
    solo.apply();
    assert_eq!(replied(&mut solo), [Ticket(8)]);
    // Forwarded proposals with different tickets each get an answer, even if they have the same request id.
    solo.turn(vec![forward(9), forward(10)]);
    solo.apply();
    assert_eq!(replied(&mut solo), [Ticket(9), Ticket(10)]);
}

#[test]
fn a_leader_whose_applier_is_behind_refuses_proposals() {
    let mut solo = Solo::leader(|config| config.max_apply_lag_len = 2);
    solo.turn((1..=3).map(|n| propose(n, key(), 1, false)).collect());
    solo.turn(vec![propose(4, key(), 1, false)]);
    assert_eq!(solo.outcomes(), [(4, Err(ProposeError::Overloaded))]);
    let proposals = vec![(Ticket(8), envelope(key(), 1).encode().unwrap(), false)];
    solo.turn(vec![Input::Received { from: PEER, message: PeerMessage::Forward { proposals } }]);
    let overloaded = PeerMessage::ForwardReply { answers: vec![(Ticket(8), ForwardAnswer::Overloaded)] };
    assert_eq!(solo.sent, [(PEER, overloaded)]);
    solo.apply();
    assert_eq!(solo.outcomes(), [(1, Ok(1)), (2, Ok(1)), (3, Ok(1))]);
    solo.turn(vec![propose(5, key(), 1, false)]);
    solo.apply();
    assert_eq!(solo.outcomes(), [(5, Ok(1))]);
}

/// A leader whose disk does not return the entries for the applier cannot serve anyone. It must give up the leadership.
#[test]
fn a_leader_that_cannot_read_back_what_it_has_yet_to_apply_gives_way() {
    let bootstrap = Entry::bootstrap(Membership::of_voters((1..=3).map(NodeId::new)));
    let noop =
        |index| Entry { id: EntryId::new(1, index), timestamp_ms: 0, uptime_ms: 0, payload: Payload::Noop };
    let hard_state = HardState { term: Term(1), vote: None, behind: false };
    let mut stored = Stored::of_entries(hard_state, vec![bootstrap, noop(2), noop(3)]);
    stored.tail.drain(..2);
    let mut solo = Solo::of(stored, |_| {});
    solo.turn(vec![Input::Campaign]);
    solo.turn(vec![raft(PEER, 2, Message::VoteResponse { granted: true, wall_ms: 0 })]);
    solo.turn(vec![raft(PEER, 2, Message::AppendResponse { matched: Index(4) })]);
    assert_eq!(solo.fetches, [(Index(1), Index(4))], "the first entries are behind the window");
    let leads = |solo: &Solo| solo.replica.status().raft.role == Role::Leader;
    let mut ticks = 0;
    while leads(&solo) && ticks < 10_000 {
        ticks += 100;
        let alive = |peer| raft(peer, 2, heartbeat_answer(0, 0));
        solo.turn(vec![Input::Tick { elapsed: 100 }, alive(PEER), alive(NodeId::new(3))]);
    }
    assert_eq!(ticks, 4 * Config::new(ME).election_timeout_ticks);
}

#[test]
fn the_applier_gets_no_more_batches_than_it_may_hold() {
    let mut solo = Solo::leader(|config| {
        config.max_apply_batch_len = 2;
        config.max_apply_inflight = 3;
    });
    solo.turn((1..=10).map(|n| propose(n, None, n, false)).collect());
    let sizes: Vec<usize> = solo.batches.iter().map(|batch| batch.entries.len()).collect();
    assert_eq!(sizes, [2, 2, 2]);
    solo.apply();
    solo.apply();
    assert_eq!(solo.outcomes().len(), 10);
    assert_eq!(solo.replica.status().applied_through, solo.replica.status().apply_through);
}

#[test]
fn a_setting_of_zero_is_refused_by_name() {
    let config = ReplicaConfig { max_reads_len: 0, ..ReplicaConfig::new(1, 1) };
    assert_eq!(config.validate(), Err("max_reads_len must be greater than 0".into()));
    assert_eq!(ReplicaConfig::new(1, 1).validate(), Ok(()));
}

/// When a proposal is answered, its scheduled retry must be removed. An assertion in `Callers` checks this.
#[test]
fn what_is_answered_leaves_nothing_behind() {
    let mut solo = Solo::follower(|config| config.forward_retry_ticks = 1_000_000);
    for n in 0..3_000 {
        solo.turn(vec![propose(n, key(), 1, false)]);
        let sent = solo.forwarded();
        solo.turn(vec![answer(PEER, sent[0].1, answered(1))]);
    }
    assert_eq!(solo.outcomes().len(), 3_000);
    let status = solo.replica.status();
    assert_eq!((status.pending_len, status.pending_bytes), (0, 0));
}
