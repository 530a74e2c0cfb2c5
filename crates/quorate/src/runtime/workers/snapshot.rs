//! The two threads for snapshots. One writes snapshots of this node's state. The other serves snapshot transfers: it reads
//! the chunks of a snapshot that peers request, and stores the chunks that peers send. The threads are separate because
//! writing a large snapshot takes minutes, and a transfer must not wait that long.

use bytes::Bytes;
use quorate_raft::snapshot::SnapshotMeta;
use quorate_raft::types::{EntryId, NodeId};
use quorate_replica::input::{Chunk, Input};
use quorate_replica::state_machine::Snapshot;
use quorate_wal::{
    IncomingSnapshot, LogError, RealDisk, SnapshotFile, SnapshotOptions, SnapshotWriter, incoming,
};
use tokio::sync::mpsc;

use crate::error::{NodeError, failed};
use crate::runtime::event::{Mail, report};

/// A snapshot that is to be written.
pub(crate) struct WriteJob {
    pub(crate) meta: SnapshotMeta,
    pub(crate) write: Snapshot,
}

/// A job for the thread that reads and stores the chunks of a snapshot during a transfer.
pub(crate) enum ChunkJob {
    /// Read a chunk of a local snapshot, to send it to a peer.
    Read { to: NodeId, last: EntryId, chunk: u64 },
    /// Store a snapshot chunk that a peer has sent.
    Store { chunk: u64, bytes: Bytes },
    /// Remove the partly received snapshot.
    Discard,
}

/// How many snapshots may wait to be written. The replica takes one snapshot at a time.
pub(crate) const MAX_WRITE_QUEUE_LEN: usize = 1;
/// How many jobs to read or store a snapshot chunk may be queued. The replica requests only a few chunks at a time.
pub(crate) const MAX_CHUNK_QUEUE_LEN: usize = 1_024;

/// The thread that writes snapshots of this node's state.
pub(crate) struct SnapshotWorker {
    pub(crate) disk: RealDisk,
    pub(crate) options: SnapshotOptions,
    pub(crate) jobs: mpsc::Receiver<WriteJob>,
    pub(crate) inbox: mpsc::Sender<Mail>,
}

impl SnapshotWorker {
    /// Runs until the applier thread has ended.
    pub(crate) fn run(mut self) -> Result<(), NodeError> {
        while let Some(WriteJob { meta, write }) = self.jobs.blocking_recv() {
            let last = meta.last;
            let input = match self.write(meta, write) {
                Ok(name) => {
                    tracing::info!(last = %last, bytes = name.bytes, "wrote a snapshot");
                    Input::SnapshotTaken { name }
                }
                Err(Unwritten::Fatal(error)) => return Err(failed(error)),
                Err(Unwritten::Skipped(error)) => {
                    tracing::warn!(last = %last, %error, "no snapshot was written, retrying later");
                    Input::SnapshotFailed
                }
            };
            report(&self.inbox, Mail::Done(input));
        }
        Ok(())
    }

    fn write(
        &self,
        meta: SnapshotMeta,
        write: Snapshot,
    ) -> Result<quorate_raft::snapshot::SnapshotId, Unwritten> {
        let mut writer = SnapshotWriter::begin(self.disk.clone(), self.options, meta)?;
        // The error comes from the disk or from the state machine. Either way there is no snapshot, and the log is
        // unchanged.
        if let Err(error) = write(&mut writer) {
            let error = Unwritten::Skipped(writer.failure(error).to_string());
            writer.discard()?;
            return Err(error);
        }
        Ok(writer.finish()?)
    }
}

/// Why no snapshot was written.
enum Unwritten {
    /// The node continues without a new snapshot.
    Skipped(String),
    /// The disk failed, and the node must stop.
    Fatal(LogError),
}

impl From<LogError> for Unwritten {
    fn from(error: LogError) -> Unwritten {
        if matches!(error, LogError::Full { .. }) {
            return Unwritten::Skipped(error.to_string());
        }
        Unwritten::Fatal(error)
    }
}

