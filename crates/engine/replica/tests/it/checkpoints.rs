//! A leader that takes checkpoints: how much log it keeps for a peer, and when it pins and releases
//! a snapshot.

use quorate_raft::message::{Envelope, Message};
use quorate_raft::snapshot::SnapshotId;
use quorate_raft::types::{EntryId, Index, NodeId};
use quorate_replica::effect::Effect;
use quorate_replica::input::{Chunk, Input, Ticket};
use quorate_replica::request::{CommandEnvelope, CommandKind};
use quorate_replica::wire::PeerMessage;
use quorate_replica::wire::group::encode_command;

use crate::apply::applier::envelope;
use crate::support::single_node::{PEER, SingleNode, heartbeat, heartbeat_response, propose, raft};

const LATE: NodeId = NodeId::new(3);
/// The entries between two checkpoints.
const INTERVAL: u64 = 5;
const PIN_TICKS: u64 = 1_000;

/// The leader of three voters, of which `LATE` has stopped acknowledging entries.
struct Leader {
    node: SingleNode,
    base: u64,
    /// The effects for snapshots.
    snapshots: Vec<Effect>,
}

impl Leader {
    fn new() -> Leader {
        Leader::with_interval(INTERVAL)
    }

    fn with_interval(entries: u64) -> Leader {
        let node = SingleNode::checkpointing_leader_of(3, |config| {
            config.min_snapshot_entries = entries;
            config.snapshot_pin_ticks = PIN_TICKS;
        });
        let mut leader = Leader { node, base: 0, snapshots: Vec::new() };
        leader.run(INTERVAL, true);
        leader.node.acknowledge_all(3);
        leader.node.turn(vec![Input::Dropped { peer: LATE }]);
        leader
    }

    fn last(&self) -> SnapshotId {
        SnapshotId { last: self.node.applier.applied(), bytes: 1, checksum: 0 }
    }

    /// Commits `count` entries, 100 ticks apart, and completes each checkpoint and compaction.
    fn run(&mut self, count: u64, late_is_up: bool) {
        for _ in 0..count {
            let node = &mut self.node;
            node.turn(vec![propose(node.replica.raft().last().index.0, None, 1, false)]);
            let matched = node.replica.raft().last().index;
            node.turn(vec![raft(PEER, 1, Message::AppendResponse { matched })]);
            node.apply();
            node.tick(100);
            let up = [PEER].into_iter().chain(late_is_up.then_some(LATE));
            node.turn(up.map(|peer| raft(peer, 1, heartbeat_response(0, 0))).collect());
            while let Some(effect) = self.node.snapshots.pop() {
                match effect {
                    Effect::TakeCheckpoint { .. } => {
                        self.node.turn(vec![Input::CheckpointTaken { name: self.last() }]);
                    }
                    Effect::Compact { through, .. } if through.0 > self.base.max(1) => {
                        self.base = through.0;
                        self.node.turn(vec![Input::Compacted { base: EntryId::new(1, through.0) }]);
                    }
                    Effect::TakeSnapshot { .. }
                    | Effect::ExportSnapshot
                    | Effect::RemoveSnapshot { .. } => {
                        self.snapshots.push(effect);
                    }
                    _ => {}
                }
            }
        }
    }

    /// Lets `LATE` fall behind and return, and pins a snapshot for it.
    fn export(&mut self) -> EntryId {
        self.run(20 * INTERVAL, false);
        self.run(1, true);
        let name = self.last();
        self.node.turn(vec![Input::SnapshotTaken { name }]);
        name.last
    }

    fn kept(&self) -> u64 {
        self.last().last.index.0 - self.base
    }
}

#[test]
fn peer_that_is_down_gets_a_bounded_log_and_no_snapshot() {
    let mut leader = Leader::new();
    let matched = leader.last().last.index.0;
    leader.run(7 * INTERVAL, false);
    assert_eq!(leader.base, matched, "a restart needs no snapshot");
    leader.run(3 * INTERVAL, false);
    assert!(leader.base > matched);
    assert!(leader.snapshots.is_empty(), "{:?}", leader.snapshots);
}

#[test]
fn log_is_kept_until_the_peer_has_restored_the_snapshot_and_caught_up() {
    let mut leader = Leader::new();
    leader.run(20 * INTERVAL, false);
    // The snapshot is a fresh checkpoint.
    leader.run(1, true);
    let name = leader.last();
    // One is enough, however long it takes to pin it.
    leader.run(20 * INTERVAL, true);
    assert!(matches!(leader.snapshots[..], [Effect::ExportSnapshot]), "{:?}", leader.snapshots);
    leader.snapshots.clear();
    let message = PeerMessage::SnapshotChunkRequest { last: name.last, chunk: 0 };
    leader.node.turn(vec![Input::SnapshotTaken { name }, Input::Received { from: LATE, message }]);

    // The peer acknowledges the install, and then takes no entries while it restores the state.
    let matched = name.last.index;
    leader.node.turn(vec![raft(LATE, 1, Message::AppendResponse { matched })]);
    leader.run(40 * INTERVAL, true);
    assert_eq!(Index(leader.base), matched);
    assert!(
        matches!(leader.snapshots[..], [Effect::RemoveSnapshot { last }] if last == name.last),
        "{:?}",
        leader.snapshots
    );

    leader.run(2 * PIN_TICKS / 100 + INTERVAL, false);
    assert!(leader.kept() < 10 * INTERVAL, "it has died: {}", leader.kept());
}

