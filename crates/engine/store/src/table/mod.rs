//! An ordered map made of layers of changes over a store.
//!
//! A read looks at the live layer, then at the frozen layers that no checkpoint has saved yet, then
//! at the cache, and then at the store. Each step holds newer data than the next, so it does not
//! matter whether the store already contains a checkpoint that is still in progress.

mod gaps;
mod layer;
mod merge;
mod reverse;
mod stream;
mod tuning;

use std::hash::BuildHasher;
use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::{fmt, io, iter};

use quorate_raft::types::EntryId;
use quorate_raft::types::on_disk::{Checkpoint, Files, KeyValue, OnDisk, Snapshot, Storage};

use self::gaps::{GapCache, Range};
use self::layer::{Entry, Hashed, Layer, Write};
use self::merge::{Merged, Overlay};
use crate::store::{END, LAST_KEY, MAX_KEY_BYTES, last_checkpoint};
use crate::{Reader, Records, Slice, Store};

pub use self::tuning::Tuning;

/// The keys of the node's own records lie between these two.
const RECORDS: [&[u8]; 2] = [b"\0r", b"\0s"];
const FIRST_USER_KEY: &[u8] = &[1];

/// An ordered map of byte strings that a state machine keeps its state in.
///
/// Writes go to memory and cannot fail. The table implements [`OnDisk`], through which the node has
/// it save them to its [`Store`]. What is in memory never changes the result of a read.
///
/// Keys are 1 to 65,535 bytes long. Those that start with a zero byte are reserved.
///
/// # Examples
///
/// ```
/// use std::path::Path;
/// use quorate_raft::types::EntryId;
/// use quorate_raft::types::on_disk::OnDisk;
/// use quorate_store::{MemoryStore, Table};
///
/// let store = MemoryStore::new();
/// let mut table = Table::new(store.clone(), 1 << 20);
/// table.open(Path::new("state"))?;
/// table.put("apple".into(), "red".into());
/// let save = table.checkpoint(EntryId::new(1, 1));
/// table.put("lime".into(), "green".into());
/// save()?;
///
/// let mut restarted = Table::new(store, 1 << 20);
/// assert_eq!(restarted.open(Path::new("state"))?, EntryId::new(1, 1));
/// assert_eq!(restarted.get(b"apple")?, Some("red".into()));
/// assert_eq!(restarted.get(b"lime")?, None);
/// # Ok::<(), std::io::Error>(())
/// ```
pub struct Table {
    live: Arc<Layer>,
    /// Shared with the running checkpoint, which replaces the contents when it succeeds.
    frozen: Arc<RwLock<Arc<Frozen>>>,
    base: Base,
    /// What the writes since the savepoint replaced in the live layer.
    undo: Vec<(Slice, Option<Entry>)>,
    has_savepoint: bool,
    hashed_prefix: Option<u8>,
    hasher: foldhash::fast::RandomState,
    cache_bytes: u64,
    tuning: Tuning,
    gaps: GapCache,
}

/// The layers that no longer change, newest first.
#[derive(Clone, Default)]
struct Frozen {
    unsaved: Vec<Arc<Layer>>,
    /// The hashed parts of the layers that were saved last.
    cache: Vec<Arc<Hashed>>,
}

/// What is below the layers.
enum Base {
    Nothing,
    Store(Arc<dyn Store>),
    Pinned(Arc<dyn Reader>),
}

/// Takes the place of the store in a [nonblocking](Table::set_nonblocking) table.
struct WouldBlock;

impl Reader for WouldBlock {
    fn get(&self, _key: &[u8]) -> io::Result<Option<Slice>> {
        Err(io::ErrorKind::WouldBlock.into())
    }

    fn records(&self, _from: &[u8], _to: &[u8]) -> Records<'_> {
        Box::new(iter::once(Err(io::ErrorKind::WouldBlock.into())))
    }

    fn step_back(&self, _from: &[u8], _to: &[u8]) -> io::Result<Option<Slice>> {
        Err(io::ErrorKind::WouldBlock.into())
    }
}

