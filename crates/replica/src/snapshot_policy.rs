//! When this node takes a snapshot, and how far it compacts the log afterwards.
//!
//! A snapshot is due when the log since the last one is as long as that snapshot. So writing snapshots costs about as much as writing the log,
//! for a state of any size, and after a restart the node applies at most about as many bytes of log as it reads from the snapshot.

use std::collections::VecDeque;

use quorate_core::entry::Entry;
use quorate_core::snapshot::SnapshotName;
use quorate_core::types::{EntryId, Index};

use crate::config::ReplicaConfig;

/// The entries since the last snapshot, and the last snapshots of this node.
#[derive(Debug, Default)]
pub(crate) struct SnapshotPolicy {
    /// A snapshot is being written. The next one waits for its end.
    taking: bool,
    /// No snapshot is taken before this tick, because the last attempt failed.
    not_before: u64,
    /// A snapshot is due even if the log is short: the newest one is damaged, or a peer that has lost its state needs a newer one.
    pub(crate) wanted: bool,
    /// The size of the newest snapshot.
    snapshot_bytes: u64,
    /// Bytes of entries that were handed to the applier since the start.
    handed_bytes: u64,
    /// The value of `handed_bytes` when the newest snapshot was taken, and the entries since then.
    taken_bytes: u64,
    entries: u64,
    /// The last snapshots in order, each with the value of `handed_bytes` when it was taken. Invariant: at most `MARKS_LEN_MAX`.
    marks: VecDeque<(EntryId, u64)>,
}

impl SnapshotPolicy {
    pub(crate) fn on_handed(&mut self, entries: &[Entry]) {
        self.entries += entries.len() as u64;
        self.handed_bytes += entries.iter().map(|entry| entry.encoded_len() as u64).sum::<u64>();
    }

    pub(crate) fn is_due(&self, config: &ReplicaConfig, tick: u64) -> bool {
        if self.taking || self.entries == 0 && !self.wanted || tick < self.not_before {
            return false;
        }
        let bytes = self.handed_bytes - self.taken_bytes;
        let by_bytes = bytes >= config.snapshot_log_bytes_min.max(self.snapshot_bytes);
        let by_entries = self.entries >= config.snapshot_entries_min && bytes >= self.snapshot_bytes / 4;
        self.wanted || by_bytes || by_entries
    }

    /// A snapshot is being taken, after all batches that were handed to the applier.
    pub(crate) fn on_taking(&mut self) {
        assert!(!self.taking, "one snapshot is taken at a time");
        self.taking = true;
        self.wanted = false;
        self.taken_bytes = self.handed_bytes;
        self.entries = 0;
    }

    /// A snapshot of this node is durable, or was found at the start.
    pub(crate) fn on_taken(&mut self, name: SnapshotName) {
        self.taking = false;
        if self.marks.back().is_some_and(|(newest, _)| newest.index > name.last.index) {
            // A newer snapshot of a peer was installed while this one was written.
            return;
        }
        self.snapshot_bytes = name.bytes;
        self.marks.push_back((name.last, self.taken_bytes));
        if self.marks.len() > MARKS_LEN_MAX {
            self.marks.pop_front();
        }
    }

    /// The snapshot could not be written. The next attempt is due at `not_before`.
    pub(crate) fn on_failed(&mut self, not_before: u64) {
        self.taking = false;
        self.wanted = true;
        self.not_before = not_before;
    }

    /// The disk is full. Requests a snapshot if there are new entries, so that the log can be compacted further.
    pub(crate) fn on_full(&mut self) {
        self.wanted |= self.entries > 0;
    }

    /// A snapshot of a peer has replaced the state. Restarts the count of entries and bytes for the next snapshot.
    pub(crate) fn on_installed(&mut self, last: EntryId) {
        self.taken_bytes = self.handed_bytes;
        self.entries = 0;
        self.marks.clear();
        self.marks.push_back((last, self.handed_bytes));
    }

    /// The last entry that may be removed from the log.
    ///
    /// Between the last two snapshots, the leader keeps the entries that its slowest peer lacks: otherwise each snapshot would force every peer that
    /// is a little behind to fetch it. A node that does not lead keeps all of these entries, because it may lead next. The log after `pinned`, the
    /// oldest snapshot that a peer is fetching, is kept too, if it has at most `snapshot_pin_log_bytes_max`: otherwise the peer would fetch one
    /// snapshot after the other and never catch up.
    pub(crate) fn cut(
        &self,
        config: &ReplicaConfig,
        slowest: Option<Index>,
        pinned: Option<Index>,
    ) -> Option<Index> {
        let (newest, _) = self.marks.back()?;
        let before = self.marks.iter().rev().nth(1).map_or(Index(0), |(last, _)| last.index);
        let cut = slowest.map_or(before, |slowest| slowest.clamp(before, newest.index));
        let pinned = pinned.filter(|pinned| {
            let mark = self.marks.iter().rev().find(|(last, _)| last.index <= *pinned);
            mark.is_some_and(|(_, bytes)| self.handed_bytes - bytes <= config.snapshot_pin_log_bytes_max)
        });
        Some(cut.min(pinned.unwrap_or(cut)))
    }
}

/// How many snapshots of this node are remembered. No log entries are kept for a peer that fetches an older snapshot.
const MARKS_LEN_MAX: usize = 64;
