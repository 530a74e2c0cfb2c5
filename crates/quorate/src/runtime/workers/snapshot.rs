//! The three snapshot threads. One writes this node's full snapshots, one its checkpoints, and one
//! reads and stores the chunks of transfers. They are separate because writing a large snapshot
//! takes minutes, and neither a checkpoint nor a transfer must wait for that.

use std::io::{self, BufWriter, Write};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use quorate_raft::snapshot::{SnapshotId, SnapshotMeta};
use quorate_raft::types::{EntryId, NodeId};
use quorate_replica::apply::PendingCheckpoint;
use quorate_replica::input::{Chunk, Input};
use quorate_replica::state_machine::{Snapshot, StorageFailure};
use quorate_wal::{
    IncomingSnapshot, LogError, RealDisk, SnapshotFile, SnapshotOptions, SnapshotWriter,
    StateStorage, incoming, remove_export,
};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::Cancellable;
use crate::error::NodeError;
use crate::runtime::event::{Event, report};
use crate::runtime::state_dir::{self, StateDir};
use crate::telemetry::metrics::Counters;

pub(super) struct SnapshotJob {
    pub(super) meta: SnapshotMeta,
    pub(super) write: Snapshot,
}

pub(crate) enum ChunkJob {
    /// Read a chunk of a local snapshot for a peer.
    Read { to: NodeId, last: EntryId, chunk: u64 },
    /// Store a chunk that a peer has sent.
    Store { chunk: u64, bytes: Bytes },
    /// Delete the partially received snapshot.
    Discard,
    /// Delete a snapshot that was written for peers or a backup.
    Remove { last: EntryId },
}

/// Writes snapshots of this node's state.
pub(crate) struct SnapshotWorker {
    pub(super) disk: RealDisk,
    pub(super) options: SnapshotOptions,
    pub(super) state: StateStorage,
    pub(super) stop: CancellationToken,
    pub(super) jobs: mpsc::Receiver<SnapshotJob>,
    pub(super) inbox: mpsc::Sender<Event>,
    pub(super) counters: Arc<Counters>,
}

enum WriteError {
    /// The log is unaffected, so the node carries on without a new snapshot.
    Retry(LogError),
    /// The disk failed, and the node must stop.
    Fatal(LogError),
}

impl From<LogError> for WriteError {
    fn from(error: LogError) -> WriteError {
        if matches!(error, LogError::Full { .. }) {
            WriteError::Retry(error)
        } else {
            WriteError::Fatal(error)
        }
    }
}

impl SnapshotWorker {
    /// Runs until the applier has exited.
    pub(crate) fn run(mut self) -> Result<(), NodeError> {
        while let Some(SnapshotJob { meta, write }) = self.jobs.blocking_recv() {
            let last = meta.last;
            let input = match self.write(meta, write) {
                Ok(name) => {
                    tracing::info!(%last, bytes = name.bytes, "wrote a snapshot");
                    Input::SnapshotTaken { name }
                }
                Err(WriteError::Retry(error)) => {
                    tracing::warn!(%last, %error, "cannot write a snapshot, will retry");
                    let is_damage = matches!(error, LogError::StateDamaged { .. });
                    self.counters.snapshot_met_damage.store(is_damage, Ordering::Release);
                    Input::SnapshotFailed
                }
                Err(WriteError::Fatal(error)) => return Err(NodeError::storage(error)),
            };
            report(&self.inbox, input);
        }
        Ok(())
    }

    fn write(&self, meta: SnapshotMeta, write: Snapshot) -> Result<SnapshotId, WriteError> {
        let mut writer = SnapshotWriter::begin(self.disk.clone(), self.options, meta)?;
        // The error may come from the disk or from the state machine.
        let written = if self.state == StateStorage::InMemory {
            write(&mut writer)
        } else {
            let mut out = BufWriter::new(Cancellable(&mut writer, &self.stop));
            catch_storage_failure(|| write(&mut out)).and_then(|()| out.flush())
        };
        if let Err(error) = written {
            let is_damage =
                self.state != StateStorage::InMemory && error.kind() == io::ErrorKind::InvalidData;
            let error = if is_damage { state_dir::error(error) } else { writer.failure(error) };
            writer.discard()?;
            return Err(WriteError::Retry(error));
        }
        Ok(writer.finish()?)
    }
}

/// Runs `write`, and turns a call to `storage_failed` in it into an error.
fn catch_storage_failure(write: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    catch_unwind(AssertUnwindSafe(write)).unwrap_or_else(|panic| {
        let failure = panic.downcast::<StorageFailure>();
        Err(failure.unwrap_or_else(|panic| resume_unwind(panic)).0)
    })
}

/// Saves the checkpoints of a state machine on disk.
pub(crate) struct CheckpointWorker {
    pub(super) disk: RealDisk,
    pub(super) options: SnapshotOptions,
    pub(super) state_dir: StateDir,
    pub(super) jobs: mpsc::Receiver<PendingCheckpoint>,
    pub(super) inbox: mpsc::Sender<Event>,
    pub(super) counters: Arc<Counters>,
}

