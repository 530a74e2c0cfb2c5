//! The two threads for snapshots. One writes snapshots of this node's state. The other serves snapshot transfers: it reads
//! the pieces of a snapshot that peers request, and stores the pieces that peers send. The threads are separate because
//! writing a large snapshot takes minutes, and a transfer must not wait that long.

use bytes::Bytes;
use quorate_raft::snapshot::SnapshotMeta;
use quorate_raft::types::{EntryId, NodeId};
use quorate_replica::input::{Input, Piece};
use quorate_replica::state_machine::Snapshot;
use quorate_wal::{Incoming, LogError, RealDisk, SnapshotFile, SnapshotOptions, SnapshotWriter, incoming};
use tokio::sync::mpsc;

use crate::error::{NodeError, failed};
use crate::mail::{Mail, report};

/// A snapshot that is to be written.
pub(crate) struct WriteJob {
    pub(crate) meta: SnapshotMeta,
    pub(crate) write: Snapshot,
}

/// A job for the thread that reads and stores the pieces of a snapshot during a transfer.
pub(crate) enum PieceJob {
    /// Read a piece of a local snapshot, to send it to a peer.
    Read { to: NodeId, last: EntryId, piece: u64 },
    /// Store a snapshot piece that a peer has sent.
    Store { piece: u64, bytes: Bytes },
    /// Remove the partly received snapshot.
    Discard,
}

/// How many snapshots may wait to be written. The replica takes one snapshot at a time.
pub(crate) const WRITE_QUEUE_LEN_MAX: usize = 1;
/// How many jobs to read or store a snapshot piece may be queued. The replica requests only a few pieces at a time.
pub(crate) const PIECE_QUEUE_LEN_MAX: usize = 1_024;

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
    ) -> Result<quorate_raft::snapshot::SnapshotName, Unwritten> {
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

/// The thread for snapshot transfers: it reads the snapshot pieces that peers request, and stores the pieces that peers send.
pub(crate) struct PieceWorker {
    pub(crate) disk: RealDisk,
    pub(crate) options: SnapshotOptions,
    pub(crate) jobs: mpsc::Receiver<PieceJob>,
    pub(crate) inbox: mpsc::Sender<Mail>,
    pub(crate) arriving: Option<Incoming<RealDisk>>,
}

impl PieceWorker {
    /// Reads and stores snapshot pieces until the node's main loop has ended and closed the job queue.
    pub(crate) fn run(mut self) -> Result<(), NodeError> {
        while let Some(job) = self.jobs.blocking_recv() {
            let input = match job {
                PieceJob::Read { to, last, piece } => {
                    Some(Input::PieceRead { to, last, found: self.read(last, piece)? })
                }
                PieceJob::Store { piece, bytes } => Some(match self.store(piece, &bytes) {
                    Ok(input) => input,
                    Err(error @ LogError::Io { .. }) => return Err(failed(error)),
                    Err(error @ (LogError::LevelTooNew(_) | LogError::NewerFormat { .. })) => {
                        return Err(NodeError::TooNew(error.to_string()));
                    }
                    Err(error @ LogError::Full { .. }) => {
                        tracing::warn!(%error, "the disk has no space for a peer's snapshot, retrying later");
                        // A snapshot piece may be only partly written. Drop the transfer's state, so that the next attempt reloads it from disk.
                        self.arriving = None;
                        Input::PieceNoRoom
                    }
                    Err(error) => {
                        tracing::warn!(%error, "ignored an invalid piece of a peer's snapshot");
                        Input::PieceRefused
                    }
                }),
                PieceJob::Discard => {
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

    fn read(&self, last: EntryId, piece: u64) -> Result<Piece, NodeError> {
        let read = SnapshotFile::open(&self.disk, &self.options, last).and_then(|file| {
            let Some(file) = file else { return Ok(Piece::Gone) };
            let name = file.name();
            Ok(file.piece(piece)?.map_or(Piece::Gone, |bytes| Piece::Here { name, piece, bytes }))
        });
        match read {
            Ok(found) => Ok(found),
            Err(error @ LogError::Corrupt { .. }) => {
                tracing::error!(%error, "a snapshot of this node is damaged, taking a new one");
                Ok(Piece::Damaged)
            }
            // The requested snapshot file is gone, because a newer snapshot has just replaced it.
            Err(LogError::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => {
                Ok(Piece::Gone)
            }
            Err(error) => Err(failed(error)),
        }
    }

    fn store(&mut self, piece: u64, bytes: &Bytes) -> Result<Input, LogError> {
        if piece == 0 {
            let begun = Incoming::begin(&self.disk, self.options, bytes)?;
            let (last, found) = (begun.name().last, begun.next() - 1);
            tracing::info!(last = %last, bytes = begun.name().bytes, found, "fetches a snapshot");
            self.arriving = Some(begun);
        } else {
            let Some(arriving) = &mut self.arriving else { return Ok(Input::PieceRefused) };
            if !arriving.take(piece, bytes)? {
                return Ok(Input::PieceRefused);
            }
        }
        let arriving = self.arriving.take().expect("a piece belongs to a snapshot that has begun");
        let (name, next, pieces) = (arriving.name(), arriving.next(), arriving.pieces());
        let whole = if next == pieces {
            Some(arriving.finish()?)
        } else {
            self.arriving = Some(arriving);
            None
        };
        Ok(Input::PieceStored { name, next, pieces, whole })
    }
}
