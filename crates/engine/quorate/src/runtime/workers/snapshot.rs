//! The three snapshot threads. One writes the snapshots of a state in memory, one the checkpoints of
//! a state on disk, and one reads and stores the chunks of transfers. They are separate because
//! writing a large snapshot takes minutes, and a transfer must not wait for that.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use quorate_persist::SnapshotDir;
use quorate_persist::checkpoint::{self, Durable, Saved};
use quorate_persist::transfer::{ChunkJob, Transfers};
use quorate_raft::snapshot::SnapshotMeta;
use quorate_raft::types::{Index, NodeId};
use quorate_replica::apply::PendingCheckpoint;
use quorate_replica::input::{Input, Ticket};
use quorate_replica::request::Maintenance;
use quorate_replica::state_machine::{Snapshot, Storage};
use quorate_replica::wire::PeerMessage;
use quorate_wal::RealDisk;
use tokio::sync::mpsc;
use xxhash_rust::xxh3::Xxh3Default;

use crate::error::NodeError;
use crate::net::peers::Peers;
use crate::runtime::event::{Event, Inbox};
use crate::runtime::maintenance::Shared;
use crate::runtime::maintenance::repair::RepairJob;
use crate::runtime::state_dir::RealStateDir;
use crate::status::Verification;
use crate::telemetry::metrics::Counters;

pub(super) enum SnapshotJob {
    /// Write a snapshot to its file.
    Write { meta: SnapshotMeta, write: Snapshot },
    /// Hash the state in [`Shared::unverified`].
    Verify,
}

pub(crate) enum PeerJob {
    Chunk(ChunkJob<RealDisk>),
    /// Read a range of keys for a peer that is repairing its storage.
    Scan {
        peer: NodeId,
        ticket: Ticket,
        index: Index,
        from: Bytes,
        to: Bytes,
    },
}

/// Writes snapshots of this node's state.
pub(crate) struct SnapshotWorker {
    pub(super) dir: SnapshotDir<RealDisk>,
    pub(super) jobs: mpsc::Receiver<SnapshotJob>,
    pub(super) shared: Arc<Shared>,
    pub(super) inbox: Inbox,
}

impl SnapshotWorker {
    /// Runs until the applier has exited.
    pub(crate) fn run(mut self) -> Result<(), NodeError> {
        while let Some(job) = self.jobs.blocking_recv() {
            let SnapshotJob::Write { meta, write } = job else {
                self.verify();
                self.inbox.blocking_send(Event::DamageChanged);
                continue;
            };
            let last = meta.last;
            let result = self.dir.write(meta, write).and_then(|written| written.sync());
            if let Ok(name) = &result {
                tracing::info!(%last, bytes = name.bytes, "wrote a snapshot");
            }
            self.inbox.complete(result.map(|name| Input::SnapshotTaken { name }))?;
        }
        Ok(())
    }

    fn verify(&self) {
        let Some((index, write)) = self.shared.unverified().take() else { return };
        let mut out = HashWriter { hasher: Xxh3Default::new(), bytes: 0 };
        let error = write(&mut out).err().map(|error| error.to_string());
        if let Some(error) = &error {
            tracing::warn!(%index, error, "cannot verify the state");
        }
        let hash = error.is_none().then(|| out.hasher.digest());
        self.shared.status().verification =
            Some(Verification { index, bytes: out.bytes, hash, error, ..Verification::default() });
    }
}

struct HashWriter {
    hasher: Xxh3Default,
    bytes: u64,
}

impl io::Write for HashWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.hasher.update(bytes);
        self.bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Saves the checkpoints of a state machine on disk.
pub(crate) struct CheckpointWorker {
    pub(super) dir: SnapshotDir<RealDisk>,
    pub(super) state_dir: RealStateDir,
    pub(super) storage: Arc<dyn Storage>,
    pub(super) shared: Arc<Shared>,
    pub(super) repairs: std::sync::mpsc::SyncSender<RepairJob>,
    /// Wakes the compaction thread.
    pub(super) saved: std::sync::mpsc::SyncSender<()>,
    pub(super) jobs: mpsc::Receiver<PendingCheckpoint>,
    pub(super) inbox: Inbox,
    pub(super) counters: Arc<Counters>,
}

