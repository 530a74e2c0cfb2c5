//! Remembers damage (ADR 10).
//!
//! Damage fails only the operation that meets it. The store remembers the file, so that it can
//! report the damage for as long as it uses that file, also after a restart.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use super::disk::{self, AnyDisk};
use super::folder::table_name;
use super::lock;

/// Lists the damaged files, one to a line, relative to the store's directory.
const LIST_FILE: &str = "damaged";

/// The ids of the files that are known to be damaged.
pub(super) struct DamagedFiles {
    disk: Arc<AnyDisk>,
    ids: Mutex<BTreeSet<u64>>,
}

impl DamagedFiles {
    pub(super) fn new(disk: Arc<AnyDisk>) -> DamagedFiles {
        DamagedFiles { disk, ids: Mutex::default() }
    }

    /// Reads the files in which an earlier process has found damage.
    pub(super) fn read_list(&self) -> io::Result<BTreeSet<u64>> {
        let list = match disk::read(&*self.disk, LIST_FILE) {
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

    fn save(&self, ids: &BTreeSet<u64>) {
        let list: String = ids.iter().map(|id| table_name(*id) + "\n").collect();
        let write = || {
            disk::replace(&*self.disk, LIST_FILE, list.as_bytes())?;
            self.disk.sync_dir("")
        };
        // If this fails, the damage is found again when that part is next read.
        let _ = if ids.is_empty() { self.disk.remove(LIST_FILE) } else { write() };
    }
}

/// Converts the error of a read from `path`, such that all damage has the kind `InvalidData`.
pub(super) fn read_error(path: &Path, error: &io::Error) -> io::Error {
    use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    // This is how a disk reports a sector that it can no longer read.
    let is_bad_sector = rustix::io::Errno::from_io_error(error) == Some(rustix::io::Errno::IO);
    if is_bad_sector || [InvalidData, NotFound, UnexpectedEof].contains(&error.kind()) {
        return damaged(path, error);
    }
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

pub(super) fn damaged(path: &Path, cause: impl Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{} is damaged: {cause}", path.display()))
}

pub(super) fn is_damage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
}
