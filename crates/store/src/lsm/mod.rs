//! A store on the `lsm-tree` crate (ADR 45).
//!
//! A commit is one ingestion: it writes sorted files, and then a new manifest that names them.
//! There is no journal and no memtable, because the Raft log and the table play those roles.

mod compaction;
mod damage;
mod directory;
mod space;
mod tree;
mod version;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::thread::JoinHandle;
use std::{fmt, io, iter};

use self::tree::Tree;
use self::version::Version;
use crate::{Changes, Reader, Records, Slice, Store};

/// A [`Store`] in a directory: a log-structured merge tree with checksums and compression.
///
/// It runs one thread for compactions, and keeps up to 128 files open for reads. The caller must
/// make sure that only one store uses a directory at a time.
///
/// A read that meets damage fails, and the store logs the name of the file. Other reads and commits
/// go on. After a compaction has met damage, only new data is merged, so deleted data keeps its
/// space.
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
    open: RwLock<Option<Open>>,
    /// The directory, if the last call to `open` has failed because of damage.
    unopened: Mutex<Option<PathBuf>>,
}

struct Open {
    tree: Arc<Tree>,
    compactor: Option<JoinHandle<()>>,
}

impl Drop for Open {
    fn drop(&mut self) {
        self.tree.close();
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
        LsmStore { cache_bytes, open: RwLock::new(None), unopened: Mutex::new(None) }
    }

    fn with_tree<T>(&self, f: impl FnOnce(&Arc<Tree>) -> T) -> io::Result<T> {
        let open = self.open.read().unwrap_or_else(PoisonError::into_inner);
        open.as_ref().map(|open| f(&open.tree)).ok_or_else(not_open)
    }

    fn latest(&self) -> io::Result<Arc<Version>> {
        self.with_tree(|tree| tree.latest())
    }
}

impl Reader for LsmStore {
    fn get(&self, key: &[u8]) -> io::Result<Option<Slice>> {
        self.latest()?.get(key)
    }

    fn records(&self, from: &[u8], to: &[u8]) -> Records<'_> {
        View(self.latest().ok()).entries(from, to)
    }
}

impl Store for LsmStore {
    fn open(&self, directory: &Path) -> io::Result<()> {
        let mut open = self.open.write().unwrap_or_else(PoisonError::into_inner);
        *open = None;
        let tree = Tree::open(directory, self.cache_bytes);
        let is_damaged =
            tree.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidData);
        *lock(&self.unopened) = is_damaged.then(|| directory.to_owned());
        let tree = Arc::new(tree?);
        let compactor = std::thread::Builder::new().name("quorate-compact".into()).spawn({
            let tree = Arc::clone(&tree);
            move || tree.run_compactions()
        })?;
        *open = Some(Open { tree, compactor: Some(compactor) });
        Ok(())
    }

    fn view(&self) -> Arc<dyn Reader> {
        Arc::new(View(self.latest().ok()))
    }

    fn commit(&self, changes: &mut Changes<'_>) -> io::Result<()> {
        self.with_tree(Arc::clone)?.commit(changes)
    }

    fn clear(&self) -> io::Result<()> {
        let unopened = lock(&self.unopened).clone();
        let Some(path) = unopened else { return self.with_tree(Arc::clone)?.clear() };
        directory::remove_store(&path)?;
        // If the disk is full, the caller repeats this call, which must then start over.
        self.open(&path).inspect_err(|_| *lock(&self.unopened) = Some(path.clone()))
    }

    fn is_damaged(&self) -> bool {
        self.with_tree(|tree| tree.health.is_damaged())
            .unwrap_or_else(|_| lock(&self.unopened).is_some())
    }
}

impl fmt::Debug for LsmStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LsmStore").field("cache_bytes", &self.cache_bytes).finish_non_exhaustive()
    }
}

/// It is `None` if the store was not open.
struct View(Option<Arc<Version>>);

impl View {
    fn entries(&self, from: &[u8], to: &[u8]) -> Records<'static> {
        match &self.0 {
            Some(version) => Arc::clone(version).records(from, to),
            None => Box::new(iter::once(Err(not_open()))),
        }
    }
}

impl Reader for View {
    fn get(&self, key: &[u8]) -> io::Result<Option<Slice>> {
        self.0.as_ref().ok_or_else(not_open)?.get(key)
    }

    fn records(&self, from: &[u8], to: &[u8]) -> Records<'_> {
        self.entries(from, to)
    }
}

fn not_open() -> io::Error {
    io::Error::other("the store is not open")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
