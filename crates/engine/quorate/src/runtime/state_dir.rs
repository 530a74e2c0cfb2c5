//! The directory in which a state machine on disk keeps its state (ADR 9).
//!
//! A database of the application's own is in a numbered subdirectory, and the highest number counts.
//! To empty the database, the node moves on to the next number. So the old one need not be closed
//! before the new one is opened.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use quorate_persist::failure::{STATE_DIR, state_error};
use quorate_persist::{StateDir, state};
use quorate_replica::apply::Applier;
use quorate_replica::state_machine::StateMachine;
use quorate_wal::{LogError, StateStorage};

const DATABASE_PREFIX: &str = "db-";
const DAMAGED_MARKER: &str = "STATE_DAMAGED";

/// The state directory in the data directory at this path.
#[derive(Clone, Debug)]
pub(crate) struct RealStateDir(pub(crate) PathBuf);

impl RealStateDir {
    /// Fails if the directory has contents although no node has ever used the data directory. They
    /// would pass for damaged storage, and be replaced.
    pub(super) fn check_not_foreign(&self) -> Result<(), LogError> {
        let is_of_node = ["LOCK", "NODE", "LOG"].iter().any(|name| self.0.join(name).exists());
        let has_contents = fs::read_dir(self.0.join(STATE_DIR))
            .is_ok_and(|entries| entries.flatten().any(|entry| entry.file_name() != "lost+found"));
        if is_of_node || !has_contents {
            return Ok(());
        }
        let reason =
            "it has files that belong to no node; move it away, or choose another directory";
        let source = io::Error::new(io::ErrorKind::AlreadyExists, reason);
        Err(LogError::Io { action: "cannot create", file: STATE_DIR.to_owned(), source })
    }

    /// Opens the state machine's storage, if it has any. The data directory must be locked.
    pub(super) fn open<S: StateMachine>(
        &self,
        applier: &mut Applier<S>,
        max_unsaved_bytes: u64,
    ) -> Result<StateStorage, LogError> {
        let storage = state::open(applier, self, max_unsaved_bytes).map_err(state_error)?;
        if let Some(error) = applier.fatal_damage() {
            tracing::error!(
                %error,
                "the state is damaged; this node keeps it, but serves nothing until the log or a peer has replaced it"
            );
        }
        if applier.is_on_disk() {
            // The state machine may have just created its directory.
            sync(&self.0).map_err(state_error)?;
        }
        Ok(storage)
    }

    fn remove_databases(&self, numbers: &[u64]) -> io::Result<()> {
        numbers.iter().try_for_each(|number| fs::remove_dir_all(self.database(*number)))
    }

    /// The directory that the state machine would open.
    pub(crate) fn current(&self) -> io::Result<PathBuf> {
        let number = self.databases()?.pop();
        Ok(number.map_or_else(|| self.0.join(STATE_DIR), |number| self.database(number)))
    }

    fn database(&self, number: u64) -> PathBuf {
        self.0.join(STATE_DIR).join(format!("{DATABASE_PREFIX}{number}"))
    }

    /// Lists the numbers of the directories that hold a database, in ascending order.
    fn databases(&self) -> io::Result<Vec<u64>> {
        let number = |name: &str| name.strip_prefix(DATABASE_PREFIX)?.parse::<u64>().ok();
        let mut numbers = Vec::new();
        for entry in fs::read_dir(self.0.join(STATE_DIR))? {
            numbers.extend(entry?.file_name().to_str().and_then(number));
        }
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// Whether there is storage, and no damage has kept the node from using it.
    pub(crate) fn seems_intact(&self) -> bool {
        self.0.join(STATE_DIR).exists() && !self.0.join(DAMAGED_MARKER).exists()
    }

    /// Durably copies the storage into another data directory.
    pub(crate) fn copy_to(&self, data_dir: &Path) -> Result<(), LogError> {
        copy(&self.0.join(STATE_DIR), &data_dir.join(STATE_DIR))
            .and_then(|()| sync(data_dir))
            .map_err(|source| LogError::Io {
                action: "cannot copy",
                file: STATE_DIR.into(),
                source,
            })
    }
}

impl StateDir for RealStateDir {
    fn prepare(&self, has_database: bool) -> io::Result<PathBuf> {
        let state = self.0.join(STATE_DIR);
        if !has_database {
            return Ok(state);
        }
        fs::create_dir_all(state)?;
        let mut numbers = self.databases()?;
        let directory = self.database(numbers.pop().unwrap_or(0));
        // A crash has interrupted the replacement of these.
        self.remove_databases(&numbers)?;
        fs::create_dir_all(&directory)?;
        Ok(directory)
    }

    fn replace_database(&self, open: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        let old = self.databases()?;
        let directory = self.database(old.last().map_or(0, |last| last.saturating_add(1)));
        fs::create_dir(&directory)?;
        let opened = open(&directory);
        // They go even after a failure, because the next attempt may need their space.
        self.remove_databases(&old)?;
        opened?;
        sync(&directory)?;
        sync(&self.0.join(STATE_DIR))
    }

    fn is_damaged(&self) -> io::Result<bool> {
        self.0.join(DAMAGED_MARKER).try_exists()
    }

    fn set_damaged(&self, is_damaged: bool) -> io::Result<()> {
        if is_damaged {
            return File::create(self.0.join(DAMAGED_MARKER)).and_then(|_| sync(&self.0));
        }
        match fs::remove_file(self.0.join(DAMAGED_MARKER)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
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
