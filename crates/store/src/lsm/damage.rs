//! Remembers damage (ADR 70).
//!
//! Damage fails only the operation that meets it. The store remembers the file, so that it can
//! report the damage for as long as it uses that file, also after a restart.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use super::file::TABLES_FOLDER;
use super::{lock, sync_directory};

/// Lists the damaged files, one to a line, relative to the store's directory.
const LIST_FILE: &str = "damaged";

/// The ids of the files that are known to be damaged.
pub(super) struct DamagedFiles {
    directory: PathBuf,
    ids: Mutex<BTreeSet<u64>>,
    /// After closing, the directory may belong to another store.
    is_closed: AtomicBool,
}

impl DamagedFiles {
    pub(super) fn new(directory: &Path) -> DamagedFiles {
        let directory = directory.to_owned();
        DamagedFiles { directory, ids: Mutex::default(), is_closed: AtomicBool::new(false) }
    }

    /// Reads the files in which an earlier process has found damage.
    pub(super) fn read_list(&self) -> io::Result<BTreeSet<u64>> {
        let list = match fs::read(self.directory.join(LIST_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            list => list?,
        };
        let id = |line: &str| line.rsplit('/').next()?.parse().ok();
        Ok(String::from_utf8_lossy(&list).lines().filter_map(id).collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        lock(&self.ids).is_empty()
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        lock(&self.ids).contains(&id)
    }

    pub(super) fn insert(&self, id: u64, error: &io::Error) {
        let mut ids = lock(&self.ids);
        if ids.insert(id) {
            tracing::error!(%error, "found damage in the store; whatever needs that data fails");
            self.save(&ids);
        }
    }

    /// Forgets the files that the store no longer uses.
    pub(super) fn retain(&self, is_used: impl Fn(u64) -> bool) {
        let mut ids = lock(&self.ids);
        let len = ids.len();
        ids.retain(|id| is_used(*id));
        if ids.len() < len {
            self.save(&ids);
        }
    }

    pub(super) fn write_list(&self) {
        self.save(&lock(&self.ids));
    }

    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
    }

    fn save(&self, ids: &BTreeSet<u64>) {
        if self.is_closed.load(Ordering::Acquire) {
            return;
        }
        let path = self.directory.join(LIST_FILE);
        let write = || {
            let mut list = File::create(&path)?;
            ids.iter().try_for_each(|id| writeln!(list, "{TABLES_FOLDER}/{id}"))?;
            list.sync_all()?;
            sync_directory(&self.directory)
        };
        // If this fails, the damage is found again when that part is next read.
        let _ = if ids.is_empty() { fs::remove_file(&path) } else { write() };
    }
}

pub(super) fn damaged(path: &Path, cause: impl Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{} is damaged: {cause}", path.display()))
}

pub(super) fn is_damage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
}
