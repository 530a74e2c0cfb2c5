//! Makes a snapshot of the state, in the way that suits where the state is (ADR 9).
//!
//! - A state in memory is written to a durable file, from which the node also starts.
//! - A database is written to a file without a name, only for a peer or a backup.
//! - A store is not written at all. Its newest checkpoint is pinned.

use std::io;

use quorate_raft::snapshot::{SnapshotId, SnapshotMeta};
use quorate_raft::types::EntryId;
use quorate_replica::input::Input;
use quorate_replica::state_machine::{Snapshot, Storage};
use quorate_wal::disk::Disk;
use quorate_wal::{Export, LogError, SnapshotFile, SnapshotOptions, SnapshotWriter};

use crate::Failure;
use crate::failure::state_error;

const NOT_WRITTEN: &str = "cannot write a snapshot, will retry";

/// The snapshot and checkpoint files of a node.
#[derive(Clone, Debug)]
pub struct SnapshotDir<D> {
    /// The data directory.
    pub disk: D,
    /// How the files are written, and which ones are accepted.
    pub options: SnapshotOptions,
}

/// A snapshot of a state in memory, which is written but not durable.
pub struct Written<D: Disk>(SnapshotWriter<D>);

impl<D: Disk + Clone> SnapshotDir<D> {
    /// Writes the snapshot of a state in memory.
    ///
    /// A full disk and an error of `write` are transient, because the log is unaffected.
    pub fn write(&self, meta: SnapshotMeta, write: Snapshot) -> Result<Written<D>, Failure> {
        let mut file =
            SnapshotWriter::begin(self.disk.clone(), self.options, meta).map_err(failure)?;
        // The error may come from the disk or from the state machine.
        let Err(error) = write(&mut file) else { return Ok(Written(file)) };
        let cause = file.failure(error);
        file.discard().map_err(failure)?;
        Err(Failure::transient(NOT_WRITTEN, cause, Input::SnapshotFailed))
    }

    /// Writes the snapshot of a database. Its space is freed when the result is dropped.
    ///
    /// Fails if the disk or `write` does. Only the recipient is affected, so no error is fatal.
    pub fn export_database(
        &self,
        meta: SnapshotMeta,
        write: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
    ) -> Result<SnapshotFile<D>, LogError> {
        SnapshotWriter::begin(self.disk.clone(), self.options, meta)?.fill(write)?.finish_unnamed()
    }

    /// Pins the newest checkpoint of a store as a snapshot.
    ///
    /// As [`Export::open`]. Also fails with [`LogError::StateDamaged`] until damage is repaired.
    pub fn export_store(&self, storage: &dyn Storage) -> Result<Option<Export>, LogError> {
        if storage.is_damaged() {
            let source = io::Error::new(io::ErrorKind::InvalidData, "it has not been repaired yet");
            return Err(LogError::StateDamaged { source });
        }
        Export::open(&self.disk, self.options, storage.pin().map_err(state_error)?)
    }

    pub(crate) fn open(&self, last: EntryId) -> Result<Option<SnapshotFile<D>>, LogError> {
        SnapshotFile::open(&self.disk, &self.options, last)
    }
}

impl<D: Disk + Clone> Written<D> {
    /// Makes the snapshot durable.
    pub fn sync(self) -> Result<SnapshotId, Failure> {
        self.0.finish().map_err(failure)
    }
}

fn failure(cause: LogError) -> Failure {
    Failure::if_full(NOT_WRITTEN, cause, Input::SnapshotFailed)
}
