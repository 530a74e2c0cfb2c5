//! Tests with forged or invalid messages from a hostile peer, such as invalid forwarded commands
//! and forged responses. The node must ignore these messages.

use bytes::Bytes;
use quorate_raft::message::{Envelope, Message};
use quorate_raft::types::{Index, NodeId, Term};
use quorate_replica::apply::StateChecksum;
use quorate_replica::effect::ProposalResponse;
use quorate_replica::error::{CommandError, ProposeError};
use quorate_replica::input::{Input, Ticket};
use quorate_replica::request::{CommandEnvelope, CommandKind, RequestId};
use quorate_replica::state_machine::DecodeError;
use quorate_replica::wire::group::encode_command;
use quorate_replica::wire::{ForwardResponse, PeerMessage};

use crate::support::single_node::{
    ME, PEER, SingleNode, heartbeat, key, proposal_response, propose, raft, respond,
};

fn refused(driver: &mut SingleNode, message: &PeerMessage) {
    let last = driver.replica.raft().last();
    let ignored_before = driver.ignored.len();
    driver.sent.clear();
    driver.turn(vec![Input::Received { from: PEER, message: message.clone() }]);
    assert_eq!(driver.replica.raft().last(), last, "{message:?}");
    assert_eq!(driver.sent, [], "{message:?}");
    assert_eq!(driver.ignored.len(), ignored_before + 1, "{message:?}");
}

/// Regression test: a peer could forward a command that raised the feature level higher than any
/// node understood. Every node then stopped, and stopped again after each restart.
#[test]
fn forwarded_commands_are_validated_like_local_ones() {
    let mut driver = SingleNode::leader_of(3, |_| {});
    let level = CommandEnvelope {
        kind: CommandKind::RaiseLevel,
        body: Bytes::copy_from_slice(&u32::MAX.to_le_bytes()),
        request_id: key(),
        ..CommandEnvelope::default()
    };
    let unnamed = CommandEnvelope {
        kind: CommandKind::OpenSession,
        request_id: key(),
        ..CommandEnvelope::default()
    };
    let without_id = CommandEnvelope::default();
    let encoded =
        [level, unnamed, without_id].map(|command| command.encode().expect("its fields are short"));
    let garbage =
        [Bytes::new(), Bytes::from_static(b"\x01"), Bytes::from_static(b"\xff\xff\xff\xff")];
    for command in encoded.into_iter().chain(garbage) {
        refused(
            &mut driver,
            &PeerMessage::Forward { proposals: vec![(Ticket(1), command, false)] },
        );
    }
    let session = Some(RequestId::Session { session: 1, sequence: 0, acknowledged: 0 });
    let opens = CommandEnvelope {
        kind: CommandKind::OpenSession,
        request_id: session,
        ..CommandEnvelope::default()
    };
    let proposals = vec![(Ticket(2), opens.encode().expect("its fields are short"), false)];
    let last = driver.replica.raft().last().index;
    driver.turn(vec![Input::Received { from: PEER, message: PeerMessage::Forward { proposals } }]);
    assert_eq!(
        driver.replica.raft().last().index,
        last.next(),
        "a node opens its session through the leader"
    );
}

#[test]
fn malformed_checksum_lists_are_rejected() {
    let mut driver = SingleNode::follower(|_| {});
    let checksum = |index| StateChecksum { index: Index(index), replies: 1, digest: None };
    let many = (1..2_000).map(|number| checksum(64 * number)).collect();
    for checksums in [
        vec![checksum(65)],
        vec![checksum(128), checksum(64)],
        vec![checksum(64), checksum(64)],
        many,
    ] {
        refused(&mut driver, &PeerMessage::StateChecksums { checksums });
    }
}

#[test]
fn an_envelope_in_the_name_of_another_node_is_refused() {
    let mut driver = SingleNode::follower(|_| {});
    let message = Message::VoteResponse { granted: true, wall_ms: 0, steady_ms: 0 };
    let envelope = Envelope { from: NodeId::new(3), to: ME, term: Term(1), message };
    refused(&mut driver, &PeerMessage::Raft(envelope));
}

/// Regression test: a peer that was not asked could respond to a proposal, and the caller got the
/// forged response.
#[test]
fn only_the_node_a_proposal_was_sent_to_can_respond() {
    let mut driver = SingleNode::follower(|_| {});
    driver.turn(vec![propose(1, key(), 5, false)]);
    let (_, ticket, _) = driver.forwarded().remove(0);
    driver.turn(vec![respond(NodeId::new(3), ticket, proposal_response(6))]);
    assert_eq!(driver.outcomes(), []);
    driver.turn(vec![respond(PEER, ticket, proposal_response(5))]);
    assert_eq!(driver.outcomes(), [(1, Ok(5))]);
}

/// A node ignores messages from an unknown node while it knows a leader. Without a leader, it
/// accepts them: the sender may be a new member whose membership entry this node has not received
/// yet.
#[test]
fn unknown_nodes_are_heard_only_while_there_is_no_leader() {
    let non_member = NodeId::new(9);
    let heartbeat = heartbeat(0, 1);
    let mut driver = SingleNode::follower(|_| {});
    driver.turn(vec![raft(non_member, 5, heartbeat.clone())]);
    assert_eq!(driver.replica.raft().term(), Term(1));
    let mut driver = SingleNode::new(3, |_| {});
    driver.turn(vec![raft(non_member, 5, heartbeat)]);
    assert_eq!(driver.replica.raft().leader(), Some(non_member));
}

fn cannot_decode(message: &str) -> ProposeError {
    CommandError::LeaderCannotDecode(DecodeError::new(message)).into()
}

fn failure(error: ProposeError) -> ForwardResponse {
    ForwardResponse::Proposal(ProposalResponse::failed(error))
}

#[test]
fn a_forwarded_command_that_does_not_decode_stays_out_of_the_log() {
    let mut driver = SingleNode::leader_of(3, |_| {});
    let last = driver.replica.raft().last();
    let group =
        [encode_command(None, &[0; 8]).unwrap(), encode_command(None, b"bad").unwrap()].concat();
    for (kind, body, message) in [
        (CommandKind::User, &b"bad"[..], "expected eight bytes, found 3 bytes"),
        (CommandKind::Group, &group, "expected eight bytes, found 3 bytes"),
        (CommandKind::Group, &group[..3], "truncated message"),
    ] {
        let body = Bytes::copy_from_slice(body);
        let command = CommandEnvelope { kind, body, request_id: key(), ..Default::default() };
        let proposals = vec![(Ticket(1), command.encode().unwrap(), false)];
        driver.sent.clear();
        driver.turn(vec![Input::Received {
            from: PEER,
            message: PeerMessage::Forward { proposals },
        }]);
        assert_eq!(driver.replica.raft().last(), last);
        let responses = vec![(Ticket(1), failure(cannot_decode(message)))];
        assert_eq!(driver.sent, [(PEER, PeerMessage::ForwardResponses { responses })]);
    }
}

#[test]
fn a_leader_that_cannot_decode_a_retry_says_nothing_about_the_first_attempt() {
    for is_resent in [false, true] {
        let mut driver = SingleNode::follower(|config| config.forward_retry_ticks = 2);
        driver.turn(vec![propose(1, key(), 5, false)]);
        let (leader, ticket, _) = driver.forwarded().remove(0);
        if is_resent {
            driver.tick(2);
        }
        driver.turn(vec![respond(leader, ticket, failure(cannot_decode("unknown")))]);
        let expected = if is_resent { ProposeError::TimedOut } else { cannot_decode("unknown") };
        assert_eq!(driver.outcomes(), [(1, Err(expected))]);
    }
}
