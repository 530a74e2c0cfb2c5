//! Snapshots: taking them, serving them to peers, and fetching one when the leader has compacted
//! entries that this node needs.
//!
//! - `policy`: when to take a snapshot and how far to compact the log.
//! - `transfer`: both ends of a chunked transfer.
//! - `catch_up`: how all nodes keep the log that follows a snapshot in transfer.
//! - `checkpoint`, `export`: what takes the place of snapshots if the state is on disk (ADR 9).

pub(crate) mod catch_up;
pub(crate) mod checkpoint;
pub(crate) mod export;
pub(crate) mod policy;
pub(crate) mod transfer;

use quorate_raft::ready;
use quorate_raft::snapshot::{SnapshotId, SnapshotMeta};
use quorate_raft::types::{EntryId, Index, NodeId};

use crate::effect::Effect;
use crate::input::Chunk;
use crate::propose::quiesce::Quiescence;
use crate::replica::Replica;
use crate::snapshot::transfer::ChunkRequest;
use crate::wire::PeerMessage;

impl Replica {
    /// A snapshot of this node is durable, or was found at its start.
    pub(crate) fn on_snapshot_taken(&mut self, name: SnapshotId) {
        self.metrics.snapshots_taken += 1;
        self.metrics.snapshot_bytes = name.bytes;
        if self.raft.takes_checkpoints() {
            return self.on_exported(name.last);
        }
        self.raft.step(ready::Input::SnapshotTaken { last: name.last });
        self.snapshot_policy.on_taken(name, self.raft.base().index);
        self.compact_log();
    }

    pub(crate) fn on_snapshot_failed(&mut self) {
        self.metrics.snapshots_failed += 1;
        let not_before = self.tick + self.config.snapshot_retry_ticks;
        if self.raft.takes_checkpoints() {
            self.exports.on_failed(not_before);
        } else {
            self.snapshot_policy.on_failed(not_before);
        }
    }

    /// A backup needs a snapshot or a checkpoint that covers `through`.
    pub(crate) fn on_snapshot_wanted(&mut self, through: Index) {
        if self.raft.takes_checkpoints() {
            self.snapshot_policy.wanted |= self.snapshot_through() < through;
        } else {
            self.snapshot_policy.wanted |= self.raft.snapshot().index < through;
        }
    }

    /// The last index of the newest snapshot or checkpoint that a backup can use.
    pub(crate) fn snapshot_through(&self) -> Index {
        if self.raft.takes_checkpoints() {
            self.checkpoints.newest.map_or(Index(0), |last| last.index)
        } else {
            self.raft.snapshot().index
        }
    }

    /// Compacts the log, but keeps the entries that peers are likely to need.
    pub(crate) fn compact_log(&mut self) {
        if self.apply.installing.is_some() {
            // If the installation fails on a full disk, the node still needs its entries.
            return;
        }
        if self.raft.takes_checkpoints() {
            return self.compact_to_checkpoint();
        }
        let keep = self.snapshot_server.pinned();
        // If the disk is full, compact even the entries that a slow peer still needs. That peer can
        // fetch the snapshot instead.
        let full = self.raft.is_paused();
        let slowest = if full { Some(Index(u64::MAX)) } else { self.raft.slowest_peer() };
        let pinned = self.log_pins().iter().map(|(_, last)| last.index).min();
        let Some(through) = self.snapshot_policy.compaction_index(&self.config, slowest, pinned)
        else {
            return;
        };
        assert!(through <= self.raft.snapshot().index, "the log is removed only up to a snapshot");
        self.effects.push(Effect::Compact { through, keep });
    }

    /// Takes a snapshot of all dispatched batches, if one is due.
    pub(crate) fn take_snapshot(&mut self) {
        if self.raft.takes_checkpoints() {
            self.start_export();
            return self.take_checkpoint();
        }
        if self.apply.installing.is_none() && self.snapshot_policy.is_due(&self.config, self.tick) {
            self.snapshot_policy.on_started(self.tick);
            self.effects.push(Effect::TakeSnapshot { term: self.raft.term() });
        }
    }

