//! A sparse in-memory index from log index to file position.

use std::collections::BTreeSet;

use quorate_raft::types::{EntryId, Index, Term};

use crate::format::segment::Position;

/// Maps entries to their terms and file positions. It takes 32 bytes per 16 KiB of log (2 MiB per
/// GiB) and per truncation.
#[derive(Clone, Debug)]
pub(crate) struct LogIndex {
    /// Ranges of entries with their file positions. Invariant: consecutive from `base.index + 1` to
    /// `last.index`, none empty.
    extents: Vec<Extent>,
    /// The first entry of each term. Invariant: terms and indices strictly increase.
    term_starts: Vec<EntryId>,
    base: EntryId,
    last: EntryId,
    /// Whether the next entry must start a new extent, because truncated entries or damaged bytes
    /// precede it in the file.
    needs_new_extent: bool,
    /// The entries whose ids are known and whose bytes are lost. Invariant: each is above `base`
    /// and at most `last`, and has its own `Extent`, whose file position is unused.
    damaged: BTreeSet<Index>,
}

/// Consecutive entries whose records follow each other in one segment, without the record of any
/// other entry between them.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) struct Extent {
    pub(crate) first: Index,
    pub(crate) last: Index,
    /// The segment and the offset of the first entry of this `Extent`.
    pub(crate) position: Position,
}

impl LogIndex {
    /// Creates an empty `LogIndex`. `base` is the entry just before the beginning of the log.
    pub(crate) fn new(base: EntryId) -> LogIndex {
        LogIndex {
            extents: Vec::new(),
            term_starts: Vec::new(),
            base,
            last: base,
            needs_new_extent: true,
            damaged: BTreeSet::new(),
        }
    }

    /// The last entry of the log; if the log is empty, the entry before its beginning (`base`).
    pub(crate) fn last(&self) -> EntryId {
        self.last
    }

    /// The entry before the first entry of the log.
    pub(crate) fn base(&self) -> EntryId {
        self.base
    }

    /// The first entry of each term.
    pub(crate) fn term_starts(&self) -> &[EntryId] {
        &self.term_starts
    }

