//! A model of a store.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use quorate_raft::types::on_disk::{FileInfo, Files, KeyValue, PeerScan, Pinned, Storage};
use quorate_raft::types::{EntryId, Index};
use xxhash_rust::xxh3::xxh3_128;

use crate::store::{STEP_LEN, last_checkpoint, read_file, read_slice, scan};
use crate::{Changes, Reader, Records, Slice, Store};

/// The number of files that a checkpoint consists of.
const FILES: usize = 3;

/// A deterministic [`Store`] in memory that can be made to fail, for tests and the simulator.
///
/// Clones share their contents. To model a restart, give a clone to a new [`Table`](crate::Table).
#[derive(Clone, Debug, Default)]
pub struct MemoryStore(Arc<Mutex<State>>);

#[derive(Clone, Debug, Default)]
struct State {
    /// Tombstones stay, as in an LSM tree that is never compacted.
    entries: Arc<BTreeMap<Slice, Option<Slice>>>,
    entries_read: u64,
    read_error: Option<io::ErrorKind>,
    commit_error: Option<io::ErrorKind>,
    damaged_key: Option<Slice>,
    /// Whether a read has met `damaged_key`.
    is_damage_known: bool,
    compacted: Index,
}

impl MemoryStore {
    /// Creates an empty store.
    pub fn new() -> MemoryStore {
        MemoryStore::default()
    }

    /// Returns an independent store with the same contents and failures, like a copy of a disk.
    #[must_use]
    pub fn deep_copy(&self) -> MemoryStore {
        MemoryStore(Arc::new(Mutex::new(self.state().clone())))
    }

    /// Removes the contents and all failures, like a new disk.
    pub fn wipe(&self) {
        *self.state() = State::default();
    }

    /// Makes `open` and all reads, including those of views, fail with `error`. `None` ends this.
    pub fn fail_reads(&self, error: Option<io::ErrorKind>) {
        self.state().read_error = error;
    }

    /// Makes `commit`, `clear` and `install` fail with `error` and change nothing. `None` ends this.
    pub fn fail_commits(&self, error: Option<io::ErrorKind>) {
        self.state().commit_error = error;
    }

    /// Makes the reads of `key` fail with [`io::ErrorKind::InvalidData`] until the store is
    /// cleared, as a flipped bit does. `None` undoes the damage.
    pub fn set_damaged_key(&self, key: Option<Slice>) {
        let mut state = self.state();
        state.damaged_key = key;
        state.is_damage_known = false;
    }

    /// Returns the key that is [damaged](Self::set_damaged_key), whether or not a read has met it.
    pub fn damaged_key(&self) -> Option<Slice> {
        self.state().damaged_key.clone()
    }

    /// Returns how many entries and tombstones all iterations have visited, including those of
    /// views. Tests use it to measure work without a clock.
    pub fn entries_read(&self) -> u64 {
        self.state().entries_read
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn current(&self) -> View {
        View { entries: Arc::clone(&self.state().entries), store: self.clone() }
    }

    fn replace(&self, entries: BTreeMap<Slice, Option<Slice>>) -> io::Result<()> {
        let mut state = self.state();
        if let Some(kind) = state.commit_error {
            return Err(kind.into());
        }
        state.entries = Arc::new(entries);
        state.damaged_key = None;
        state.is_damage_known = false;
        state.compacted = Index(0);
        Ok(())
    }

    fn check_all(&self) -> io::Result<()> {
        self.damaged_key().map_or(Ok(()), |key| self.check_key(&key))
    }

    fn check_read(&self) -> io::Result<()> {
        self.state().read_error.map_or(Ok(()), |kind| Err(kind.into()))
    }

    fn check_key(&self, key: &[u8]) -> io::Result<()> {
        let mut state = self.state();
        if state.damaged_key.as_deref() != Some(key) {
            return Ok(());
        }
        state.is_damage_known = true;
        Err(io::Error::new(io::ErrorKind::InvalidData, "the value of a key is damaged"))
    }
}

impl Reader for MemoryStore {
    fn get(&self, key: &[u8]) -> io::Result<Option<Slice>> {
        self.current().get(key)
    }

    fn records(&self, from: &[u8], to: &[u8]) -> Records<'_> {
        self.current().into_range(from, to)
    }

    fn step_back(&self, from: &[u8], to: &[u8]) -> io::Result<Option<Slice>> {
        self.current().step_back(from, to)
    }
}

impl Store for MemoryStore {
    fn open(&self, _directory: &Path) -> io::Result<()> {
        self.check_read()
    }

    fn view(&self) -> Arc<dyn Reader> {
        Arc::new(self.current())
    }

    fn commit(&self, changes: &mut Changes<'_>) -> io::Result<()> {
        let changes: Vec<_> = changes.collect();
        assert!(changes.is_sorted_by(|a, b| a.0 < b.0), "the keys of a commit ascend");
        let mut state = self.state();
        if let Some(kind) = state.commit_error {
            return Err(kind.into());
        }
        Arc::make_mut(&mut state.entries).extend(changes);
        Ok(())
    }

