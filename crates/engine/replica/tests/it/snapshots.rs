//! Snapshots at one replica: when one is taken, how much of the log is kept, how one is fetched and
//! supplied, and what happens to waiting callers when one is installed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_raft::entry::{Entry, Membership, Payload};
use quorate_raft::level::Level;
use quorate_raft::message::Message;
use quorate_raft::snapshot::{SnapshotId, SnapshotMeta};
use quorate_raft::types::{EntryId, Index, NodeId};
use quorate_replica::config::ReplicaConfig;
use quorate_replica::effect::Effect;
use quorate_replica::input::{Chunk, Input};
use quorate_replica::wire::PeerMessage;

use crate::support::single_node::{PEER, SingleNode, heartbeat, propose, raft};

const OTHER: NodeId = NodeId::new(3);

fn often(config: &mut ReplicaConfig) {
    config.min_snapshot_log_bytes = 400;
    config.snapshot_retry_ticks = 10;
    config.snapshot_pin_ticks = 1_000;
    config.snapshot_window_len = 3;
}

/// Proposes and applies `count` commands, one in each turn.
fn propose_some(driver: &mut SingleNode, first: u64, count: u64) {
    for n in first..first + count {
        driver.turn(vec![propose(n, None, 1, false)]);
        driver.apply();
    }
}

/// Returns, as text, the snapshot-related effects that the replica has produced since the last
/// call.
fn asked(driver: &mut SingleNode) -> Vec<String> {
    driver.snapshots.drain(..).map(|effect| format!("{effect:?}")).collect()
}

fn taken(driver: &SingleNode, bytes: u64) -> Input {
    Input::SnapshotTaken { name: SnapshotId { last: driver.applier.applied(), bytes, checksum: 0 } }
}

#[test]
fn a_changed_state_is_saved_after_an_interval_for_each_64_mib() {
    let mut driver = SingleNode::leader(|config| config.checkpoint_interval_ticks = 100);
    let is_taken_after = |driver: &mut SingleNode, ticks| {
        driver.snapshots.clear();
        driver.tick(ticks);
        asked(driver) == ["TakeSnapshot { term: t1 }"]
    };
    assert!(!is_taken_after(&mut driver, 99) && is_taken_after(&mut driver, 1));

    driver.turn(vec![taken(&driver, 3 * (64 << 20))]);
    propose_some(&mut driver, 1, 1);
    assert!(!is_taken_after(&mut driver, 299) && is_taken_after(&mut driver, 1));

    driver.turn(vec![taken(&driver, 1)]);
    assert!(!is_taken_after(&mut driver, 1_000), "an unchanged state triggers no snapshot");
}

/// Only one snapshot is written at a time; a snapshot that becomes due meanwhile is taken later.
/// The larger the last snapshot is, the more the log must grow before the next snapshot.
///
/// Known bug (openraft #1829): a snapshot that becomes due while another snapshot is being taken is
/// forgotten.
/// Known bug (etcd #18055): two snapshots in quick succession cause a panic.
#[test]
fn a_snapshot_is_due_in_proportion_to_the_last_one_and_one_at_a_time() {
    let mut driver = SingleNode::leader(often);
    propose_some(&mut driver, 1, 20);
    assert_eq!(
        asked(&mut driver),
        ["TakeSnapshot { term: t1 }"],
        "only one snapshot is in progress at a time"
    );
    let size = 3_000;
    let done = taken(&driver, size);
    driver.turn(vec![done]);
    let effects = asked(&mut driver);
    assert!(
        effects.len() == 1 && effects[0].starts_with("Compact"),
        "the log is compacted, and no snapshot is due before it grows by {size} bytes: {effects:?}"
    );
    let mut count = 0;
    while driver.snapshots.is_empty() {
        count += 1;
        propose_some(&mut driver, 100 + count, 1);
    }
    assert_eq!(asked(&mut driver), ["TakeSnapshot { term: t1 }"]);
    driver.turn(vec![Input::SnapshotFailed]);
    propose_some(&mut driver, 500, 30);
    assert_eq!(
        asked(&mut driver),
        Vec::<String>::new(),
        "the node backs off after a failed snapshot"
    );
    driver.tick(10);
    assert_eq!(asked(&mut driver), ["TakeSnapshot { term: t1 }"]);
    let done = taken(&driver, size);
    driver.turn(vec![done]);
    asked(&mut driver);
    let mut count = 0;
    while asked(&mut driver).is_empty() {
        propose_some(&mut driver, 1_000 + count, 1);
        count += 1;
    }
    assert!(
        (20..60).contains(&count),
        "a snapshot is due once the log grows by the last snapshot's size: {count} commands"
    );
}

