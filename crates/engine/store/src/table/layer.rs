//! A set of changes in memory.
//!
//! Both of its maps are copy-on-write: a clone copies one pointer per shard or chunk, and a write
//! copies the shard or chunk that it changes only if a clone still exists.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::hint::black_box;
use std::sync::Arc;

use hashbrown::{HashTable, hash_table};

use crate::Slice;
use crate::store::STEP_LEN;

/// A change to one key.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) key: Slice,
    /// Empty in a tombstone. An `Option` would make entries eight bytes larger.
    value: Slice,
    is_tombstone: bool,
    /// Whether the key is absent below this layer, so that deleting it needs no tombstone.
    pub(super) is_new: bool,
    /// Saves reading the keys when a hash table grows.
    hash: u32,
}

impl Entry {
    pub(super) fn new(key: Slice, value: Option<Slice>, is_new: bool) -> Entry {
        let is_tombstone = value.is_none();
        Entry { key, value: value.unwrap_or_default(), is_tombstone, is_new, hash: 0 }
    }

    pub(super) fn value(&self) -> Option<Slice> {
        (!self.is_tombstone).then(|| self.value.clone())
    }

    pub(super) fn into_change(self) -> (Slice, Option<Slice>) {
        (self.key, (!self.is_tombstone).then_some(self.value))
    }

    /// Pulls the key and the value into the CPU cache. The misses of a loop over many entries
    /// overlap, whereas those of cloning or dropping them, which is atomic, come one by one.
    fn prefetch(&self) {
        black_box([self.key.first().copied(), self.value.first().copied()]);
    }

    /// Returns what the layer holds after this change replaces `old`.
    fn replacing(mut self, old: Option<&Entry>) -> Option<Entry> {
        self.is_new = old.map_or(self.is_new, |old| old.is_new);
        (!(self.is_tombstone && self.is_new)).then_some(self)
    }

    /// Estimates the memory of the entry, including its share of the spare capacity of its map.
    fn bytes(&self) -> u64 {
        const SLOT_BYTES: usize = 96;
        const MAX_INLINE_BYTES: usize = 20;
        let heap = |slice: &Slice| match slice.len() {
            0..=MAX_INLINE_BYTES => 0,
            len => (len + size_of::<u64>()).next_multiple_of(16),
        };
        (SLOT_BYTES + heap(&self.key) + heap(&self.value)) as u64
    }
}

/// What a write does to the entry of a key.
pub(super) enum Write {
    /// Applies a change on top of it.
    Change(Entry),
    /// Puts back the entry that a change replaced, or removes the one that it added.
    Undo(Slice, Option<Entry>),
}

impl Write {
    pub(super) fn key(&self) -> &Slice {
        match self {
            Write::Change(entry) => &entry.key,
            Write::Undo(key, _) => key,
        }
    }

    pub(super) fn is_delete(&self) -> bool {
        matches!(self, Write::Change(entry) if entry.is_tombstone)
    }

    fn resolve(self, old: Option<&Entry>, bytes: &mut u64) -> Option<Entry> {
        let new = match self {
            Write::Change(entry) => entry.replacing(old),
            Write::Undo(_, entry) => entry,
        };
        *bytes = *bytes + new.as_ref().map_or(0, Entry::bytes) - old.map_or(0, Entry::bytes);
        new
    }
}

#[derive(Clone, Default)]
pub(super) struct Layer {
    pub(super) hashed: Hashed,
    pub(super) ordered: Ordered,
}

impl Layer {
    pub(super) fn bytes(&self) -> u64 {
        self.hashed.bytes + self.ordered.bytes
    }
}

/// The entries under the hashed prefix.
#[derive(Clone, Default)]
pub(super) struct Hashed {
    /// Empty until the first write.
    shards: Vec<Option<Arc<HashTable<Entry>>>>,
    pub(super) bytes: u64,
}

const SHARDS: usize = 512;

/// Splits a hash into the index of a shard and the hash within it.
#[expect(clippy::cast_possible_truncation, reason = "takes the two halves")]
fn split(hash: u64) -> (usize, u32) {
    ((hash >> 32) as usize % SHARDS, hash as u32)
}

/// `HashTable` uses both the highest and the lowest bits.
fn widen(hash: u32) -> u64 {
    (u64::from(hash) << 32) | u64::from(hash)
}

impl Hashed {
    pub(super) fn get(&self, hash: u64, key: &[u8]) -> Option<&Entry> {
        let (shard, hash) = split(hash);
        let shard = self.shards.get(shard)?.as_ref()?;
        shard.find(widen(hash), |entry| entry.hash == hash && *entry.key == *key)
    }

