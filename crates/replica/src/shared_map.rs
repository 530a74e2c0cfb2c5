//! Copy-on-write collections for state that is cloned into snapshots.
//!
//! No command is applied while the state is being cloned, so the clone has to be fast. These
//! collections keep their entries in reference-counted chunks: a clone copies one pointer per
//! chunk, and a chunk itself is copied only when it is first modified.

use std::borrow::Borrow;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

/// An ordered map that is cheap to clone. The methods mirror those of [`BTreeMap`].
///
/// A chunk is a sorted deque, which makes inserting and removing keys in ascending order cheap.
#[derive(Clone, Debug)]
pub struct SharedMap<K, V> {
    /// Each chunk is stored under a lower bound of its keys. Invariant: a chunk holds 1 to
    /// `MAX_CHUNK_LEN` entries, all below the next chunk's bound.
    chunks: BTreeMap<K, Arc<VecDeque<(K, V)>>>,
    len: usize,
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> SharedMap<K, V> {
        SharedMap { chunks: BTreeMap::new(), len: 0 }
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the map has no entries.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the value of `key`.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let last = self.chunks.last_key_value().filter(|(bound, _)| (*bound).borrow() <= key);
        let chunk = last.or_else(|| self.chunks.range(up_to(key)).next_back())?.1;
        find(chunk, key).ok().map(|at| &chunk[at].1)
    }

    /// Returns the stored key and its value. Copies the entry's chunk if a clone shares it.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(&K, &mut V)>
    where
        K: Borrow<Q>,
    {
        let (_, chunk) = self.chunks.range_mut(up_to(key)).next_back()?;
        let at = find(chunk, key).ok()?;
        let (key, value) = &mut Arc::make_mut(chunk)[at];
        Some((key, value))
    }

    pub(crate) fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    pub(crate) fn first_key_value(&self) -> Option<(&K, &V)> {
        self.chunks.first_key_value()?.1.front().map(|(key, value)| (key, value))
    }

    pub(crate) fn last_key_value(&self) -> Option<(&K, &V)> {
        self.chunks.last_key_value()?.1.back().map(|(key, value)| (key, value))
    }

    /// Inserts an entry and returns the value it replaces.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let chunk = match self.chunks.last_entry() {
            Some(last) if *last.key() <= key => Some(last.into_mut()),
            _ => self.chunks.range_mut(..=&key).next_back().map(|(_, chunk)| chunk),
        };
        if let Some(chunk) = chunk {
            let chunk = Arc::make_mut(chunk);
            match find(chunk, &key) {
                Ok(at) => return Some(std::mem::replace(&mut chunk[at].1, value)),
                Err(at) => chunk.insert(at, (key, value)),
            }
            self.len += 1;
            if chunk.len() > MAX_CHUNK_LEN {
                // Keys mostly arrive in ascending order, so leave more space in the upper part.
                let upper = chunk.split_off(MAX_CHUNK_LEN * 3 / 4);
                chunk.shrink_to_fit();
                assert!(!chunk.is_empty() && !upper.is_empty(), "a split leaves no empty chunk");
                self.chunks.insert(upper[0].0.clone(), Arc::new(upper));
            }
            return None;
        }
        // `key` is the new minimum, and becomes the bound of the first chunk.
        let mut first = self.chunks.pop_first().map(|(_, chunk)| chunk).unwrap_or_default();
        if first.len() < MAX_CHUNK_LEN {
            Arc::make_mut(&mut first).push_front((key.clone(), value));
        } else {
            self.chunks.insert(first[0].0.clone(), first);
            first = Arc::new(VecDeque::from([(key.clone(), value)]));
        }
        self.chunks.insert(key, first);
        self.len += 1;
        None
    }

    /// Removes `key` and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.remove_entry(key).map(|(_, value)| value)
    }

    /// Removes `key` and returns the stored key and its value.
    pub fn remove_entry<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        let (bound, chunk) = self.chunks.range_mut(up_to(key)).next_back()?;
        let at = find(chunk, key).ok()?;
        let chunk = Arc::make_mut(chunk);
        let removed = chunk.remove(at);
        release_capacity(chunk);
        if chunk.is_empty() {
            let bound = bound.clone();
            self.chunks.remove::<K>(&bound);
        }
        self.len -= 1;
        assert!(self.len > 0 || self.chunks.is_empty(), "a map without entries has no chunks");
        removed
    }

    pub(crate) fn pop_first(&mut self) -> Option<(K, V)> {
        let mut first = self.chunks.first_entry()?;
        let chunk = Arc::make_mut(first.get_mut());
        let popped = chunk.pop_front();
        release_capacity(chunk);
        if first.get().is_empty() {
            first.remove();
        }
        self.len -= usize::from(popped.is_some());
        popped
    }

    /// Iterates over all entries in key order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.chunks.values().flat_map(|chunk| chunk.iter()).map(|(key, value)| (key, value))
    }

    /// Iterates in key order over the entries after `key`, or over all entries if it is `None`.
    pub fn after<'a, Q: Ord + ?Sized>(
        &'a self,
        key: Option<&'a Q>,
    ) -> impl Iterator<Item = (&'a K, &'a V)>
    where
        K: Borrow<Q>,
    {
        let first = key.and_then(|key| self.chunks.range(up_to(key)).next_back());
        let first = first.map_or(Bound::Unbounded, |(bound, _)| Bound::Included(bound));
        self.chunks.range::<K, _>((first, Bound::Unbounded)).flat_map(move |(_, chunk)| {
            let start =
                key.map_or(0, |key| chunk.partition_point(|(other, _)| other.borrow() <= key));
            chunk.range(start..).map(|(key, value)| (key, value))
        })
    }
}

