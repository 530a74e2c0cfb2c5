//! Checkpoints of a state on disk (ADR 9). Each step consumes the result of the one before:
//!
//! 1. [`write()`] writes the file, which has the node's own part of the state, such as its sessions.
//! 2. [`Written::sync`] makes the file durable. Storage that has no matching file is useless.
//! 3. [`Durable::save`] commits the state machine's changes. A crash before that leaves the previous
//!    checkpoint in force.
//! 4. [`Saved::finish`] tells the replica, which may then compact the log and delete older files.
//!
//! A store runs them in the background. A database must commit before the next entry is applied, so
//! it takes [`write_commit`] and [`DurableCommit::commit`] in place of the first three.

use std::io;

use quorate_raft::snapshot::{SnapshotId, SnapshotMeta};
use quorate_raft::types::Index;
use quorate_replica::apply::{Applier, PendingCheckpoint, PendingCommit};
use quorate_replica::input::Input;
use quorate_replica::request::Maintenance;
use quorate_replica::state_machine::{Checkpoint, Snapshot, StateMachine, Storage};
use quorate_wal::disk::Disk;
use quorate_wal::{LogError, SnapshotWriter};

use crate::failure::{state_error, state_error_or_full};
use crate::{Failure, SnapshotDir, StateDir};

/// A checkpoint of a store, whose file is written but not durable.
pub struct Written<D: Disk> {
    file: SnapshotWriter<D>,
    save: Checkpoint,
    maintenance: Option<Maintenance>,
    compaction: Index,
}

/// A checkpoint of a store, whose file is durable.
pub struct Durable {
    save: Checkpoint,
    saved: Saved,
}

/// A checkpoint of a database, whose file is durable.
#[derive(Debug)]
pub struct DurableCommit {
    meta: SnapshotMeta,
    name: SnapshotId,
    maintenance: Option<Maintenance>,
}

/// A complete checkpoint, of which the replica has not heard yet.
#[derive(Debug)]
pub struct Saved {
    /// Identifies its file.
    pub name: SnapshotId,
    /// Set if it ends at a maintenance entry. Pin the storage before [`finish`](Self::finish),
    /// because it may change again afterwards.
    pub maintenance: Option<Maintenance>,
    /// The last entry that has asked for a compaction, or 0.
    pub compaction: Index,
    /// Whether this is a database that has met damage. Only the next start can check it.
    is_damaged: bool,
}

/// Writes the file of a store's checkpoint.
pub fn write<D: Disk + Clone>(
    dir: &SnapshotDir<D>,
    checkpoint: PendingCheckpoint,
) -> Result<Written<D>, Failure> {
    let PendingCheckpoint { meta, write, save, maintenance, compaction } = checkpoint;
    Ok(Written { file: write_file(dir, meta, write)?, save, maintenance, compaction })
}

impl<D: Disk + Clone> Written<D> {
    /// Makes the file durable.
    pub fn sync(self) -> Result<Durable, Failure> {
        let Written { file, save, maintenance, compaction } = self;
        let name = file.finish().map_err(failure)?;
        Ok(Durable { save, saved: Saved { name, maintenance, compaction, is_damaged: false } })
    }
}

impl Durable {
    /// Commits the changes of the store. The file stays even if that fails, because the changes may
    /// be durable all the same.
    pub fn save(self) -> Result<Saved, Failure> {
        (self.save)().map_err(state_error_or_full).map_err(failure)?;
        Ok(self.saved)
    }
}

/// Writes the file of a database's checkpoint, and makes it durable.
pub fn write_commit<D: Disk + Clone>(
    dir: &SnapshotDir<D>,
    PendingCommit { meta, write, maintenance }: PendingCommit,
) -> Result<DurableCommit, Failure> {
    let name = write_file(dir, meta.clone(), write)?.finish().map_err(failure)?;
    Ok(DurableCommit { meta, name, maintenance })
}

impl DurableCommit {
    /// Commits the database. Any error is fatal, because a commit cannot be repeated.
    pub fn commit<S: StateMachine>(self, applier: &mut Applier<S>) -> Result<Saved, Failure> {
        let DurableCommit { meta, name, maintenance } = self;
        applier.commit(&meta).map_err(state_error).map_err(Failure::Fatal)?;
        let is_damaged = applier.is_damage_reported();
        Ok(Saved { name, maintenance, compaction: applier.compaction(), is_damaged })
    }
}

impl Saved {
    /// Passes the inputs for the replica to `report`, and starts a compaction that has waited for
    /// this checkpoint. If a damaged state was replaced, this also removes its marker.
    ///
    /// Fails if the marker cannot be removed. Everything else is done, and the node may continue.
    pub fn finish(
        self,
        storage: Option<&dyn Storage>,
        state_dir: &impl StateDir,
        mut report: impl FnMut(Input),
    ) -> io::Result<()> {
        report(Input::CheckpointTaken { name: self.name });
        request_compaction(storage, self.compaction).into_iter().for_each(report);
        if self.is_damaged { Ok(()) } else { state_dir.set_damaged(false) }
    }
}

/// Starts the last compaction again, because a restart may have interrupted it. Returns the input
/// for the replica.
pub fn resume_compaction<S: StateMachine>(applier: &Applier<S>) -> Option<Input> {
    let through = applier.is_on_disk().then(|| applier.compaction())?;
    request_compaction(applier.storage().map(AsRef::as_ref), through)
}

/// Starts the compaction that the entry `through` has asked for, unless that is done already. The
/// storage must have saved that entry. With a database, only the log is compacted.
fn request_compaction(storage: Option<&dyn Storage>, through: Index) -> Option<Input> {
    if through == Index(0) {
        return None;
    }
    if let Some(storage) = storage {
        storage.compact(through);
    }
    Some(Input::CompactionWanted { through })
}

fn write_file<D: Disk + Clone>(
    dir: &SnapshotDir<D>,
    meta: SnapshotMeta,
    write: Snapshot,
) -> Result<SnapshotWriter<D>, Failure> {
    SnapshotWriter::begin_checkpoint(dir.disk.clone(), dir.options, meta)
        .and_then(|file| file.fill(write))
        .map_err(failure)
}

fn failure(cause: LogError) -> Failure {
    Failure::if_full("no disk space for a checkpoint", cause, Input::CheckpointFull)
}