/// The thread for snapshot transfers: it reads the snapshot chunks that peers request, and stores the chunks that peers send.
pub(crate) struct ChunkWorker {
    pub(crate) disk: RealDisk,
    pub(crate) options: SnapshotOptions,
    pub(crate) jobs: mpsc::Receiver<ChunkJob>,
    pub(crate) inbox: mpsc::Sender<Mail>,
    pub(crate) arriving: Option<IncomingSnapshot<RealDisk>>,
}

impl ChunkWorker {
    /// Reads and stores snapshot chunks until the node's main loop has ended and closed the job queue.
    pub(crate) fn run(mut self) -> Result<(), NodeError> {
        while let Some(job) = self.jobs.blocking_recv() {
            let input = match job {
                ChunkJob::Read { to, last, chunk } => {
                    Some(Input::ChunkRead { to, last, found: self.read(last, chunk)? })
                }
                ChunkJob::Store { chunk, bytes } => Some(match self.store(chunk, &bytes) {
                    Ok(input) => input,
                    Err(error @ LogError::Io { .. }) => return Err(failed(error)),
                    Err(error @ (LogError::LevelTooNew(_) | LogError::NewerFormat { .. })) => {
                        return Err(NodeError::TooNew(error.to_string()));
                    }
                    Err(error @ LogError::Full { .. }) => {
                        tracing::warn!(%error, "the disk has no space for a peer's snapshot, retrying later");
                        // A snapshot chunk may be only partly written. Drop the transfer's state, so that the next attempt reloads it from disk.
                        self.arriving = None;
                        Input::ChunkDiskFull
                    }
                    Err(error) => {
                        tracing::warn!(%error, "ignored an invalid chunk of a peer's snapshot");
                        Input::ChunkInvalid
                    }
                }),
                ChunkJob::Discard => {
                    self.arriving = None;
                    incoming::remove(&self.disk).map_err(failed)?;
                    None
                }
            };
            if let Some(input) = input {
                report(&self.inbox, Mail::Done(input));
            }
        }
        Ok(())
    }

    fn read(&self, last: EntryId, chunk: u64) -> Result<Chunk, NodeError> {
        let read = SnapshotFile::open(&self.disk, &self.options, last).and_then(|file| {
            let Some(file) = file else { return Ok(Chunk::Gone) };
            let name = file.name();
            Ok(file.chunk(chunk)?.map_or(Chunk::Gone, |bytes| Chunk::Found { name, chunk, bytes }))
        });
        match read {
            Ok(found) => Ok(found),
            Err(error @ LogError::Corrupt { .. }) => {
                tracing::error!(%error, "a snapshot of this node is damaged, taking a new one");
                Ok(Chunk::Damaged)
            }
            // The requested snapshot file is gone, because a newer snapshot has just replaced it.
            Err(LogError::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => {
                Ok(Chunk::Gone)
            }
            Err(error) => Err(failed(error)),
        }
    }

    fn store(&mut self, chunk: u64, bytes: &Bytes) -> Result<Input, LogError> {
        if chunk == 0 {
            let begun = IncomingSnapshot::begin(&self.disk, self.options, bytes)?;
            let (last, found) = (begun.name().last, begun.next() - 1);
            tracing::info!(last = %last, bytes = begun.name().bytes, found, "fetches a snapshot");
            self.arriving = Some(begun);
        } else {
            let Some(arriving) = &mut self.arriving else { return Ok(Input::ChunkInvalid) };
            if !arriving.take(chunk, bytes)? {
                return Ok(Input::ChunkInvalid);
            }
        }
        let arriving = self.arriving.take().expect("a chunk belongs to a snapshot that has begun");
        let (name, next, chunks) = (arriving.name(), arriving.next(), arriving.chunks());
        let whole = if next == chunks {
            Some(arriving.finish()?)
        } else {
            self.arriving = Some(arriving);
            None
        };
        Ok(Input::ChunkStored { name, next, chunks, meta: whole })
    }
}