/// The log between the last two snapshots is kept for peers that are a little behind. If a peer
/// fetches a snapshot, all entries after it are kept.
#[test]
fn compaction_keeps_entries_for_the_slowest_peer_back_to_the_previous_snapshot() {
    let mut driver = SingleNode::leader_of(3, often);
    let cut = |driver: &mut SingleNode| -> u64 {
        let through = driver.snapshots.iter().filter_map(|effect| match effect {
            Effect::Compact { through, .. } => Some(through.0),
            _ => None,
        });
        through.last().expect("a snapshot lets the log be cut")
    };
    let mut lasts = Vec::new();
    let behind = driver.replica.raft().last().index.0;
    for round in 0..4 {
        for n in 0..40 {
            driver.turn(vec![propose(round * 100 + n + 1, None, 1, false)]);
            let matched = driver.replica.raft().last().index;
            driver.turn(vec![raft(PEER, 1, Message::AppendResponse { matched })]);
            driver.apply();
            let due =
                driver.snapshots.iter().any(|effect| matches!(effect, Effect::TakeSnapshot { .. }));
            if due && lasts.len() as u64 == round {
                driver.apply();
                lasts.push(driver.applier.applied().index.0);
                driver.snapshots.clear();
                let done = taken(&driver, 100);
                driver.turn(vec![done]);
                let kept = cut(&mut driver);
                match round {
                    0 => assert_eq!(kept, behind, "the third node is behind it"),
                    1 => assert_eq!(kept, lasts[0], "the third node is behind both"),
                    _ => assert_eq!(kept, lasts[0], "the third node fetches the first one"),
                }
                if round == 1 {
                    let last = EntryId::new(1, lasts[0]);
                    let ask = PeerMessage::SnapshotInUse { last };
                    driver.turn(vec![Input::Received { from: OTHER, message: ask }]);
                }
            }
        }
    }
    assert_eq!(lasts.len(), 4, "{lasts:?}");
}

fn meta(last: EntryId) -> SnapshotMeta {
    let membership = Arc::new(Membership::from_voters([1, 2, 3].map(NodeId::new)));
    SnapshotMeta {
        last,
        term: last.term,
        timestamp_ms: 5,
        uptime_ms: 0,
        epoch: 0,
        membership_index: Index(1),
        membership,
        level: Level::FIRST,
    }
}

fn name(last: EntryId) -> SnapshotId {
    SnapshotId { last, bytes: 1_000, checksum: 9 }
}

pub(crate) fn chunk(from: NodeId, last: EntryId, chunk: u64) -> Input {
    let bytes = Bytes::from(chunk.to_le_bytes().to_vec());
    Input::Received { from, message: PeerMessage::SnapshotChunk { name: name(last), chunk, bytes } }
}

pub(crate) fn stored(last: EntryId, next: u64, chunks: u64) -> Input {
    let whole = (next == chunks).then(|| meta(last));
    Input::ChunkStored { name: name(last), next, chunks, meta: whole }
}

