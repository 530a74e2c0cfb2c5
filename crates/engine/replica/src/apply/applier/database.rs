//! The part of the applier for a state machine with a [`Database`] (ADR 9).
//!
//! Its checkpoints are those of a state machine on disk, but both steps run between two entries:
//! the runtime makes the file durable, and then the database commits the id of that file as its
//! record.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fmt, io};

use quorate_raft::snapshot::SnapshotMeta;
use quorate_raft::types::{EntryId, Term};

use super::Applier;
use super::on_disk::{Backend, StorageState};
use crate::request::Maintenance;
use crate::state_machine::{Database, Snapshot, StateMachine, StorageFailure};

/// The first step of a database's checkpoint. Make its file durable, and then call
/// [`Applier::commit`] before any further entry is applied.
pub struct PendingCommit {
    /// The metadata of the file.
    pub meta: SnapshotMeta,
    /// Writes the contents of the file.
    pub write: Snapshot,
    /// Set if the last applied entry is a maintenance entry.
    pub maintenance: Option<Maintenance>,
}

impl fmt::Debug for PendingCommit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingCommit").field("meta", &self.meta).finish_non_exhaustive()
    }
}

/// # State machines with a database
impl<S: StateMachine> Applier<S> {
    /// Whether the state machine has a [`Database`].
    pub fn has_database(&mut self) -> bool {
        self.machine.database().is_some()
    }

    pub(super) fn open_database(
        &mut self,
        directory: &Path,
        was_stopped_by_damage: bool,
    ) -> io::Result<EntryId> {
        if self.machine.on_disk().is_some() {
            let what = "implement either `StateMachine::database` or `on_disk`, but not both";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
        }
        let database = self.database();
        let opened = database.open(directory).and_then(|record| {
            if was_stopped_by_damage {
                database.check_integrity()?;
            }
            record.map_or(Ok(EntryId::ZERO), |record| decode_record(&record))
        });
        let (id, fatal_damage) = match opened {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                (EntryId::ZERO, Some(error))
            }
            opened => (opened?, None),
        };
        let backend = Backend::Database { is_damaged: Arc::default() };
        self.storage = Some(StorageState::new(backend, id, fatal_damage, Vec::new()));
        Ok(id)
    }

    /// Gives up the database for a new one in `directory`, which must be empty. This must precede
    /// each [`install`](Self::install) and [`clear`](Self::clear).
    ///
    /// # Errors
    ///
    /// As [`Database::open`]. Also fails if the new database has a record.
    pub fn replace_database(&mut self, directory: &Path) -> io::Result<()> {
        self.set_valid(false);
        self.opened().backend = Backend::Database { is_damaged: Arc::default() };
        if self.database().open(directory)?.is_some() {
            let what = "`Database::open` has returned a record for an empty directory: \
                        keep the database in the directory that each call names";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
        }
        Ok(())
    }

    /// Makes a checkpoint [due](Self::poll_checkpoint), because a snapshot needs its commit.
    pub fn want_commit(&mut self) {
        self.opened().is_wanted = true;
    }

    /// Captures the file of a checkpoint.
    ///
    /// # Panics
    ///
    /// Panics if the state is not valid, or if a checkpoint is running.
    pub fn prepare_commit(&mut self, term: Term) -> PendingCommit {
        let (meta, write) = self.capture(term, true);
        let maintenance = self.opened().begin_checkpoint(meta.last.index);
        PendingCommit { meta, write, maintenance }
    }

    /// Completes the checkpoint whose file has `meta`.
    ///
    /// # Errors
    ///
    /// As [`Database::commit`]. The node must then stop.
    pub fn commit(&mut self, meta: &SnapshotMeta) -> io::Result<()> {
        assert!(meta.last == self.applied, "no entry is applied between a file and its commit");
        let id = meta.checkpoint_id();
        self.database().commit([id.term.0, id.index.0].map(u64::to_le_bytes).as_flattened())
    }

    /// Captures the state for [`take_verification`](Self::take_verification). With a database, call
    /// it directly after the commit of the entry that has asked for the verification.
    pub fn capture_verification(&mut self) {
        self.verification = Some((self.applied, self.capture_machine()));
    }

    /// Captures the state machine. Damage that the snapshot of a database meets is
    /// [reported](Self::poll_damage), because a leader that cannot serve its peers must make way.
    pub(super) fn capture_machine(&self) -> Snapshot {
        let captured = catch_storage_failure(|| Ok(self.machine.snapshot(self.level.machine)));
        let write: Snapshot = Box::new(|out| catch_storage_failure(|| captured?(out)));
        let backend = self.storage.as_ref().map(|storage| &storage.backend);
        let Some(Backend::Database { is_damaged }) = backend else { return write };
        let is_damaged = Arc::clone(is_damaged);
        Box::new(move |out| write(out).inspect_err(|error| note_damage(&is_damaged, error)))
    }

    /// Takes note of a read that has failed. Unlike a store, a database does not remember its damage.
    pub fn on_read_failed(&self, error: &io::Error) {
        let backend = self.storage.as_ref().map(|storage| &storage.backend);
        if let Some(Backend::Database { is_damaged }) = backend {
            note_damage(is_damaged, error);
        }
    }

    fn database(&mut self) -> &mut dyn Database {
        self.machine.database().expect("`StateMachine::database` always gives the same answer")
    }
}

fn note_damage(is_damaged: &AtomicBool, error: &io::Error) {
    is_damaged.fetch_or(error.kind() == io::ErrorKind::InvalidData, Ordering::Relaxed);
}

/// In a snapshot, [`storage_failed`](crate::state_machine::storage_failed) fails only that snapshot.
fn catch_storage_failure<T>(call: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|panic| {
        match panic.downcast::<StorageFailure>() {
            Ok(failure) => Err(failure.0),
            Err(panic) => resume_unwind(panic),
        }
    })
}

/// Returns the [`SnapshotMeta::checkpoint_id`] in the record of a [`Database`].
///
/// # Errors
///
/// Fails if no node has written `record`. That is more likely a bug than damage, so it must not make
/// the node give up its database.
pub fn decode_record(record: &[u8]) -> io::Result<EntryId> {
    let (&[term, index], []) = record.as_chunks() else {
        let what = "`Database::open` has returned a record that `commit` never got: \
                    return its bytes unchanged, and `None` before the first commit";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, what));
    };
    Ok(EntryId::new(u64::from_le_bytes(term), u64::from_le_bytes(index)))
}
