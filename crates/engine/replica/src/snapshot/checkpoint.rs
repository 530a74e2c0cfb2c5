//! Checkpoints of a state machine that keeps its state on disk (ADR 9).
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
    pub(crate) newest: Option<EntryId>,
    /// When to repeat a restore that failed on a full disk.
    restore_tick: Option<u64>,
    /// The entries up to this one hold data that must leave the disk.
    erase_through: Index,
    /// When to try again to remove them.
    erase_tick: u64,
    /// The end of the log when a snapshot was last restored. An install moves the base of the log,
    /// but if it keeps later entries, the earlier ones stay in their segment.
    restored_log_end: Index,
    is_space_low: bool,
    /// The application still wants to read the entries after this one.
    retained_after: Option<Index>,
}

impl Replica {
    /// Takes a checkpoint if one is due.
    pub(crate) fn take_checkpoint(&mut self) {
        if self.apply.restoring.is_none() && self.snapshot_policy.is_due(&self.config, self.tick) {
            self.snapshot_policy.on_started(self.tick);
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
        self.snapshot_policy.on_taken(name, self.raft.base().index);
        self.raft.step(ready::Input::SnapshotTaken { last: name.last });
        self.raft.step(ready::Input::StateFull(false));
        self.effects.push(Effect::CheckpointFinished { saved: true });
        self.compact_log();
        // A transfer that a restart has interrupted would have resumed by now.
        if self.tick >= self.config.snapshot_pin_ticks {
            self.discard_abandoned_snapshot();
        }
    }

    fn discard_abandoned_snapshot(&mut self) {
        if self.fetcher.fetch.is_none() && self.fetcher.not_before <= self.tick {
            self.discard_snapshot();
        }
    }

    pub(crate) fn on_compaction_wanted(&mut self, through: Index) {
        let through = through.max(self.checkpoints.restored_log_end);
        if through > self.checkpoints.erase_through {
            self.checkpoints.erase_through = through;
            self.checkpoints.erase_tick = self.tick;
            if self.is_erasing() {
                self.discard_abandoned_snapshot();
            }
        }
    }

    /// The state has what the damaged file had, so a checkpoint makes that file unnecessary.
    pub(crate) fn on_log_damaged(&mut self, through: Index) {
        // Without a state there is nothing to save, and only the peers can help.
        if self.apply.applied == Index(0) {
            return;
        }
        self.on_checkpoint_wanted();
        if through > Index(0) {
            // Later entries may still be truncated. If they stay, the next scrub reports them again.
            self.on_compaction_wanted(through.min(self.raft.status().commit));
        }
    }

    pub(crate) fn on_space_low(&mut self, is_low: bool) {
        self.checkpoints.is_space_low = is_low;
        if is_low {
            self.compact_log();
        }
    }

    pub(crate) fn on_retain_log(&mut self, after: Option<Index>) {
        let before = std::mem::replace(&mut self.checkpoints.retained_after, after);
        if before.is_some() && before != after {
            self.compact_log();
        }
    }

    /// Whether the node is short of space, or its log has entries that must leave the disk.
    pub(crate) fn must_shrink_log(&self) -> bool {
        self.checkpoints.is_space_low || self.raft.is_paused() || self.is_erasing()
    }

    fn is_erasing(&self) -> bool {
        self.raft.base().index < self.checkpoints.erase_through
    }

    /// Works towards a log that begins after `erase_through`. That takes a new segment, a checkpoint
    /// that covers the old one, and peers that have its entries.
    pub(crate) fn erase_log(&mut self) {
        if !self.is_erasing() || self.tick < self.checkpoints.erase_tick {
            return;
        }
        self.checkpoints.erase_tick = self.tick + self.raft.election_timeout_ticks();
        self.effects.push(Effect::CloseSegment { through: self.checkpoints.erase_through });
        // Another checkpoint is of no use while a peer or the application holds the log back.
        if self.plan_compaction().is_none_or(|(newest, through)| through == newest.index) {
            self.snapshot_policy.want_if_changed();
        }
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
        if through > Index(0) && self.raft.takes_checkpoints() {
            self.checkpoints.restored_log_end = self.raft.status().last.index;
            self.effects.push(Effect::CloseSegment { through });
        }
        self.raft.step(ready::Input::StateFull(false));
    }

    /// Compacts the log up to the newest checkpoint. Sending a large state is expensive, so this keeps
    /// more entries for peers than a node with its state in memory does.
    pub(crate) fn compact_to_checkpoint(&mut self) {
        if let Some((newest, through)) = self.plan_compaction() {
            self.effects.push(Effect::Compact { through, keep: vec![newest] });
        }
    }

    /// Returns the newest checkpoint, and the index through which the log may be compacted.
    fn plan_compaction(&mut self) -> Option<(EntryId, Index)> {
        // After an install, older checkpoints are useless.
        let newest = self.checkpoints.newest;
        let newest = newest.filter(|_| newest == self.snapshot_policy.newest())?;
        // A node with a full disk does not lead, so no peer needs its entries.
        let is_alone = self.raft.membership().members().len() == 1;
        let needed =
            if self.raft.is_paused() || is_alone { newest.index } else { self.needed_by_peers() };
        let retained = self.checkpoints.retained_after.filter(|after| {
            let after = self.raft.base().index.max(*after);
            !self.checkpoints.is_space_low
                && !self.raft.is_paused()
                && self.snapshot_policy.may_pin(&self.config, after)
        });
        let through = retained.into_iter().chain([needed]).fold(newest.index, Index::min);
        // The entries up to the base are unreadable, even if an install has left their segment.
        Some((newest, through.max(self.raft.base().index.min(newest.index))))
    }

    /// Returns the index after which peers are likely to need the log.
    fn needed_by_peers(&mut self) -> Index {
        let policy = &self.snapshot_policy;
        let config = &self.config;
        let recent = policy.behind(config, 1);
        let slowest = self.raft.slowest_peer();
        let peers = self.raft.status().peers;
        let mut lagging =
            slowest.map_or(recent, |slowest| slowest.max(policy.behind(config, MAX_LAG_INTERVALS)));
        if self.must_shrink_log() {
            // Only the peers that are catching up right now are worth the space.
            let active = peers.iter().filter(|peer| peer.recently_active).map(|peer| peer.matched);
            lagging = lagging.max(active.min().unwrap_or(Index(u64::MAX)));
        }
        let mut pins: Vec<Index> =
            self.exports.pins().filter(|_| self.keeps_log_for_transfers()).collect();
        for (node, last) in self.log_pins() {
            let peer = peers.iter().find(|peer| peer.node == node && peer.matched >= last.index);
            // The peer has the snapshot, but takes long to restore it and then to catch up. If it
            // has restarted meanwhile, it no longer says so itself.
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