    /// Returns the entry that it replaces.
    pub(super) fn write(&mut self, hash: u64, write: Write) -> Option<Entry> {
        let (shard, hash) = split(hash);
        self.shards.resize(SHARDS, None);
        let shard = Arc::make_mut(self.shards[shard].get_or_insert_default());
        let is_match = |entry: &Entry| entry.hash == hash && entry.key == *write.key();
        match shard.entry(widen(hash), is_match, |entry| widen(entry.hash)) {
            hash_table::Entry::Occupied(mut slot) => {
                Some(match write.resolve(Some(slot.get()), &mut self.bytes) {
                    Some(new) => std::mem::replace(slot.get_mut(), Entry { hash, ..new }),
                    None => slot.remove().0,
                })
            }
            hash_table::Entry::Vacant(slot) => {
                slot.insert(Entry { hash, ..write.resolve(None, &mut self.bytes)? });
                None
            }
        }
    }

    fn at(&self, &(_, shard, bucket): &Location) -> &Entry {
        let entry = self.shards[shard].as_ref().and_then(|shard| shard.get_bucket(bucket));
        entry.expect("a shared layer does not change")
    }
}

impl Drop for Hashed {
    fn drop(&mut self) {
        for shard in self.shards.drain(..).flatten().filter_map(Arc::into_inner) {
            shard.iter().for_each(Entry::prefetch);
        }
    }
}

/// The prefix of a hashed entry's key, its shard and its bucket.
type Location = (KeyPrefix, usize, usize);

/// Iterates in key order over the hashed entries of `layer` that `filter` accepts.
pub(super) fn hashed_sorted<F: Fn(&[u8]) -> bool>(
    layer: Arc<Layer>,
    filter: F,
) -> impl Iterator<Item = Entry> + use<F> {
    // Most readers want one page, and selecting it is cheaper than sorting everything.
    const PAGE_LEN: usize = 1024;
    const PREFETCH_LEN: usize = 32;
    let mut locations: Vec<Location> = Vec::new();
    for (number, shard) in layer.hashed.shards.iter().enumerate() {
        let Some(shard) = shard else { continue };
        locations.extend(shard.iter_buckets().filter_map(|bucket| {
            let key = &*shard.get_bucket(bucket)?.key;
            filter(key).then(|| (prefix(key), number, bucket))
        }));
    }
    (0..locations.len()).map(move |at| {
        let hashed = &layer.hashed;
        let order = |a: &Location, b: &Location| {
            a.0.cmp(&b.0).then_with(|| hashed.at(a).key.cmp(&hashed.at(b).key))
        };
        if at == 0 && locations.len() > PAGE_LEN {
            locations.select_nth_unstable_by(PAGE_LEN, order).0.sort_unstable_by(order);
        } else if at == 0 || at == PAGE_LEN {
            locations[at..].sort_unstable_by(order);
        }
        if at % PREFETCH_LEN == 0 {
            locations[at..]
                .iter()
                .take(PREFETCH_LEN)
                .for_each(|location| hashed.at(location).prefetch());
        }
        hashed.at(&locations[at]).clone()
    })
}

/// The first 16 bytes of a key as numbers, which decide most comparisons.
type KeyPrefix = (u64, u64);

#[expect(clippy::cast_possible_truncation, reason = "takes the two halves")]
fn prefix(key: &[u8]) -> KeyPrefix {
    // Two overlapping reads are faster than a copy of variable length.
    let number = match (key.first_chunk(), key.first_chunk(), key.last_chunk()) {
        (Some(all), ..) => u128::from_be_bytes(*all),
        (None, Some(first), Some(last)) => {
            u128::from(u64::from_be_bytes(*first)) << 64
                | u128::from(u64::from_be_bytes(*last)) << (8 * (16 - key.len()))
        }
        _ => (0..16).rev().zip(key).map(|(digit, byte)| u128::from(*byte) << (8 * digit)).sum(),
    };
    ((number >> 64) as u64, number as u64)
}

/// An entry that is ordered by its key.
#[derive(Clone)]
struct Sorted {
    prefix: KeyPrefix,
    entry: Entry,
}

impl Sorted {
    fn new(entry: Entry) -> Sorted {
        Sorted { prefix: prefix(&entry.key), entry }
    }

    fn compare(&self, prefix: KeyPrefix, key: &[u8]) -> Ordering {
        self.prefix.cmp(&prefix).then_with(|| (*self.entry.key).cmp(key))
    }
}

/// The other entries, grouped by the first byte of their keys.
///
/// That byte usually names a kind of record. A short, busy queue is then searched without the many chunks
/// of other kinds, and its two ends are the ends of chunks, where a search is fastest.
#[derive(Clone, Default)]
pub(super) struct Ordered {
    groups: Vec<Group>,
    bytes: u64,
}

fn group_of(key: &[u8]) -> usize {
    key.first().copied().unwrap_or(0).into()
}

impl Ordered {
    pub(super) fn get(&self, key: &[u8]) -> Option<&Entry> {
        let group = self.groups.get(group_of(key))?;
        let (chunk, at) = group.find(key);
        at.ok().map(|at| &group.chunks[chunk].entries[at].entry)
    }