fn up_to<Q: ?Sized>(key: &Q) -> (Bound<&Q>, Bound<&Q>) {
    (Bound::Unbounded, Bound::Included(key))
}

/// A binary search with a fast path for appending.
fn find<K: Borrow<Q>, Q: Ord + ?Sized, V>(
    chunk: &VecDeque<(K, V)>,
    key: &Q,
) -> Result<usize, usize> {
    match chunk.back() {
        Some((last, _)) if last.borrow() < key => Err(chunk.len()),
        _ => chunk.binary_search_by(|(other, _)| other.borrow().cmp(key)),
    }
}

/// Keeps memory proportional to the entries: many chunks may each keep one of the hundreds they
/// held.
fn release_capacity<T>(chunk: &mut VecDeque<T>) {
    if chunk.len() < chunk.capacity() / 4 {
        chunk.shrink_to(chunk.capacity() / 2);
    }
}

/// Maps with equal entries are equal, even if their chunks differ.
impl<K: Ord + Clone, V: Clone + PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &SharedMap<K, V>) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K: Ord + Clone, V: Clone + Eq> Eq for SharedMap<K, V> {}

/// A FIFO queue that is cheap to clone: a map keyed by a counter.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedQueue<T>(SharedMap<u64, T>);

impl<T: Clone> SharedQueue<T> {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn push_back(&mut self, value: T) {
        let number = self.0.last_key_value().map_or(0, |(last, _)| last + 1);
        self.0.insert(number, value);
    }

    pub(crate) fn pop_front(&mut self) -> Option<T> {
        self.0.pop_first().map(|(_, value)| value)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|(_, value)| value)
    }
}

