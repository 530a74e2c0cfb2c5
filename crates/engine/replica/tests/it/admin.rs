//! Admin requests: the leader executes them, and each gets exactly one response.

use quorate_raft::level::Level;
use quorate_raft::membership::{AdminRefusal, Change};
use quorate_raft::message::{CampaignReason, Message};
use quorate_raft::types::{EntryId, Index, NodeId};
use quorate_replica::admin::{AdminRequest, AdminResult, ClusterError};
use quorate_replica::input::{Input, Ticket};
use quorate_replica::wire::{ForwardResponse, PeerMessage};

use crate::support::single_node::{
    ME, PEER, SingleNode, heartbeat, heartbeat_response, raft, respond,
};

fn ask(ticket: u64, to: Option<u64>) -> Input {
    let request = AdminRequest::Transfer { to: to.map(NodeId::new) };
    Input::Admin { ticket: Ticket(ticket), request }
}

/// Drains the sent messages, and returns the receiver and the ticket of each `AdminRequest` among
/// them.
fn requests(driver: &mut SingleNode) -> Vec<(NodeId, Ticket)> {
    let mut found = Vec::new();
    for (to, message) in std::mem::take(&mut driver.sent) {
        if let PeerMessage::AdminRequest { ticket, .. } = message {
            found.push((to, ticket));
        }
    }
    found
}

fn reply(from: NodeId, ticket: Ticket, result: AdminResult) -> Input {
    respond(from, ticket, ForwardResponse::Admin(result))
}

/// Returns node 1 as the leader of a three-node cluster in term 1. Node 2 has acknowledged all of
/// the leader's entries.
fn leader_of_three() -> SingleNode {
    let mut driver = SingleNode::new(3, |config| config.proposal_timeout_ticks = 2_000);
    driver.turn(vec![Input::Campaign]);
    driver.turn(vec![raft(
        PEER,
        1,
        Message::VoteResponse { granted: true, wall_ms: 0, steady_ms: 0 },
    )]);
    driver.turn(vec![raft(PEER, 1, Message::AppendResponse { matched: Index(2) })]);
    driver.sent.clear();
    driver
}

#[test]
fn a_request_is_forwarded_to_the_leader_and_completes_once() {
    let mut driver = SingleNode::follower(|_| {});
    driver.turn(vec![ask(1, Some(3))]);
    let sent = requests(&mut driver);
    assert_eq!((sent.len(), sent[0].0), (1, PEER));
    let done = Ok(Some(NodeId::new(3)));
    driver.turn(vec![reply(NodeId::new(3), sent[0].1, done.clone())]);
    assert_eq!(driver.admin_responses, [], "a response from another node is ignored");
    driver.turn(vec![reply(PEER, sent[0].1, done.clone()), reply(PEER, sent[0].1, done.clone())]);
    assert_eq!(driver.admin_responses, [(Ticket(1), done)]);
}

#[test]
fn a_request_rejected_by_a_former_leader_goes_to_the_next_one() {
    let mut driver = SingleNode::follower(|_| {});
    driver.turn(vec![ask(1, None)]);
    let sent = requests(&mut driver);
    driver.turn(vec![reply(PEER, sent[0].1, Err(ClusterError::NoLeader { leader: None }))]);
    driver.turn(vec![raft(NodeId::new(3), 2, heartbeat(1, 1))]);
    driver.tick(100);
    let again = requests(&mut driver);
    assert_eq!(again, [(NodeId::new(3), sent[0].1)]);
}

/// An admin request without a response is not sent again, because the leader might carry it out
/// twice. It times out with an unknown outcome. A request that was never sent fails with
/// `NoLeader`.
#[test]
fn a_timeout_has_an_unknown_outcome_only_if_the_request_was_sent() {
    let mut driver = SingleNode::follower(|_| {});
    driver.turn(vec![ask(1, None)]);
    assert_eq!(requests(&mut driver).len(), 1);
    driver.tick(999);
    assert_eq!((requests(&mut driver).len(), driver.admin_responses.len()), (0, 0));
    driver.tick(1);
    assert_eq!(driver.admin_responses, [(Ticket(1), Err(ClusterError::TimedOut))]);
    let mut alone = SingleNode::new(3, |_| {});
    alone.turn(vec![ask(1, None)]);
    alone.tick(1_000);
    assert_eq!(alone.admin_responses, [(Ticket(1), Err(ClusterError::NoLeader { leader: None }))]);
}

