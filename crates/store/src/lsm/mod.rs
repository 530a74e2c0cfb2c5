//! A log-structured merge tree, made of the table files of the `lsm-tree` crate (ADR 82).
//!
//! A commit writes a *run* of sorted files, and then a new manifest that names them. There is no
//! journal and no memtable, because the Raft log and the table play those roles.
//!
//! - `file`: one immutable file. This is the only module that uses `lsm-tree`.
//! - `version`, `merge`: a fixed set of runs, and reads from it.
//! - `manifest`: the durable list of the files.
//! - `directory`: an open store, and the changes to it.
//! - `compaction`: the thread that merges runs.
//! - `pinned`: a checkpoint for peers and backups, and the repair of damaged files.
//! - `damage`: remembers which files are damaged.

mod compaction;
mod damage;
mod directory;
mod file;
mod manifest;
mod merge;
mod pinned;
mod version;

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::thread::JoinHandle;
use std::{fmt, io, iter};

use quorate_raft::types::Index;
use quorate_raft::types::on_disk::{Files, Pinned, Storage};

use self::directory::Directory;
use self::pinned::PinnedVersion;
use self::version::Version;
use crate::{Changes, Reader, Records, Slice, Store};

/// A [`Store`] in a directory: a log-structured merge tree with checksums and compression.
///
/// It runs one thread for compactions, and keeps up to 128 files open for reads. The caller must
/// make sure that only one store uses a directory at a time.
///
/// The files stay within about 1.5 times the size of the live entries. A compaction releases its
/// inputs as it goes, so it needs free space only for a few files, of at most 32 MiB each.
///
/// A read that meets damage fails, and the store logs the name of the file. Other reads and commits
/// go on, but what is older than that file is not compacted until it has been repaired.
///
/// # Examples
///
/// ```
/// use quorate_store::{LsmStore, Reader, Store};
///
/// let directory = tempfile::tempdir()?;
/// let store = LsmStore::new(16 << 20);
/// store.open(directory.path())?;
/// store.commit(&mut [("apple".into(), Some("red".into()))].into_iter())?;
/// assert_eq!(store.get(b"apple")?, Some("red".into()));
/// # Ok::<(), std::io::Error>(())
/// ```
pub struct LsmStore {
    cache_bytes: u64,
    has_tree_per_first_byte: bool,
    open: RwLock<Option<Open>>,
}

struct Open {
    directory: Arc<Directory>,
    compactor: Option<JoinHandle<()>>,
}

impl Drop for Open {
    fn drop(&mut self) {
        self.directory.close();
        if let Some(compactor) = self.compactor.take() {
            // The panic hook has reported a panic already.
            let _ = compactor.join();
        }
    }
}

impl LsmStore {
    /// Creates a store that caches up to `cache_bytes` of data, indexes and Bloom filters.
    ///
    /// Looking up absent keys is fastest if the filters fit, which take 1.25 bytes per key.
    pub fn new(cache_bytes: u64) -> LsmStore {
        LsmStore { cache_bytes, has_tree_per_first_byte: false, open: RwLock::new(None) }
    }

    /// Keeps keys with different first bytes in different files, like the column families of
    /// RocksDB. Use it if the first byte tells a few kinds of data apart: a kind whose keys only
    /// grow, such as a log, is then never rewritten because another kind has changed.
    ///
    /// A store that has data keeps the layout with which it was created.
    #[must_use]
    pub fn with_tree_per_first_byte(self) -> LsmStore {
        LsmStore { has_tree_per_first_byte: true, ..self }
    }

    /// Reads all files of the store in `directory`, which no process may have open. It changes
    /// nothing, and returns the number of bytes that it has read.
    ///
    /// # Errors
    ///
    /// Fails with [`io::ErrorKind::InvalidData`] if the store is damaged. The message names the
    /// files.
    pub fn verify(directory: &Path) -> io::Result<u64> {
        directory::verify(directory)
    }

    fn directory(&self) -> io::Result<Arc<Directory>> {
        let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
        open.as_ref().map(|open| Arc::clone(&open.directory)).ok_or_else(not_open)
    }

    fn latest(&self) -> io::Result<Arc<Version>> {
        let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
        open.as_ref().ok_or_else(not_open)?.directory.latest()
    }
}

impl Reader for LsmStore {
    fn get(&self, key: &[u8]) -> io::Result<Option<Slice>> {
        self.latest()?.get(key)
    }

    fn records(&self, from: &[u8], to: &[u8]) -> Records<'_> {
        match self.latest() {
            Ok(version) => version.merged(from, to),
            Err(error) => Box::new(iter::once(Err(error))),
        }
    }
}

impl Store for LsmStore {
    fn open(&self, path: &Path) -> io::Result<()> {
        let mut open = self.open.write().unwrap_or_else(PoisonError::into_inner);
        *open = None;
        let directory =
            Arc::new(Directory::new(path, self.cache_bytes, self.has_tree_per_first_byte)?);
        let loaded = directory.load();
        // A damaged store stays open without contents, so that it can be replaced.
        if loaded.as_ref().is_err_and(|error| !damage::is_damage(error)) {
            return loaded;
        }
        let compactor = std::thread::Builder::new().name("quorate-compact".into()).spawn({
            let directory = Arc::clone(&directory);
            move || compaction::run(&directory)
        })?;
        *open = Some(Open { directory, compactor: Some(compactor) });
        loaded
    }

    fn view(&self) -> Arc<dyn Reader> {
        match self.latest() {
            Ok(version) => version,
            Err(_) => Arc::new(NotOpen),
        }
    }

    fn commit(&self, changes: &mut Changes<'_>) -> io::Result<()> {
        self.directory()?.commit(changes)
    }

    fn clear(&self) -> io::Result<()> {
        self.directory()?.clear()
    }

    fn install(&self, files: &dyn Files) -> io::Result<()> {
        self.directory()?.install(files)
    }
}

impl Storage for LsmStore {
    fn pin(&self) -> io::Result<Arc<dyn Pinned>> {
        Ok(Arc::new(PinnedVersion::new(self.directory()?)?))
    }

    fn is_damaged(&self) -> bool {
        self.directory().is_ok_and(|directory| directory.is_damaged())
    }

    fn scrub(&self) -> Option<u64> {
        self.directory().ok()?.scrub()
    }

    fn compact(&self, request: Index) {
        if let Ok(directory) = self.directory() {
            directory.schedule.request(request);
        }
    }

    fn compacted(&self) -> Index {
        self.directory().map_or(Index(0), |directory| directory.compacted())
    }
}

impl fmt::Debug for LsmStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LsmStore").field("cache_bytes", &self.cache_bytes).finish_non_exhaustive()
    }
}

/// The view of a store that is not open.
struct NotOpen;

impl Reader for NotOpen {
    fn get(&self, _key: &[u8]) -> io::Result<Option<Slice>> {
        Err(not_open())
    }

    fn records(&self, _from: &[u8], _to: &[u8]) -> Records<'_> {
        Box::new(iter::once(Err(not_open())))
    }
}

fn not_open() -> io::Error {
    io::Error::other("the store is not open")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn sync_directory(path: &Path) -> io::Result<()> {
    std::fs::File::open(path)?.sync_all()
}

/// The least key after `key`.
fn successor(key: &[u8]) -> Slice {
    Slice::fused(key, &[0])
}