impl Table {
    /// Creates a table over `store`. It must be [opened](OnDisk::open) before it is used.
    ///
    /// Recently written entries under the [hashed prefix](Self::with_hashed_prefix) stay in memory
    /// after they are saved, up to `cache_bytes`.
    pub fn new(store: impl Store, cache_bytes: u64) -> Table {
        Table { base: Base::Store(Arc::new(store)), cache_bytes, ..Table::in_memory() }
    }

    /// Creates a table without a store, which keeps everything in memory.
    pub fn in_memory() -> Table {
        Table {
            live: Arc::default(),
            frozen: Arc::default(),
            base: Base::Nothing,
            undo: Vec::new(),
            has_savepoint: false,
            hashed_prefix: None,
            hasher: foldhash::fast::RandomState::default(),
            cache_bytes: 0,
            tuning: Tuning::default(),
            gaps: GapCache::default(),
        }
    }

    /// Keeps the keys that start with `first_byte` in hash tables while they are in memory. This
    /// speeds up `get` and `put`, but a `range` that covers such keys visits all unsaved ones.
    ///
    /// # Panics
    ///
    /// Panics if the table has been written to.
    #[must_use]
    pub fn with_hashed_prefix(self, first_byte: u8) -> Table {
        assert!(self.unsaved_bytes() == 0, "the hashed prefix is set before the first write");
        Table { hashed_prefix: Some(first_byte), ..self }
    }

    /// Sets the sizes and thresholds of the caches. Views inherit them.
    pub fn set_tuning(&mut self, tuning: Tuning) {
        self.tuning = tuning;
    }

    /// Cuts the table off from its store. A read that needs more than what is in memory then fails
    /// with [`io::ErrorKind::WouldBlock`]. Use this on a [view](Self::view).
    pub fn set_nonblocking(&mut self) {
        if !matches!(self.base, Base::Nothing) {
            self.base = Base::Pinned(Arc::new(WouldBlock));
        }
    }

    /// Returns whether the table can take checkpoints. Views and in-memory tables cannot.
    pub fn is_on_disk(&self) -> bool {
        matches!(self.base, Base::Store(_))
    }

    /// Returns the value of `key`.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be read or is damaged. In `apply` and `wake`, pass the error to
    /// `quorate::storage_failed`.
    pub fn get(&self, key: &[u8]) -> io::Result<Option<Slice>> {
        if !is_valid(key) {
            return Ok(None);
        }
        let hash = self.hash(key);
        let find = |layer: &Arc<Layer>| match hash {
            Some(hash) => layer.hashed.get(hash, key).map(Entry::value),
            None => layer.ordered.get(key).map(Entry::value),
        };
        let found = find(&self.live).or_else(|| {
            let frozen = self.frozen();
            frozen.unsaved.iter().find_map(find).or_else(|| {
                frozen.cache.iter().find_map(|cached| cached.get(hash?, key)).map(Entry::value)
            })
        });
        match (found, self.reader()) {
            (Some(value), _) => Ok(value),
            (None, Some(reader)) => reader.get(key),
            (None, None) => Ok(None),
        }
    }

