//! Remembers key ranges that hold only tombstones, so that an iteration can jump over them.
//!
//! A queue deletes at its front, and the tombstones stay until a compaction drops them. Without
//! this cache, every search for the front would step over all of them again. With it, a tombstone
//! is visited a few times at most. The cache changes only the speed of reads, never their results.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::layer::{Layer, ordered_from};
use super::merge::{Overlay, has_hashed};
use super::reverse::ReverseCursor;
use super::{FIRST_USER_KEY, Table, Tuning};
use crate::Slice;

type Key = Arc<[u8]>;

/// The keys with `start <= key < end`, none of which has a value.
#[derive(Clone)]
struct Gap {
    start: Key,
    end: Key,
    /// An estimate, which decides what is forgotten first.
    tombstones: u64,
    /// Whether it starts where a write has split a gap.
    is_remainder: bool,
}

/// Disjoint gaps by their start.
#[derive(Clone, Default)]
struct Gaps(BTreeMap<Key, Gap>);

impl Gaps {
    fn containing(&self, key: &[u8]) -> Option<&Gap> {
        let (_, gap) = self.0.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
        (*key < *gap.end).then_some(gap)
    }

    /// Adds a gap, merged with those that it overlaps.
    fn merge(&mut self, mut new: Gap, max_gaps: usize) {
        while let Some((_, old)) =
            self.0.range::<[u8], _>((Unbounded, Excluded(&*new.end))).next_back()
            && old.end > new.start
        {
            let old = old.clone();
            self.0.remove(&old.start);
            new.tombstones = new.tombstones.saturating_add(old.tombstones);
            new.start = new.start.min(old.start);
            new.end = new.end.max(old.end);
        }
        self.insert(new, max_gaps);
    }

    /// Takes `key` out of `gap`.
    fn split(&mut self, gap: Gap, key: &[u8], max_gaps: usize) {
        self.0.remove(&gap.start);
        // Splits in a row come from appends, which have no tombstones between them.
        let before = if gap.is_remainder { 0 } else { gap.tombstones / 2 };
        self.insert(Gap { end: key.into(), tombstones: before, ..gap.clone() }, max_gaps);
        let tombstones = gap.tombstones - before;
        self.insert(Gap { start: successor(key), tombstones, is_remainder: true, ..gap }, max_gaps);
    }

    fn insert(&mut self, gap: Gap, max_gaps: usize) {
        if gap.start >= gap.end {
            return;
        }
        if self.0.len() >= max_gaps {
            let mut all: Vec<Gap> = std::mem::take(&mut self.0).into_values().collect();
            all.sort_by_key(|gap| gap.tombstones);
            // Halving lets gaps go whose tombstones were compacted long ago.
            let kept = all.into_iter().skip(max_gaps.div_ceil(2));
            let aged = kept.map(|gap| Gap { tombstones: gap.tombstones / 2, ..gap });
            self.0.extend(aged.map(|gap| (Arc::clone(&gap.start), gap)));
        }
        self.0.insert(Arc::clone(&gap.start), gap);
    }
}

/// The gaps that one table knows.
#[derive(Default)]
pub(super) struct GapCache {
    /// Shared with views until either side changes them.
    gaps: Mutex<Arc<Gaps>>,
    /// What views have found. Without this, readers that take a new view each time would never
    /// learn. It is replaced whenever the live layer is, so every key that was written since one of
    /// these views was taken is in the live layer.
    reports: Arc<Mutex<Vec<Gap>>>,
    /// Whether the table is a view that has not been written to.
    is_reporter: bool,
}

impl GapCache {
    /// Must precede each write that may give `key` a value.
    pub(super) fn on_write(&mut self, key: &[u8], tuning: &Tuning) {
        let gaps = self.gaps.get_mut().unwrap_or_else(PoisonError::into_inner);
        if let Some(gap) = gaps.containing(key).cloned() {
            Arc::make_mut(gaps).split(gap, key, tuning.max_gaps);
        }
    }

    /// Must precede each write. A view that diverges from its table has nothing to tell it.
    pub(super) fn stop_reporting(&mut self) {
        if self.is_reporter {
            self.disconnect();
        }
    }

    /// Stops exchanging gaps with existing views, or with the table that this one is a view of.
    pub(super) fn disconnect(&mut self) {
        self.reports = Arc::default();
        self.is_reporter = false;
    }

    /// Returns the cache for a new view of the table whose live layer is `live`.
    pub(super) fn for_view(&self, live: &Arc<Layer>, tuning: &Tuning) -> GapCache {
        if !self.is_reporter {
            let reports = std::mem::take(&mut *lock(&self.reports));
            for gap in reports {
                let gap = self.still_empty(gap, live);
                Arc::make_mut(&mut lock(&self.gaps)).merge(gap, tuning.max_gaps);
            }
        }
        let gaps = Mutex::new(Arc::clone(&lock(&self.gaps)));
        GapCache { gaps, reports: Arc::clone(&self.reports), is_reporter: true }
    }