/// A node may know its leader before the connection to the leader is open. If a request could not
/// be sent for that reason, the node sends it later. After the request has been sent, the node does
/// not repeat it.
#[test]
fn an_unsent_request_is_retried() {
    let mut driver = SingleNode::follower(|_| {});
    driver.turn(vec![ask(1, Some(3))]);
    let sent = requests(&mut driver);
    driver.turn(vec![Input::AdminUnsent { ticket: sent[0].1 }]);
    assert_eq!(requests(&mut driver), [], "an unsent request is not retried immediately");
    driver.tick(100);
    assert_eq!(requests(&mut driver), sent);
    driver.tick(800);
    assert_eq!(
        requests(&mut driver),
        [],
        "a request that may have reached the leader is not retried"
    );
    let done = Ok(Some(NodeId::new(3)));
    driver.turn(vec![reply(PEER, sent[0].1, done.clone())]);
    assert_eq!(driver.admin_responses, [(Ticket(1), done)]);
    driver.turn(vec![Input::AdminUnsent { ticket: sent[0].1 }]);
    assert_eq!(driver.admin_responses.len(), 1, "a completed request is gone");
}

/// If the request could never be sent, the caller is told that nothing was changed.
#[test]
fn a_request_that_times_out_unsent_was_not_applied() {
    let mut driver = SingleNode::follower(|_| {});
    driver.turn(vec![ask(1, None)]);
    let mut ticks = 0;
    while driver.admin_responses.is_empty() {
        let unsent =
            requests(&mut driver).into_iter().map(|(_, ticket)| Input::AdminUnsent { ticket });
        let unsent = unsent.collect();
        driver.turn(unsent);
        driver.tick(1);
        ticks += 1;
        assert!(ticks <= 1_000, "the request times out within 1,000 ticks");
    }
    assert_eq!(
        driver.admin_responses,
        [(Ticket(1), Err(ClusterError::NoLeader { leader: Some(PEER) }))]
    );
}

#[test]
fn a_transfer_fails_if_another_node_wins() {
    let mut driver = leader_of_three();
    driver.turn(vec![ask(1, Some(3))]);
    driver.turn(vec![raft(PEER, 2, heartbeat(1, 1))]);
    let refused = ClusterError::Refused(AdminRefusal::OtherLeader(PEER));
    assert_eq!(driver.admin_responses, [(Ticket(1), Err(refused))]);
}

#[test]
fn a_transfer_returns_the_new_leader() {
    let mut driver = leader_of_three();
    driver.turn(vec![ask(1, Some(2))]);
    let is_timeout_now = |(_, message): &&(NodeId, PeerMessage)| matches!(message, PeerMessage::Raft(envelope) if matches!(envelope.message, Message::TimeoutNow { .. }));
    assert_eq!(driver.sent.iter().filter(is_timeout_now).count(), 1);
    let last = EntryId::new(1, 2);
    driver.turn(vec![raft(
        PEER,
        2,
        Message::VoteRequest { last, reason: CampaignReason::Operator, two_voters: false },
    )]);
    assert_eq!(driver.admin_responses, [], "nobody leads yet");
    driver.turn(vec![raft(PEER, 2, heartbeat(1, 1))]);
    assert_eq!(driver.admin_responses, [(Ticket(1), Ok(Some(PEER)))]);
}

#[test]
fn a_refusal_carries_the_leaders_reason() {
    let mut driver = leader_of_three();
    driver.turn(vec![ask(1, Some(1)), ask(2, Some(9)), ask(3, Some(3)), ask(4, Some(2))]);
    let refused = |refusal| Err(ClusterError::Refused(refusal));
    let expected = [
        (Ticket(1), Ok(Some(ME))),
        (Ticket(2), refused(AdminRefusal::NotVoter(NodeId::new(9)))),
        (Ticket(4), refused(AdminRefusal::TransferInProgress { to: NodeId::new(3) })),
    ];
    assert_eq!(driver.admin_responses, expected);
    for _ in 0..10 {
        driver.turn(vec![raft(PEER, 1, heartbeat_response(1, 0))]);
        driver.tick(100);
    }
    let given_up = refused(AdminRefusal::TransferTimedOut { to: NodeId::new(3) });
    assert_eq!(driver.admin_responses.last(), Some(&(Ticket(3), given_up)));
}

/// A peer forwards a request for a leadership transfer, and gets the response. A follower responds
/// that it is not the leader. A leader responds with the result of the request.
#[test]
fn the_leader_responds_to_a_forwarded_request() {
    let from = NodeId::new(3);
    for (mut driver, error) in [
        (SingleNode::follower(|_| {}), ClusterError::NoLeader { leader: Some(PEER) }),
        (leader_of_three(), ClusterError::Refused(AdminRefusal::NotVoter(NodeId::new(9)))),
    ] {
        let request = AdminRequest::Transfer { to: Some(NodeId::new(9)) };
        let message = PeerMessage::AdminRequest { ticket: Ticket(8), request };
        driver.turn(vec![Input::Received { from, message }]);
        let responses = vec![(Ticket(8), ForwardResponse::Admin(Err(error)))];
        let reply = PeerMessage::ForwardResponses { responses };
        assert!(driver.sent.contains(&(from, reply)), "{:?}", driver.sent);
    }
}