    /// Iterates over the entries with `from <= key < to` in ascending order. An error ends the
    /// iteration; handle it like one of [`get`](Self::get).
    ///
    /// Deleted keys cost little: the table remembers long runs of them and jumps over those, so a
    /// queue can be searched from its start each time. This does not apply under the hashed prefix.
    pub fn range(
        &self,
        from: &[u8],
        to: &[u8],
    ) -> impl Iterator<Item = io::Result<(Slice, Slice)>> + use<'_> {
        Range::new(self, from, to)
    }

    /// Like [`range`](Self::range), but in descending order. It takes about twice as long.
    pub fn range_rev(
        &self,
        from: &[u8],
        to: &[u8],
    ) -> impl Iterator<Item = io::Result<(Slice, Slice)>> + use<'_> {
        Range::new(self, from, to).reversed()
    }

    /// Like [`Reader::step_back`]. It ignores unsaved keys under the hashed prefix, which have no order.
    fn step_back(&self, from: &[u8], to: &[u8]) -> io::Result<Option<Slice>> {
        let frozen = Arc::clone(&self.frozen());
        let layers = iter::once(&self.live).chain(&frozen.unsaved);
        let changed = layers.filter_map(|layer| layer.ordered.step_back(to)).max();
        let stored = self.reader().map_or(Ok(None), |reader| reader.step_back(from, to))?;
        Ok(changed.max(stored))
    }

    fn overlay(&self, from: &[u8], to: &[u8]) -> Overlay<'_> {
        // The layers come first: one that is missing from them is already in the store.
        let frozen = Arc::clone(&self.frozen());
        let layers = iter::once(&self.live).chain(&frozen.unsaved);
        let changes = Merged::new(layers, self.hashed_prefix, from, Some(to));
        let stored: Records<'_> = match self.reader() {
            Some(reader) => reader.records(from, to),
            None => Box::new(iter::empty()),
        };
        changes.over(stored)
    }

    /// Sets the value of `key`.
    ///
    /// # Panics
    ///
    /// Like all writes, it panics if the key is empty, reserved or too long.
    pub fn put(&mut self, key: Slice, value: Slice) {
        self.change(key, Some(value), false);
    }

    /// Like [`put`](Self::put), for a key that the caller knows to be absent. If the key is deleted
    /// before the next checkpoint, nothing is written to the store.
    ///
    /// If the key does exist, its old value may reappear when it is deleted.
    pub fn insert(&mut self, key: Slice, value: Slice) {
        self.change(key, Some(value), true);
    }

    /// Removes `key` if it exists.
    pub fn delete(&mut self, key: Slice) {
        self.change(key, None, false);
    }

    /// Starts recording writes, until [`rollback`](Self::rollback) or [`release`](Self::release).
    ///
    /// # Panics
    ///
    /// Panics if there is a savepoint already.
    pub fn savepoint(&mut self) {
        assert!(!self.has_savepoint, "savepoints are not nested");
        self.has_savepoint = true;
    }

    /// Undoes the writes since the savepoint, and ends it.
    pub fn rollback(&mut self) {
        while let Some((key, entry)) = self.undo.pop() {
            self.write(Write::Undo(key, entry));
        }
        self.has_savepoint = false;
    }

    /// Keeps the writes since the savepoint, and ends it.
    pub fn release(&mut self) {
        self.undo.clear();
        self.has_savepoint = false;
    }

    /// Returns a copy of the table in constant time, for reading on another thread. Writes to the
    /// copy stay in its own memory.
    ///
    /// Drop it soon. While it exists, the table copies the parts of its live layer that it changes,
    /// and old layers and files cannot be freed.
    #[must_use]
    pub fn view(&self) -> Table {
        // The layers come first, as in `range`.
        let frozen = Arc::clone(&self.frozen());
        let base = match &self.base {
            Base::Nothing => Base::Nothing,
            Base::Store(store) => Base::Pinned(store.view()),
            Base::Pinned(reader) => Base::Pinned(Arc::clone(reader)),
        };
        let mut gaps = self.gaps.for_view(&self.live, &self.tuning);
        if self.has_savepoint {
            // A rollback brings keys back without an entry in the live layer.
            gaps.disconnect();
        }
        Table {
            live: Arc::clone(&self.live),
            frozen: Arc::new(RwLock::new(frozen)),
            base,
            undo: Vec::new(),
            has_savepoint: false,
            hashed_prefix: self.hashed_prefix,
            hasher: self.hasher.clone(),
            cache_bytes: 0,
            tuning: self.tuning,
            gaps,
        }
    }

    /// Captures the contents, for `StateMachine::snapshot`. They are streamed and compressed, and
    /// equal contents give equal bytes.
    pub fn snapshot(&self) -> Snapshot {
        let view = self.view();
        // Writing it can take minutes, and should not keep an old cache alive.
        let unsaved = view.frozen().unsaved.clone();
        replace(&view.frozen, |_| Frozen { unsaved, cache: Vec::new() });
        Box::new(move |out| stream::write(view.range(&[], &END), out))
    }

    /// Replaces the contents with a [`snapshot`](Self::snapshot), and reads nothing after its end.
    /// The store opens as empty until the next checkpoint.
    ///
    /// # Errors
    ///
    /// Fails if `source` cannot be read or is invalid, or if the store cannot be written. The
    /// contents are then unspecified.
    pub fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        self.clear()?;
        let mut decoder = stream::Decoder::new(source);
        let Base::Store(store) = &self.base else {
            while let Some((key, value)) = decoder.next_entry()? {
                self.insert(key, value);
            }
            return Ok(());
        };
        let mut decoded = Ok(());
        let entries = iter::from_fn(|| {
            decoder.next_entry().unwrap_or_else(|error| {
                decoded = Err(error);
                None
            })
        });
        let committed = store.commit(&mut entries.fuse().map(|(key, value)| (key, Some(value))));
        decoded.and(committed)
    }

    fn change(&mut self, key: Slice, value: Option<Slice>, is_new: bool) {
        assert!(is_valid(&key), "a key has 1 to 65,535 bytes, and does not start with zero");
        let is_new = is_new || matches!(self.base, Base::Nothing);
        let undo_key = self.has_savepoint.then(|| key.clone());
        let old = self.write(Write::Change(Entry::new(key, value, is_new)));
        if let Some(key) = undo_key {
            self.undo.push((key, old));
        }
    }

    fn write(&mut self, write: Write) -> Option<Entry> {
        let hash = self.hash(write.key());
        self.gaps.stop_reporting();
        if hash.is_none() && !write.is_delete() {
            self.gaps.on_write(write.key(), &self.tuning);
        }
        let live = Arc::make_mut(&mut self.live);
        match hash {
            Some(hash) => live.hashed.write(hash, write),
            None => live.ordered.write(write, self.tuning.max_chunk_len),
        }
    }

    /// Returns the hash of a key that is under the hashed prefix.
    fn hash(&self, key: &[u8]) -> Option<u64> {
        (key.first() == Some(&self.hashed_prefix?)).then(|| self.hasher.hash_one(key))
    }

    fn frozen(&self) -> RwLockReadGuard<'_, Arc<Frozen>> {
        self.frozen.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn reader(&self) -> Option<&dyn Reader> {
        match &self.base {
            Base::Nothing => None,
            Base::Store(store) => Some(&**store),
            Base::Pinned(reader) => Some(&**reader),
        }
    }

    fn store(&self) -> io::Result<Arc<dyn Store>> {
        match &self.base {
            Base::Store(store) => Ok(Arc::clone(store)),
            Base::Nothing | Base::Pinned(_) => {
                Err(io::Error::new(io::ErrorKind::Unsupported, "the table has no store"))
            }
        }
    }

    fn forget_memory(&mut self) {
        self.live = Arc::default();
        self.frozen = Arc::default();
        self.gaps = GapCache::default();
        self.release();
    }
}

