//! How a node reacts when a peer refuses the connection because the peer has seen a newer start of
//! the node.

use quorate_raft::message::{Message, Rollback};
use quorate_raft::types::{EntryId, Index, NodeId};
use quorate_replica::input::Input;
use quorate_replica::wire::PeerMessage;

use crate::support::single_node::{PEER, SingleNode, raft};

/// The node raises its start number only after it has durably recorded the rollback. Otherwise,
/// after a crash between the two steps, the peers would treat the older copy of the data directory
/// as up to date.
#[test]
fn a_rolled_back_node_raises_its_start_number_once_the_rollback_is_durable() {
    let mut driver = SingleNode::new(3, |_| {});
    driver.turn(vec![Input::StaleStart { peer: PEER, known: 6 }]);
    assert!(driver.replica.raft().is_rolled_back() && driver.starts.is_empty());
    driver.turn(vec![Input::StaleStart { peer: PEER, known: 6 }]);
    assert_eq!(driver.starts, [Some(6)]);
}

#[test]
fn a_process_stops_when_a_peer_that_accepted_it_has_seen_a_newer_start() {
    let mut driver = SingleNode::new(3, |_| {});
    let refused = || vec![Input::StaleStart { peer: PEER, known: 6 }];
    driver.turn(vec![
        Input::Connected { peer: PEER, start: 5 },
        Input::Connected { peer: NodeId::new(3), start: 5 },
    ]);
    driver.turn(refused());
    driver.turn(refused());
    assert_eq!(driver.starts, [None]);
}

#[test]
fn a_stale_rejection_after_a_successful_handshake_is_ignored() {
    let mut driver = SingleNode::new(3, |_| {});
    driver.turn(vec![
        Input::Connected { peer: PEER, start: 7 },
        Input::StaleStart { peer: PEER, known: 6 },
    ]);
    assert!(!driver.replica.raft().is_rolled_back() && driver.starts.is_empty());
}

/// A node runs on an older copy of its data directory, so its start number is too low and a peer
/// refuses its connection. The node marks itself as behind, and catches up with the leader. The
/// start number is still too low, so the peer refuses the node again.
///
/// Now the node must raise its start number. If the node only recorded the rollback again, this
/// cycle could repeat forever.
#[test]
fn a_node_that_catches_up_between_two_rejections_raises_its_start_number() {
    let mut driver = SingleNode::follower(|_| {});
    let third = NodeId::new(3);
    driver.turn(vec![Input::StaleStart { peer: third, known: 6 }]);
    assert!(driver.replica.raft().is_rolled_back());

    for round in 2..50 {
        driver.tick(100);
        let rollback_id = driver.sent.drain(..).rev().find_map(|(_, message)| match message {
            PeerMessage::Raft(sent) => match sent.message {
                Message::HeartbeatResponse { rollback_id: id, .. } if id != 0 => Some(id),
                _ => None,
            },
            _ => None,
        });
        let through = driver.replica.raft().last();
        driver.turn(vec![raft(
            PEER,
            1,
            Message::Heartbeat {
                commit: Index(1),
                round,
                requests_lease: false,
                last_acked: EntryId::ZERO,
                mac: 0,
                rollback: rollback_id.map(|number| Rollback { id: number, rejoin_at: through }),
                steady_ms: 0,
            },
        )]);
    }
    assert!(!driver.replica.raft().is_rolled_back() && driver.starts.is_empty());

    driver.turn(vec![Input::StaleStart { peer: third, known: 6 }]);
    assert_eq!(driver.starts, [Some(6)]);
    assert!(!driver.replica.raft().is_rolled_back());
}