/// Regression test: each attempt of the peer renewed its pin on the same snapshot.
#[test]
fn log_is_not_kept_for_a_peer_without_disk_space() {
    let mut leader = Leader::new();
    let last = leader.export();
    let message = PeerMessage::SnapshotChunkRequest { last, chunk: 0 };
    leader.node.turn(vec![Input::Received { from: LATE, message }]);
    leader.run(INTERVAL + 1, true);
    assert!(leader.base <= last.index.0);
    let message = PeerMessage::SnapshotReleased { last };
    leader.node.turn(vec![Input::Received { from: LATE, message }]);
    leader.run(1, true);
    assert!(leader.base > last.index.0);
}

/// Regression test: each offer prolonged the life of the snapshot, and so of the log after it.
#[test]
fn log_is_not_kept_for_a_peer_that_ignores_the_offers() {
    let mut leader = Leader::new();
    let last = leader.export();
    for _ in 0..20 * leader.node.replica.raft().election_timeout_ticks() / 100 {
        // The leader repeats its offer when the peer responds to a later heartbeat.
        let round = leader.node.sent.iter().rev().find_map(|(_, message)| match message {
            PeerMessage::Raft(Envelope { message: Message::Heartbeat { round, .. }, .. }) => {
                Some(*round)
            }
            _ => None,
        });
        leader.node.turn(vec![raft(LATE, 1, heartbeat_response(round.unwrap(), 0))]);
        leader.run(1, true);
    }
    let offers = leader.node.sent.iter().filter(|(_, message)| {
        matches!(
            message,
            PeerMessage::Raft(Envelope { message: Message::SnapshotOffer { .. }, .. })
        )
    });
    assert!(offers.count() > 16);
    assert!(leader.base > last.index.0);
}

/// Checkpoints bound the time of a replay, which depends on the commands and not on the entries.
#[test]
fn each_command_of_a_group_counts_towards_the_next_checkpoint() {
    let is_due_after = |commands| {
        let mut node = SingleNode::checkpointing_leader_of(3, |config| {
            config.min_snapshot_entries = 50;
        });
        let line = encode_command(None, &envelope(None, 1).body).unwrap();
        let body = line.repeat(commands).into();
        let command = CommandEnvelope { kind: CommandKind::Group, body, ..Default::default() };
        let ticket = Ticket(1);
        node.turn(vec![Input::Propose { ticket, command, explain: false, timeout_ticks: None }]);
        node.acknowledge_all(3);
        node.apply();
        node.snapshots.iter().any(|effect| matches!(effect, Effect::TakeCheckpoint { .. }))
    };
    assert!(!is_due_after(40));
    assert!(is_due_after(50));
}

#[test]
fn damaged_segment_that_is_pinned_causes_no_further_checkpoints() {
    let mut leader = Leader::with_interval(1_000);
    let through = leader.last().last.index;
    let timeout = leader.node.replica.raft().election_timeout_ticks().div_ceil(100);
    leader.node.turn(vec![Input::RetainLog(Some(Index(2))), Input::LogDamaged { through }]);
    leader.run(2, false);
    let taken = |leader: &Leader| leader.node.replica.status().metrics.checkpoints_taken;
    let before = taken(&leader);
    leader.run(5 * timeout, false);
    assert_eq!((taken(&leader), leader.base), (before, 2));
    leader.node.turn(vec![Input::RetainLog(None)]);
    leader.run(1, false);
    assert!(leader.base >= through.0);
}

#[test]
fn former_leader_keeps_its_snapshot_only_while_chunks_are_requested() {
    let mut leader = Leader::new();
    let last = leader.export();
    let node = &mut leader.node;
    let mut is_removed_despite = |message: PeerMessage| {
        for _ in 0..20 * node.replica.raft().election_timeout_ticks() / 100 {
            let message = message.clone();
            node.turn(vec![
                raft(PEER, 2, heartbeat(1, 1)),
                Input::Received { from: LATE, message },
            ]);
            if node.snapshots.pop_if(|effect| matches!(effect, Effect::ReadChunk { .. })).is_some()
            {
                let name = SnapshotId { last, bytes: 1, checksum: 0 };
                let found = Chunk::Found { name, chunk: 0, bytes: "x".into() };
                node.turn(vec![Input::ChunkRead { to: LATE, last, found }]);
            }
            node.tick(100);
        }
        node.snapshots.iter().any(|effect| matches!(effect, Effect::RemoveSnapshot { .. }))
    };
    assert!(!is_removed_despite(PeerMessage::SnapshotChunkRequest { last, chunk: 0 }));
    assert!(is_removed_despite(PeerMessage::SnapshotInUse { last }));
}

#[test]
fn former_leader_that_is_short_of_space_keeps_no_log_for_its_snapshot() {
    let mut leader = Leader::new();
    let last = leader.export();
    leader.run(INTERVAL + 1, true);
    leader.node.turn(vec![raft(PEER, 2, heartbeat(1, 1)), Input::SpaceLow(true)]);
    let effects = &leader.node.snapshots;
    assert!(
        matches!(effects[..], [Effect::Compact { through, .. }] if through > last.index),
        "{effects:?}"
    );
}
