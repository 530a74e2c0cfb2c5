//! Brings the state machine to the state with which the log continues (ADR 9).
//!
//! A node first [`open`]s its storage, then opens the log with the checkpoint that the storage holds,
//! and then [`load`]s the state. Later, a peer's snapshot may [`restore`] it.
//!
//! A node that damage has stopped leaves a marker. If the storage is still damaged at the next
//! start, the node does not use it, and waits for a replacement. Only restoring that replacement
//! deletes the storage (ADR 10).

use std::io;
use std::path::{Path, PathBuf};

use quorate_raft::stored::Stored;
use quorate_raft::types::EntryId;
use quorate_replica::apply::Applier;
use quorate_replica::input::Input;
use quorate_replica::state_machine::StateMachine;
use quorate_wal::disk::Disk;
use quorate_wal::{LogError, SnapshotFile, StateStorage};

use crate::failure::{snapshot_error, state_error, state_error_or_full};
use crate::{Failure, SnapshotDir};

/// The directory in which a state machine on disk keeps its state. The state machine does its own
/// I/O there, so the directory is not behind the [`Disk`] trait. Each method fails if the disk does.
pub trait StateDir {
    /// Returns the directory that the state machine opens at a start.
    fn prepare(&self, has_database: bool) -> io::Result<PathBuf>;
    /// Calls `open` with a new, empty directory for a database, and deletes the earlier ones.
    fn replace_database(&self, open: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()>;
    /// Whether the marker of a damaged state exists.
    fn is_damaged(&self) -> io::Result<bool>;
    /// Creates the marker durably, or removes it if it exists.
    fn set_damaged(&self, is_damaged: bool) -> io::Result<()>;
}

/// Opens the state machine's storage, if it has any. A checkpoint becomes due at `max_unsaved_bytes`.
///
/// Fails if the disk or the state machine does. Damage is no error: see [`Applier::fatal_damage`].
pub fn open<S: StateMachine>(
    applier: &mut Applier<S>,
    state_dir: &impl StateDir,
    max_unsaved_bytes: u64,
) -> io::Result<StateStorage> {
    let is_marked = state_dir.is_damaged()?;
    let directory = state_dir.prepare(applier.has_database())?;
    let Some(id) = applier.open(&directory, max_unsaved_bytes, is_marked)? else {
        return Ok(StateStorage::InMemory);
    };
    // The marker also keeps a recovery from a lost quorum from choosing this storage.
    state_dir.set_damaged(applier.fatal_damage().is_some())?;
    Ok(StateStorage::OnDisk(id))
}

/// Whether the storage holds the state with which the log continues, so that [`load`] keeps it.
pub fn is_current(storage: StateStorage, stored: &Stored) -> bool {
    let wanted = stored.snapshot.as_ref().map(|meta| StateStorage::OnDisk(meta.checkpoint_id()));
    wanted == Some(storage)
}

/// Resumes from the checkpoint in `storage`, restores the newest snapshot, or clears the state, as
/// the log requires. Returns the first input for the replica.
///
/// Fails if the disk or the state machine does, or if both the storage and the log are damaged.
pub fn load<S: StateMachine, D: Disk + Clone>(
    applier: &mut Applier<S>,
    dir: &SnapshotDir<D>,
    state_dir: &impl StateDir,
    storage: StateStorage,
    stored: &Stored,
) -> Result<Option<Input>, LogError> {
    if stored.snapshot_lost.is_some() {
        // Empty storage looks intact, and a recovery from a lost quorum must not choose it.
        if applier.is_on_disk() {
            state_dir.set_damaged(true).map_err(state_error)?;
        }
        return Ok(None);
    }
    let last = stored.snapshot.as_ref().map_or(EntryId::ZERO, |meta| meta.last);
    if is_current(storage, stored)
        && let Some(file) = SnapshotFile::open_checkpoint(&dir.disk, &dir.options, last)?
    {
        let resumed = applier.resume(file.meta(), &mut file.reader());
        resumed.map_err(|error| snapshot_error(last, &error))?;
        return Ok(Some(Input::CheckpointTaken { name: file.name() }));
    }
    if let Some(damage) = applier.fatal_damage()
        && !stored.damaged.is_empty()
    {
        // The storage may have the only copy of what the damaged entries did.
        let message = format!("{damage}. The log cannot replace it, because it is damaged too");
        return Err(state_error(io::Error::new(damage.kind(), message)));
    }
    let file = dir.open(last)?;
    let replaced = replace(applier, state_dir, file.as_ref(), || false);
    match replaced.map_err(|error| replace_error(applier, last, error)) {
        Ok(()) if applier.is_on_disk() => Ok(None),
        Ok(()) => Ok(file.map(|file| Input::SnapshotTaken { name: file.name() })),
        Err(LogError::Full { .. }) => Ok(Some(Input::RestoreFull)),
        Err(error) => Err(error),
    }
}

/// Replaces the state with the snapshot that ends at `last`, which was fetched from a peer. After a
/// start on a full disk, it may also be a local one, or none (`EntryId::ZERO`).
///
/// Full storage is transient. The restore also fails once `is_cancelled` returns true.
pub fn restore<S: StateMachine, D: Disk + Clone>(
    applier: &mut Applier<S>,
    dir: &SnapshotDir<D>,
    state_dir: &impl StateDir,
    last: EntryId,
    is_cancelled: impl Fn() -> bool,
) -> Result<Input, Failure> {
    let file = if last == EntryId::ZERO {
        None
    } else {
        let file = dir.open(last).map_err(Failure::Fatal)?;
        Some(file.expect("an installed snapshot exists until a newer one is taken"))
    };
    match replace(applier, state_dir, file.as_ref(), is_cancelled) {
        Ok(()) => Ok(applier.restored()),
        Err(error) if error.kind() == io::ErrorKind::Unsupported => {
            Err(Failure::BinaryTooOld(error.into()))
        }
        Err(error) => {
            let cause = replace_error(applier, last, error);
            Err(Failure::if_full("no disk space to restore a snapshot", cause, Input::RestoreFull))
        }
    }
}

/// Installs `file`. Without one, empties the state, so that the log can be applied from its start.
fn replace<S: StateMachine, D: Disk + Clone>(
    applier: &mut Applier<S>,
    state_dir: &impl StateDir,
    file: Option<&SnapshotFile<D>>,
    is_cancelled: impl Fn() -> bool,
) -> io::Result<()> {
    if applier.has_database() {
        state_dir.replace_database(|directory| applier.replace_database(directory))?;
    }
    let Some(file) = file else { return applier.clear() };
    let mut source = io::BufReader::new(Cancellable(file.reader(), is_cancelled));
    applier.install(file.meta(), &mut source, file)
}

/// Finds the cause of an error of [`replace`].
fn replace_error<S: StateMachine>(
    applier: &Applier<S>,
    last: EntryId,
    error: io::Error,
) -> LogError {
    // Nothing is read from the storage, so these two kinds are about the snapshot.
    let kinds = [io::ErrorKind::InvalidData, io::ErrorKind::Unsupported];
    if !applier.is_on_disk() || last != EntryId::ZERO && kinds.contains(&error.kind()) {
        snapshot_error(last, &error)
    } else {
        state_error_or_full(error)
    }
}

/// A snapshot stream that fails once the node is stopping, which should not take minutes.
struct Cancellable<R, F>(R, F);

impl<R: io::Read, F: Fn() -> bool> io::Read for Cancellable<R, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.1() {
            return Err(io::Error::other("the node is stopping"));
        }
        self.0.read(buffer)
    }
}
