//! A log-structured merge tree (ADR 10). It has no thread and no clock, and does all I/O through a
//! [`Disk`], so the simulator can run it.
//!
//! A commit writes a *run* of sorted files, and then a new manifest that names them. There is no
//! journal and no memtable, because the Raft log and the table play those roles.
//!
//! - `disk`, `folder`: access to the disk, the names of the files, and the caches.
//! - `format`, `file`: the bytes of one immutable file, and its reader and writer.
//! - `version`, `merge`: a fixed set of runs, and reads from it.
//! - `manifest`: the durable list of the files.
//! - `directory`: an open store, and the changes to it.
//! - `compaction`, `garbage`: which runs are merged, and how.
//! - `pinned`: a checkpoint for peers and backups, and the repair of damaged files.
//! - `damage`: remembers which files are damaged.

mod compaction;
mod damage;
mod directory;
mod disk;
mod file;
mod folder;
mod format;
mod garbage;
mod manifest;
mod merge;
mod pinned;
mod version;

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::{fmt, io, iter};

use quorate_raft::types::Index;
use quorate_raft::types::on_disk::{Files, Pinned, Storage};
use quorate_wal::disk::Disk;
use quorate_wal::{LogError, RealDisk};

use self::directory::Directory;
use self::disk::AnyDisk;
use self::folder::Folder;
use self::pinned::PinnedVersion;
use self::version::Version;
use crate::{Changes, Reader, Records, Slice, Store};

/// A [`Store`] in a directory: a log-structured merge tree with checksums and compression.
///
/// It keeps up to 128 files open for reads. The caller must make sure that only one store uses a
/// directory at a time.
///
/// It has no thread. A node calls [`Storage::compact_step`] for it, and any other caller should do so
/// after its commits. Otherwise the store compacts only when a commit finds too many runs of files.
///
/// The files stay within about 1.5 times the size of the live entries. A compaction releases its
/// inputs as it goes, so it needs free space only for a few files, of at most 32 MiB each.
///
/// A read that meets damage fails, and the store logs the name of the file. Other reads and commits
/// continue, but data older than that file is not compacted until it has been repaired.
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
    tuning: LsmTuning,
    /// `None` for the file system of the operating system.
    disk: Option<Arc<AnyDisk>>,
    open: RwLock<Option<Open>>,
}

/// The sizes by which an [`LsmStore`] arranges its files. They affect no result, and may differ
/// between starts. Tests make them small, so that little data takes many blocks, files and merges.
#[derive(Copy, Clone, Debug)]
pub struct LsmTuning {
    /// The size at which a block is finished, before compression. At least 1; 4 KiB by default.
    pub block_bytes: usize,
    /// The size at which a small store finishes a file, before compression. 512 KiB by default.
    pub min_file_bytes: u64,
    /// Smaller runs count as this large, so that they do not form tiers of their own. At least 1;
    /// 64 KiB by default.
    pub min_run_bytes: u64,
    /// Less garbage than this in a tree is not worth a merge. 256 KiB by default.
    pub min_garbage_bytes: u64,
}

impl Default for LsmTuning {
    fn default() -> LsmTuning {
        LsmTuning {
            block_bytes: 4 << 10,
            min_file_bytes: 512 << 10,
            min_run_bytes: 64 << 10,
            min_garbage_bytes: 256 << 10,
        }
    }
}

struct Open {
    directory: Arc<Directory>,
}

impl Drop for Open {
    fn drop(&mut self) {
        self.directory.close();
    }
}

impl LsmStore {
    /// Creates a store that caches up to `cache_bytes` of data, indexes and Bloom filters.
    ///
    /// Looking up absent keys is fastest if the filters fit, which take 1.25 bytes per key.
    pub fn new(cache_bytes: u64) -> LsmStore {
        LsmStore {
            cache_bytes,
            has_tree_per_first_byte: false,
            tuning: LsmTuning::default(),
            disk: None,
            open: RwLock::new(None),
        }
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

    /// Keeps the files in the top directory of `disk`, such as a simulated one. [`Store::open`] then
    /// ignores its path.
    #[must_use]
    pub fn with_disk(self, disk: impl Disk<File: Send + Sync> + Send + Sync + 'static) -> LsmStore {
        LsmStore { disk: Some(disk::erase(disk)), ..self }
    }

    /// Replaces the default sizes.
    ///
    /// # Panics
    ///
    /// Panics if a size is below its minimum.
    #[must_use]
    pub fn with_tuning(self, tuning: LsmTuning) -> LsmStore {
        assert!(tuning.block_bytes > 0 && tuning.min_run_bytes > 0, "invalid sizes: {tuning:?}");
        LsmStore { tuning, ..self }
    }

    /// Reads all files of the store in `directory`, which no process may have open. It changes
    /// nothing, and returns the number of bytes that it has read.
    ///
    /// # Errors
    ///
    /// Fails with [`io::ErrorKind::InvalidData`] if the store is damaged. The message names the
    /// files.
    pub fn verify(directory: &Path) -> io::Result<u64> {
        if !directory.try_exists()? {
            return Ok(0);
        }
        let disk = RealDisk::read_only(directory).map_err(|error| open_error(directory, error))?;
        directory::verify(&*disk::erase(disk))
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

    fn step_back(&self, from: &[u8], to: &[u8]) -> io::Result<Option<Slice>> {
        self.latest()?.step_back(from, to)
    }
}

impl Store for LsmStore {
    fn open(&self, path: &Path) -> io::Result<()> {
        let mut open = self.open.write().unwrap_or_else(PoisonError::into_inner);
        *open = None;
        let disk = match &self.disk {
            Some(disk) => Arc::clone(disk),
            None => {
                let disk = RealDisk::open(std::path::absolute(path)?);
                disk::erase(disk.map_err(|error| open_error(path, error))?)
            }
        };
        let folder = Folder::new(disk, self.cache_bytes)?;
        let directory = Arc::new(Directory::new(folder, self.tuning, self.has_tree_per_first_byte));
        let loaded = directory.load();
        // A damaged store stays open without contents, so that it can be replaced.
        if loaded.as_ref().is_err_and(|error| !damage::is_damage(error)) {
            return loaded;
        }
        *open = Some(Open { directory });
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
            directory.compactor.request(request);
        }
    }

    fn compact_step(&self) -> io::Result<bool> {
        self.directory().map_or(Ok(false), |directory| directory.compactor.step(&directory))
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

    fn step_back(&self, _from: &[u8], _to: &[u8]) -> io::Result<Option<Slice>> {
        Err(not_open())
    }
}

fn not_open() -> io::Error {
    io::Error::other("the store is not open")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The errors of a [`RealDisk`] speak of the data directory, of which the store is only a part.
fn open_error(path: &Path, error: LogError) -> io::Error {
    let cause = if let LogError::NotWritable { source } | LogError::Io { source, .. } = error {
        source
    } else {
        io::ErrorKind::NotADirectory.into()
    };
    io::Error::new(cause.kind(), format!("{}: {cause}", path.display()))
}

/// The least key after `key`.
fn successor(key: &[u8]) -> Slice {
    Slice::fused(key, &[0])
}
