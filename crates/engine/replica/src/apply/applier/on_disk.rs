//! The part of the applier for a state machine on disk: opening its storage, and checkpoints
//! (ADR 9).

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fmt, io};

use quorate_raft::snapshot::SnapshotMeta;
use quorate_raft::types::{EntryId, Index, Term};

use super::Applier;
use crate::input::Input;
use crate::request::Maintenance;
use crate::session::SavedChunks;
use crate::session::codec::chunk_key;
use crate::state_machine::{Checkpoint, Files, KeyValue, OnDisk, Snapshot, StateMachine, Storage};

/// What keeps the state on disk.
pub(super) enum Backend {
    /// An implementation of [`OnDisk`].
    Store {
        handle: Arc<dyn Storage>,
        /// A checkpoint is due at this many unsaved bytes, and entries are held back at twice as many.
        max_unsaved_bytes: u64,
    },
    /// An implementation of [`Database`](crate::state_machine::Database).
    Database {
        /// Whether a read or a snapshot has met damage.
        is_damaged: Arc<AtomicBool>,
    },
}

/// What the applier knows about the storage of a state machine on disk.
pub(super) struct StorageState {
    pub(super) backend: Backend,
    /// Whether the machine's state is that after `applied`. After opening, it may hold anything.
    is_valid: bool,
    /// The last index of the newest complete checkpoint.
    saved: Index,
    /// The last index of the checkpoint that is running.
    saving: Option<Index>,
    /// Whether a checkpoint is due even if nothing has changed.
    pub(super) is_wanted: bool,
    /// Whether the replica has been asked for a checkpoint.
    requested: bool,
    /// Whether the last checkpoint failed on a full disk.
    is_full: bool,
    /// The damage that makes the storage unusable, until a snapshot or the log has replaced it.
    fatal_damage: Option<io::Error>,
    /// What the replica was last told about damage.
    is_damage_reported: bool,
    /// Set from a maintenance entry until its checkpoint is captured. No entry is applied meanwhile.
    pub(super) maintenance: Option<Maintenance>,
    /// The records that the storage had when it was opened, until they are loaded.
    opened_records: Vec<KeyValue>,
    pub(super) saved_keys: SavedChunks,
}

impl StorageState {
    pub(super) fn new(
        backend: Backend,
        id: EntryId,
        fatal_damage: Option<io::Error>,
        opened_records: Vec<KeyValue>,
    ) -> StorageState {
        StorageState {
            backend,
            is_valid: false,
            saved: id.index,
            saving: None,
            is_wanted: false,
            requested: false,
            is_full: false,
            fatal_damage,
            is_damage_reported: false,
            maintenance: None,
            opened_records,
            saved_keys: SavedChunks::default(),
        }
    }

    /// Returns the maintenance that has waited for this checkpoint.
    pub(super) fn begin_checkpoint(&mut self, last: Index) -> Option<Maintenance> {
        assert!(self.is_valid, "only a valid state is saved");
        assert!(self.saving.is_none(), "one checkpoint runs at a time");
        self.saving = Some(last);
        self.is_wanted = false;
        self.requested = false;
        self.maintenance.take()
    }

    fn is_damaged(&self) -> bool {
        self.fatal_damage.is_some()
            || match &self.backend {
                Backend::Store { handle, .. } => handle.is_damaged(),
                Backend::Database { is_damaged } => is_damaged.load(Ordering::Relaxed),
            }
    }
}

/// A captured checkpoint. Make its file durable first, and then call `save`: storage that has no
/// matching file is useless.
pub struct PendingCheckpoint {
    /// The metadata of the file.
    pub meta: SnapshotMeta,
    /// Writes the contents of the file.
    pub write: Snapshot,
    /// Saves the state machine's changes.
    pub save: Checkpoint,
    /// Set if the last entry of the checkpoint is a maintenance entry.
    pub maintenance: Option<Maintenance>,
    /// As [`Applier::compaction`]. Request that compaction once the checkpoint is saved.
    pub compaction: Index,
}

impl fmt::Debug for PendingCheckpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingCheckpoint").field("meta", &self.meta).finish_non_exhaustive()
    }
}