impl CheckpointWorker {
    /// Runs until the applier has exited.
    pub(crate) fn run(mut self) -> Result<(), NodeError> {
        while let Some(pending) = self.jobs.blocking_recv() {
            let last = pending.meta.last;
            let start = Instant::now();
            let durable = checkpoint::write(&self.dir, pending).and_then(|written| written.sync());
            match durable.and_then(Durable::save) {
                Ok(saved) => {
                    self.counters.checkpoint.observe(start.elapsed());
                    tracing::debug!(%last, duration = ?start.elapsed(), "saved a checkpoint");
                    if let Some(maintenance) = saved.maintenance {
                        self.begin_maintenance(maintenance, last.index);
                    }
                    let storage = Some(&*self.storage);
                    finish_checkpoint(saved, storage, &self.state_dir, &self.shared, &self.inbox);
                    let _ = self.saved.try_send(());
                }
                Err(failure) => self.inbox.complete(Err(failure))?,
            }
        }
        Ok(())
    }

    /// This must precede the report of the checkpoint, after which the storage may change again.
    fn begin_maintenance(&self, maintenance: Maintenance, index: Index) {
        if maintenance == Maintenance::Compact {
            return self.shared.release_pins();
        }
        if let Ok(pinned) = self.storage.pin() {
            self.shared.add_pin(index, Arc::clone(&pinned));
            // Drop the job if the queue is full. The requester will retry.
            let _ = self.repairs.try_send(RepairJob { maintenance, index, pinned });
        }
    }
}

/// Tells the scrub and the replica of a complete checkpoint.
pub(super) fn finish_checkpoint(
    saved: Saved,
    storage: Option<&dyn Storage>,
    state_dir: &RealStateDir,
    shared: &Shared,
    inbox: &Inbox,
) {
    shared.set_checkpoint(saved.name.last);
    if let Err(error) = saved.finish(storage, state_dir, |input| inbox.report(input)) {
        tracing::warn!(%error, "cannot remove the marker of a damaged state");
    }
}

/// Reads the snapshot chunks that peers request, and stores those that they send.
pub(crate) struct ChunkWorker {
    pub(super) transfers: Transfers<RealDisk>,
    pub(super) jobs: mpsc::Receiver<PeerJob>,
    pub(super) inbox: Inbox,
    pub(super) shared: Arc<Shared>,
    pub(super) peers: Arc<Peers>,
}

impl ChunkWorker {
    /// Runs until the event loop has exited and the queue is empty.
    pub(crate) fn run(mut self) -> Result<(), NodeError> {
        while let Some(job) = self.jobs.blocking_recv() {
            match job {
                PeerJob::Chunk(job) => self.transfer(job)?,
                PeerJob::Scan { peer, ticket, index, from, to } => {
                    let entries = self.shared.scan(index, &from, &to);
                    let _ = self.peers.send(peer, &PeerMessage::ScanResponse { ticket, entries });
                }
            }
        }
        Ok(())
    }

    fn transfer(&mut self, job: ChunkJob<RealDisk>) -> Result<(), NodeError> {
        let is_first_chunk = matches!(job, ChunkJob::Store(0, _));
        let result = self.transfers.run(job).transpose();
        self.shared.status().snapshot_needs_bytes = self.transfers.needed_bytes;
        if let Some(Ok(Input::SnapshotTaken { name })) = &result {
            tracing::info!(last = %name.last, bytes = name.bytes, "pinned a snapshot for a peer");
        } else if is_first_chunk && let Some(Ok(Input::ChunkStored { name, next, .. })) = &result {
            let reused_chunks = next - 1;
            tracing::info!(last = %name.last, bytes = name.bytes, reused_chunks, "fetching a snapshot");
        }
        result.map_or(Ok(()), |result| self.inbox.complete(result))
    }
}