    /// The reason why the entry `id` cannot be appended: its index is compacted, it would leave a
    /// gap, or its term is lower than that of the previous entry. `None` if it can be appended.
    pub(crate) fn append_error(&self, id: EntryId) -> Option<&'static str> {
        if id.index <= self.base.index {
            return Some("entry is at or before the start of the log");
        }
        if id.index > self.last.index.next() {
            return Some("entry leaves a gap in the log");
        }
        (self.term_at(id.index.prev()) > id.term)
            .then_some("entry has a lower term than its predecessor")
    }

    /// Adds an entry whose record is at `position`. Entries with this index or a higher one are
    /// truncated.
    ///
    /// # Panics
    /// If [`LogIndex::append_error`] gives a reason.
    pub(crate) fn append(&mut self, id: EntryId, position: Position) {
        assert!(
            self.append_error(id).is_none(),
            "entries are consecutive and their terms never decrease"
        );
        if id.index <= self.last.index {
            self.truncate(id.index);
        }
        match self.extents.last_mut() {
            Some(extent)
                if !self.needs_new_extent
                    && extent.position.segment == position.segment
                    && position.offset - extent.position.offset < EXTENT_BYTES =>
            {
                extent.last = id.index;
            }
            Some(_) | None => {
                self.extents.push(Extent { first: id.index, last: id.index, position })
            }
        }
        self.needs_new_extent = false;
        if self.term_starts.last().is_none_or(|start| start.term < id.term) {
            self.term_starts.push(id);
        }
        self.last = id;
        assert!(
            self.extents.last().is_some_and(|extent| extent.last == id.index),
            "the last extent ends with the last entry"
        );
    }

    /// Adds an entry of which only the id is known. It counts as part of the log, but it cannot be
    /// read.
    pub(crate) fn append_damaged(&mut self, id: EntryId, position: Position) {
        self.needs_new_extent = true;
        self.append(id, position);
        self.needs_new_extent = true;
        self.damaged.insert(id.index);
    }

    /// Notes that damaged bytes follow the last entry in the file. The next entry then gets its own
    /// file position, so that reads skip the damage.
    pub(crate) fn interrupt(&mut self) {
        self.needs_new_extent = true;
    }

    /// Records that a new copy of the entry `id` is at `position`. If the entry was damaged, reads
    /// use the copy from now on. Returns false if the log holds no such entry.
    pub(crate) fn repair(&mut self, id: EntryId, position: Position) -> bool {
        let is_present = id.index > self.base.index
            && id.index <= self.last.index
            && self.term_at(id.index) == id.term;
        if is_present && self.damaged.remove(&id.index) {
            let at = self.extents.partition_point(|extent| extent.last < id.index);
            let extent = &mut self.extents[at];
            assert!(
                extent.first == id.index && extent.last == id.index,
                "a damaged entry has its own extent"
            );
            extent.position = position;
        }
        is_present
    }

    /// The entries whose bytes are lost, in ascending order.
    pub(crate) fn damaged(&self) -> impl DoubleEndedIterator<Item = EntryId> + '_ {
        self.damaged.iter().map(|index| EntryId { term: self.term_at(*index), index: *index })
    }

    /// The extents that contain `from..=through`, stopping after `max_len` extents or before the
    /// first damaged entry. Empty if `from` is damaged or not in the log.
    pub(crate) fn extents(&self, from: Index, through: Index, max_len: usize) -> Vec<Extent> {
        let damaged = self.damaged.range(from..).next();
        let through = damaged.map_or(through, |damaged| through.min(damaged.prev()));
        if from <= self.base.index || from > self.last.index || through < from {
            return Vec::new();
        }
        let at = self.extents.partition_point(|extent| extent.last < from);
        self.extents[at..]
            .iter()
            .take_while(|extent| extent.first <= through)
            .take(max_len)
            .copied()
            .collect()
    }

    /// Removes all entries from `from` on.
    fn truncate(&mut self, from: Index) {
        assert!(from > self.base.index, "the base is never truncated");
        while self.extents.last().is_some_and(|extent| extent.first >= from) {
            self.extents.pop();
        }
        if let Some(extent) = self.extents.last_mut() {
            extent.last = from.prev();
        }
        self.needs_new_extent = true;
        self.damaged.split_off(&from);
        self.last = EntryId { term: self.term_at(from.prev()), index: from.prev() };
        while self.term_starts.last().is_some_and(|start| start.index >= from) {
            self.term_starts.pop();
        }
    }

    /// Removes the entries up to `base`. An extent that straddles `base` is kept whole.
    pub(crate) fn compact(&mut self, base: EntryId) {
        assert!(
            base.index >= self.base.index && base.index <= self.last.index,
            "the new base is within the log"
        );
        assert!(self.term_at(base.index) == base.term, "the new base is an entry of the log");
        self.extents.retain(|extent| extent.last > base.index);
        let after = self.term_starts.partition_point(|start| start.index <= base.index.next());
        let continues = base.index < self.last.index;
        let term = self.term_at(base.index.next().min(self.last.index));
        self.term_starts.drain(..after);
        if continues {
            self.term_starts.insert(0, EntryId { term, index: base.index.next() });
        }
        self.base = base;
        self.damaged = self.damaged.split_off(&base.index.next());
        let first = self.extents.first();
        assert!(
            first.is_none_or(|extent| extent.first <= base.index.next()),
            "the extents start at or before the first entry"
        );
    }

    /// Whether `id` is the base or an entry of the log.
    pub(crate) fn holds(&self, id: EntryId) -> bool {
        (self.base.index..=self.last.index).contains(&id.index) && self.term_at(id.index) == id.term
    }

    /// The term of an entry between the base and the last entry.
    pub(crate) fn term_at(&self, index: Index) -> Term {
        let after = self.term_starts.partition_point(|start| start.index <= index);
        after.checked_sub(1).map_or(self.base.term, |at| self.term_starts[at].term)
    }
}

/// The approximate size of an extent, and so the most that a read scans to find an entry.
const EXTENT_BYTES: u64 = 16 << 10;