/// Compares the values only, not the counters they are stored under.
impl<T: Clone + PartialEq> PartialEq for SharedQueue<T> {
    fn eq(&self, other: &SharedQueue<T>) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl<T: Clone + Eq> Eq for SharedQueue<T> {}

/// At this size a chunk is copied in microseconds, and a million entries need a few thousand
/// chunks.
const MAX_CHUNK_LEN: usize = 512;

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, VecDeque};
    use std::sync::Arc;

    use rand_xoshiro::SplitMix64;
    use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};

    use super::{MAX_CHUNK_LEN, SharedMap, SharedQueue};

    #[test]
    fn behaves_like_a_btree_map_and_clones_are_unaffected() {
        let mut map = SharedMap::default();
        let mut model = BTreeMap::new();
        let mut copies = Vec::new();
        let mut rng = SplitMix64::seed_from_u64(1);
        for step in 0..20_000_u64 {
            let random = rng.next_u64();
            let key = (random >> 33) % 3_000;
            match random >> 62 {
                0 | 1 => assert_eq!(map.insert(key, step), model.insert(key, step)),
                2 => assert_eq!(map.remove(&key), model.remove(&key)),
                _ => assert_eq!(map.pop_first(), model.pop_first()),
            }
            assert_eq!((map.len(), map.get(&key)), (model.len(), model.get(&key)));
            assert_eq!(map.first_key_value(), model.first_key_value());
            if step % 2_000 == 0 {
                copies.push((map.clone(), model.clone()));
            }
        }
        copies.push((map, model));
        for (map, model) in copies {
            assert!(map.iter().eq(model.iter()), "the same entries in the same order");
            let mut rebuilt = SharedMap::default();
            for (key, value) in model.into_iter().rev() {
                rebuilt.insert(key, value);
            }
            assert!(rebuilt == map, "equality ignores chunk boundaries");
            rebuilt.insert(4_000, 0);
            assert!(rebuilt != map);
        }
    }

    #[test]
    fn behaves_like_a_deque_and_clones_are_unaffected() {
        let mut queue = SharedQueue::default();
        let mut model = VecDeque::new();
        let mut copies = Vec::new();
        for step in 0..10_000_u64 {
            queue.push_back(step);
            model.push_back(step);
            if step % 3 != 0 && step > 2_000 {
                assert_eq!(
                    (queue.pop_front(), queue.pop_front()),
                    (model.pop_front(), model.pop_front())
                );
            }
            assert_eq!(
                (queue.len(), queue.0.last_key_value().map(|last| last.1)),
                (model.len(), model.back())
            );
            if step % 1_000 == 0 {
                copies.push((queue.clone(), model.clone()));
            }
        }
        for (queue, model) in copies {
            assert!(queue.iter().eq(model.iter()), "the same entries in the same order");
        }
    }

    #[test]
    fn a_clone_shares_all_chunks_and_a_write_copies_one() {
        let mut map = SharedMap::default();
        let mut queue = SharedQueue::default();
        for number in 0..20 * MAX_CHUNK_LEN as u64 {
            map.insert(number, number);
            queue.push_back(number);
        }
        let copy = map.clone();
        let queue_copy = queue.clone();
        assert!(map.chunks.len() < 30, "{} chunks: keys in order fill them", map.chunks.len());
        let shared = |map: &SharedMap<u64, u64>| {
            map.chunks.values().filter(|chunk| Arc::strong_count(chunk) > 1).count()
        };
        assert_eq!(shared(&map), map.chunks.len());
        map.insert(7, 0);
        *map.get_mut(&8).unwrap().1 = 0;
        assert!(map.get_mut(&u64::MAX).is_none());
        queue.push_back(0);
        queue.pop_front();
        assert_eq!((shared(&map), shared(&copy)), (map.chunks.len() - 1, copy.chunks.len() - 1));
        assert_eq!(
            shared(&queue.0),
            queue_copy.0.chunks.len() - 2,
            "the first and the last one are copied"
        );
    }

    /// Generates `count` distinct map keys in pseudo-random order.
    fn ids(count: u64) -> impl Iterator<Item = Arc<str>> {
        (0..count).map(|number| {
            Arc::from(format!("{:016x}", SplitMix64::seed_from_u64(number).next_u64()))
        })
    }

    fn check(map: &SharedMap<Arc<str>, u64>, model: &BTreeMap<Arc<str>, u64>) {
        assert_eq!(map.len(), model.len());
        assert!(map.iter().eq(model.iter()), "the same entries in the same order");
        for (id, value) in model.iter().step_by(7) {
            assert_eq!(map.get(id), Some(value));
            let after = model.iter().filter(|(other, _)| *other > id).take(3);
            assert!(map.after(Some(&**id)).take(3).eq(after), "after {id}");
            let absent = format!("{id}-");
            assert_eq!(map.get(&*absent), None);
            assert!(
                map.after(Some(&*absent)).take(3).eq(map.after(Some(&**id)).take(3)),
                "after {absent}"
            );
        }
        assert!(map.after::<str>(None).eq(model.iter()));
        assert!(map.after(Some("")).eq(model.iter()), "a key below the first chunk");
    }

    #[test]
    fn string_keys_support_borrowed_lookups_and_ranges() {
        let mut map = SharedMap::default();
        let mut model = BTreeMap::new();
        check(&map, &model);
        for (id, value) in ids(3 * MAX_CHUNK_LEN as u64).zip(0..) {
            assert_eq!(map.insert(Arc::clone(&id), value), model.insert(id, value));
        }
        check(&map, &model);
        let copy = map.clone();
        let then = model.clone();
        for id in ids(40) {
            *map.get_mut(&*id).expect("the key exists").1 += 1_000;
            *model.get_mut(&id).expect("the key exists") += 1_000;
        }
        assert_eq!(map.insert("another".into(), 1), None);
        assert_eq!(map.insert("another".into(), 2), Some(1));
        model.insert("another".into(), 2);
        assert!(map.get_mut("nobody").is_none() && map.remove("nobody").is_none());
        check(&map, &model);
        check(&copy, &then);
        assert!(copy != map && copy == copy.clone());
        for id in ids(3 * MAX_CHUNK_LEN as u64).skip(20) {
            assert_eq!(map.remove_entry(&*id), model.remove_entry(&id));
        }
        check(&map, &model);
        check(&copy, &then);
        let rebuilt = then.iter().fold(SharedMap::default(), |mut map, (id, value)| {
            map.insert(Arc::clone(id), *value);
            map
        });
        assert!(rebuilt == copy, "equality ignores chunk boundaries");
    }
}
