//! The comparison of state hashes: differences are found, and a node stops if a quorum has another
//! state.

use quorate_raft::types::{Index, NodeId};
use quorate_replica::apply::{CHECKSUM_INTERVAL, StateChecksum};
use quorate_replica::input::Input;
use quorate_replica::wire::PeerMessage;

use crate::support::single_node::{SingleNode, propose};

fn heard(from: u64, index: u64, hash: u64) -> Input {
    let checksums = vec![StateChecksum { index: Index(index), hash }];
    Input::Received { from: NodeId::new(from), message: PeerMessage::StateChecksums { checksums } }
}

/// Commits and applies `len` commands on the leader. No time passes.
fn apply_commands(driver: &mut SingleNode, voters: u64, first_ticket: u64, len: u64) {
    for n in 0..len {
        driver.turn(vec![propose(first_ticket + n, None, 1, false)]);
        driver.acknowledge_all(voters);
        driver.apply();
    }
}

/// The checksums that were sent to node 2 since the last call, one list for each message.
fn sent_marks(driver: &mut SingleNode) -> Vec<Vec<StateChecksum>> {
    let checksums =
        std::mem::take(&mut driver.sent).into_iter().filter_map(|(to, message)| match message {
            PeerMessage::StateChecksums { checksums } if to == NodeId::new(2) => Some(checksums),
            _ => None,
        });
    checksums.collect()
}

/// Returns the leader of a cluster with `voters` voters, and the first two checksums that it has
/// sent to node 2.
fn leader_with_two_marks(voters: u64) -> (SingleNode, Vec<StateChecksum>) {
    let mut driver = SingleNode::leader_of(voters, |_| {});
    apply_commands(&mut driver, voters, 0, 2 * CHECKSUM_INTERVAL);
    driver.tick(1);
    let checksums = sent_marks(&mut driver).concat();
    assert_eq!(checksums.iter().map(|checksum| checksum.index.0).collect::<Vec<_>>(), [64, 128]);
    assert_ne!(checksums[0].hash, checksums[1].hash);
    (driver, checksums)
}

/// Sends state hashes of peers to a leader, and asserts that the leader reports the `expected`
/// mismatches. Each item of `said` is (peer, log index, whether the hash equals the leader's hash).
fn check(voters: u64, said: &[(u64, u64, bool)], expected: &[(u64, &[u64], bool)]) {
    let (mut driver, checksums) = leader_with_two_marks(voters);
    for (from, index, same) in said {
        let own = checksums
            .iter()
            .find(|checksum| checksum.index.0 == *index)
            .map_or(0, |checksum| checksum.hash);
        driver.turn(vec![heard(*from, *index, if *same { own } else { own + 1 })]);
    }
    let seen: Vec<(u64, Vec<u64>, bool)> = driver
        .diverged
        .drain(..)
        .map(|(index, from, outvoted)| {
            (index.0, from.into_iter().map(NodeId::get).collect(), outvoted)
        })
        .collect();
    let expected: Vec<(u64, Vec<u64>, bool)> =
        expected.iter().map(|(index, from, outvoted)| (*index, from.to_vec(), *outvoted)).collect();
    assert_eq!(seen, expected, "{voters} voters, {said:?}");
}

#[test]
fn checksums_are_sent_at_most_once_per_tick_and_none_is_lost() {
    let indices = |driver: &mut SingleNode| -> Vec<Vec<u64>> {
        sent_marks(driver)
            .iter()
            .map(|checksums| checksums.iter().map(|checksum| checksum.index.0).collect())
            .collect()
    };
    let mut driver = SingleNode::leader_of(3, |_| {});
    apply_commands(&mut driver, 3, 0, 3 * CHECKSUM_INTERVAL);
    assert_eq!(indices(&mut driver), [[64]], "the first checksum does not wait");
    driver.tick(1);
    assert_eq!(indices(&mut driver), [[128, 192]]);
    driver.tick(1);
    apply_commands(&mut driver, 3, 1_000, CHECKSUM_INTERVAL);
    assert_eq!(
        indices(&mut driver),
        [[256]],
        "a turn without checksums sends nothing, and delays nothing"
    );
}

#[test]
fn matching_checksums_report_nothing() {
    check(3, &[(2, 64, true), (3, 64, true), (2, 128, true), (3, 128, true)], &[]);
}

#[test]
fn a_node_that_differs_from_a_quorum_is_outvoted() {
    check(3, &[(2, 64, false), (3, 64, false)], &[(64, &[2], false), (64, &[2, 3], true)]);
    check(
        5,
        &[(2, 64, false), (3, 64, true), (4, 64, false), (5, 64, false)],
        &[(64, &[2], false), (64, &[2, 4, 5], true)],
    );
}

/// One message reveals state hash mismatches at indices 64 and 128. Only at index 128 does a quorum
/// agree on a hash that differs from this node's hash. The node must report index 128.
#[test]
fn being_outvoted_is_reported_before_other_mismatches() {
    let (mut driver, _) = leader_with_two_marks(3);
    driver.turn(vec![heard(2, 128, 1)]);
    driver.diverged.clear();
    let checksums = [64, 128].map(|index| StateChecksum { index: Index(index), hash: 1 }).to_vec();
    driver.turn(vec![Input::Received {
        from: NodeId::new(3),
        message: PeerMessage::StateChecksums { checksums },
    }]);
    assert_eq!(driver.diverged, [(Index(128), vec![NodeId::new(2), NodeId::new(3)], true)]);
}

#[test]
fn without_a_quorum_a_mismatch_is_reported_once_per_index() {
    check(3, &[(2, 64, false), (2, 64, false), (3, 64, true)], &[(64, &[2], false)]);
    check(2, &[(2, 64, false), (2, 128, false)], &[(64, &[2], false), (128, &[2], false)]);
}

#[test]
fn checksums_of_other_indices_and_of_non_members_are_ignored() {
    check(
        3,
        &[(2, 192, false), (3, 192, false), (9, 64, false), (8, 64, false), (7, 64, false)],
        &[],
    );
}

/// A peer that is ahead sends state hashes for log indices that this node has not applied yet. The
/// node keeps these hashes until it can compare them. A flood of hashes for much later indices does
/// not evict them.
#[test]
fn a_lagging_node_is_compared_once_it_reaches_the_index() {
    let (mut driver, _) = leader_with_two_marks(3);
    for peer in [2, 3] {
        driver.turn(vec![heard(peer, 192, 1), heard(peer, 64 * 2_000_000, 1)]);
        driver.turn((10..4_000).map(|n| heard(peer, 64 * n, 1)).collect());
    }
    assert_eq!(driver.diverged, []);
    apply_commands(&mut driver, 3, 1_000, CHECKSUM_INTERVAL);
    assert_eq!(driver.diverged, [(Index(192), vec![NodeId::new(2), NodeId::new(3)], true)]);
}

/// A peer that was down has missed this node's hashes. Without a response it would serve its wrong
/// state until the next checksum.
#[test]
fn a_peer_with_a_different_checksum_is_notified_once() {
    let (mut driver, checksums) = leader_with_two_marks(3);
    driver.turn(vec![heard(2, 64, checksums[0].hash)]);
    assert!(sent_marks(&mut driver).is_empty());
    for expected in [vec![checksums[1]], Vec::new()] {
        driver.turn(vec![heard(2, 128, checksums[1].hash + 1)]);
        assert_eq!(sent_marks(&mut driver).concat(), expected);
    }
}