impl OnDisk for Table {
    fn open(&mut self, directory: &Path) -> io::Result<EntryId> {
        self.forget_memory();
        let store = self.store()?;
        store.open(directory)?;
        let last = last_checkpoint(&*store)?;
        // A restore may have been interrupted.
        if last == EntryId::ZERO && store.range(&[], &END).next().transpose()?.is_some() {
            store.clear()?;
        }
        Ok(last)
    }

    fn install(&mut self, files: &dyn Files) -> io::Result<EntryId> {
        let store = self.store()?;
        store.install(files)?;
        self.forget_memory();
        last_checkpoint(&*store)
    }

    fn put_record(&mut self, key: &[u8], value: Option<&[u8]>) {
        let entry = Entry::new(Slice::fused(RECORDS[0], key), value.map(Slice::new), false);
        self.write(Write::Change(entry));
    }

    fn records(&self) -> io::Result<Vec<KeyValue>> {
        let [from, to] = RECORDS;
        let convert = |(key, value): (Slice, Slice)| (key[from.len()..].to_vec(), value.to_vec());
        self.store()?.range(from, to).map(|entry| entry.map(convert)).collect()
    }

    fn clear(&mut self) -> io::Result<()> {
        match &self.base {
            Base::Store(store) => store.clear()?,
            Base::Nothing | Base::Pinned(_) => self.base = Base::Nothing,
        }
        self.forget_memory();
        Ok(())
    }