/// # State machines on disk
impl<S: StateMachine> Applier<S> {
    /// Opens the state machine's storage and returns the [`SnapshotMeta::checkpoint_id`] that it
    /// holds, or `None` if the state is in memory. One of [`resume`](Self::resume),
    /// [`install`](Self::install) and [`clear`](Self::clear) must succeed before the state is used.
    ///
    /// Storage that is too damaged to be opened counts as empty, but is not changed. So does
    /// storage that is still damaged after it has stopped the node (`was_stopped_by_damage`),
    /// because the same entry would stop the node again. See [`fatal_damage`](Self::fatal_damage).
    ///
    /// # Errors
    ///
    /// As [`OnDisk::open`], except for `InvalidData`.
    pub fn open(
        &mut self,
        directory: &Path,
        max_unsaved_bytes: u64,
        was_stopped_by_damage: bool,
    ) -> io::Result<Option<EntryId>> {
        if self.has_database() {
            return self.open_database(directory, was_stopped_by_damage).map(Some);
        }
        let Some(machine) = self.machine.on_disk() else { return Ok(None) };
        let handle = machine.storage();
        let mut opened = machine.open(directory).and_then(|id| Ok((id, machine.records()?)));
        if opened.is_ok() && was_stopped_by_damage && handle.is_damaged() {
            let message = "the damage that has stopped this node is still there";
            opened = Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        let ((id, opened_records), fatal_damage) = match opened {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                ((EntryId::ZERO, Vec::new()), Some(error))
            }
            opened => (opened?, None),
        };
        let backend = Backend::Store { handle, max_unsaved_bytes };
        self.storage = Some(StorageState::new(backend, id, fatal_damage, opened_records));
        Ok(Some(id))
    }

    /// The damage that makes the opened storage unusable, until it has been restored or cleared.
    pub fn fatal_damage(&self) -> Option<&io::Error> {
        self.storage.as_ref()?.fatal_damage.as_ref()
    }

    /// Returns the input that tells the replica that damage was found or is gone, once for each
    /// change. Call it after the start, and after each batch, read and restore.
    pub fn poll_damage(&mut self) -> Option<Input> {
        let storage = self.storage.as_mut()?;
        let is_damaged = storage.is_damaged();
        let was_reported = std::mem::replace(&mut storage.is_damage_reported, is_damaged);
        (is_damaged != was_reported).then_some(Input::StateDamaged(is_damaged))
    }

    /// Whether the replica was last told that the storage is damaged.
    pub fn is_damage_reported(&self) -> bool {
        self.storage.as_ref().is_some_and(|storage| storage.is_damage_reported)
    }

    /// Whether a store or a database has been opened.
    pub fn is_on_disk(&self) -> bool {
        self.storage.is_some()
    }

    /// Reads the file of the checkpoint that the opened storage holds.
    ///
    /// # Errors
    ///
    /// As [`restore`](Self::restore).
    pub fn resume(&mut self, meta: &SnapshotMeta, source: &mut dyn io::Read) -> io::Result<()> {
        let records = std::mem::take(&mut self.opened().opened_records);
        // With a database, the file has the keys too.
        let records = (!self.has_database()).then_some(records);
        self.begin_load(meta, source)?;
        self.load_own(source, records)?;
        self.finish_load(meta);
        self.opened().saved = meta.last.index;
        Ok(())
    }

    /// Replaces the storage with the files of a checkpoint, and returns the node's records in them.
    pub(super) fn install_files(
        &mut self,
        meta: &SnapshotMeta,
        files: &dyn Files,
    ) -> io::Result<Vec<KeyValue>> {
        let Some(machine) = self.machine.on_disk() else {
            let what = "the snapshot has the files of a store, and this state machine has no store";
            return Err(io::Error::new(io::ErrorKind::Unsupported, what));
        };
        if machine.install(files)? != meta.checkpoint_id() {
            let what = "the files of the snapshot belong to another checkpoint";
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }
        machine.records()
    }

    /// The storage of an [`OnDisk`] state machine, once it has been opened.
    pub fn storage(&self) -> Option<&Arc<dyn Storage>> {
        match &self.storage.as_ref()?.backend {
            Backend::Store { handle, .. } => Some(handle),
            Backend::Database { .. } => None,
        }
    }

    /// The index of the last entry that has asked for a compaction, or 0. It is part of the
    /// replicated state, so a node that was down or has crashed still carries the compaction out.
    pub fn compaction(&self) -> Index {
        self.compaction
    }