    /// Drives snapshot transfers: requests chunks, and reads those that peers have requested.
    pub(crate) fn drive_transfers(&mut self) {
        if self.fetcher.too_large.take_if(|last| !self.raft.needs_snapshot(*last)).is_some() {
            // Another leader still had the entries, so this node no longer lacks space.
            self.discard_snapshot();
        }
        if let Some(fetch) = &self.fetcher.fetch {
            let source = fetch.source;
            let last = fetch.last;
            if !fetch.complete && !self.raft.needs_snapshot(last) {
                // The log has meanwhile received the entries that the snapshot covers, so the
                // snapshot is not needed.
                return self.discard_snapshot();
            }
            for chunk in self.fetcher.wanted(&self.config) {
                self.send(source, PeerMessage::SnapshotChunkRequest { last, chunk });
            }
        }
        while let Some(ChunkRequest { to, last, chunk }) = self.snapshot_server.next() {
            self.exports.on_read(last, self.tick + self.config.snapshot_pin_ticks);
            self.effects.push(Effect::ReadChunk { to, last, chunk });
        }
    }

    /// Sends a snapshot chunk to the peer that requested it. If the chunk is missing or damaged,
    /// sends `SnapshotGone` instead.
    pub(crate) fn on_chunk_read(&mut self, to: NodeId, last: EntryId, found: Chunk) {
        if !self.raft.takes_checkpoints() {
            self.snapshot_policy.wanted |= found == Chunk::Damaged;
        } else if !matches!(found, Chunk::Found { .. }) {
            self.remove_export(last);
        }
        if let Chunk::Found { name, chunk, bytes } = found {
            self.snapshot_server.on_read(bytes.len());
            self.metrics.snapshot_bytes_sent += bytes.len() as u64;
            self.send(to, PeerMessage::SnapshotChunk { name, chunk, bytes });
        } else {
            self.snapshot_server.on_read(0);
            self.send(to, PeerMessage::SnapshotGone { last });
        }
    }

    /// All chunks before `next` are stored. With the last one the snapshot is complete.
    pub(crate) fn on_chunk_stored(
        &mut self,
        name: SnapshotId,
        next: u64,
        chunks: u64,
        meta: Option<SnapshotMeta>,
    ) {
        // The transfer may have ended, and a new one may overwrite its chunks.
        let Some(fetch) = self.fetcher.on_stored(name, next, chunks, self.tick) else { return };
        if let Some(meta) = meta {
            fetch.complete = true;
            self.raft.step(ready::Input::SnapshotReceived(meta));
        }
    }

    /// The snapshot does not fit on the disk. That may last for days, so the peers keep nothing for
    /// this node between its attempts.
    pub(crate) fn on_chunk_disk_full(&mut self) {
        if let Some(fetch) = self.fetcher.fetch.take() {
            self.fetcher.too_large = Some(fetch.last);
        }
        self.fetcher.not_before = self.tick + self.config.snapshot_retry_ticks;
        self.release_snapshot();
    }

    /// Ends the transfer and deletes its chunks, because this node does not need the snapshot any
    /// more.
    pub(crate) fn discard_snapshot(&mut self) {
        self.fetcher.fetch = None;
        self.effects.push(Effect::DiscardSnapshot);
    }

    /// Raft is installing a received snapshot. The entries it covers will not be applied here, so
    /// their proposals are retried.
    pub(crate) fn on_installing(&mut self, last: EntryId) {
        if self.apply.installing == Some(last.index) {
            // Raft is retrying an installation that failed on a full disk.
            return;
        }
        self.metrics.snapshots_installed += 1;
        self.apply.on_installing(last.index);
        self.snapshot_policy.on_installed(last);
        // Only the leader's next append will show how far behind this node still is.
        self.postpone_announcement();
        self.retry_truncated(Index(0));
    }

    /// Tells the applier to restore the state from a received snapshot, once its installation is
    /// durable.
    pub(crate) fn restore(&mut self) {
        if self.raft.takes_checkpoints() {
            self.retry_restore();
            // Batches that are held back need further checkpoints, and none may overlap a restore.
            if self.snapshot_policy.in_progress || !self.apply.inflight.is_empty() {
                return;
            }
        }
        let Some(last) = self.apply.take_restore(self.now.monotonic_us) else { return };
        assert!(
            self.raft.snapshot().index == last,
            "the newest snapshot is the one that was installed"
        );
        self.fetcher.fetch = None;
        // The snapshot may contain the end of a hold.
        self.quiescence = Quiescence::default();
        self.effects.push(Effect::Restore { last: self.raft.snapshot() });
    }

    /// Returns the next tick at which snapshot chunks must be sent or requested again.
    pub(crate) fn next_snapshot_tick(&self) -> Option<u64> {
        if self.snapshot_server.waits_for_credit() {
            return Some(self.tick + 1);
        }
        self.fetcher.next_tick(&self.config)
    }
}
