//! Both ends of a snapshot transfer: reading chunks for peers, and storing those that a peer sends.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::types::{EntryId, NodeId};
use quorate_replica::apply::Applier;
use quorate_replica::input::{Chunk, Input};
use quorate_replica::state_machine::{StateMachine, Storage};
use quorate_wal::disk::Disk;
use quorate_wal::{IncomingSnapshot, LogError, Outgoing, SnapshotFile, incoming};

use crate::{Failure, SnapshotDir, Transient};

/// A step of a transfer. The jobs of a node must run in order, except for reads.
pub enum ChunkJob<D: Disk> {
    /// Pin the newest checkpoint of the store, and offer it. All errors are transient.
    Export,
    /// Offer a snapshot of the database.
    Offer(Box<SnapshotFile<D>>),
    /// Release the offered snapshot that ends at this entry, and its disk space.
    Remove(EntryId),
    /// For a peer, read from the snapshot that ends at this entry the chunk with this number. Damage
    /// is transient, and so is any error with a state on disk, whose snapshot only the peer needs.
    Read(NodeId, EntryId, u64),
    /// Store the chunk with this number. Chunk 0 begins a snapshot, or resumes one from the chunks on
    /// the disk. An invalid chunk is transient.
    Store(u64, Bytes),
    /// Delete the chunks that were stored so far.
    Discard,
}

/// The snapshots that this node offers to its peers, and the one that it is fetching.
pub struct Transfers<D: Disk> {
    dir: SnapshotDir<D>,
    is_on_disk: bool,
    /// Set if the state is in a store.
    storage: Option<Arc<dyn Storage>>,
    /// The snapshots of a state on disk. Those of a state in memory are files in `dir`.
    exports: BTreeMap<EntryId, Outgoing<D>>,
    incoming: Option<IncomingSnapshot<D>>,
    /// Whether the incoming snapshot is known to fit. For a store, that takes the list of its files.
    pub has_space: bool,
    /// The free space in bytes that the incoming snapshot needs, if it has not fitted on the disk.
    pub needed_bytes: Option<u64>,
}

impl<D: Disk + Clone> Transfers<D> {
    /// Transfers the state of `applier`, whose storage must be open.
    pub fn new<S: StateMachine>(dir: SnapshotDir<D>, applier: &Applier<S>) -> Transfers<D> {
        Transfers {
            dir,
            is_on_disk: applier.is_on_disk(),
            storage: applier.storage().cloned(),
            exports: BTreeMap::new(),
            incoming: None,
            has_space: false,
            needed_bytes: None,
        }
    }

    /// Carries out `job`, and returns the input for the replica if it expects one.
    pub fn run(&mut self, job: ChunkJob<D>) -> Result<Option<Input>, Failure> {
        Ok(Some(match job {
            ChunkJob::Export => self.export()?,
            ChunkJob::Offer(file) => self.offer(Outgoing::File(*file)),
            ChunkJob::Remove(last) => {
                self.exports.remove(&last);
                return Ok(None);
            }
            ChunkJob::Read(to, last, chunk) => self.read(to, last, chunk)?,
            ChunkJob::Store(chunk, bytes) => {
                self.store(chunk, &bytes).map_err(|cause| self.store_failure(cause))?
            }
            ChunkJob::Discard => {
                self.incoming = None;
                self.needed_bytes = None;
                return incoming::remove(&self.dir.disk).map(|()| None).map_err(Failure::Fatal);
            }
        }))
    }

    fn export(&mut self) -> Result<Input, Failure> {
        let storage = self.storage.as_deref().expect("only a store is pinned");
        let export = self.dir.export_store(storage).map_err(|cause| {
            // A new checkpoint replaces a damaged file.
            let wanted =
                matches!(cause, LogError::Corrupt { .. }).then_some(Input::CheckpointWanted);
            let inputs = wanted.into_iter().chain([Input::SnapshotFailed]).collect();
            Failure::Transient(Transient {
                what: "cannot offer a snapshot to a peer",
                cause,
                inputs,
            })
        })?;
        Ok(export.map_or(Input::SnapshotFailed, |export| self.offer(Outgoing::Export(export))))
    }