/// Drains the node's sent messages, and returns its requests for snapshot chunks as (peer, chunk
/// number).
fn wanted(driver: &mut SingleNode) -> Vec<(u64, u64)> {
    let asks = driver.sent.drain(..).filter_map(|(to, message)| match message {
        PeerMessage::SnapshotChunkRequest { chunk, .. } => Some((to.get(), chunk)),
        _ => None,
    });
    asks.collect()
}

/// Drains the node's snapshot effects, and returns the numbers of the snapshot chunks that the node
/// asked the runtime to store.
fn kept(driver: &mut SingleNode) -> Vec<u64> {
    let kept = driver.snapshots.drain(..).filter_map(|effect| match effect {
        Effect::StoreChunk { chunk, .. } => Some(chunk),
        _ => None,
    });
    kept.collect()
}

/// Neither the offer of a newer snapshot nor a leader change interrupts a snapshot transfer. Only
/// lost chunks are requested again, and at most `snapshot_window_len` chunks are in memory. After
/// the installation, the node continues from the snapshot's last index.
///
/// Known bug (async-raft eed681d): a snapshot is installed while entries are applied.
/// Known bug (openraft #1761): callers wait for entries that a snapshot has replaced.
/// Known bug (hashicorp/raft #697): snapshots follow each other and the follower never catches up.
#[test]
fn a_fetch_runs_to_completion_and_replaces_the_log() {
    let mut driver = SingleNode::follower(often);
    driver.apply();
    let last = EntryId::new(1, 50);
    let offer = |from, term, last: EntryId| {
        raft(from, term, Message::SnapshotOffer { last, base: last.index })
    };
    driver.turn(vec![offer(PEER, 1, last)]);
    assert_eq!(
        wanted(&mut driver),
        [(2, 0)],
        "only chunk 0 is requested until the chunk count is known"
    );
    driver.turn(vec![chunk(PEER, last, 0), stored(last, 1, 6)]);
    assert_eq!((kept(&mut driver), wanted(&mut driver)), (vec![0], vec![(2, 1), (2, 2), (2, 3)]));
    driver.turn(vec![
        offer(PEER, 1, EntryId::new(1, 70)),
        chunk(OTHER, last, 1),
        chunk(PEER, EntryId::new(1, 51), 1),
    ]);
    assert_eq!(
        (kept(&mut driver), wanted(&mut driver)),
        (vec![], vec![]),
        "a newer offer and chunks from another node or snapshot are ignored during a fetch"
    );
    driver.turn(vec![chunk(PEER, last, 3), chunk(PEER, last, 2), chunk(PEER, last, 2)]);
    assert_eq!(kept(&mut driver), [], "chunks 2 and 3 are not stored before chunk 1 arrives");
    driver.tick(10);
    assert_eq!(wanted(&mut driver), [(2, 1)], "only the missing chunk is requested again");
    driver.turn(vec![chunk(PEER, last, 1), stored(last, 4, 6)]);
    assert_eq!((kept(&mut driver), wanted(&mut driver)), (vec![1, 2, 3], vec![(2, 4), (2, 5)]));
    driver.turn(vec![offer(OTHER, 2, EntryId::new(2, 90)), propose(7, None, 3, false)]);
    assert_eq!(wanted(&mut driver), [], "an offer from a new leader does not restart the fetch");
    let tells_leader = |driver: &SingleNode| {
        driver.sent.iter().any(|(to, message)| {
            *to == OTHER && matches!(message, PeerMessage::SnapshotInUse { .. })
        })
    };
    driver.tick(10);
    assert!(
        tells_leader(&driver),
        "the node asks the new leader to keep the log after the snapshot"
    );
    wanted(&mut driver);
    driver.turn(vec![chunk(PEER, last, 4), chunk(PEER, last, 5), stored(last, 6, 6)]);
    let effects = asked(&mut driver);
    assert_eq!(effects.last().map(String::as_str), Some("Restore { last: 1:50 }"), "{effects:?}");
    let status = driver.replica.status();
    assert_eq!(
        (status.raft.base, status.raft.commit, status.dispatched_through),
        (last, Index(50), Index(50))
    );
    driver.turn(vec![Input::Applied {
        through: Index(50),
        forwarded: vec![],
        unknown_sessions: vec![],
        checksums: vec![],
        level: Level::FIRST,
        wake_at_ms: None,
        wake_time: Duration::ZERO,
    }]);
    assert_eq!(driver.replica.status().applied_through, Index(50));
    driver.turn(vec![offer(OTHER, 2, EntryId::new(2, 90))]);
    assert_eq!(
        wanted(&mut driver),
        [(3, 0)],
        "a new fetch starts once the previous snapshot is applied"
    );
}

