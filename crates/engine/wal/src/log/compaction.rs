//! Compaction, and the installation of snapshots from peers.
//!
//! Crash safety comes from the order of operations. A snapshot is durable before anything that it
//! covers is removed, and `LOG` names the new first segment before the old ones are deleted. There
//! is thus never a gap between the snapshot and the log, and recovery deletes any leftovers.

use quorate_raft::entry::HardState;
use quorate_raft::snapshot::SnapshotMeta;
use quorate_raft::types::{EntryId, Index};

use crate::disk::Disk;
use crate::error::LogError;
use crate::format::record::SECTOR;
use crate::format::segment::{Position, SegmentSummary, segment_name};
use crate::log::Log;
use crate::log::index::LogIndex;
use crate::meta::manifest::Manifest;
use crate::recovery::open::{LogOptions, LogReset, StateStorage, reset_log};
use crate::recovery::snapshot_selection;
use crate::snapshot;
use crate::snapshot::file::{Origin, file_name};
use crate::snapshot::{attachment, incoming};

impl<D: Disk> Log<D> {
    /// Deletes the segments that contain only entries up to `through`, and all snapshots except the
    /// newest and those in `keep`.
    ///
    /// With [`StateStorage::OnDisk`], `keep` must name one complete checkpoint instead; the newest
    /// file may belong to a checkpoint that is still running. The older checkpoints and the received
    /// snapshots that it covers are deleted.
    ///
    /// Returns the new [`base`](Log::base). Only whole segments are deleted, so it may be lower
    /// than `through`.
    ///
    /// # Errors
    /// [`LogError::Full`] if `LOG` cannot be replaced; no segment was deleted, and the call can be
    /// retried. [`LogError::Io`] poisons the log.
    ///
    /// # Panics
    /// If no snapshot covers `through`.
    pub fn compact(&mut self, through: Index, keep: &[EntryId]) -> Result<EntryId, LogError> {
        self.check_healthy()?;
        self.begin_changes()?;
        let compacted = self.compact_with(through, keep);
        self.poisoned = matches!(&compacted, Err(error) if !matches!(error, LogError::Full { .. }));
        compacted
    }

    /// Starts a new segment if the current one has entries up to `through`. Only whole segments are
    /// deleted, so those entries would otherwise stay on the disk until the segment is full.
    ///
    /// # Errors
    /// [`LogError::Full`] if there is no space for a segment; the call can be retried.
    /// [`LogError::Io`] poisons the log.
    pub fn close_segment(&mut self, through: Index) -> Result<(), LogError> {
        self.check_healthy()?;
        let current = self.summaries.back().expect("there is always a last segment");
        if self.install_pending || current.previous.index >= through.min(self.last().index) {
            return Ok(());
        }
        self.begin_changes()?;
        self.rotate(0)
    }

    fn compact_with(&mut self, through: Index, keep: &[EntryId]) -> Result<EntryId, LogError> {
        let snapshots = snapshot::list(self.dir.disk())?;
        let on_disk = matches!(self.options.storage, StateStorage::OnDisk(_));
        let newest = if on_disk {
            keep.first().copied()
        } else {
            snapshots
                .iter()
                .rfind(|(_, origin)| *origin != Origin::Checkpoint)
                .map(|(last, _)| *last)
        };
        let newest = newest.filter(|newest| newest.index >= through);
        let newest = newest.expect("a snapshot covers the compacted entries");
        // Snapshots are removed first: on a full disk that makes space for `LOG`.
        for (last, origin) in snapshots {
            let is_obsolete = match origin {
                _ if !on_disk => last != newest && !keep.contains(&last),
                Origin::Checkpoint => last.index < newest.index,
                Origin::Received | Origin::Taken => last.index <= newest.index,
            };
            if is_obsolete {
                let name = file_name(last, origin);
                let removed = self.dir.disk().remove(&name);
                removed.map_err(|error| LogError::io("cannot remove", &name, error))?;
            }
        }
        if on_disk {
            attachment::remove_orphans(self.dir.disk())?;
        }
        if let Some((place, base)) = self.first_to_keep(through) {
            let first_segment = self.summaries[place].segment;
            let LogOptions { cluster, group, .. } = self.options;
            Manifest { cluster, group, first_segment, base }.write(self.dir.disk())?;
            for summary in self.summaries.drain(..place) {
                let name = segment_name(summary.segment);
                // The scrub may have retired the segment because its file is missing.
                let removed = incoming::remove_if_present(self.dir.disk(), &name);
                removed.map_err(|error| LogError::io("cannot remove", &name, error))?;
            }
            self.index.compact(base);
        }
        snapshot_selection::remove_quarantined(self.dir.disk(), newest)?;
        assert!(
            self.index.base().index <= self.index.last().index,
            "the last entry is not before the base"
        );
        Ok(self.index.base())
    }

