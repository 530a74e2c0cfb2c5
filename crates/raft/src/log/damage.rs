//! The damage of a log: entries whose ids are known and whose bytes are lost, and perhaps a lost snapshot. The node may have acknowledged
//! the entries, so it must not discard their ids. Only peers can send the bytes back ("Protocol-Aware Recovery", FAST 2018).

use crate::types::entry::Entry;
use crate::types::{EntryId, Index, WriteNumber};

/// The damage of this node's log. Empty unless the node started on a damaged disk.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Damage {
    /// The damaged entries. Invariant: indices rise strictly, all after the base of the log.
    holes: Vec<Hole>,
    /// The snapshot that covered the compacted entries is lost. No entry can be applied until a peer sends a snapshot.
    pub(crate) state_lost: bool,
}

/// A damaged entry.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Hole {
    id: EntryId,
    cure: Cure,
}

/// The progress of the repair of an entry.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum Cure {
    /// The bytes of the entry are missing.
    Missing,
    /// A peer has sent the bytes of the entry, which wait for the next write.
    Came(Entry),
    /// The repaired entry is in a disk write that is not durable yet. The value identifies that write.
    Written(WriteNumber),
}

impl Damage {
    pub(crate) fn new(damaged: Vec<EntryId>, state_lost: bool) -> Damage {
        assert!(damaged.is_sorted_by(|a, b| a.index < b.index), "damaged entries are in log order");
        let holes = damaged.into_iter().map(|id| Hole { id, cure: Cure::Missing }).collect();
        Damage { holes, state_lost }
    }

    /// Whether there is no damage, and all repairs are on the disk.
    pub(crate) fn is_none(&self) -> bool {
        self.holes.is_empty() && !self.state_lost
    }

    /// The number of damaged entries that are not durably repaired yet.
    pub(crate) fn len(&self) -> usize {
        self.holes.len()
    }

    /// The ids of the first and the last damaged entry; `None` if no entry is damaged.
    pub(crate) fn range(&self) -> Option<(EntryId, EntryId)> {
        Some((self.holes.first()?.id, self.holes.last()?.id))
    }

    /// The last index before the first damaged entry. Entries after this index do not count as persisted and are not applied.
    pub(crate) fn on_disk_through(&self) -> Index {
        self.through(|_| true)
    }

    /// The index before the first damaged entry whose bytes are still missing. This node must not acknowledge entries after this index.
    pub(crate) fn at_hand_through(&self) -> Index {
        self.through(|cure| *cure == Cure::Missing)
    }

    /// The index up to which all damaged entries are repaired on disk, or have a repair that is being written.
    pub(crate) fn written_through(&self) -> Index {
        self.through(|cure| !matches!(cure, Cure::Written(_)))
    }

    /// Returns 0 if the snapshot is lost. Otherwise finds the first damaged entry for which `matters` is true, and returns the index before it.
    /// Returns `u64::MAX` if there is no such entry.
    fn through(&self, matters: impl Fn(&Cure) -> bool) -> Index {
        match self.holes.iter().find(|hole| matters(&hole.cure)) {
            _ if self.state_lost => Index(0),
            Some(hole) => hole.id.index.prev(),
            None => Index(u64::MAX),
        }
    }

    /// The disk had no space for write `from` and those after it. The repaired entries in them are missing again.
    pub(crate) fn on_refused(&mut self, from: WriteNumber) {
        for hole in &mut self.holes {
            if matches!(hole.cure, Cure::Written(write) if write >= from) {
                hole.cure = Cure::Missing;
            }
        }
    }

    /// The entries whose bytes are missing, in log order.
    pub(crate) fn missing(&self) -> impl Iterator<Item = EntryId> {
        self.holes.iter().filter(|hole| hole.cure == Cure::Missing).map(|hole| hole.id)
    }

    /// Whether the entry at this index is damaged and not durably repaired yet.
    pub(crate) fn is_hole(&self, index: Index) -> bool {
        self.holes.binary_search_by_key(&index, |hole| hole.id.index).is_ok()
    }

    /// Whether a damaged entry lies strictly between `low` and `high`.
    pub(crate) fn has_hole_between(&self, low: Index, high: Index) -> bool {
        let from = self.holes.partition_point(|hole| hole.id.index <= low);
        self.holes.get(from).is_some_and(|hole| hole.id.index < high)
    }

    /// Accepts `entry` as the replacement for a damaged entry, and returns true. Returns false if no damaged entry with the same index and term needs
    /// a replacement. The term must match because another term may have a different entry at that index.
    pub(crate) fn cure(&mut self, entry: &Entry) -> bool {
        let Ok(place) = self.holes.binary_search_by_key(&entry.id.index, |hole| hole.id.index) else {
            return false;
        };
        let hole = &mut self.holes[place];
        if hole.id != entry.id || hole.cure != Cure::Missing {
            return false;
        }
        hole.cure = Cure::Came(Entry { id: hole.id, ..entry.clone() });
        true
    }

    /// Whether any repair waits for a disk write to begin. A repair is an intact copy of a damaged entry, received from a peer.
    pub(crate) fn has_unwritten(&self) -> bool {
        self.holes.iter().any(|hole| matches!(hole.cure, Cure::Came(_)))
    }

    /// Returns the entries that peers have sent to replace damaged entries, in log order. Marks them as part of the disk write with the given `number`.
    pub(crate) fn begin_write(&mut self, number: WriteNumber) -> Vec<Entry> {
        let mut repaired = Vec::new();
        for hole in &mut self.holes {
            if let Cure::Came(entry) = &hole.cure {
                repaired.push(entry.clone());
                hole.cure = Cure::Written(number);
            }
        }
        repaired
    }

    /// Called when all writes up to `number` are durable. If these writes contain a new copy of a damaged entry, that entry now counts as repaired.
    pub(crate) fn on_persisted(&mut self, number: WriteNumber) {
        self.holes.retain(|hole| !matches!(hole.cure, Cure::Written(write) if write <= number));
    }

    /// The log was truncated at `from`. Damaged entries from there on no longer matter.
    pub(crate) fn truncate(&mut self, from: Index) {
        self.holes.truncate(self.holes.partition_point(|hole| hole.id.index < from));
    }

    /// Stops tracking the damaged entries up to index `last`, because a snapshot now covers them.
    pub(crate) fn cover(&mut self, last: Index) {
        self.holes.drain(..self.holes.partition_point(|hole| hole.id.index <= last));
        self.state_lost = false;
    }
}
