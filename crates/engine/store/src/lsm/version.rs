//! The files of the store after one commit or one step of a compaction, and reads from them.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use quorate_raft::types::Index;

use super::file::TableFile;
use super::format::filter::hash_key;
use super::merge::Merge;
use crate::{Reader, Records, Slice};

/// A fixed set of files. They exist as long as this value does.
#[derive(Clone, Default)]
pub(super) struct Version {
    pub(super) has_tree_per_first_byte: bool,
    /// The runs of each tree, newest first.
    pub(super) trees: BTreeMap<u8, Vec<Run>>,
    /// The last request for a full compaction that has been carried out.
    pub(super) compacted: Index,
}

/// Files in key order that do not overlap.
#[derive(Clone)]
pub(super) struct Run {
    /// Unique within the process.
    pub(super) id: u64,
    pub(super) files: Arc<[Arc<TableFile>]>,
    /// A compaction has moved the entries before this key to another run, so they do not count.
    pub(super) from: Slice,
}

impl Run {
    /// The size of the entries before compression.
    pub(super) fn entry_bytes(&self) -> u64 {
        self.files.iter().map(|file| file.meta.entry_bytes).sum()
    }

    /// The position of the first file that has a key at or after `key`.
    pub(super) fn position(&self, key: &[u8]) -> usize {
        self.files.partition_point(|file| *file.meta.last_key < *key)
    }

    /// Removes the entries before `key`.
    pub(super) fn trim(&mut self, key: &Slice) {
        self.files = self.files[self.position(key)..].into();
        self.from = key.max(&self.from).clone();
    }
}

impl Version {
    pub(super) fn tree_of(&self, key: &[u8]) -> u8 {
        key.first().copied().filter(|_| self.has_tree_per_first_byte).unwrap_or(0)
    }

    pub(super) fn runs(&self, tree: u8) -> &[Run] {
        self.trees.get(&tree).map_or(&[], Vec::as_slice)
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &Arc<TableFile>> {
        self.trees.values().flatten().flat_map(|run| run.files.iter())
    }

    /// Like [`Reader::records`], but the result owns the files that it reads.
    pub(super) fn merged(&self, from: &[u8], to: &[u8]) -> Records<'static> {
        let trees = self.tree_of(from)..=self.tree_of(to.max(from));
        let from = Slice::new(from);
        let to = Slice::new(to);
        let merges = self.trees.range(trees).map(|(_, runs)| Merge::range(runs, &from, &to));
        let mut records = Some(merges.collect::<Vec<_>>().into_iter().flatten());
        Box::new(std::iter::from_fn(move || {
            Some(records.as_mut()?.next()?.inspect_err(|_| records = None))
        }))
    }
}

impl Reader for Version {
    fn get(&self, key: &[u8]) -> io::Result<Option<Slice>> {
        Ok(find(self.runs(self.tree_of(key)), key)?.flatten())
    }

    fn records(&self, from: &[u8], to: &[u8]) -> Records<'_> {
        self.merged(from, to)
    }

    fn step_back(&self, from: &[u8], to: &[u8]) -> io::Result<Option<Slice>> {
        let trees = self.trees.range(self.tree_of(from)..=self.tree_of(to.max(from)));
        let mut nearest = None;
        for run in trees.flat_map(|(_, runs)| runs) {
            let below = run.files.partition_point(|file| *file.meta.first_key < *to);
            if let Some(file) = run.files[..below].last().filter(|it| *it.meta.last_key >= *from) {
                nearest = nearest.max(file.step_back(to)?);
            }
        }
        Ok(nearest)
    }
}

/// Returns the newest entry for `key` in `runs`, which is `Some(None)` if it is a tombstone.
pub(super) fn find(runs: &[Run], key: &[u8]) -> io::Result<Option<Option<Slice>>> {
    let hash = hash_key(key);
    for run in runs {
        if let Some(file) = run.files.get(run.position(key))
            && *file.meta.first_key <= *key
            && *run.from <= *key
            && let Some(value) = file.get(key, hash)?
        {
            return Ok(Some(value));
        }
    }
    Ok(None)
}
