//! The directory in which a state machine on disk keeps its state (ADR 44).
//!
//! Opening the storage does not read all of it, so damage may show only later. The node then leaves
//! a marker and stops. The next start moves the directory aside, and keeps it until the state has
//! been replaced.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use quorate_replica::apply::Applier;
use quorate_replica::state_machine::StateMachine;
use quorate_wal::{LogError, StateStorage};

pub(crate) const STATE_DIR: &str = "state";
const DAMAGED_DIR: &str = "state.damaged";
const DAMAGED_MARKER: &str = "STATE_DAMAGED";

/// The state directory in the data directory at this path.
#[derive(Clone, Debug)]
pub(crate) struct StateDir(pub(crate) PathBuf);

impl StateDir {
    /// Opens the state machine's storage, if it has any. The data directory must be locked.
    pub(super) fn open<S: StateMachine>(
        &self,
        applier: &mut Applier<S>,
        max_unsaved_bytes: u64,
    ) -> Result<StateStorage, LogError> {
        let mut open = || {
            if self.0.join(DAMAGED_MARKER).exists() {
                self.move_aside()?;
            }
            let path = self.0.join(STATE_DIR);
            let opened = match applier.open(&path, max_unsaved_bytes) {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    tracing::error!(%error, "cannot open the state machine's storage");
                    self.move_aside()?;
                    applier.open(&path, max_unsaved_bytes)
                }
                opened => opened,
            };
            let Some(id) = opened? else { return Ok(StateStorage::InMemory) };
            // The state machine may have just created its directory.
            sync(&self.0)?;
            Ok(StateStorage::OnDisk(id))
        };
        open().map_err(error)
    }

    fn move_aside(&self) -> io::Result<()> {
        let (state, damaged) = (self.0.join(STATE_DIR), self.0.join(DAMAGED_DIR));
        tracing::error!(
            directory = %damaged.display(),
            "moving the damaged state aside; this node serves nothing until the log or a peer has replaced it"
        );
        // An earlier one has not been replaced yet, so it has more of the data.
        ignore_missing(if damaged.exists() {
            fs::remove_dir_all(state)
        } else {
            fs::rename(state, damaged)
        })?;
        sync(&self.0)?;
        ignore_missing(fs::remove_file(self.0.join(DAMAGED_MARKER)))?;
        sync(&self.0)
    }

    pub(super) fn mark_damaged(&self) -> io::Result<()> {
        File::create(self.0.join(DAMAGED_MARKER))?;
        sync(&self.0)
    }

    /// Deletes the damaged state, once a checkpoint has replaced it.
    pub(super) fn remove_damaged(&self) -> io::Result<()> {
        ignore_missing(fs::remove_dir_all(self.0.join(DAMAGED_DIR)))
    }

    /// Whether there is storage that is not known to be damaged.
    pub(crate) fn seems_intact(&self) -> bool {
        let exists = |name| self.0.join(name).exists();
        exists(STATE_DIR) && !exists(DAMAGED_DIR) && !exists(DAMAGED_MARKER)
    }

    /// Durably copies the storage, if it seems intact, into another data directory.
    pub(crate) fn copy_to(&self, data_dir: &Path) -> Result<(), LogError> {
        if !self.seems_intact() {
            return Ok(());
        }
        copy(&self.0.join(STATE_DIR), &data_dir.join(STATE_DIR))
            .and_then(|()| sync(data_dir))
            .map_err(|source| LogError::Io {
                action: "cannot copy",
                file: STATE_DIR.into(),
                source,
            })
    }
}

/// Converts an error of the state machine's storage.
pub(crate) fn error(source: io::Error) -> LogError {
    if source.kind() == io::ErrorKind::InvalidData {
        return LogError::StateDamaged { source };
    }
    LogError::Io { action: "cannot read or write", file: STATE_DIR.to_owned(), source }
}

pub(super) fn is_full(error: &io::Error) -> bool {
    [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded].contains(&error.kind())
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        fs::create_dir(to)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy(&from.join(&name), &to.join(&name))?;
        }
    } else {
        fs::copy(from, to)?;
    }
    sync(to)
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
