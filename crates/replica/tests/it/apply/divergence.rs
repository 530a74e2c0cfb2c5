//! The comparison of state hashes: differences are found, and a node stops if a quorum has another state.

use quorate_raft::types::{Index, NodeId};
use quorate_replica::apply::{STATE_MARK_EVERY, StateMark};
use quorate_replica::input::Input;
use quorate_replica::wire::PeerMessage;

use crate::support::single_node::{Solo, propose};

fn heard(from: u64, index: u64, hash: u64) -> Input {
    let marks = vec![StateMark { index: Index(index), hash }];
    Input::Received { from: NodeId::new(from), message: PeerMessage::StateMarks { marks } }
}

/// Commits and applies `len` commands on the leader. No time passes.
fn apply_commands(solo: &mut Solo, voters: u64, first_ticket: u64, len: u64) {
    for n in 0..len {
        solo.turn(vec![propose(first_ticket + n, None, 1, false)]);
        solo.acknowledge_all(voters);
        solo.apply();
    }
}

/// The state marks that were sent to node 2 since the last call, one list for each message.
fn sent_marks(solo: &mut Solo) -> Vec<Vec<StateMark>> {
    let marks = std::mem::take(&mut solo.sent).into_iter().filter_map(|(to, message)| match message {
        PeerMessage::StateMarks { marks } if to == NodeId::new(2) => Some(marks),
        _ => None,
    });
    marks.collect()
}

/// Returns the leader of a cluster with `voters` voters, and the first two state marks (state hashes at an index) that it has sent to node 2.
fn leader_with_two_marks(voters: u64) -> (Solo, Vec<StateMark>) {
    let mut solo = Solo::leader_of(voters, |_| {});
    apply_commands(&mut solo, voters, 0, 2 * STATE_MARK_EVERY);
    solo.tick(1);
    let marks = sent_marks(&mut solo).concat();
    assert_eq!(marks.iter().map(|mark| mark.index.0).collect::<Vec<_>>(), [64, 128]);
    assert_ne!(marks[0].hash, marks[1].hash);
    (solo, marks)
}

/// Sends state hashes of peers to a leader, and asserts that the leader reports the `expected` mismatches. Each item of `said` is (peer, log index,
/// whether the hash equals the leader's hash).
fn check(voters: u64, said: &[(u64, u64, bool)], expected: &[(u64, &[u64], bool)]) {
    let (mut solo, marks) = leader_with_two_marks(voters);
    for (from, index, same) in said {
        let own = marks.iter().find(|mark| mark.index.0 == *index).map_or(0, |mark| mark.hash);
        solo.turn(vec![heard(*from, *index, if *same { own } else { own + 1 })]);
    }
    let seen: Vec<(u64, Vec<u64>, bool)> = solo
        .diverged
        .drain(..)
        .map(|(index, from, outvoted)| (index.0, from.into_iter().map(NodeId::get).collect(), outvoted))
        .collect();
    let expected: Vec<(u64, Vec<u64>, bool)> =
        expected.iter().map(|(index, from, outvoted)| (*index, from.to_vec(), *outvoted)).collect();
    assert_eq!(seen, expected, "{voters} voters, {said:?}");
}

#[test]
fn state_marks_are_sent_at_most_once_in_a_tick_and_none_is_lost() {
    let indices = |solo: &mut Solo| -> Vec<Vec<u64>> {
        sent_marks(solo).iter().map(|marks| marks.iter().map(|mark| mark.index.0).collect()).collect()
    };
    let mut solo = Solo::leader_of(3, |_| {});
    apply_commands(&mut solo, 3, 0, 3 * STATE_MARK_EVERY);
    assert_eq!(indices(&mut solo), [[64]], "the first mark does not wait");
    solo.tick(1);
    assert_eq!(indices(&mut solo), [[128, 192]]);
    solo.tick(1);
    apply_commands(&mut solo, 3, 1_000, STATE_MARK_EVERY);
    assert_eq!(indices(&mut solo), [[256]], "a turn without marks sends nothing, and delays nothing");
}

#[test]
fn who_agrees_with_all_is_left_alone() {
    check(3, &[(2, 64, true), (3, 64, true), (2, 128, true), (3, 128, true)], &[]);
}

#[test]
fn who_differs_from_a_quorum_that_agrees_is_outvoted() {
    check(3, &[(2, 64, false), (3, 64, false)], &[(64, &[2], false), (64, &[2, 3], true)]);
    check(
        5,
        &[(2, 64, false), (3, 64, true), (4, 64, false), (5, 64, false)],
        &[(64, &[2], false), (64, &[2, 4, 5], true)],
    );
}

/// One message reveals state hash mismatches at indices 64 and 128. Only at index 128 does a quorum agree on a hash that differs from this node's
/// hash. The node must report index 128.
#[test]
fn a_verdict_is_told_before_other_differences() {
    let (mut solo, _) = leader_with_two_marks(3);
    solo.turn(vec![heard(2, 128, 1)]);
    solo.diverged.clear();
    let marks = [64, 128].map(|index| StateMark { index: Index(index), hash: 1 }).to_vec();
    solo.turn(vec![Input::Received { from: NodeId::new(3), message: PeerMessage::StateMarks { marks } }]);
    assert_eq!(solo.diverged, [(Index(128), vec![NodeId::new(2), NodeId::new(3)], true)]);
}

#[test]
fn where_no_quorum_agrees_the_difference_is_told_once_for_each_index() {
    check(3, &[(2, 64, false), (2, 64, false), (3, 64, true)], &[(64, &[2], false)]);
    check(2, &[(2, 64, false), (2, 128, false)], &[(64, &[2], false), (128, &[2], false)]);
}

#[test]
fn notes_of_other_indices_and_of_strangers_are_compared_with_nothing() {
    check(3, &[(2, 192, false), (3, 192, false), (9, 64, false), (8, 64, false), (7, 64, false)], &[]);
}

/// A peer that is ahead sends state hashes for log indices that this node has not applied yet. The node keeps these hashes until it can compare them.
/// A flood of hashes for much later indices does not evict them.
#[test]
fn a_node_that_is_behind_is_compared_when_it_gets_there() {
    let (mut solo, _) = leader_with_two_marks(3);
    for peer in [2, 3] {
        solo.turn(vec![heard(peer, 192, 1), heard(peer, 64 * 2_000_000, 1)]);
        solo.turn((10..4_000).map(|n| heard(peer, 64 * n, 1)).collect());
    }
    assert_eq!(solo.diverged, []);
    apply_commands(&mut solo, 3, 1_000, STATE_MARK_EVERY);
    assert_eq!(solo.diverged, [(Index(192), vec![NodeId::new(2), NodeId::new(3)], true)]);
}

/// A peer that was down has missed this node's hashes. Without an answer it would serve its wrong state until the next mark.
#[test]
fn a_peer_with_another_hash_is_told_so_once() {
    let (mut solo, marks) = leader_with_two_marks(3);
    solo.turn(vec![heard(2, 64, marks[0].hash)]);
    assert!(sent_marks(&mut solo).is_empty());
    for expected in [vec![marks[1]], Vec::new()] {
        solo.turn(vec![heard(2, 128, marks[1].hash + 1)]);
        assert_eq!(sent_marks(&mut solo).concat(), expected);
    }
}
