//! Merges runs into one sequence, in which each key has its newest value.
//!
//! A block is read only once the merge cannot proceed without it. Damage therefore hides as little
//! as possible, and a compaction can move a file that it has not opened.

use std::io;
use std::sync::Arc;

use super::file::{FileCursor, TableFile, entry_bytes};
use super::version::Run;
use crate::Slice;

/// Yields keys in ascending order, each with its value or `None` for a tombstone.
pub(super) struct Merge {
    /// Newest first. Invariant: each may have entries left.
    cursors: Vec<Cursor>,
    /// The end of the range. `None` in a compaction, which reads whole files past the cache.
    to: Option<Slice>,
    last_key: Option<Slice>,
    /// The size of the entries that were passed over because a newer run has the same key.
    pub(super) shadowed_bytes: u64,
}

/// A position in one run.
struct Cursor {
    files: Arc<[Arc<TableFile>]>,
    /// The position of the current file.
    at: usize,
    /// The rest of the current file, once it has been opened.
    records: Option<FileCursor>,
    /// The next key if `value` is set, and else a lower bound for it.
    key: Slice,
    value: Option<Option<Slice>>,
}

impl Cursor {
    /// Moves to the start of the file at `at`. Returns false if there is none.
    fn move_to(&mut self, at: usize) -> bool {
        self.at = at;
        self.records = None;
        let Some(file) = self.files.get(at) else { return false };
        if *file.meta.first_key > *self.key {
            self.key = Slice::new(&file.meta.first_key);
        }
        true
    }
}

impl Merge {
    /// Merges the entries with `from <= key < to`.
    pub(super) fn range(runs: &[Run], from: &Slice, to: &Slice) -> Merge {
        Merge::new(runs, from, Some(to.clone()))
    }

    /// Merges whole runs.
    pub(super) fn all(runs: &[Run]) -> Merge {
        Merge::new(runs, &Slice::default(), None)
    }

    fn new(runs: &[Run], from: &Slice, to: Option<Slice>) -> Merge {
        let cursors = runs.iter().filter_map(|run| {
            let key = from.max(&run.from).clone();
            let at = run.position(&key);
            let mut cursor =
                Cursor { files: Arc::clone(&run.files), at, records: None, key, value: None };
            cursor.move_to(at).then_some(cursor)
        });
        Merge { cursors: cursors.collect(), to, last_key: None, shadowed_bytes: 0 }
    }

    /// If the next entries are all those of one file, and `is_wanted` accepts that, returns the
    /// file without reading it.
    pub(super) fn take_file(
        &mut self,
        is_wanted: impl Fn(&TableFile) -> bool,
    ) -> io::Result<Option<Arc<TableFile>>> {
        while let Some(lowest) = self.lowest() {
            let cursor = &self.cursors[lowest];
            if cursor.records.is_none() && self.is_at_lone_file(lowest) {
                let file = Arc::clone(&cursor.files[cursor.at]);
                if is_wanted(&file) {
                    self.next_file(lowest);
                    return Ok(Some(file));
                }
            }
            if self.advance(lowest)? {
                break;
            }
        }
        Ok(None)
    }

    /// Lets go of the files that have been read, so that they can be deleted.
    pub(super) fn release_files(&mut self) {
        for cursor in &mut self.cursors {
            cursor.files = cursor.files[std::mem::take(&mut cursor.at)..].into();
        }
    }

    /// The cursor with the lowest key; of several, the newest.
    fn lowest(&self) -> Option<usize> {
        let (at, cursor) = self.cursors.iter().enumerate().min_by_key(|(_, cursor)| &cursor.key)?;
        self.to.as_ref().is_none_or(|to| cursor.key < *to).then_some(at)
    }

    /// Whether the cursor is at the start of a file in whose range no other run has a key.
    fn is_at_lone_file(&self, at: usize) -> bool {
        let cursor = &self.cursors[at];
        let meta = &cursor.files[cursor.at].meta;
        let mut others = self.cursors.iter().enumerate().filter(|(other, _)| *other != at);
        *cursor.key == *meta.first_key
            && self.last_key.as_ref() != Some(&cursor.key)
            && others.all(|(_, other)| *other.key > *meta.last_key)
    }

    /// Returns true if the lowest cursor, which is at `at`, has the next entry. Otherwise moves it
    /// one step closer to that.
    fn advance(&mut self, at: usize) -> io::Result<bool> {
        let cursor = &mut self.cursors[at];
        if cursor.value.is_some() && self.last_key.as_ref() != Some(&cursor.key) {
            return Ok(true);
        }
        if let Some(shadowed) = cursor.value.take() {
            self.shadowed_bytes += entry_bytes(&cursor.key, shadowed.as_deref());
        }
        let file = &cursor.files[cursor.at];
        let records = match &mut cursor.records {
            Some(records) => records,
            None if self.to.is_some() => cursor.records.insert(file.seek(cursor.key.clone())?),
            None => cursor.records.insert(file.scan(cursor.key.clone())?),
        };
        match records.next_record()? {
            Some((key, value)) => (cursor.key, cursor.value) = (key, Some(value)),
            None => self.next_file(at),
        }
        Ok(false)
    }

    fn next_file(&mut self, at: usize) {
        let cursor = &mut self.cursors[at];
        if !cursor.move_to(cursor.at + 1) {
            self.cursors.remove(at);
        }
    }
}

impl Iterator for Merge {
    type Item = io::Result<(Slice, Option<Slice>)>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let lowest = self.lowest()?;
            match self.advance(lowest) {
                Ok(false) => {}
                Ok(true) => {
                    let cursor = &mut self.cursors[lowest];
                    self.last_key = Some(cursor.key.clone());
                    return cursor.value.take().map(|value| Ok((cursor.key.clone(), value)));
                }
                Err(error) => {
                    self.cursors.clear();
                    return Some(Err(error));
                }
            }
        }
    }
}
