//! The comparison of state hashes: differences are found, and a node stops if a quorum has another
//! state.

use quorate_raft::types::{Index, NodeId};
use quorate_replica::apply::{
    CHECKSUM_INTERVAL, Divergence, DivergenceKind, StateChecksum, VersionedHash,
};
use quorate_replica::input::Input;
use quorate_replica::wire::PeerMessage;

use crate::support::single_node::{SingleNode, propose};

const OTHER: VersionedHash = VersionedHash { version: u64::MAX, hash: 1 };

/// A checksum that differs from the leader's in every respect.
fn other(index: u64) -> StateChecksum {
    StateChecksum { index: Index(index), replies: 1, digest: Some(OTHER) }
}

fn heard(from: u64, checksum: StateChecksum) -> Input {
    let message = PeerMessage::StateChecksums { checksums: vec![checksum] };
    Input::Received { from: NodeId::new(from), message }
}

fn confirmed(from: u64, round: u64, checksum: StateChecksum) -> Input {
    let message = PeerMessage::ChecksumResponse { round, checksum };
    Input::Received { from: NodeId::new(from), message }
}

/// The round and the index of the last request for a confirmation since the previous call.
fn requested(driver: &mut SingleNode) -> Option<(u64, u64)> {
    driver.sent.drain(..).rev().find_map(|(_, message)| match message {
        PeerMessage::ChecksumRequest { round, index } => Some((round, index.0)),
        _ => None,
    })
}

fn divergence(index: u64, from: &[u64], kind: DivergenceKind) -> Divergence {
    Divergence { index: Index(index), from: from.iter().copied().map(NodeId::new).collect(), kind }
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
fn sent_checksums(driver: &mut SingleNode) -> Vec<Vec<StateChecksum>> {
    let checksums =
        std::mem::take(&mut driver.sent).into_iter().filter_map(|(to, message)| match message {
            PeerMessage::StateChecksums { checksums } if to == NodeId::new(2) => Some(checksums),
            _ => None,
        });
    checksums.collect()
}

/// Returns the leader of a cluster with `voters` voters, and the first two checksums that it has
/// sent to node 2.
fn leader_with_two_checksums(voters: u64) -> (SingleNode, Vec<StateChecksum>) {
    let mut driver = SingleNode::leader_of(voters, |_| {});
    apply_commands(&mut driver, voters, 0, 2 * CHECKSUM_INTERVAL);
    driver.tick(1);
    let checksums = sent_checksums(&mut driver).concat();
    assert_eq!(checksums.iter().map(|checksum| checksum.index.0).collect::<Vec<_>>(), [64, 128]);
    assert_ne!(checksums[0].replies, checksums[1].replies);
    (driver, checksums)
}

#[test]
fn checksums_are_sent_at_most_once_per_tick_and_none_is_lost() {
    let indices = |driver: &mut SingleNode| -> Vec<Vec<u64>> {
        sent_checksums(driver)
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
fn checksums_that_match_or_cannot_be_compared_report_nothing() {
    let (mut driver, own) = leader_with_two_checksums(3);
    driver.turn(vec![
        heard(2, own[0]),
        heard(3, own[1]),
        heard(2, other(192)),
        heard(9, other(64)),
    ]);
    assert_eq!(driver.diverged, []);
}

#[test]
fn a_node_is_outvoted_once_a_quorum_confirms_another_digest() {
    let (mut driver, own) = leader_with_two_checksums(5);
    driver.turn(vec![heard(2, other(64)), heard(3, own[0]), heard(4, other(64))]);
    assert_eq!(requested(&mut driver), None);
    driver.turn(vec![heard(5, other(64))]);
    let (round, _) = requested(&mut driver).unwrap();
    driver.turn([2, 4, 5].map(|peer| confirmed(peer, round, other(64))).into());
    let outvoted = divergence(64, &[2, 4, 5], DivergenceKind::Outvoted(OTHER));
    assert_eq!(driver.diverged, [divergence(64, &[2], DivergenceKind::Digests), outvoted]);
}

#[test]
fn a_stopped_node_outvotes_no_peer() {
    let (mut driver, own) = leader_with_two_checksums(3);
    let round_ticks = driver.replica.raft().election_timeout_ticks();
    driver.turn(vec![heard(2, other(64)), heard(3, other(64))]);
    let (first, _) = requested(&mut driver).unwrap();
    driver.turn(vec![confirmed(2, first, other(64))]);

    // Node 2 has stopped, and only a copy of its response is left.
    driver.tick(round_ticks);
    let (second, _) = requested(&mut driver).unwrap();
    driver.turn(vec![confirmed(2, first, other(64)), confirmed(3, second, other(64))]);

    // It returns with the old release, which ends the dispute.
    driver.turn(vec![confirmed(2, second, own[0])]);
    driver.tick(round_ticks);
    assert_eq!(requested(&mut driver), None);
    assert_eq!(driver.diverged, [divergence(64, &[2], DivergenceKind::Digests)]);
}

#[test]
fn without_digests_of_one_version_a_mismatch_is_only_reported_once_per_index() {
    for digest in [None, Some(VersionedHash { version: 2, ..OTHER })] {
        let (mut driver, _) = leader_with_two_checksums(3);
        for index in [64, 128] {
            let checksum = StateChecksum { digest, ..other(index) };
            driver.turn(vec![heard(2, checksum), heard(3, checksum)]);
        }
        assert_eq!(requested(&mut driver), None);
        let expected = [64, 128].map(|index| divergence(index, &[2], DivergenceKind::Replies));
        assert_eq!(driver.diverged, expected);
    }
}

/// A peer that is ahead sends state hashes for log indices that this node has not applied yet. The
/// node keeps these hashes until it can compare them. A flood of hashes for much later indices does
/// not evict them.
#[test]
fn a_lagging_node_is_compared_once_it_reaches_the_index() {
    let (mut driver, _) = leader_with_two_checksums(3);
    for peer in [2, 3] {
        driver.turn(vec![heard(peer, other(192)), heard(peer, other(64 * 2_000_000))]);
        driver.turn((10..4_000).map(|n| heard(peer, other(64 * n))).collect());
    }
    assert_eq!(driver.diverged, []);
    apply_commands(&mut driver, 3, 1_000, CHECKSUM_INTERVAL);
    assert_eq!(driver.diverged, [divergence(192, &[2, 3], DivergenceKind::Digests)]);
    assert!(matches!(requested(&mut driver), Some((_, 192))));
}

/// A peer that was down has missed this node's hashes. Without a response it would serve its wrong
/// state until the next checksum.
#[test]
fn a_peer_with_a_different_checksum_is_notified_once() {
    let (mut driver, checksums) = leader_with_two_checksums(3);
    driver.turn(vec![heard(2, checksums[0])]);
    assert!(sent_checksums(&mut driver).is_empty());
    for expected in [vec![checksums[1]], Vec::new()] {
        driver.turn(vec![heard(2, other(128))]);
        assert_eq!(sent_checksums(&mut driver).concat(), expected);
    }
}
