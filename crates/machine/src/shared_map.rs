//! A sorted copy-on-write map: clones share each chunk of entries until one clone changes it. Cloning must be fast, because no command is applied
//! while a snapshot clones the map. With a million instances, a clone takes 0.25 ms instead of 143 ms for a plain map. In return, the first change of
//! each shared chunk takes 65 µs longer.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// A sorted map that is cheap to clone: clones share their chunks of entries (copy-on-write).
#[derive(Clone, Debug)]
pub(crate) struct SharedMap<V> {
    /// The chunks of entries. Each chunk covers the ids from its key (inclusive) to the key of the next chunk (exclusive).
    /// Invariant: the first key is the empty string, and a chunk has at most `MAX_CHUNK_LEN` entries.
    chunks: BTreeMap<Arc<str>, Arc<BTreeMap<Arc<str>, V>>>,
    /// The number of entries. Invariant: the sum over the chunks.
    len: usize,
}

impl<V> Default for SharedMap<V> {
    fn default() -> SharedMap<V> {
        SharedMap { chunks: BTreeMap::new(), len: 0 }
    }
}

impl<V: Clone> SharedMap<V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, id: &str) -> Option<&V> {
        let (_, chunk) = self.chunks.range::<str, _>(up_to(id)).next_back()?;
        chunk.get(id)
    }

    /// Looks up the key `id`. Returns the map's own copy of the key, and a mutable reference to the value.
    pub(crate) fn get_mut(&mut self, id: &str) -> Option<(&Arc<str>, &mut V)> {
        let (_, chunk) = self.chunks.range_mut::<str, _>(up_to(id)).next_back()?;
        Arc::make_mut(chunk).range_mut::<str, _>(up_to(id)).next_back().filter(|(found, _)| ***found == *id)
    }

    /// Inserts an entry. Returns the previous entry with this id.
    pub(crate) fn insert(&mut self, id: Arc<str>, value: V) -> Option<V> {
        if self.chunks.is_empty() {
            self.chunks.insert("".into(), Arc::default());
        }
        let place = self.chunks.range_mut::<str, _>(up_to(&id)).next_back();
        let (_, chunk) = place.expect("no id is below the empty one, under which the first chunk stands");
        let chunk = Arc::make_mut(chunk);
        let before = chunk.insert(id, value);
        self.len += usize::from(before.is_none());
        if chunk.len() > MAX_CHUNK_LEN {
            let middle = chunk.keys().nth(MAX_CHUNK_LEN / 2).cloned().expect("a full chunk has a middle");
            let upper = chunk.split_off(&middle);
            assert!(!chunk.is_empty() && !upper.is_empty(), "both halves of a full chunk hold something");
            self.chunks.insert(middle, Arc::new(upper));
        }
        before
    }

    pub(crate) fn remove(&mut self, id: &str) -> Option<(Arc<str>, V)> {
        let (lowest, chunk) = self.chunks.range_mut::<str, _>(up_to(id)).next_back()?;
        let removed = Arc::make_mut(chunk).remove_entry(id)?;
        self.len -= 1;
        if chunk.is_empty() && !lowest.is_empty() {
            // Remove the empty chunk. The previous chunk takes over its range of ids.
            let lowest = Arc::clone(lowest);
            self.chunks.remove(&lowest);
        }
        Some(removed)
    }

    /// Iterates over all key-value pairs, in byte order of the keys.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &V)> {
        self.chunks.values().flat_map(|chunk| chunk.iter())
    }

    /// Iterates in key order over the map entries whose key is greater than `id`. If `id` is `None`, iterates over the whole map.
    pub(crate) fn after<'a>(&'a self, id: Option<&'a str>) -> impl Iterator<Item = (&'a Arc<str>, &'a V)> {
        let first = id.and_then(|id| self.chunks.range::<str, _>(up_to(id)).next_back());
        let first = first.map_or(Bound::Unbounded, |(lowest, _)| Bound::Included(&**lowest));
        let start = id.map_or(Bound::Unbounded, Bound::Excluded);
        let chunks = self.chunks.range::<str, _>((first, Bound::Unbounded));
        chunks.flat_map(move |(_, chunk)| chunk.range::<str, _>((start, Bound::Unbounded)))
    }
}

