//! Checkpoints of a state machine that keeps its state on disk (ADR 44).
//!
//! To Raft, a checkpoint is a snapshot that cannot be sent: it allows the log to be compacted. It
//! is reported only once both its file and the state machine's changes are durable. Until then, a
//! restart needs the previous checkpoint and the log after it.

use quorate_raft::ready;
use quorate_raft::snapshot::SnapshotId;
use quorate_raft::types::{EntryId, Index};

use crate::effect::Effect;
use crate::replica::Replica;

#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    /// The last entry of the newest complete checkpoint.
    newest: Option<EntryId>,
    /// When to repeat a restore that failed on a full disk.
    restore_tick: Option<u64>,
    /// When the last checkpoint began.
    started_tick: u64,
}

impl Replica {
    /// Takes a checkpoint if one is due.
    pub(crate) fn take_checkpoint(&mut self) {
        // In a quiet cluster, deletions would otherwise never reach the disk and free its space.
        if self.tick - self.checkpoints.started_tick >= self.config.checkpoint_interval_ticks {
            self.snapshot_policy.want_if_changed();
        }
        if self.apply.restoring.is_none() && self.snapshot_policy.is_due(&self.config, self.tick) {
            self.snapshot_policy.on_started();
            self.checkpoints.started_tick = self.tick;
            self.effects.push(Effect::TakeCheckpoint { term: self.raft.term() });
        }
    }

    /// The applier asks again when a running checkpoint has finished.
    pub(crate) fn on_checkpoint_wanted(&mut self) {
        self.snapshot_policy.wanted |= !self.snapshot_policy.in_progress;
    }

    pub(crate) fn on_checkpoint_taken(&mut self, name: SnapshotId) {
        self.checkpoints.newest = Some(name.last);
        if !self.snapshot_policy.in_progress {
            // The node has just started from this checkpoint.
            self.snapshot_policy.wanted = false;
            return;
        }
        self.metrics.checkpoints_taken += 1;
        self.snapshot_policy.on_taken(name);
        self.raft.step(ready::Input::SnapshotTaken { last: name.last });
        self.raft.step(ready::Input::StateFull(false));
        self.effects.push(Effect::CheckpointFinished { saved: true });
        self.compact_log();
    }

    pub(crate) fn on_checkpoint_full(&mut self) {
        self.metrics.checkpoints_failed += 1;
        self.snapshot_policy.on_failed(self.tick + self.config.snapshot_retry_ticks);
        self.raft.step(ready::Input::StateFull(true));
        self.effects.push(Effect::CheckpointFinished { saved: false });
    }

    pub(crate) fn on_restore_full(&mut self) {
        if self.apply.restoring.is_none() {
            // The restore was part of the node's start.
            self.apply.on_restoring(self.apply.applied, self.now.monotonic_us);
        }
        self.checkpoints.restore_tick = Some(self.tick + self.config.snapshot_retry_ticks);
        self.raft.step(ready::Input::StateFull(true));
    }

    pub(crate) fn retry_restore(&mut self) {
        if self.checkpoints.restore_tick.take_if(|tick| *tick <= self.tick).is_some() {
            self.effects.push(Effect::Restore { last: self.raft.snapshot() });
        }
    }

    /// The received snapshot is kept, and restored again after a crash, until a checkpoint covers
    /// it.
    pub(crate) fn on_restored(&mut self, through: Index) {
        self.snapshot_policy.wanted = through > Index(0);
        self.raft.step(ready::Input::StateFull(false));
    }

    /// Compacts the log up to the newest checkpoint. A full snapshot is expensive, so this keeps
    /// more entries for peers than a node with its state in memory does.
    pub(crate) fn compact_to_checkpoint(&mut self) {
        // After an install, older checkpoints are useless.
        let newest = self.checkpoints.newest;
        let Some(newest) = newest.filter(|_| newest == self.snapshot_policy.newest()) else {
            return;
        };
        // A node with a full disk does not lead, so no peer needs its entries.
        let is_alone = self.raft.membership().members().len() == 1;
        let needed =
            if self.raft.is_paused() || is_alone { newest.index } else { self.needed_by_peers() };
        self.effects
            .push(Effect::Compact { through: needed.min(newest.index), keep: vec![newest] });
    }

    /// Returns the index after which peers are likely to need the log.
    fn needed_by_peers(&mut self) -> Index {
        let (policy, config) = (&self.snapshot_policy, &self.config);
        let recent = policy.behind(config, 1);
        let slowest = self.raft.slowest_peer();
        let lagging =
            slowest.map_or(recent, |slowest| slowest.max(policy.behind(config, MAX_LAG_INTERVALS)));
        let peers = self.raft.status().peers;
        let mut pins: Vec<Index> = self.exports.pins().collect();
        for (node, last) in self.snapshot_server.pins() {
            let peer = peers.iter().find(|peer| peer.node == node && peer.matched >= last.index);
            // The peer has the snapshot, but takes long to restore it and then to catch up.
            if peer.is_some_and(|peer| peer.recently_active && peer.matched < recent) {
                self.snapshot_server.on_fetching(node, last, self.tick);
            }
            pins.push(peer.map_or(last.index, |peer| peer.matched));
        }
        pins.into_iter().filter(|pin| policy.may_pin(config, *pin)).fold(lagging, Index::min)
    }
}

/// A leader keeps the log for a peer that is behind by up to this many times
/// `min_snapshot_log_bytes` or `min_snapshot_entries`. That covers a restart under load.
const MAX_LAG_INTERVALS: u64 = 8;
