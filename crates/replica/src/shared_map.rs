//! A map and a queue that are cheap to clone. Their entries are stored in chunks, and clones share each chunk until one of them changes it. Every
//! snapshot contains the session tables, and commands wait while the tables are cloned.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// A sorted map that stores its entries in chunks. Clones of the map share the chunks, and copy a chunk only to change it (copy-on-write). Each chunk
/// is a sorted queue, because most keys are inserted and removed in ascending order.
#[derive(Clone, Debug)]
pub(crate) struct SharedMap<K, V> {
    /// The entries of the map, in sorted chunks. Each chunk is stored under a lower bound of its keys. Invariant: a chunk holds 1 to `MAX_CHUNK_LEN`
    /// entries, and all its keys are below the lower bound of the next chunk.
    chunks: BTreeMap<K, Arc<VecDeque<(K, V)>>>,
    /// The number of entries. Invariant: the sum of the lengths of the chunks.
    len: usize,
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> SharedMap<K, V> {
        SharedMap { chunks: BTreeMap::new(), len: 0 }
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        let last = self.chunks.last_key_value().filter(|(lowest, _)| *lowest <= key);
        let chunk = last.or_else(|| self.chunks.range(..=key).next_back())?.1;
        find(chunk, key).ok().map(|at| &chunk[at].1)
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

    /// Inserts an entry. Returns the value that it replaces.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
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
                // This chunk of the map is too long. Split it at three quarters, not in the middle: new map keys mostly arrive in ascending order, so
                // the upper part needs more free space.
                let upper = chunk.split_off(MAX_CHUNK_LEN * 3 / 4);
                chunk.shrink_to_fit();
                assert!(!chunk.is_empty() && !upper.is_empty(), "both parts of a full chunk hold something");
                self.chunks.insert(upper[0].0.clone(), Arc::new(upper));
            }
            return None;
        }
        // `key` is the new minimum of the map. Insert it into the first chunk, or into a new chunk if the first is full. `key` becomes the lower
        // bound of that chunk.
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

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let (under, chunk) = self.chunks.range_mut(..=key).next_back()?;
        let at = find(chunk, key).ok()?;
        let chunk = Arc::make_mut(chunk);
        let removed = chunk.remove(at).map(|(_, value)| value);
        if chunk.is_empty() {
            let under = under.clone();
            self.chunks.remove(&under);
        }
        self.len -= 1;
        assert!(self.len > 0 || self.chunks.is_empty(), "a map without entries has no chunks");
        removed
    }

    pub(crate) fn pop_first(&mut self) -> Option<(K, V)> {
        let mut first = self.chunks.first_entry()?;
        let chunk = Arc::make_mut(first.get_mut());
        let popped = chunk.pop_front();
        if chunk.len() < chunk.capacity() / 4 {
            // Free unused capacity: thousands of sessions may each keep one reply in a chunk that once held hundreds.
            chunk.shrink_to(chunk.capacity() / 2);
        }
        if first.get().is_empty() {
            first.remove();
        }
        self.len -= usize::from(popped.is_some());
        popped
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.chunks.values().flat_map(|chunk| chunk.iter()).map(|(key, value)| (key, value))
    }
}

/// `Ok` with the position of `key` in `chunk`, or `Err` with the position at which to insert it.
fn find<K: Ord, V>(chunk: &VecDeque<(K, V)>, key: &K) -> Result<usize, usize> {
    match chunk.back() {
        Some((last, _)) if last < key => Err(chunk.len()),
        _ => chunk.binary_search_by(|(found, _)| found.cmp(key)),
    }
}

/// Maps with equal entries are equal, even if their chunks differ.
impl<K: Ord + Clone, V: Clone + PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &SharedMap<K, V>) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K: Ord + Clone, V: Clone + Eq> Eq for SharedMap<K, V> {}

/// A first-in, first-out queue: a map whose keys are rising numbers.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedQueue<T>(SharedMap<u64, T>);

impl<T: Clone> SharedQueue<T> {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn front(&self) -> Option<&T> {
        self.0.first_key_value().map(|(_, value)| value)
    }

    pub(crate) fn back(&self) -> Option<&T> {
        self.0.last_key_value().map(|(_, value)| value)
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

/// Two queues are equal if they hold equal values in the same order. The keys of their internal maps are ignored.
impl<T: Clone + PartialEq> PartialEq for SharedQueue<T> {
    fn eq(&self, other: &SharedQueue<T>) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl<T: Clone + Eq> Eq for SharedQueue<T> {}

/// The maximum number of entries in a chunk. At this size, a chunk is copied in a few microseconds, and a million entries need only a few thousand chunks.
const MAX_CHUNK_LEN: usize = 512;

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, VecDeque};
    use std::sync::Arc;

    use super::{MAX_CHUNK_LEN, SharedMap, SharedQueue};

    /// Applies the same random steps to this map and to a standard map.
    #[test]
    fn it_is_a_map_and_a_copy_keeps_what_it_was() {
        let (mut map, mut model) = (SharedMap::default(), BTreeMap::new());
        let mut copies = Vec::new();
        let mut random = 1_u64;
        for step in 0..20_000_u64 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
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
            assert!(rebuilt == map, "also if it is cut into other chunks");
            rebuilt.insert(4_000, 0);
            assert!(rebuilt != map);
        }
    }

    #[test]
    fn it_is_a_queue_and_a_copy_keeps_what_it_was() {
        let (mut queue, mut model) = (SharedQueue::default(), VecDeque::new());
        let mut copies = Vec::new();
        for step in 0..10_000_u64 {
            queue.push_back(step);
            model.push_back(step);
            if step % 3 != 0 && step > 2_000 {
                assert_eq!((queue.pop_front(), queue.pop_front()), (model.pop_front(), model.pop_front()));
            }
            assert_eq!((queue.len(), queue.back()), (model.len(), model.back()));
            if step % 1_000 == 0 {
                copies.push((queue.clone(), model.clone()));
            }
        }
        for (queue, model) in copies {
            assert!(queue.iter().eq(model.iter()), "the same entries in the same order");
        }
    }

    /// Cloning the session tables blocks the applier, so it must be fast. A clone must copy only references to the chunks of a table, not the entries in them.
    #[test]
    fn a_copy_shares_all_chunks_and_a_change_copies_one() {
        let (mut map, mut queue) = (SharedMap::default(), SharedQueue::default());
        for number in 0..20 * MAX_CHUNK_LEN as u64 {
            map.insert(number, number);
            queue.push_back(number);
        }
        let (copy, row) = (map.clone(), queue.clone());
        assert!(map.chunks.len() < 30, "{} chunks: keys in order fill them", map.chunks.len());
        let shared = |map: &SharedMap<u64, u64>| {
            map.chunks.values().filter(|chunk| Arc::strong_count(chunk) > 1).count()
        };
        assert_eq!(shared(&map), map.chunks.len());
        map.insert(7, 0);
        queue.push_back(0);
        queue.pop_front();
        assert_eq!((shared(&map), shared(&copy)), (map.chunks.len() - 1, copy.chunks.len() - 1));
        assert_eq!(shared(&queue.0), row.0.chunks.len() - 2, "the first and the last one are copied");
    }
}