    /// Finds the newest segment with which the log can begin after compaction. Returns its position
    /// in `summaries`, and the new base: the entry that was last in the log when the segment was
    /// created.
    ///
    /// Truncations make two checks necessary. The new base must still be in the log. And no segment
    /// that is kept may hold an entry at or below the index of the new base.
    pub(super) fn first_to_keep(&self, through: Index) -> Option<(usize, EntryId)> {
        let mut lowest = None;
        for (place, summary) in self.summaries.iter().enumerate().skip(1).rev() {
            lowest = [lowest, summary.lowest].into_iter().flatten().min();
            let base = summary.previous;
            let is_present = base.index >= self.index.base().index
                && self.index.term_at(base.index) == base.term;
            if base.index <= through
                && is_present
                && lowest.is_none_or(|lowest| lowest > base.index)
            {
                return Some((place, base));
            }
        }
        None
    }

    /// Installs a snapshot from a peer, and returns whether the log holds the snapshot's last
    /// entry. If so, the log keeps the later entries, because this node has acknowledged them, and
    /// drops the earlier ones, damaged or not. If not, all entries are removed, and an empty log
    /// with `hard_state` begins in a new segment.
    ///
    /// If the disk has no space for the new segment, the old log stays in use: it still has space
    /// for term and vote. A repeated attempt, or the next startup, completes the install.
    pub(crate) fn install(
        &mut self,
        meta: &SnapshotMeta,
        hard_state: HardState,
    ) -> Result<bool, LogError> {
        assert!(
            hard_state.term >= meta.last.term,
            "the term of a node is at least that of its last entry"
        );
        incoming::adopt(self.dir.disk(), meta)?;
        if self.index.holds(meta.last) {
            self.index.compact(meta.last);
            assert!(self.base() == meta.last, "the log continues after the snapshot");
            return Ok(true);
        }
        self.restart_after(meta.last, hard_state)?;
        Ok(false)
    }

    /// Removes all entries, and begins an empty log after `base` in a new segment.
    pub(crate) fn restart_after(
        &mut self,
        base: EntryId,
        hard_state: HardState,
    ) -> Result<(), LogError> {
        let reset =
            LogReset { base, segment: self.end.segment + 1, batch: self.next_batch, hard_state };
        let begun = reset_log(self.dir.disk(), &self.options, reset);
        if matches!(begun, Err(LogError::Full { .. })) {
            // Remove the new segment of the failed install. That is safe, because `LOG` does not
            // refer to it yet.
            let _ = self.dir.disk().remove(&segment_name(reset.segment));
        }
        let (file, len) = begun?;
        for summary in self.summaries.drain(..) {
            let name = segment_name(summary.segment);
            self.dir
                .disk()
                .remove(&name)
                .map_err(|error| LogError::io("cannot remove", &name, error))?;
        }
        self.file = file;
        self.segment_len = len;
        self.first_batch = reset.batch;
        self.end = Position { segment: reset.segment, offset: SECTOR as u64 };
        self.durable = self.end;
        self.hard_state = hard_state;
        self.index = LogIndex::new(reset.base);
        self.summaries.push_back(SegmentSummary {
            segment: reset.segment,
            previous: reset.base,
            lowest: None,
        });
        self.written_bytes += SECTOR as u64;
        assert!(self.last() == base, "there is no gap between snapshot and log");
        Ok(())
    }
}
