//! When this node takes a snapshot, and how far it compacts the log afterwards.
//!
//! A snapshot is due when the log since the last one is as long as that snapshot. So writing
//! snapshots costs about as much as writing the log, for a state of any size, and after a restart
//! the node applies at most about as many bytes of log as it reads from the snapshot.
//!
//! A snapshot is also due after some time, because a short log can be slow to apply, and a store on
//! disk frees the space of deleted data only after a checkpoint.
//!
//! For a state machine on disk, the same rules schedule checkpoints, by the size of their file.

use std::collections::VecDeque;

use quorate_raft::entry::Entry;
use quorate_raft::raft::Raft;
use quorate_raft::snapshot::SnapshotId;
use quorate_raft::types::{EntryId, Index};

use crate::config::ReplicaConfig;
use crate::wire::group::count_commands;

/// Decides when to take a snapshot and how far to compact the log. Tracks the recent snapshots and
/// the growth of the log since the newest one.
#[derive(Debug, Default)]
pub(crate) struct SnapshotPolicy {
    /// A snapshot is being written. The next one waits for its end.
    pub(crate) in_progress: bool,
    /// No snapshot is taken before this tick, because the last attempt failed.
    not_before: u64,
    /// Forces a snapshot even if the log has grown little: for example, the newest snapshot is
    /// damaged, or a peer needs a newer snapshot.
    pub(crate) wanted: bool,
    /// When the last snapshot began.
    pub(crate) started_tick: u64,
    /// The size of the newest snapshot.
    snapshot_bytes: u64,
    /// Entry bytes dispatched to the applier since the start.
    dispatched_bytes: u64,
    /// `dispatched_bytes` when the newest snapshot was taken.
    taken_bytes: u64,
    /// The entries since then. A group counts once for each command, like the time to replay it.
    entries: u64,
    /// The last entry and `dispatched_bytes` of each recent snapshot, oldest first.
    history: VecDeque<(EntryId, u64)>,
}

impl SnapshotPolicy {
    /// The policy of a node that starts with `raft`.
    pub(crate) fn starting_from(raft: &Raft) -> SnapshotPolicy {
        let mut policy = SnapshotPolicy::default();
        if raft.takes_checkpoints() && raft.snapshot().index > Index(0) {
            // Unless `Input::CheckpointTaken` follows, the state was restored and is not saved yet.
            policy.on_installed(raft.snapshot());
            policy.wanted = true;
        }
        policy
    }

    pub(crate) fn on_dispatched(&mut self, entries: &[Entry]) {
        self.entries += entries.iter().map(|entry| count_commands(entry) as u64).sum::<u64>();
        self.dispatched_bytes +=
            entries.iter().map(|entry| entry.encoded_len() as u64).sum::<u64>();
    }

    pub(crate) fn is_due(&self, config: &ReplicaConfig, tick: u64) -> bool {
        if self.in_progress || self.entries == 0 && !self.wanted || tick < self.not_before {
            return false;
        }
        let bytes = self.dispatched_bytes - self.taken_bytes;
        let by_bytes = bytes >= config.min_snapshot_log_bytes.max(self.snapshot_bytes);
        let by_entries =
            self.entries >= config.min_snapshot_entries && bytes >= self.snapshot_bytes / 4;
        let intervals = self.snapshot_bytes.div_ceil(SNAPSHOT_BYTES_PER_INTERVAL).max(1);
        let by_time = (tick - self.started_tick) / intervals >= config.checkpoint_interval_ticks;
        self.wanted || by_bytes || by_entries || by_time
    }

    pub(crate) fn on_started(&mut self, tick: u64) {
        assert!(!self.in_progress, "one snapshot is taken at a time");
        self.in_progress = true;
        self.started_tick = tick;
        self.wanted = false;
        self.taken_bytes = self.dispatched_bytes;
        self.entries = 0;
    }

    /// A snapshot of this node is durable, or was found at the start. The log begins after `base`.
    pub(crate) fn on_taken(&mut self, name: SnapshotId, base: Index) {
        self.in_progress = false;
        if self.history.back().is_some_and(|(newest, _)| newest.index > name.last.index) {
            // A newer snapshot from a peer was installed while this one was being written.
            return;
        }
        self.snapshot_bytes = name.bytes;
        self.history.push_back((name.last, self.taken_bytes));
        if self.history.len() > MAX_HISTORY_LEN {
            self.history.remove(self.least_useful(base));
        }
    }

    /// The position of the snapshot to forget. The history must span the whole log, or the size of a
    /// pinned part would be unknown. So within the log, it is thinned where it is densest.
    fn least_useful(&self, base: Index) -> usize {
        let history = &self.history;
        if history[1].0.index <= base {
            return 0;
        }
        // `compaction_index` needs the last two.
        let inner = 1..history.len() - 2;
        inner.min_by_key(|at| history[at + 1].1 - history[at - 1].1).expect("the history is full")
    }