    /// Empties the opened storage, so that the log can be applied from its first entry.
    ///
    /// # Errors
    ///
    /// As [`OnDisk::clear`].
    pub fn clear(&mut self) -> io::Result<()> {
        assert!(self.applied == EntryId::ZERO, "the state is cleared before any entry is applied");
        self.set_valid(false);
        // A database has been replaced by an empty one already.
        self.machine.on_disk().map_or(Ok(()), OnDisk::clear)?;
        self.set_valid(true);
        Ok(())
    }

    /// Whether the state may be read. False while the storage holds a state that does not belong to
    /// the log, or a part of a snapshot.
    pub fn is_valid(&self) -> bool {
        self.storage.as_ref().is_none_or(|storage| storage.is_valid)
    }

    /// Whether the last checkpoint failed on a full disk.
    pub fn is_full(&self) -> bool {
        self.storage.as_ref().is_some_and(|storage| storage.is_full)
    }

    /// Whether further entries must wait until a checkpoint has finished. That bounds the memory of
    /// unsaved changes, so it also holds while the disk is full. After a maintenance entry, they
    /// wait only until its checkpoint has been captured.
    pub fn is_held(&mut self) -> bool {
        self.awaits_maintenance() || self.has_unsaved(2)
    }

    /// Returns the input that asks the replica for a checkpoint, once, when one is due. Call it
    /// after each batch and each finished checkpoint.
    pub fn poll_checkpoint(&mut self) -> Option<Input> {
        let is_due = self.awaits_maintenance() || self.has_unsaved(1);
        let storage = self.storage.as_mut()?;
        let is_due = is_due || storage.is_wanted;
        (is_due && storage.saving.is_none() && !std::mem::replace(&mut storage.requested, true))
            .then_some(Input::CheckpointWanted)
    }

    /// Captures a checkpoint, for another thread to write while applying continues.
    ///
    /// # Panics
    ///
    /// Panics if the state is in memory or not valid, or if a checkpoint is running.
    pub fn checkpoint(&mut self, term: Term) -> PendingCheckpoint {
        let (meta, own) = self.capture(term, false);
        let opened = self.machine.on_disk().zip(self.storage.as_mut());
        let (machine, storage) = opened.expect("the storage has been opened");
        let maintenance = storage.begin_checkpoint(meta.last.index);
        storage.saved_keys.update(&self.sessions.keys, |id, chunk| {
            machine.put_record(&chunk_key(id), chunk);
        });
        // The node never reads the summary back. It comes last, where tools can find it.
        let summary = machine.summary();
        PendingCheckpoint {
            write: Box::new(move |out| own(out).and_then(|()| out.write_all(&summary))),
            save: machine.checkpoint(meta.checkpoint_id()),
            maintenance,
            compaction: self.compaction,
            meta,
        }
    }

    /// Records the end of the running checkpoint. `saved` is false if the disk was full.
    pub fn on_checkpoint_finished(&mut self, saved: bool) {
        let storage = self.opened();
        let index = storage.saving.take().expect("a checkpoint was running");
        storage.is_full = !saved;
        if saved {
            storage.saved = index;
        }
    }

    fn awaits_maintenance(&self) -> bool {
        self.storage.as_ref().is_some_and(|storage| storage.maintenance.is_some())
    }

    /// Whether the unsaved changes have reached `times` the limit, and a checkpoint would save some.
    fn has_unsaved(&mut self, times: u64) -> bool {
        let (Some(storage), Some(machine)) = (&self.storage, self.machine.on_disk()) else {
            return false;
        };
        let Backend::Store { max_unsaved_bytes, .. } = storage.backend else { return false };
        storage.is_valid
            && self.applied.index > storage.saved
            && machine.unsaved_bytes() >= max_unsaved_bytes.saturating_mul(times)
    }

    pub(super) fn set_valid(&mut self, is_valid: bool) {
        if let Some(storage) = &mut self.storage {
            storage.is_valid = is_valid;
            storage.saved = Index(0);
            storage.is_full = false;
            if is_valid {
                storage.fatal_damage = None;
            } else {
                storage.maintenance = None;
                storage.opened_records = Vec::new();
                storage.saved_keys = SavedChunks::default();
            }
        }
    }

    pub(super) fn opened(&mut self) -> &mut StorageState {
        self.storage.as_mut().expect("the storage has been opened")
    }
}