#[test]
fn pending_admin_requests_are_bounded() {
    let mut driver = SingleNode::new(3, |_| {});
    driver.turn((1..=65).map(|ticket| ask(ticket, None)).collect());
    assert_eq!(driver.admin_responses, [(Ticket(65), Err(ClusterError::Overloaded))]);
}

/// A change of the members at the leader: it waits until the leader can start it, and completes
/// when it is committed.
#[test]
fn a_membership_change_completes_when_it_commits() {
    let mut driver = SingleNode::leader(|_| {});
    let change = Change::Add { node: None, address: "n2:1".into(), voter: false, replaces: None };
    driver.turn(vec![Input::Admin { ticket: Ticket(1), request: AdminRequest::Change(change) }]);
    let done = Ok(Some(NodeId::new(4)));
    assert_eq!(driver.admin_responses, [(Ticket(1), done)]);
    let remove = Change::Remove { node: ME };
    driver.turn(vec![Input::Admin { ticket: Ticket(2), request: AdminRequest::Change(remove) }]);
    let refused = ClusterError::Refused(AdminRefusal::LastVoter);
    assert_eq!(driver.admin_responses.last(), Some(&(Ticket(2), Err(refused))));
}

/// A membership change waits while an earlier change is in progress. If it is still waiting at its
/// timeout, it is refused.
#[test]
fn a_membership_change_waits_for_the_previous_one() {
    let add_learner = |ticket| {
        let address = format!("n{ticket}:1");
        let change = Change::Add { node: None, address, voter: false, replaces: None };
        Input::Admin { ticket: Ticket(ticket), request: AdminRequest::Change(change) }
    };
    let mut driver = leader_of_three();
    for ticket in 1..=2 {
        driver.turn(vec![add_learner(ticket)]);
    }
    driver.turn(vec![raft(PEER, 1, Message::AppendResponse { matched: Index(3) })]);
    assert_eq!(driver.admin_responses, [(Ticket(1), Ok(Some(NodeId::new(4))))]);
    driver.tick(100);
    driver.turn(vec![raft(PEER, 1, Message::AppendResponse { matched: Index(4) })]);
    let second = (Ticket(2), Ok(Some(NodeId::new(5))));
    assert_eq!(driver.admin_responses.last(), Some(&second));
    for ticket in 3..=4 {
        driver.turn(vec![add_learner(ticket)]);
    }
    for _ in 0..20 {
        driver.turn(vec![raft(PEER, 1, heartbeat_response(1, 0))]);
        driver.tick(100);
    }
    let refused = ClusterError::Refused(AdminRefusal::ChangeInProgress);
    assert_eq!(
        driver.admin_responses[2..],
        [(Ticket(3), Err(ClusterError::TimedOut)), (Ticket(4), Err(refused))]
    );
}

/// If a leader steps down during a membership change, it does not know whether the change succeeds.
#[test]
fn a_membership_change_has_an_unknown_outcome_if_leadership_is_lost() {
    let mut driver = leader_of_three();
    let change = Change::Add { node: None, address: "n4:1".into(), voter: false, replaces: None };
    driver.turn(vec![Input::Admin { ticket: Ticket(1), request: AdminRequest::Change(change) }]);
    assert_eq!(driver.admin_responses, []);
    driver.turn(vec![raft(PEER, 2, heartbeat(0, 1))]);
    assert_eq!(driver.admin_responses, [(Ticket(1), Err(ClusterError::TimedOut))]);
}

/// A node that does not understand the feature level would stop as soon as it has caught up. The
/// leader refuses it before it becomes a member.
#[test]
fn the_leader_rejects_a_joining_node_with_a_low_feature_level() {
    let mut driver = SingleNode::leader(|_| {});
    let join = |ticket, max_level| {
        let change =
            Change::Add { node: None, address: "n2:1".into(), voter: false, replaces: None };
        Input::Admin { ticket: Ticket(ticket), request: AdminRequest::Join { change, max_level } }
    };
    let level = driver.replica.status().level;
    assert_eq!(level, Level::FIRST, "the leader starts at the first feature level");
    let too_low = Level { machine: 0, ..level };
    driver.turn(vec![join(1, too_low)]);
    let refusal = AdminRefusal::LevelTooLow { level, max_level: too_low };
    assert_eq!(driver.admin_responses, [(Ticket(1), Err(ClusterError::Refused(refusal)))]);
    driver.admin_responses.clear();
    driver.turn(vec![join(2, level)]);
    driver.apply();
    assert!(matches!(driver.admin_responses[..], [(Ticket(2), Ok(Some(_)))]));
}