    /// The snapshot could not be written. The next attempt is due at `not_before`.
    pub(crate) fn on_failed(&mut self, not_before: u64) {
        self.in_progress = false;
        self.wanted = true;
        self.not_before = not_before;
    }

    /// Requests a snapshot if there are new entries.
    pub(crate) fn want_if_changed(&mut self) {
        self.wanted |= self.entries > 0;
    }

    /// A snapshot of a peer has replaced the state. Restarts the count of entries and bytes for the
    /// next snapshot.
    pub(crate) fn on_installed(&mut self, last: EntryId) {
        self.taken_bytes = self.dispatched_bytes;
        self.entries = 0;
        self.history.clear();
        self.history.push_back((last, self.dispatched_bytes));
    }

    /// The last entry of the newest snapshot, taken or installed.
    pub(crate) fn newest(&self) -> Option<EntryId> {
        self.history.back().map(|(last, _)| *last)
    }

    /// Returns the newest checkpoint that is at least `intervals` times the configured distance
    /// behind the latest. Unsaved changes can trigger checkpoints far more often than that.
    ///
    /// If none is that old, returns the oldest, or frequent restarts would let the log grow for
    /// ever.
    pub(crate) fn behind(&self, config: &ReplicaConfig, intervals: u64) -> Index {
        let mut earlier = self.history.iter().rev();
        let Some((newest, newest_bytes)) = earlier.next() else { return Index(0) };
        let oldest = earlier.clone().next_back();
        let found = earlier.find(|(last, bytes)| {
            (newest_bytes - bytes) / intervals >= config.min_snapshot_log_bytes
                || (newest.index.0 - last.index.0) / intervals >= config.min_snapshot_entries
        });
        found.or(oldest).map_or(Index(0), |(last, _)| last.index)
    }

    /// Whether the log after `index` is short enough to be kept for a peer.
    pub(crate) fn may_pin(&self, config: &ReplicaConfig, index: Index) -> bool {
        let before = self.history.iter().rev().find(|(last, _)| last.index <= index);
        self.dispatched_bytes - before.map_or(0, |(_, bytes)| *bytes)
            <= config.max_snapshot_pin_log_bytes
    }

    /// Returns the index up to which the log may be compacted.
    ///
    /// Of the entries between the last two snapshots, the leader keeps those that its slowest peer
    /// lacks. So a peer that is a little behind needs no snapshot. A follower keeps all entries
    /// between the last two snapshots, because it may become the leader.
    ///
    /// `pinned` is the oldest snapshot that a peer is fetching. The entries after it are kept too,
    /// unless they exceed `max_snapshot_pin_log_bytes`. Without these entries, the peer would need
    /// another snapshot after each transfer and might never catch up.
    pub(crate) fn compaction_index(
        &self,
        config: &ReplicaConfig,
        slowest: Option<Index>,
        pinned: Option<Index>,
    ) -> Option<Index> {
        let (newest, _) = self.history.back()?;
        let before = self.history.iter().rev().nth(1).map_or(Index(0), |(last, _)| last.index);
        let compaction_index =
            slowest.map_or(before, |slowest| slowest.clamp(before, newest.index));
        let pinned = pinned.filter(|pinned| {
            let snapshot = self.history.iter().rev().find(|(last, _)| last.index <= *pinned);
            snapshot.is_some_and(|(_, bytes)| {
                self.dispatched_bytes - bytes <= config.max_snapshot_pin_log_bytes
            })
        });
        Some(compaction_index.min(pinned.unwrap_or(compaction_index)))
    }
}

/// A larger snapshot waits for several intervals, so that a few entries do not cause constant rewrites.
const SNAPSHOT_BYTES_PER_INTERVAL: u64 = 64 << 20;
/// The number of snapshots that `SnapshotPolicy` tracks.
const MAX_HISTORY_LEN: usize = 4_096;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pin_outlasts_more_checkpoints_than_the_history_holds() {
        let pin = Index(10_000);
        let config =
            ReplicaConfig { max_snapshot_pin_log_bytes: 4_500, ..ReplicaConfig::new(1, 1) };
        let mut policy = SnapshotPolicy::default();
        // Each entry has one byte, and is followed by a checkpoint.
        for index in 1..=14_501 {
            assert!(policy.may_pin(&config, pin), "at {index}");
            policy.dispatched_bytes += 1;
            policy.on_started(0);
            let last = EntryId::new(1, index);
            policy.on_taken(SnapshotId { last, bytes: 1, checksum: 0 }, pin.min(last.index));
        }
        assert!(!policy.may_pin(&config, pin));
        assert_eq!(policy.history.len(), MAX_HISTORY_LEN);
    }
}