    fn checkpoint(&mut self, last: EntryId) -> Checkpoint {
        assert!(!self.has_savepoint, "a savepoint ends before a checkpoint");
        let store = match self.store() {
            Ok(store) => store,
            Err(error) => return Box::new(|| Err(error)),
        };
        if self.live.bytes() > 0 {
            let live = std::mem::take(&mut self.live);
            self.gaps.disconnect();
            replace(&self.frozen, |old| Frozen {
                unsaved: iter::once(live).chain(old.unsaved.iter().cloned()).collect(),
                cache: old.cache.clone(),
            });
        }
        let layers = self.frozen().unsaved.clone();
        let frozen = Arc::clone(&self.frozen);
        let hashed_prefix = self.hashed_prefix;
        let cache_bytes = self.cache_bytes;
        let max_layers = self.tuning.max_cached_layers;
        Box::new(move || {
            let id = [last.term.0.to_le_bytes(), last.index.0.to_le_bytes()];
            let id = (Slice::new(LAST_KEY), Some(Slice::new(id.as_flattened())));
            let changes = Merged::new(layers.iter(), hashed_prefix, &[], None);
            store.commit(&mut iter::once(id).chain(changes))?;
            replace(&frozen, |old| old.after_saving(&layers, max_layers, cache_bytes));
            Ok(())
        })
    }

    fn unsaved_bytes(&self) -> u64 {
        self.live.bytes() + self.frozen().unsaved.iter().map(|layer| layer.bytes()).sum::<u64>()
    }

    /// # Panics
    ///
    /// Panics if the table is not [on disk](Table::is_on_disk).
    fn storage(&self) -> Arc<dyn Storage> {
        self.store().expect("only a table on disk has storage")
    }
}

impl Frozen {
    fn after_saving(&self, saved: &[Arc<Layer>], max_layers: usize, cache_bytes: u64) -> Frozen {
        let is_saved = |layer: &Arc<Layer>| saved.iter().any(|other| Arc::ptr_eq(layer, other));
        let (saved, unsaved): (Vec<_>, _) = self.unsaved.iter().cloned().partition(is_saved);
        let hashed = saved.iter().map(|layer| &layer.hashed).filter(|hashed| hashed.bytes > 0);
        let cache = hashed.map(|hashed| Arc::new(hashed.clone())).chain(self.cache.iter().cloned());
        // No layer may be skipped: older ones would then return values that it has replaced.
        let mut bytes = 0;
        let cache = cache.take(max_layers).take_while(|hashed| {
            bytes += hashed.bytes;
            bytes <= cache_bytes
        });
        Frozen { unsaved, cache: cache.collect() }
    }
}

/// Frees the old layers only after unlocking, because that takes milliseconds.
fn replace(frozen: &RwLock<Arc<Frozen>>, new: impl FnOnce(&Frozen) -> Frozen) {
    let mut guard = frozen.write().unwrap_or_else(PoisonError::into_inner);
    let new = Arc::new(new(&guard));
    let old = std::mem::replace(&mut *guard, new);
    drop(guard);
    drop(old);
}

fn is_valid(key: &[u8]) -> bool {
    key.first().is_some_and(|&first| first != 0) && key.len() <= MAX_KEY_BYTES
}

/// The same as [`Table::view`].
impl Clone for Table {
    fn clone(&self) -> Table {
        self.view()
    }
}

impl fmt::Debug for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Table")
            .field("is_on_disk", &self.is_on_disk())
            .field("unsaved_bytes", &self.unsaved_bytes())
            .finish_non_exhaustive()
    }
}
