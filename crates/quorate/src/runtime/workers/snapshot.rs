//! The two snapshot threads. One writes this node's snapshots; the other reads and stores the
//! chunks of transfers. They are separate because writing a large snapshot takes minutes, and a
//! transfer must not wait for that.

use std::io;

use bytes::Bytes;
use quorate_raft::snapshot::{SnapshotId, SnapshotMeta};
use quorate_raft::types::{EntryId, NodeId};
use quorate_replica::input::{Chunk, Input};
use quorate_replica::state_machine::Snapshot;
use quorate_wal::{
    IncomingSnapshot, LogError, RealDisk, SnapshotFile, SnapshotOptions, SnapshotWriter, incoming,
};
use tokio::sync::mpsc;

use crate::error::NodeError;
use crate::runtime::event::{Event, report};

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
}

/// Writes snapshots of this node's state.
pub(crate) struct SnapshotWorker {
    pub(super) disk: RealDisk,
    pub(super) options: SnapshotOptions,
    pub(super) jobs: mpsc::Receiver<SnapshotJob>,
    pub(super) inbox: mpsc::Sender<Event>,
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
        if let Err(error) = write(&mut writer) {
            let error = WriteError::Retry(writer.failure(error));
            writer.discard()?;
            return Err(error);
        }
        Ok(writer.finish()?)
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
