//! The three snapshot threads. One writes the snapshots of a state in memory, one the checkpoints of
//! a state on disk, and one reads and stores the chunks of transfers. They are separate because
//! writing a large snapshot takes minutes, and a transfer must not wait for that.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use quorate_raft::snapshot::{SnapshotId, SnapshotMeta};
use quorate_raft::types::{EntryId, Index, NodeId};
use quorate_replica::apply::PendingCheckpoint;
use quorate_replica::input::{Chunk, Input, Ticket};
use quorate_replica::request::Maintenance;
use quorate_replica::state_machine::{Snapshot, Storage};
use quorate_replica::wire::PeerMessage;
use quorate_wal::{
    Export, IncomingSnapshot, LogError, Outgoing, RealDisk, SnapshotFile, SnapshotOptions,
    SnapshotWriter, incoming,
};
use tokio::sync::mpsc;
use xxhash_rust::xxh3::Xxh3Default;

use crate::error::NodeError;
use crate::net::peers::Peers;
use crate::runtime::event::{Event, Inbox};
use crate::runtime::maintenance::Shared;
use crate::runtime::maintenance::repair::RepairJob;
use crate::runtime::maintenance::space::Space;
use crate::runtime::state_dir::{self, StateDir};
use crate::status::Verification;
use crate::telemetry::metrics::Counters;

pub(super) enum SnapshotJob {
    /// Write a snapshot to its file.
    Write { meta: SnapshotMeta, write: Snapshot },
    /// Hash the state in [`Shared::unverified`].
    Verify,
}

pub(crate) enum ChunkJob {
    /// Read a chunk of a local snapshot for a peer.
    Read { to: NodeId, last: EntryId, chunk: u64 },
    /// Store a chunk that a peer has sent.
    Store { chunk: u64, bytes: Bytes },
    /// Delete the partially received snapshot.
    Discard,
    /// Pin the newest checkpoint for peers.
    Export,
    /// Keep a snapshot of the database for peers.
    Offer(Box<SnapshotFile<RealDisk>>),
    /// Release a snapshot that was kept for peers.
    Remove { last: EntryId },
    /// Read a range of keys for a peer that is repairing its storage.
    Scan { peer: NodeId, ticket: Ticket, index: Index, from: Bytes, to: Bytes },
}

