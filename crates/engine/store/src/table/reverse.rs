//! Iterates over a range of a table in descending order.
//!
//! Blocks can be decoded only forward. So the iterator reads a short *window* at the end of the range
//! forward, returns its entries in reverse, and continues with the window before it.

use std::io;

use super::Table;
use super::gaps::{Crossed, GapCache};
use crate::Slice;

/// The length of a window in steps back. It starts short, because most readers want one page, and
/// then doubles, because opening a window costs a seek in each file.
const MIN_STEPS: usize = 2;
const MAX_STEPS: usize = 64;

pub(super) struct ReverseRange<'a> {
    table: &'a Table,
    /// `None` if the range has hashed keys, whose writes do not update the cache.
    cache: Option<&'a GapCache>,
    from: Slice,
    /// The end of the keys that have not been read yet.
    to: Slice,
    steps: usize,
    /// The entries and tombstones that were read but not returned, in ascending order.
    window: Vec<(Slice, Option<Slice>)>,
}

impl<'a> ReverseRange<'a> {
    pub(super) fn new(
        table: &'a Table,
        cache: Option<&'a GapCache>,
        from: &[u8],
        to: &[u8],
    ) -> ReverseRange<'a> {
        let (from, to) = (Slice::new(from), Slice::new(to));
        ReverseRange { table, cache, from, to, steps: MIN_STEPS, window: Vec::new() }
    }

    fn next_record(&mut self) -> io::Result<Option<(Slice, Option<Slice>)>> {
        while self.window.is_empty() && self.from < self.to {
            let mut start = self.to.clone();
            for _ in 0..self.steps {
                if start > self.from {
                    let key = self.table.step_back(&self.from, &start)?;
                    start = key.unwrap_or_default().max(self.from.clone());
                }
            }
            self.window = self.table.overlay(&start, &self.to).collect::<io::Result<_>>()?;
            self.to = start;
            self.steps = MAX_STEPS.min(2 * self.steps);
        }
        Ok(self.window.pop())
    }

    /// Returns the next key with a value. It jumps over known gaps, and records those that it finds.
    fn next_entry(&mut self) -> io::Result<Option<(Slice, Slice)>> {
        let mut crossed = Crossed::default();
        let mut highest_tombstone = None;
        let entry = loop {
            match self.next_record()? {
                None => break None,
                Some((key, Some(value))) => break Some((key, value)),
                Some((key, None)) => {
                    if let Some(start) = self.cache.and_then(|cache| cache.start_of_gap(&key)) {
                        crossed.jumps += 1;
                        self.window.retain(|(key, _)| *key < start);
                        self.to = start.min(self.to.clone());
                        self.steps = MIN_STEPS;
                    }
                    crossed.tombstones += 1;
                    highest_tombstone.get_or_insert(key);
                }
            }
        };
        if let (Some(cache), Some(tombstone)) = (self.cache, highest_tombstone) {
            let below = entry.as_ref().map(|(key, _)| &**key);
            cache.learn(&self.from, below, &tombstone, crossed, &self.table.tuning);
        }
        Ok(entry)
    }
}

impl Iterator for ReverseRange<'_> {
    type Item = io::Result<(Slice, Slice)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_entry().inspect_err(|_| self.to = Slice::default()).transpose()
    }
}