    fn clear(&self) -> io::Result<()> {
        self.replace(BTreeMap::new())
    }

    fn install(&self, files: &dyn Files) -> io::Result<()> {
        let mut entries = BTreeMap::new();
        for file in 0..files.list().len() {
            let part: Vec<KeyValue> = postcard::from_bytes(&read_file(files, file)?)
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            entries.extend(part.into_iter().map(|(key, value)| (key.into(), Some(value.into()))));
        }
        self.replace(entries)
    }
}

impl Storage for MemoryStore {
    fn pin(&self) -> io::Result<Arc<dyn Pinned>> {
        Ok(Arc::new(PinnedView { view: self.current(), files: OnceLock::new() }))
    }

    fn is_damaged(&self) -> bool {
        self.state().is_damage_known
    }

    fn scrub(&self) -> Option<u64> {
        let _ = self.check_all();
        None
    }

    fn compact(&self, request: Index) {
        let mut state = self.state();
        if request > state.compacted {
            Arc::make_mut(&mut state.entries).retain(|_, value| value.is_some());
            state.compacted = request;
        }
    }

    fn compacted(&self) -> Index {
        self.state().compacted
    }
}

/// Presents the entries as a few files, each with a range of keys.
struct PinnedView {
    view: View,
    files: OnceLock<(Vec<FileInfo>, Vec<Vec<u8>>)>,
}

impl PinnedView {
    fn files(&self) -> &(Vec<FileInfo>, Vec<Vec<u8>>) {
        self.files.get_or_init(|| {
            let entries = self.view.entries.iter();
            let live: Vec<_> =
                entries.filter_map(|(key, value)| Some((&**key, value.as_deref()?))).collect();
            let parts = live.chunks(live.len().div_ceil(FILES).max(1));
            (parts.enumerate())
                .map(|(number, part)| {
                    let bytes = postcard::to_stdvec(part).expect("byte strings can be encoded");
                    let name = number.to_string();
                    let checksum = xxh3_128(&bytes);
                    (FileInfo { name, bytes: bytes.len() as u64, checksum }, bytes)
                })
                .unzip()
        })
    }
}

impl Files for PinnedView {
    fn list(&self) -> &[FileInfo] {
        &self.files().0
    }

    fn read(&self, file: usize, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        read_slice(&self.files().1[file], offset, buffer)
    }
}

impl Pinned for PinnedView {
    fn last(&self) -> io::Result<EntryId> {
        last_checkpoint(&self.view)
    }

    fn verify(&self, _file: usize) -> io::Result<()> {
        self.view.store.check_all()
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, max_bytes: usize) -> io::Result<Vec<KeyValue>> {
        scan(&self.view, from, to, max_bytes)
    }

    /// The entry is still there, so a peer only has to be able to read it.
    fn repair(&self, peers: &mut PeerScan<'_>) -> io::Result<()> {
        let store = &self.view.store;
        if let Some(key) = store.damaged_key() {
            peers(&key, &Slice::fused(&key, &[0]))?;
            store.set_damaged_key(None);
        }
        Ok(())
    }
}

#[derive(Clone)]
struct View {
    entries: Arc<BTreeMap<Slice, Option<Slice>>>,
    store: MemoryStore,
}

impl View {
    fn into_range(self, from: &[u8], to: &[u8]) -> Records<'static> {
        let mut next = Some(Bound::Included(Slice::new(from)));
        let to = Slice::new(to);
        Box::new(std::iter::from_fn(move || {
            let from = next.take()?;
            if let Err(error) = self.store.check_read() {
                return Some(Err(error));
            }
            let first = self.entries.range((from, Bound::Unbounded)).next();
            let (key, value) = first.filter(|(key, _)| **key < to)?;
            if let Err(error) = self.store.check_key(key) {
                return Some(Err(error));
            }
            self.store.state().entries_read += 1;
            next = Some(Bound::Excluded(key.clone()));
            Some(Ok((key.clone(), value.clone())))
        }))
    }
}

impl Reader for View {
    fn get(&self, key: &[u8]) -> io::Result<Option<Slice>> {
        self.store.check_read()?;
        self.store.check_key(key)?;
        Ok(self.entries.get(key).cloned().flatten())
    }

    fn records(&self, from: &[u8], to: &[u8]) -> Records<'_> {
        self.clone().into_range(from, to)
    }

    fn step_back(&self, _from: &[u8], to: &[u8]) -> io::Result<Option<Slice>> {
        self.store.check_read()?;
        let below = self.entries.range(..Slice::new(to)).rev();
        Ok(below.take(STEP_LEN).last().map(|(key, _)| key.clone()))
    }
}