    /// Ends a reported gap at the first key that has been written since.
    fn still_empty(&self, gap: Gap, live: &Arc<Layer>) -> Gap {
        let mut entries = ordered_from(Arc::clone(live), &gap.start);
        while let Some(entry) = entries.next().filter(|entry| *entry.key < *gap.end) {
            if entry.value().is_some() {
                return Gap { end: Key::from(&*entry.key), ..gap };
            }
            if let Some(known) = self.containing(&entry.key) {
                entries = ordered_from(Arc::clone(live), &known.end);
            }
        }
        gap
    }

    fn containing(&self, key: &[u8]) -> Option<Gap> {
        lock(&self.gaps).containing(key).cloned()
    }

    fn learn(&self, gap: Gap, tuning: &Tuning) {
        if self.is_reporter {
            let mut reports = lock(&self.reports);
            if reports.len() < tuning.max_gap_reports {
                reports.push(gap.clone());
            }
        }
        Arc::make_mut(&mut lock(&self.gaps)).merge(gap, tuning.max_gaps);
    }
}

/// Iterates over a range of a table. It jumps over known gaps, and records those that it finds.
pub(super) struct Range<'a> {
    table: &'a Table,
    /// `None` if the range has hashed keys, whose writes do not update the cache.
    cache: Option<&'a GapCache>,
    from: Slice,
    to: Slice,
    /// The key that was returned last.
    last: Option<Slice>,
    source: Source<'a>,
}

enum Source<'a> {
    NotOpen,
    Ascending(Overlay<'a>),
    Descending(ReverseCursor<'a>),
    Ended,
}

impl<'a> Range<'a> {
    pub(super) fn new(table: &'a Table, from: &[u8], to: &[u8]) -> Range<'a> {
        let from = from.max(FIRST_USER_KEY);
        let cache = (!has_hashed(table.hashed_prefix, from, Some(to))).then_some(&table.gaps);
        let from = Slice::new(from);
        let to = Slice::new(to);
        Range { table, cache, from, to, last: None, source: Source::NotOpen }
    }

    /// Returns the whole range in descending order.
    pub(super) fn reversed(self) -> Range<'a> {
        let cursor = ReverseCursor::new(self.table, &self.from, &self.to);
        Range { source: Source::Descending(cursor), ..self }
    }

    fn open(&self, from: &[u8]) -> Source<'a> {
        if *from < *self.to {
            Source::Ascending(self.table.overlay(from, &self.to))
        } else {
            Source::Ended
        }
    }

    fn gap_containing(&self, key: &[u8]) -> Option<Gap> {
        self.cache?.containing(key)
    }

    fn jump_over(&mut self, gap: &Gap) {
        match &mut self.source {
            Source::Descending(cursor) => cursor.truncate(&gap.start),
            Source::NotOpen | Source::Ascending(_) | Source::Ended => {
                self.source = self.open(&gap.end)
            }
        }
    }
}

impl Iterator for Range<'_> {
    type Item = io::Result<(Slice, Slice)>;

    fn next(&mut self) -> Option<Self::Item> {
        let is_descending = matches!(self.source, Source::Descending(_));
        let mut tombstones = 0;
        let mut jumps = 0;
        let mut highest_tombstone = None;
        if matches!(self.source, Source::NotOpen) {
            let gap = self.gap_containing(&self.from);
            jumps += u32::from(gap.is_some());
            self.source = self.open(gap.as_ref().map_or(&self.from, |gap| &gap.end));
        }
        let entry = loop {
            let record = match &mut self.source {
                Source::Ascending(overlay) => overlay.next(),
                Source::Descending(cursor) => cursor.next_record().transpose(),
                Source::NotOpen | Source::Ended => break None,
            };
            match record {
                None => self.source = Source::Ended,
                Some(Ok((key, Some(value)))) => break Some((key, value)),
                Some(Ok((key, None))) => {
                    if let Some(gap) = self.gap_containing(&key) {
                        jumps += 1;
                        self.jump_over(&gap);
                    }
                    tombstones += 1;
                    highest_tombstone = highest_tombstone.max(Some(key));
                }
                Some(Err(error)) => {
                    self.source = Source::Ended;
                    return Some(Err(error));
                }
            }
        };
        if let (Some(cache), Some(highest_tombstone)) = (self.cache, highest_tombstone)
            && (tombstones >= self.table.tuning.min_gap_tombstones || jumps > 1)
        {
            let below =
                if is_descending { entry.as_ref().map(|(key, _)| key) } else { self.last.as_ref() };
            let start = below.map_or_else(|| Key::from(&*self.from), |key| successor(key));
            // It ends at the highest tombstone, so that appending to a queue does not split it.
            let end = successor(&highest_tombstone);
            cache.learn(Gap { start, end, tombstones, is_remainder: false }, &self.table.tuning);
        }
        let (key, value) = entry?;
        self.last = self.cache.map(|_| key.clone());
        Some(Ok((key, value)))
    }
}

/// The least key that is greater than `key`.
fn successor(key: &[u8]) -> Key {
    key.iter().copied().chain([0]).collect()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