/// Writes snapshots of this node's state.
pub(crate) struct SnapshotWorker {
    pub(super) disk: RealDisk,
    pub(super) options: SnapshotOptions,
    pub(super) jobs: mpsc::Receiver<SnapshotJob>,
    pub(super) shared: Arc<Shared>,
    pub(super) inbox: Inbox,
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
        while let Some(job) = self.jobs.blocking_recv() {
            let SnapshotJob::Write { meta, write } = job else {
                self.verify();
                self.inbox.blocking_send(Event::DamageChanged);
                continue;
            };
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
            self.inbox.report(input);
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

    fn write(&self, meta: SnapshotMeta, write: Snapshot) -> Result<SnapshotId, WriteError> {
        let mut writer = SnapshotWriter::begin(self.disk.clone(), self.options, meta)?;
        // The error may come from the disk or from the state machine.
        if let Err(error) = write(&mut writer) {
            let error = writer.failure(error);
            writer.discard()?;
            return Err(WriteError::Retry(error));
        }
        Ok(writer.finish()?)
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
    pub(super) disk: RealDisk,
    pub(super) options: SnapshotOptions,
    pub(super) state_dir: StateDir,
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
        while let Some(checkpoint) = self.jobs.blocking_recv() {
            let last = checkpoint.meta.last;
            let start = Instant::now();
            let PendingCheckpoint { maintenance, compaction, .. } = checkpoint;
            match self.save(checkpoint) {
                Ok(name) => {
                    self.counters.checkpoint.observe(start.elapsed());
                    tracing::debug!(%last, duration = ?start.elapsed(), "saved a checkpoint");
                    if let Some(maintenance) = maintenance {
                        self.begin_maintenance(maintenance, last.index);
                    }
                    self.shared.set_checkpoint(last);
                    self.inbox.report(Input::CheckpointTaken { name });
                    request_compaction(Some(&self.storage), &self.inbox, compaction);
                    let _ = self.saved.try_send(());
                    self.state_dir.on_checkpoint();
                }
                Err(error @ LogError::Full { .. }) => {
                    tracing::debug!(%last, %error, "no disk space for a checkpoint");
                    self.inbox.report(Input::CheckpointFull);
                }
                Err(error) => return Err(NodeError::storage(error)),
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

    fn save(&self, checkpoint: PendingCheckpoint) -> Result<SnapshotId, LogError> {
        let PendingCheckpoint { meta, write, save, .. } = checkpoint;
        let writer = SnapshotWriter::begin_checkpoint(self.disk.clone(), self.options, meta)?;
        let name = writer.fill(write)?.finish()?;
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

/// Starts the compaction that the entry `through` has asked for, unless that is done already. The
/// storage must have saved that entry. With a database, only the log is compacted.
pub(super) fn request_compaction(
    storage: Option<&Arc<dyn Storage>>,
    inbox: &Inbox,
    through: Index,
) {
    if through > Index(0) {
        if let Some(storage) = storage {
            storage.compact(through);
        }
        inbox.report(Input::CompactionWanted { through });
    }
}

/// Pins the newest checkpoint of `storage` as a snapshot. See [`Export::open`].
pub(crate) fn export(
    disk: &RealDisk,
    options: SnapshotOptions,
    storage: &dyn Storage,
) -> Result<Option<Export>, LogError> {
    if storage.is_damaged() {
        let source = io::Error::new(io::ErrorKind::InvalidData, "it has not been repaired yet");
        return Err(LogError::StateDamaged { source });
    }
    Export::open(disk, options, storage.pin().map_err(state_dir::error)?)
}

/// Reads the snapshot chunks that peers request, and stores those that they send.
pub(crate) struct ChunkWorker {
    pub(super) disk: RealDisk,
    pub(super) options: SnapshotOptions,
    pub(super) jobs: mpsc::Receiver<ChunkJob>,
    pub(super) inbox: Inbox,
    pub(super) incoming: Option<IncomingSnapshot<RealDisk>>,
    /// Whether `incoming` is known to fit on the disk.
    pub(super) has_space: bool,
    pub(super) data_dir: PathBuf,
    pub(super) is_on_disk: bool,
    /// Set if the state is in a store.
    pub(super) storage: Option<Arc<dyn Storage>>,
    pub(super) exports: BTreeMap<EntryId, Outgoing<RealDisk>>,
    pub(super) shared: Arc<Shared>,
    pub(super) peers: Arc<Peers>,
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
                    self.exports.remove(&last);
                    continue;
                }
                ChunkJob::Export => self.export(),
                ChunkJob::Offer(file) => self.offer(Outgoing::File(*file)),
                ChunkJob::Scan { peer, ticket, index, from, to } => {
                    let entries = self.shared.scan(index, &from, &to);
                    let _ = self.peers.send(peer, &PeerMessage::ScanResponse { ticket, entries });
                    continue;
                }
                ChunkJob::Discard => {
                    self.incoming = None;
                    self.shared.status().snapshot_needs_bytes = None;
                    incoming::remove(&self.disk).map_err(NodeError::storage)?;
                    continue;
                }
            };
            self.inbox.report(input);
        }
        Ok(())
    }

    fn export(&mut self) -> Input {
        let storage = self.storage.as_deref().expect("only a state on disk is exported");
        match export(&self.disk, self.options, storage) {
            Ok(Some(export)) => {
                let name = export.name();
                tracing::info!(last = %name.last, bytes = name.bytes, "pinned a snapshot for a peer");
                self.offer(Outgoing::Export(export))
            }
            Ok(None) => Input::SnapshotFailed,
            Err(error) => {
                tracing::warn!(%error, "cannot offer a snapshot to a peer");
                if let LogError::Corrupt { .. } = error {
                    // A new checkpoint replaces the damaged file.
                    self.inbox.report(Input::CheckpointWanted);
                }
                Input::SnapshotFailed
            }
        }
    }

    fn offer(&mut self, snapshot: Outgoing<RealDisk>) -> Input {
        let name = snapshot.name();
        self.exports.insert(name.last, snapshot);
        Input::SnapshotTaken { name }
    }

    fn read_export(&self, last: EntryId, chunk: u64) -> Chunk {
        let Some(export) = self.exports.get(&last) else { return Chunk::Gone };
        match export.chunk(chunk) {
            Ok(Some(bytes)) => Chunk::Found { name: export.name(), chunk, bytes },
            Ok(None) => Chunk::Gone,
            Err(error) => {
                tracing::warn!(%error, "cannot send a snapshot to a peer");
                Chunk::Damaged
            }
        }
    }

    fn read(&self, last: EntryId, chunk: u64) -> Result<Chunk, NodeError> {
        if self.is_on_disk {
            return Ok(self.read_export(last, chunk));
        }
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
            let name = snapshot.name();
            let reused_chunks = snapshot.next() - 1;
            tracing::info!(last = %name.last, bytes = name.bytes, reused_chunks, "fetching a snapshot");
            self.incoming = Some(snapshot);
            self.has_space = false;
        } else {
            let Some(snapshot) = &mut self.incoming else { return Ok(Input::ChunkInvalid) };
            if !snapshot.take(chunk, bytes)? {
                return Ok(Input::ChunkInvalid);
            }
        }
        let snapshot = self.incoming.take().expect("a transfer is in progress");
        self.check_space(&snapshot)?;
        let name = snapshot.name();
        let next = snapshot.next();
        let chunks = snapshot.chunks();
        let meta = if next == chunks {
            Some(snapshot.finish()?)
        } else {
            self.incoming = Some(snapshot);
            None
        };
        Ok(Input::ChunkStored { name, next, chunks, meta })
    }

    fn needed_bytes(&self, snapshot: &IncomingSnapshot<RealDisk>) -> Result<Option<u64>, LogError> {
        if self.is_on_disk && self.storage.is_none() {
            // The snapshot of a database is one stream, in chunks of equal size.
            let chunk_bytes = snapshot.name().bytes / snapshot.chunks();
            return Ok(Some(chunk_bytes * (snapshot.chunks() - snapshot.next())));
        }
        snapshot.missing_bytes()
    }

    /// Refuses a snapshot whose files do not fit, rather than filling the disk with a part of them.
    fn check_space(&mut self, snapshot: &IncomingSnapshot<RealDisk>) -> Result<(), LogError> {
        if self.has_space {
            return Ok(());
        }
        let Some(bytes) = self.needed_bytes(snapshot)? else { return Ok(()) };
        self.has_space =
            Space::of(&self.data_dir).ok().is_none_or(|space| space.available >= bytes);
        self.shared.status().snapshot_needs_bytes = (!self.has_space).then_some(bytes);
        if self.has_space { Ok(()) } else { Err(LogError::Full { file: "snapshot".into(), bytes }) }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "any other error is the fault of the chunk")]
    fn on_store_error(&mut self, error: LogError) -> Result<Input, NodeError> {
        match error {
            LogError::Io { .. } => Err(NodeError::storage(error)),
            LogError::LevelTooNew(_) | LogError::NewerFormat { .. } => {
                Err(NodeError::binary_too_old(error))
            }
            LogError::Full { bytes, .. } => {
                tracing::warn!(%error, "no disk space for a peer's snapshot, will retry");
                // The chunk may be half written, so the next attempt must reload the progress from
                // disk.
                let snapshot = self.incoming.take();
                // The disk can also fill up before or after `check_space`.
                let bytes = snapshot.map_or(bytes, |snapshot| snapshot.name().bytes);
                self.shared.status().snapshot_needs_bytes.get_or_insert(bytes.max(1));
                Ok(Input::ChunkDiskFull)
            }
            _ => {
                tracing::warn!(%error, "ignored an invalid chunk of a peer's snapshot");
                Ok(Input::ChunkInvalid)
            }
        }
    }
}