/// A follower aborts a snapshot transfer if the sending node does not respond, or responds that the
/// snapshot no longer exists. The follower can then start a new transfer.
#[test]
fn a_fetch_is_abandoned_if_the_source_is_silent_or_lacks_the_snapshot() {
    let mut driver = SingleNode::follower(often);
    let last = EntryId::new(1, 50);
    let offer = |last: EntryId| raft(PEER, 1, Message::SnapshotOffer { last, base: last.index });
    driver.turn(vec![offer(last)]);
    for _ in 0..3 {
        assert_eq!(wanted(&mut driver), [(2, 0)]);
        driver.tick(10);
    }
    assert_eq!(wanted(&mut driver), [(2, 0)]);
    driver.tick(10);
    assert_eq!(wanted(&mut driver), []);
    driver.turn(vec![offer(EntryId::new(1, 60))]);
    assert_eq!(wanted(&mut driver), [(2, 0)]);
    let gone = PeerMessage::SnapshotGone { last: EntryId::new(1, 60) };
    driver.turn(vec![Input::Received { from: PEER, message: gone }, offer(EntryId::new(1, 70))]);
    assert_eq!(wanted(&mut driver), [(2, 0)]);
    driver.turn(vec![stored(EntryId::new(1, 60), 1, 1)]);
    assert_eq!(
        driver.replica.raft().base(),
        EntryId::ZERO,
        "the last chunk of an abandoned fetch installs nothing"
    );
}

#[test]
fn an_abandoned_fetch_resumes_under_the_next_leader_after_the_stored_chunks() {
    let mut driver = SingleNode::follower(often);
    let last = EntryId::new(1, 50);
    driver.turn(vec![raft(PEER, 1, Message::SnapshotOffer { last, base: last.index })]);
    driver.turn(vec![chunk(PEER, last, 0), stored(last, 1, 6)]);
    driver.turn(vec![chunk(PEER, last, 1), chunk(PEER, last, 2), stored(last, 3, 6)]);
    // The source stays silent through all retries.
    for _ in 0..4 {
        driver.tick(10);
    }
    wanted(&mut driver);

    driver.turn(vec![raft(OTHER, 2, Message::SnapshotOffer { last, base: last.index })]);
    assert_eq!(wanted(&mut driver), [(3, 0)]);
    assert!(!driver.snapshots.drain(..).any(|effect| matches!(effect, Effect::DiscardSnapshot)));
    driver.turn(vec![chunk(OTHER, last, 0), stored(last, 3, 6)]);
    assert_eq!(wanted(&mut driver), [(3, 3), (3, 4), (3, 5)]);
    driver.turn(vec![chunk(OTHER, last, 3)]);
    assert_eq!(kept(&mut driver), [0, 3]);
}

