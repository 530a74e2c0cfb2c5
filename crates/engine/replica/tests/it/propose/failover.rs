//! Forwarded proposals and reads are sent again as soon as there is a reason, without any tick.

use quorate_raft::types::NodeId;
use quorate_replica::input::{Input, Ticket};
use quorate_replica::request::RequestId;
use quorate_replica::wire::PeerMessage;

use crate::support::single_node::{PEER, SingleNode, heartbeat, propose, raft};

const OTHER: NodeId = NodeId::new(3);

/// Forwards a proposal and a read to `PEER`, runs one turn for each input, and checks where both
/// are sent again.
fn check(inputs: Vec<Input>, resent_to: Option<NodeId>) {
    let mut driver = SingleNode::follower(|_| {});
    driver.turn(vec![
        propose(1, Some(RequestId::Key("key".into())), 1, false),
        Input::Read { ticket: Ticket(2) },
    ]);
    driver.sent.clear();
    inputs.into_iter().for_each(|input| driver.turn(vec![input]));
    let receivers = |is_wanted: fn(&PeerMessage) -> bool| -> Vec<NodeId> {
        driver.sent.iter().filter(|(_, message)| is_wanted(message)).map(|(to, _)| *to).collect()
    };
    let expected = Vec::from_iter(resent_to);
    assert_eq!(receivers(|message| matches!(message, PeerMessage::Forward { .. })), expected);
    assert_eq!(receivers(|message| matches!(message, PeerMessage::ForwardRead { .. })), expected);
}

#[test]
fn requests_go_to_the_successor_of_a_dead_leader_immediately() {
    check(
        vec![Input::ConnectionRefused { peer: PEER }, raft(OTHER, 2, heartbeat(0, 1))],
        Some(OTHER),
    );
}

#[test]
fn requests_are_repeated_when_a_connection_with_the_leader_is_replaced() {
    let linked = |peer| Input::Connected { peer, start: 1 };
    check(vec![linked(PEER)], Some(PEER));
    check(vec![Input::PeerConnected { peer: PEER }], Some(PEER));
    check(vec![Input::ConnectionRefused { peer: PEER }, linked(PEER)], Some(PEER));
    check(vec![linked(OTHER), Input::PeerConnected { peer: OTHER }], None);
}