    /// Like [`Reader::step_back`](crate::Reader::step_back).
    pub(super) fn step_back(&self, to: &[u8]) -> Option<Slice> {
        self.groups.iter().take(group_of(to) + 1).rev().find_map(|group| {
            let (chunk, Ok(at) | Err(at)) = group.find(to);
            let below = match at {
                0 => group.chunks[chunk.checked_sub(1)?].entries.range(..),
                _ => group.chunks[chunk].entries.range(..at),
            };
            below.rev().take(STEP_LEN).next_back().map(|sorted| sorted.entry.key.clone())
        })
    }

    /// Returns the entry that it replaces.
    pub(super) fn write(&mut self, write: Write, max_chunk_len: usize) -> Option<Entry> {
        let group = group_of(write.key());
        if group >= self.groups.len() {
            self.groups.resize_with(group + 1, Group::default);
        }
        self.groups[group].write(write, max_chunk_len, &mut self.bytes)
    }
}

/// Entries in sorted chunks.
#[derive(Clone, Default)]
struct Group {
    chunks: Vec<Chunk>,
}

#[derive(Clone, Default)]
struct Chunk {
    /// Above all keys of earlier chunks, and not above any of this one. Unused in the first chunk.
    bound: (KeyPrefix, Slice),
    /// Never empty. A deque, because queues delete at the front.
    entries: Arc<VecDeque<Sorted>>,
}

impl Group {
    /// Returns the chunk for `key`, and where in it the key is or belongs.
    fn find(&self, key: &[u8]) -> (usize, Result<usize, usize>) {
        let Some(later) = self.chunks.get(1..) else { return (0, Err(0)) };
        let prefix = prefix(key);
        let chunk = later.partition_point(|Chunk { bound, .. }| {
            bound.0.cmp(&prefix).then_with(|| (*bound.1).cmp(key)).is_le()
        });
        let entries = &self.chunks[chunk].entries;
        let at = match (entries.front(), entries.back()) {
            (_, Some(last)) if last.compare(prefix, key).is_lt() => Err(entries.len()),
            (Some(first), _) if first.compare(prefix, key).is_eq() => Ok(0),
            _ => entries.binary_search_by(|sorted| sorted.compare(prefix, key)),
        };
        (chunk, at)
    }

    fn write(&mut self, write: Write, max_chunk_len: usize, bytes: &mut u64) -> Option<Entry> {
        let (chunk, at) = self.find(write.key());
        let at = match at {
            Ok(at) => at,
            Err(at) => {
                let new = write.resolve(None, bytes)?;
                self.insert(chunk, at, Sorted::new(new), max_chunk_len);
                return None;
            }
        };
        let entries = Arc::make_mut(&mut self.chunks[chunk].entries);
        if let Some(new) = write.resolve(Some(&entries[at].entry), bytes) {
            return Some(std::mem::replace(&mut entries[at].entry, new));
        }
        let old = entries.remove(at);
        if entries.is_empty() {
            self.chunks.remove(chunk);
        } else if entries.len() < entries.capacity() / 4 {
            entries.shrink_to(entries.capacity() / 2);
        }
        old.map(|old| old.entry)
    }

    fn insert(&mut self, chunk: usize, at: usize, new: Sorted, max_chunk_len: usize) {
        if self.chunks.is_empty() {
            self.chunks.push(Chunk::default());
        }
        let entries = Arc::make_mut(&mut self.chunks[chunk].entries);
        if entries.len() < max_chunk_len {
            return entries.insert(at, new);
        }
        // Splitting at the new key leaves full chunks behind when keys ascend.
        let mut upper = entries.split_off(at.max(max_chunk_len / 2));
        if upper.is_empty() {
            upper.push_back(new);
        } else {
            entries.insert(at, new);
        }
        let bound = (upper[0].prefix, upper[0].entry.key.clone());
        self.chunks.insert(chunk + 1, Chunk { bound, entries: Arc::new(upper) });
    }
}

/// Iterates over the ordered entries of `layer`, starting at `from`.
pub(super) fn ordered_from(layer: Arc<Layer>, from: &[u8]) -> impl Iterator<Item = Entry> + use<> {
    let mut group = group_of(from);
    let start = layer.ordered.groups.get(group).map(|group| group.find(from));
    let (mut chunk, Ok(mut at) | Err(mut at)) = start.unwrap_or((0, Err(0)));
    std::iter::from_fn(move || {
        loop {
            let Some(Chunk { entries, .. }) = layer.ordered.groups.get(group)?.chunks.get(chunk)
            else {
                group += 1;
                chunk = 0;
                continue;
            };
            if let Some(sorted) = entries.get(at) {
                at += 1;
                return Some(sorted.entry.clone());
            }
            chunk += 1;
            at = 0;
        }
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_prefix_is_the_start_of_the_key_padded_with_zeros() {
        let key: Vec<u8> = (0xe0..0xf4).collect();
        for len in 0..=key.len() {
            let (high, low) = super::prefix(&key[..len]);
            let expected = [&key[..len], &[0; 16]].concat();
            assert_eq!([high.to_be_bytes(), low.to_be_bytes()].concat(), expected[..16], "{len}");
        }
    }
}
