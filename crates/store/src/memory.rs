//! A model of a store.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::{Changes, Reader, Records, Slice, Store};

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

    /// Makes `commit` and `clear` fail with `error` and change nothing. `None` ends this.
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

    fn pin(&self) -> View {
        View { entries: Arc::clone(&self.state().entries), store: self.clone() }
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
        self.pin().get(key)
    }

    fn records(&self, from: &[u8], to: &[u8]) -> Records<'_> {
        self.pin().into_range(from, to)
    }
}

impl Store for MemoryStore {
    fn open(&self, _directory: &Path) -> io::Result<()> {
        self.check_read()
    }

    fn view(&self) -> Arc<dyn Reader> {
        Arc::new(self.pin())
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
        let mut state = self.state();
        if let Some(kind) = state.commit_error {
            return Err(kind.into());
        }
        state.entries = Arc::default();
        state.damaged_key = None;
        state.is_damage_known = false;
        Ok(())
    }

    fn is_damaged(&self) -> bool {
        self.state().is_damage_known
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
}
