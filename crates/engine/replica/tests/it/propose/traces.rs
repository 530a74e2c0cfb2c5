//! The recorded steps of a proposal, for callers that ask for them.

use bytes::Bytes;
use quorate_raft::message::Message;
use quorate_raft::types::{EntryId, Index, NodeId};
use quorate_replica::effect::ProposalResponse;
use quorate_replica::input::{Input, Ticket};
use quorate_replica::request::{CommandEnvelope, TraceParent};
use quorate_replica::trace::{LeaderTrace, Step, StepKind};
use quorate_replica::wire::ForwardResponse;

use crate::apply::applier::envelope;
use crate::support::single_node::{ME, PEER, SingleNode, key, propose, raft, respond};

#[test]
fn the_leader_records_each_step_of_a_proposal() {
    let mut driver = SingleNode::leader(|_| {});
    driver.turn(vec![propose(1, key(), 5, true), propose(2, None, 6, false)]);
    driver.apply();
    let steps = driver.responses[0].1.trace.as_ref().unwrap();
    let kinds: Vec<&StepKind> = steps.iter().map(|step| &step.kind).collect();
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
    assert!(
        steps.last().unwrap().at_us >= 1_000,
        "the trace includes the turn that the write took"
    );
    assert_eq!(driver.responses[1].1.trace, None, "a proposal without `explain` has no trace");
}

#[test]
fn a_follower_joins_its_steps_with_those_of_the_leader() {
    let mut driver = SingleNode::follower(|_| {});
    driver.turn(vec![propose(1, key(), 5, true)]);
    let (_, ticket, _) = driver.forwarded().remove(0);
    let step = Step { node: PEER, at_us: 3, kind: StepKind::Committed };
    let outcome = Ok(Bytes::new());
    let index = Index(7);
    let by_leader =
        ProposalResponse { outcome: outcome.clone(), index, trace: Some(vec![step.clone()]) };
    driver.turn(vec![respond(PEER, ticket, ForwardResponse::Proposal(by_leader))]);
    let own = |kind| Step { node: ME, at_us: 0, kind };
    let trace = vec![own(StepKind::Accepted), own(StepKind::Forwarded { leader: PEER }), step];
    assert_eq!(
        driver.responses,
        [(Ticket(1), ProposalResponse { outcome, index, trace: Some(trace) })]
    );
}

/// The slowest follower often acknowledges an entry after the caller has got its response. The
/// leader's distributed trace must still include this late acknowledgement.
#[test]
fn the_leader_traces_a_proposal_until_all_nodes_have_its_entry() {
    let mut driver = SingleNode::leader_of(3, |_| {});
    let (trace, baggage) = (Some("00-aa-bb-01".to_owned()), Some("tenant=7".to_owned()));
    let traced = CommandEnvelope { trace, baggage, ..envelope(key(), 1) };
    let propose =
        |ticket, command| Input::Propose { ticket, command, explain: true, timeout_ticks: None };
    driver.turn(vec![propose(Ticket(1), traced.clone()), propose(Ticket(2), envelope(None, 2))]);
    let matched = driver.replica.raft().last().index;
    let acknowledge = |peer| raft(peer, 1, Message::AppendResponse { matched });
    driver.turn(vec![acknowledge(PEER)]);
    driver.apply();
    assert_eq!(
        (driver.responses.len(), driver.traces.len()),
        (2, 0),
        "both proposals complete, but no trace is emitted while node 3 lacks the entry"
    );
    driver.turn(vec![acknowledge(NodeId::new(3))]);
    let [LeaderTrace { traceparent, baggage, trace }] = &driver.traces[..] else {
        panic!("{:?}", driver.traces)
    };
    assert_eq!((Some(traceparent), baggage), (traced.trace.as_ref(), &traced.baggage));
    let last = trace.steps.iter().map(|step| &step.kind).skip(4).collect::<Vec<_>>();
    let late = StepKind::Acknowledged { by: NodeId::new(3) };
    assert_eq!(last, [&StepKind::Committed, &StepKind::Applied, &late], "{trace:?}");

    // If a follower never acknowledges the entry, the leader reports the trace after a timeout.
    driver.turn(vec![propose(Ticket(3), CommandEnvelope { request_id: None, ..traced })]);
    let matched = driver.replica.raft().last().index;
    driver.turn(vec![raft(PEER, 1, Message::AppendResponse { matched })]);
    driver.apply();
    assert_eq!(driver.traces.len(), 1);
    driver.tick(100);
    assert_eq!(driver.traces.len(), 2);
}

#[test]
fn only_a_valid_and_sampled_traceparent_is_parsed() {
    let parse = |text: String| TraceParent::parse_sampled(&text).map(|trace| trace.to_string());
    let (trace, span) = ("0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331");
    // A later version may have more fields and flags.
    assert_eq!(parse(format!("01-{trace}-{span}-09-more")), Some(format!("00-{trace}-{span}-01")));
    for text in [
        format!("00-{trace}-{span}-00"),
        format!("00-{trace}-{span}-01-more"),
        format!("ff-{trace}-{span}-01"),
        format!("00-{trace}-{span}-+1"),
        format!("00-{trace}-{:016}-01", 0),
        format!("00-{:032}-{span}-01", 0),
        format!("00-{}-{span}-01", trace.to_uppercase()),
    ] {
        assert_eq!(parse(text.clone()), None, "{text}");
    }
}