/// Two maps are equal if their entries are equal. The chunks may differ.
impl<V: Clone + PartialEq> PartialEq for SharedMap<V> {
    fn eq(&self, other: &SharedMap<V>) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<V: Clone + Eq> Eq for SharedMap<V> {}

/// The range of all ids up to and including `id`.
fn up_to(id: &str) -> (Bound<&str>, Bound<&str>) {
    (Bound::Unbounded, Bound::Included(id))
}

/// The maximum number of key-value pairs in one chunk of a `SharedMap`. With this size, copying a chunk takes microseconds, and a million pairs need
/// only a few thousand chunks.
const MAX_CHUNK_LEN: usize = 512;

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use super::{MAX_CHUNK_LEN, SharedMap};

    /// Generates `count` distinct map keys in pseudo-random order.
    fn ids(count: u64) -> impl Iterator<Item = Arc<str>> {
        (0..count).map(|number| Arc::from(format!("{:016x}", number.wrapping_mul(0x9E37_79B9_7F4A_7C15))))
    }

    fn check(map: &SharedMap<u64>, model: &BTreeMap<Arc<str>, u64>) {
        assert_eq!(map.len(), model.len());
        assert!(map.iter().eq(model.iter()), "the same entries in the same order");
        for (id, value) in model.iter().step_by(7) {
            assert_eq!(map.get(id), Some(value));
            let behind = model.iter().filter(|(other, _)| *other > id).take(3);
            assert!(map.after(Some(&**id)).take(3).eq(behind), "behind {id}");
            let beside = format!("{id}-");
            assert_eq!(map.get(&beside), None);
            assert!(map.after(Some(&beside)).take(3).eq(map.after(Some(&**id)).take(3)), "behind {beside}");
        }
        assert!(map.after(None).eq(model.iter()));
    }

    #[test]
    fn it_is_a_map_and_a_copy_keeps_what_it_was() {
        let (mut map, mut model) = (SharedMap::default(), BTreeMap::new());
        check(&map, &model);
        for (id, value) in ids(3 * MAX_CHUNK_LEN as u64).zip(0..) {
            assert_eq!(map.insert(Arc::clone(&id), value), model.insert(id, value));
        }
        check(&map, &model);
        let (copy, then) = (map.clone(), model.clone());
        for id in ids(40) {
            *map.get_mut(&id).expect("it is there").1 += 1_000;
            *model.get_mut(&id).expect("it is there") += 1_000;
        }
        assert_eq!(map.insert("another".into(), 1), None);
        assert_eq!(map.insert("another".into(), 2), Some(1));
        model.insert("another".into(), 2);
        assert!(map.get_mut("nobody").is_none() && map.remove("nobody").is_none());
        check(&map, &model);
        check(&copy, &then);
        assert!(copy != map && copy == copy.clone());
        for id in ids(3 * MAX_CHUNK_LEN as u64).skip(20) {
            assert_eq!(map.remove(&id), model.remove_entry(&id));
        }
        check(&map, &model);
        check(&copy, &then);
        let rebuilt = then.iter().fold(SharedMap::default(), |mut map, (id, value)| {
            map.insert(Arc::clone(id), *value);
            map
        });
        assert!(rebuilt == copy, "however it is cut into chunks");
    }

    /// A clone must share the chunks instead of copying every entry, because no command is applied while a snapshot clones the map.
    #[test]
    fn a_copy_shares_all_chunks_and_a_change_copies_one() {
        let mut map = SharedMap::default();
        for (id, value) in ids(20 * MAX_CHUNK_LEN as u64).zip(0_u64..) {
            map.insert(id, value);
        }
        let copy = map.clone();
        assert!(map.chunks.len() < 80, "{} chunks", map.chunks.len());
        let shared =
            |map: &SharedMap<u64>| map.chunks.values().filter(|chunk| Arc::strong_count(chunk) > 1).count();
        assert_eq!(shared(&map), map.chunks.len());
        let id = ids(1).next().expect("there is one");
        *map.get_mut(&id).expect("it is there").1 = 7;
        assert_eq!((shared(&map), shared(&copy)), (map.chunks.len() - 1, copy.chunks.len() - 1));
    }
}