    fn offer(&mut self, snapshot: Outgoing<D>) -> Input {
        let name = snapshot.name();
        self.exports.insert(name.last, snapshot);
        Input::SnapshotTaken { name }
    }

    fn read(&self, to: NodeId, last: EntryId, chunk: u64) -> Result<Input, Failure> {
        let read = |snapshot: Option<&Outgoing<D>>| {
            let Some(snapshot) = snapshot else { return Ok(Chunk::Gone) };
            let found = |bytes| Chunk::Found { name: snapshot.name(), chunk, bytes };
            Ok(snapshot.chunk(chunk)?.map_or(Chunk::Gone, found))
        };
        let result = if self.is_on_disk {
            read(self.exports.get(&last))
        } else {
            self.dir.open(last).and_then(|file| read(file.map(Outgoing::File).as_ref()))
        };
        let input = |found| Input::ChunkRead { to, last, found };
        match result {
            Ok(found) => Ok(input(found)),
            Err(cause) if self.is_on_disk || matches!(cause, LogError::Corrupt { .. }) => {
                Err(Failure::transient(
                    "cannot read the snapshot that a peer needs",
                    cause,
                    input(Chunk::Damaged),
                ))
            }
            // A newer snapshot has just replaced the file.
            Err(LogError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                Ok(input(Chunk::Gone))
            }
            Err(cause) => Err(Failure::Fatal(cause)),
        }
    }

    fn store(&mut self, chunk: u64, bytes: &Bytes) -> Result<Input, LogError> {
        if chunk == 0 {
            self.incoming = Some(IncomingSnapshot::begin(&self.dir.disk, self.dir.options, bytes)?);
            self.has_space = false;
        } else {
            let Some(snapshot) = &mut self.incoming else { return Ok(Input::ChunkInvalid) };
            if !snapshot.take(chunk, bytes)? {
                return Ok(Input::ChunkInvalid);
            }
        }
        let snapshot = self.incoming.take().expect("a transfer is in progress");
        if !self.has_space {
            self.check_space(&snapshot)?;
        }
        let (name, next, chunks) = (snapshot.name(), snapshot.next(), snapshot.chunks());
        let meta = if next == chunks {
            Some(snapshot.finish()?)
        } else {
            self.incoming = Some(snapshot);
            None
        };
        Ok(Input::ChunkStored { name, next, chunks, meta })
    }

    /// Refuses a snapshot whose files do not fit, rather than filling the disk with a part of them.
    fn check_space(&mut self, snapshot: &IncomingSnapshot<D>) -> Result<(), LogError> {
        let bytes = if self.is_on_disk && self.storage.is_none() {
            // The snapshot of a database is one stream, in chunks of equal size.
            snapshot.name().bytes / snapshot.chunks() * (snapshot.chunks() - snapshot.next())
        } else {
            let Some(bytes) = snapshot.missing_bytes()? else { return Ok(()) };
            bytes
        };
        self.has_space = self.dir.disk.available_bytes().ok().is_none_or(|free| free >= bytes);
        self.needed_bytes = (!self.has_space).then_some(bytes);
        if self.has_space { Ok(()) } else { Err(LogError::Full { file: "snapshot".into(), bytes }) }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "any other error is the fault of the chunk")]
    fn store_failure(&mut self, cause: LogError) -> Failure {
        match cause {
            LogError::Io { .. } => Failure::Fatal(cause),
            LogError::LevelTooNew(_) | LogError::NewerFormat { .. } => {
                Failure::BinaryTooOld(cause.into())
            }
            LogError::Full { bytes, .. } => {
                // The chunk may be half written, so the next attempt must reload the progress from
                // disk.
                let snapshot = self.incoming.take();
                // The disk can also fill up before or after `check_space`.
                let bytes = snapshot.map_or(bytes, |snapshot| snapshot.name().bytes);
                self.needed_bytes.get_or_insert(bytes.max(1));
                Failure::transient(
                    "no disk space for a peer's snapshot",
                    cause,
                    Input::ChunkDiskFull,
                )
            }
            _ => {
                Failure::transient("ignored an invalid snapshot chunk", cause, Input::ChunkInvalid)
            }
        }
    }
}