/// Tests a node that sends a snapshot to a peer. The node limits the snapshot bytes per tick and
/// the number of queued requests for chunks. If it finds a damaged chunk, it takes a new snapshot.
#[test]
fn peers_are_served_at_a_bounded_rate() {
    let mut driver = SingleNode::leader_of(3, |config| {
        often(config);
        config.min_snapshot_log_bytes = 1 << 30;
        config.snapshot_send_bytes_per_tick = 1_000;
        config.max_snapshot_requests_len = 5;
    });
    let last = EntryId::new(1, 2);
    let ask = |chunk| Input::Received {
        from: PEER,
        message: PeerMessage::SnapshotChunkRequest { last, chunk },
    };
    driver.turn((0..20).map(ask).collect());
    assert_eq!(
        asked(&mut driver),
        Vec::<String>::new(),
        "no chunk is read before a tick grants send credit"
    );
    let mut chunks = Vec::new();
    let mut ticks = 0;
    while ticks < 60 {
        driver.tick(1);
        ticks += 1;
        let reads: Vec<u64> = driver
            .snapshots
            .drain(..)
            .filter_map(|effect| match effect {
                Effect::ReadChunk { chunk, .. } => Some(chunk),
                _ => None,
            })
            .collect();
        assert!(reads.len() <= 4, "at most four chunks are read at a time");
        let found =
            |chunk| Chunk::Found { name: name(last), chunk, bytes: Bytes::from(vec![0; 5_000]) };
        driver.turn(
            reads
                .iter()
                .map(|chunk| Input::ChunkRead { to: PEER, last, found: found(*chunk) })
                .collect(),
        );
        chunks.extend(reads.iter().map(|chunk| (*chunk, ticks)));
    }
    assert_eq!(
        chunks.iter().map(|(chunk, _)| *chunk).collect::<Vec<_>>(),
        [0, 1, 2, 3, 4],
        "requests beyond max_snapshot_requests_len are dropped"
    );
    assert!(chunks[4].1 - chunks[0].1 >= 20, "20,000 bytes take 20 ticks: {chunks:?}");
    driver.turn(vec![ask(0)]);
    driver.tick(100);
    asked(&mut driver);
    driver.turn(vec![Input::ChunkRead { to: PEER, last, found: Chunk::Damaged }]);
    assert_eq!(asked(&mut driver), ["TakeSnapshot { term: t1 }"]);
    assert!(
        driver.sent.iter().any(|(_, message)| matches!(message, PeerMessage::SnapshotGone { .. }))
    );
}

/// Drains the sent messages. Returns the peers that were asked to keep the log, and those that were
/// released from that.
fn notified_peers(driver: &mut SingleNode) -> (Vec<u64>, Vec<u64>) {
    let (mut keeping, mut released) = (Vec::new(), Vec::new());
    for (to, message) in driver.sent.drain(..) {
        match message {
            PeerMessage::SnapshotInUse { .. } => keeping.push(to.get()),
            PeerMessage::SnapshotReleased { .. } => released.push(to.get()),
            _ => {}
        }
    }
    (keeping, released)
}

/// The leader, whose commit index is `commit`, sends the entries up to `through`.
fn append(driver: &mut SingleNode, through: u64, commit: u64) {
    let prev = driver.replica.raft().last();
    let entry = |index| Entry {
        id: EntryId::new(1, index),
        timestamp_ms: 5,
        uptime_ms: 0,
        payload: Payload::Noop { epoch: 0 },
    };
    let entries = (prev.index.0 + 1..=through).map(entry).collect();
    driver.turn(vec![raft(
        PEER,
        1,
        Message::AppendRequest { prev, entries, commit: Index(commit) },
    )]);
}

/// Regression test: the links reconnect when a snapshot reveals the members, which lost the
/// acknowledgement. A new leader then repeated its own offer, and the node fetched the state again.
#[test]
fn a_node_that_can_continue_with_the_leaders_log_declines_its_snapshot() {
    let mut driver = SingleNode::follower(often);
    append(&mut driver, 50, 50);
    driver.sent.clear();
    let last = EntryId::new(1, 90);
    let offer = |base| raft(OTHER, 2, Message::SnapshotOffer { last, base: Index(base) });

    driver.turn(vec![offer(50)]);
    let acknowledgement = Message::AppendResponse { matched: Index(50) };
    assert!(driver.sent.iter().any(|(to, message)| {
        *to == OTHER && matches!(message, PeerMessage::Raft(it) if it.message == acknowledgement)
    }));
    assert_eq!(wanted(&mut driver), []);

    driver.turn(vec![offer(51)]);
    assert_eq!(wanted(&mut driver), [(3, 0)]);
}

