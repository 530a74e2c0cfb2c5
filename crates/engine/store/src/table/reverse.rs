//! Reads the entries and tombstones in a range of a table in descending order.
//!
//! Blocks can be decoded only forward. So the cursor reads a short *window* at the end of the range
//! forward, returns its entries in reverse, and continues with the window before it.

use std::io;

use super::Table;
use crate::Slice;

/// The length of a window in steps back. It starts short, because most readers want one page, and
/// then doubles, because opening a window costs a seek in each file.
const MIN_STEPS: usize = 2;
const MAX_STEPS: usize = 64;

pub(super) struct ReverseCursor<'a> {
    table: &'a Table,
    from: Slice,
    /// The end of the keys that have not been read yet.
    to: Slice,
    steps: usize,
    /// The entries and tombstones that were read but not returned, in ascending order.
    window: Vec<(Slice, Option<Slice>)>,
}

impl<'a> ReverseCursor<'a> {
    pub(super) fn new(table: &'a Table, from: &[u8], to: &[u8]) -> ReverseCursor<'a> {
        let (from, to) = (Slice::new(from), Slice::new(to));
        ReverseCursor { table, from, to, steps: MIN_STEPS, window: Vec::new() }
    }

    pub(super) fn next_record(&mut self) -> io::Result<Option<(Slice, Option<Slice>)>> {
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

    /// Skips the remaining keys that are not below `end`.
    pub(super) fn truncate(&mut self, end: &[u8]) {
        self.window.retain(|(key, _)| **key < *end);
        self.to = Slice::new(end.min(&self.to));
        self.steps = MIN_STEPS;
    }
}
