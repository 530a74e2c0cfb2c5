//! The recorded steps of a proposal, for callers that ask for them.

use bytes::Bytes;
use quorate_raft::message::Message;
use quorate_raft::types::{EntryId, NodeId};
use quorate_replica::effect::Answered;
use quorate_replica::trace::{LeaderTrace, Step, StepKind};
use quorate_replica::input::{Input, Ticket};
use quorate_replica::wire::ForwardAnswer;
use quorate_replica::request::CommandEnvelope;

use crate::support::single_node::{ME, PEER, Solo, answer, key, propose, raft};

#[test]
fn the_leader_tells_each_step_of_a_proposal() {
    let mut solo = Solo::leader(|_| {});
    solo.turn(vec![propose(1, key(), 5, true), propose(2, None, 6, false)]);
    solo.apply();
    let steps = solo.answers[0].1.trace.as_ref().unwrap();
    let kinds: Vec<&StepKind> = steps.iter().map(|step| &step.what).collect();
    let entry = EntryId::new(1, 5);
    let expected = [
        StepKind::Accepted,
        StepKind::Appended { entry },
        StepKind::Acknowledged { by: ME },
        StepKind::Committed,
        StepKind::Applied,
    ];
    assert_eq!(kinds, expected.iter().collect::<Vec<_>>());
    assert!(steps.is_sorted_by_key(|step| step.at_us));
    assert!(steps.last().unwrap().at_us >= 1_000, "the write took a turn");
    assert_eq!(solo.answers[1].1.trace, None, "nobody asked");
}

#[test]
fn a_follower_joins_its_steps_with_those_of_the_leader() {
    let mut solo = Solo::follower(|_| {});
    solo.turn(vec![propose(1, key(), 5, true)]);
    let (_, ticket, _) = solo.forwarded().remove(0);
    let step = Step { node: PEER, at_us: 3, what: StepKind::Committed };
    let outcome = Ok(Bytes::new());
    let by_leader = Answered { outcome: outcome.clone(), trace: Some(vec![step.clone()]) };
    solo.turn(vec![answer(PEER, ticket, ForwardAnswer::Answered(by_leader))]);
    let own = |what| Step { node: ME, at_us: 0, what };
    let trace = vec![own(StepKind::Accepted), own(StepKind::Forwarded { leader: PEER }), step];
    assert_eq!(solo.answers, [(Ticket(1), Answered { outcome, trace: Some(trace) })]);
}

/// The slowest follower often acknowledges an entry after the caller has got its answer. The leader's distributed trace must still include this late
/// acknowledgement.
#[test]
fn the_leader_follows_a_proposal_with_a_trace_context_until_all_nodes_have_its_entry() {
    let mut solo = Solo::leader_of(3, |_| {});
    let (trace, baggage) = (Some("00-aa-bb-01".to_owned()), Some("tenant=7".to_owned()));
    let traced = CommandEnvelope { trace, baggage, request_id: key(), ..CommandEnvelope::default() };
    let propose = |ticket, command| Input::Propose { ticket, command, explain: true, patience_ticks: None };
    solo.turn(vec![propose(Ticket(1), traced.clone()), propose(Ticket(2), CommandEnvelope::default())]);
    let matched = solo.replica.raft().last().index;
    let acknowledge = |peer| raft(peer, 1, Message::AppendResponse { matched });
    solo.turn(vec![acknowledge(PEER)]);
    solo.apply();
    assert_eq!((solo.answers.len(), solo.traces.len()), (2, 0), "answered, and one node is missing");
    solo.turn(vec![acknowledge(NodeId::new(3))]);
    let [LeaderTrace { traceparent, baggage, trace }] = &solo.traces[..] else { panic!("{:?}", solo.traces) };
    assert_eq!((Some(traceparent), baggage), (traced.trace.as_ref(), &traced.baggage));
    let last = trace.steps.iter().map(|step| &step.what).skip(4).collect::<Vec<_>>();
    let late = StepKind::Acknowledged { by: NodeId::new(3) };
    assert_eq!(last, [&StepKind::Committed, &StepKind::Applied, &late], "{trace:?}");

    // If a follower never acknowledges the entry, the leader reports the trace after a timeout.
    solo.turn(vec![propose(Ticket(3), CommandEnvelope { request_id: None, ..traced })]);
    let matched = solo.replica.raft().last().index;
    solo.turn(vec![raft(PEER, 1, Message::AppendResponse { matched })]);
    solo.apply();
    assert_eq!(solo.traces.len(), 1);
    solo.tick(100);
    assert_eq!(solo.traces.len(), 2);
}