/// Regression test: only the leader kept the log, so its successor had to send another snapshot.
#[test]
fn all_peers_are_asked_to_keep_the_log_until_the_node_has_caught_up() {
    let mut driver = SingleNode::follower(often);
    driver.apply();
    let last = EntryId::new(1, 50);
    driver.turn(vec![raft(PEER, 1, Message::SnapshotOffer { last, base: last.index })]);
    assert_eq!(notified_peers(&mut driver), (vec![2, 3], vec![]));
    driver.turn(vec![Input::Connected { peer: NodeId::new(4), start: 1 }]);
    assert_eq!(
        notified_peers(&mut driver),
        (vec![4], vec![]),
        "a newly connected peer outside the known membership is also asked to keep the log"
    );

    driver.turn(vec![chunk(PEER, last, 0), stored(last, 1, 1)]);
    driver.tick(10);
    assert_eq!(
        notified_peers(&mut driver),
        (vec![2, 3, 4], vec![]),
        "peers are asked to keep the log while the node restores the snapshot"
    );
    driver.turn(vec![Input::Applied {
        through: last.index,
        forwarded: vec![],
        unknown_sessions: vec![],
        checksums: vec![],
        level: Level::FIRST,
        wake_at_ms: None,
        wake_time: Duration::ZERO,
    }]);
    append(&mut driver, 60, 70);
    driver.turn(vec![raft(PEER, 1, heartbeat(60, 2))]);
    driver.tick(10);
    assert_eq!(
        notified_peers(&mut driver),
        (vec![2, 3, 4], vec![]),
        "peers are asked to keep the log while the node is behind the leader"
    );

    append(&mut driver, 70, 70);
    driver.tick(10);
    driver.tick(10);
    assert_eq!(notified_peers(&mut driver), (vec![], vec![2, 3, 4]));
}

#[test]
fn a_follower_keeps_the_log_for_a_peer_until_it_is_released_or_short_of_space() {
    let last = EntryId::new(1, 10);
    let from_peer = |message| Input::Received { from: OTHER, message };
    let compacted = |driver: &SingleNode| match driver.snapshots.last() {
        Some(Effect::Compact { through, .. }) => through.0,
        other => panic!("{other:?}"),
    };
    for end in [from_peer(PeerMessage::SnapshotReleased { last }), Input::SpaceLow(true)] {
        let mut driver = SingleNode::follower(often);
        driver.turn(vec![from_peer(PeerMessage::SnapshotInUse { last })]);
        for through in [10, 20, 30, 40] {
            append(&mut driver, through, through);
            driver.apply();
            driver.turn(vec![taken(&driver, 1 << 20)]);
        }
        let earlier = PeerMessage::SnapshotReleased { last: EntryId::new(1, 5) };
        driver.turn(vec![from_peer(earlier)]);
        assert_eq!(compacted(&driver), 10);
        driver.turn(vec![end]);
        assert_eq!(compacted(&driver), 30);
    }
}

#[test]
fn a_snapshot_that_does_not_fit_is_released_and_discarded_once_it_is_not_needed() {
    let mut driver = SingleNode::follower(|_| {});
    let last = EntryId::new(1, 50);
    driver.turn(vec![raft(PEER, 1, Message::SnapshotOffer { last, base: last.index })]);
    notified_peers(&mut driver);
    driver.turn(vec![Input::ChunkDiskFull]);
    assert_eq!(notified_peers(&mut driver), (vec![], vec![2, 3]));
    assert!(driver.snapshots.is_empty(), "the next attempt can use the stored chunks");
    append(&mut driver, 50, 50);
    assert_eq!(asked(&mut driver), ["DiscardSnapshot"]);
}