impl CheckpointWorker {
    /// Runs until the applier has exited.
    pub(crate) fn run(mut self) -> Result<(), NodeError> {
        while let Some(checkpoint) = self.jobs.blocking_recv() {
            let (last, start) = (checkpoint.meta.last, Instant::now());
            match self.save(checkpoint) {
                Ok(name) => {
                    self.counters.checkpoint.observe(start.elapsed());
                    tracing::debug!(%last, duration = ?start.elapsed(), "saved a checkpoint");
                    report(&self.inbox, Input::CheckpointTaken { name });
                    // If the state was damaged, this checkpoint completes its replacement.
                    if let Err(error) = self.state_dir.unmark_damaged() {
                        tracing::warn!(%error, "cannot remove the marker of a damaged state");
                    }
                }
                Err(error @ LogError::Full { .. }) => {
                    tracing::debug!(%last, %error, "no disk space for a checkpoint");
                    report(&self.inbox, Input::CheckpointFull);
                }
                Err(error) => return Err(NodeError::storage(error)),
            }
        }
        Ok(())
    }

    fn save(&self, checkpoint: PendingCheckpoint) -> Result<SnapshotId, LogError> {
        let PendingCheckpoint { meta, write, save } = checkpoint;
        let mut writer = SnapshotWriter::begin_checkpoint(self.disk.clone(), self.options, meta)?;
        if let Err(error) = write(&mut writer) {
            let error = writer.failure(error);
            writer.discard()?;
            return Err(error);
        }
        let name = writer.finish()?;
        // The file stays even if this fails, because the changes may be durable all the same.
        match save() {
            Ok(()) => Ok(name),
            Err(error) if state_dir::is_full(&error) => {
                Err(LogError::Full { file: state_dir::STATE_DIR.to_owned(), bytes: 0 })
            }
            Err(error) => Err(state_dir::error(error)),
        }
    }
}

/// Reads the snapshot chunks that peers request, and stores those that they send.
pub(crate) struct ChunkWorker {
    pub(super) disk: RealDisk,
    pub(super) options: SnapshotOptions,
    pub(super) jobs: mpsc::Receiver<ChunkJob>,
    pub(super) inbox: mpsc::Sender<Event>,
    pub(super) incoming: Option<IncomingSnapshot<RealDisk>>,
}

impl ChunkWorker {
    /// Runs until the event loop has exited and the queue is empty.
    pub(crate) fn run(mut self) -> Result<(), NodeError> {
        while let Some(job) = self.jobs.blocking_recv() {
            let input = match job {
                ChunkJob::Read { to, last, chunk } => {
                    Input::ChunkRead { to, last, found: self.read(last, chunk)? }
                }
                ChunkJob::Store { chunk, bytes } => {
                    self.store(chunk, &bytes).or_else(|error| self.on_store_error(error))?
                }
                ChunkJob::Remove { last } => {
                    remove_export(&self.disk, last).map_err(NodeError::storage)?;
                    continue;
                }
                ChunkJob::Discard => {
                    self.incoming = None;
                    incoming::remove(&self.disk).map_err(NodeError::storage)?;
                    continue;
                }
            };
            report(&self.inbox, input);
        }
        Ok(())
    }

    fn read(&self, last: EntryId, chunk: u64) -> Result<Chunk, NodeError> {
        let result = SnapshotFile::open(&self.disk, &self.options, last).and_then(|file| {
            let Some(file) = file else { return Ok(Chunk::Gone) };
            let name = file.name();
            Ok(file.chunk(chunk)?.map_or(Chunk::Gone, |bytes| Chunk::Found { name, chunk, bytes }))
        });
        match result {
            Err(error @ LogError::Corrupt { .. }) => {
                tracing::error!(%error, "a local snapshot is damaged, taking a new one");
                Ok(Chunk::Damaged)
            }
            // A newer snapshot has just replaced the file.
            Err(LogError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                Ok(Chunk::Gone)
            }
            result => result.map_err(NodeError::storage),
        }
    }

    fn store(&mut self, chunk: u64, bytes: &Bytes) -> Result<Input, LogError> {
        if chunk == 0 {
            let snapshot = IncomingSnapshot::begin(&self.disk, self.options, bytes)?;
            let (name, reused_chunks) = (snapshot.name(), snapshot.next() - 1);
            tracing::info!(last = %name.last, bytes = name.bytes, reused_chunks, "fetching a snapshot");
            self.incoming = Some(snapshot);
        } else {
            let Some(snapshot) = &mut self.incoming else { return Ok(Input::ChunkInvalid) };
            if !snapshot.take(chunk, bytes)? {
                return Ok(Input::ChunkInvalid);
            }
        }
        let snapshot = self.incoming.take().expect("a transfer is in progress");
        let (name, next, chunks) = (snapshot.name(), snapshot.next(), snapshot.chunks());
        let meta = if next == chunks {
            Some(snapshot.finish()?)
        } else {
            self.incoming = Some(snapshot);
            None
        };
        Ok(Input::ChunkStored { name, next, chunks, meta })
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "any other error is the fault of the chunk")]
    fn on_store_error(&mut self, error: LogError) -> Result<Input, NodeError> {
        match error {
            LogError::Io { .. } => Err(NodeError::storage(error)),
            LogError::LevelTooNew(_) | LogError::NewerFormat { .. } => {
                Err(NodeError::binary_too_old(error))
            }
            LogError::Full { .. } => {
                tracing::warn!(%error, "no disk space for a peer's snapshot, will retry");
                // The chunk may be half written, so the next attempt must reload the progress from
                // disk.
                self.incoming = None;
                Ok(Input::ChunkDiskFull)
            }
            _ => {
                tracing::warn!(%error, "ignored an invalid chunk of a peer's snapshot");
                Ok(Input::ChunkInvalid)
            }
        }
    }
}
