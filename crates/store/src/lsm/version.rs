//! Reads from a fixed set of files.
//!
//! The read methods of `lsm-tree` are not used, for three reasons. They wait for a lock that is
//! held while a commit or compaction syncs its files. A snapshot of theirs keeps every file that is
//! written after it. And they trust the length in the header of a blob, which no checksum covers.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use lsm_tree::merge::Merger;
use lsm_tree::mvcc_stream::MvccStream;
use lsm_tree::table::filter::standard_bloom;
use lsm_tree::{AbstractTree, AnyTree, BlobFile, Checksum, InternalValue, SeqNo, Table, ValueType};
use varint_rs::VarintReader;
use xxhash_rust::xxh3::Xxh3Default;

use super::damage::Health;
use crate::{Records, Slice};

/// The files of the tree after one commit or compaction. They exist as long as this value does.
pub(super) struct Version {
    pub(super) id: u64,
    /// Newest first. The tables of a run are sorted and do not overlap.
    runs: Vec<Arc<[Table]>>,
    blob_files: BTreeMap<u64, BlobFile>,
    /// The runs that commits have added and no compaction has merged yet.
    pub(super) new_runs: usize,
    pub(super) table_bytes: u64,
    pub(super) blob_bytes: u64,
    /// The part of `blob_bytes` that compactions have found to be unreferenced.
    pub(super) stale_blob_bytes: u64,
    health: Arc<Health>,
}

impl Version {
    pub(super) fn current(tree: &AnyTree, health: &Arc<Health>) -> Version {
        let version = tree.current_version();
        let runs = version.iter_levels().flat_map(|level| level.iter());
        Version {
            id: version.id(),
            runs: runs.map(|run| run.iter().cloned().collect()).collect(),
            blob_files: version.blob_files.iter().map(|file| (file.id(), file.clone())).collect(),
            new_runs: version.l0().run_count(),
            table_bytes: version.iter_tables().map(|table| table.metadata.file_size).sum(),
            blob_bytes: version.blob_files.on_disk_size(),
            stale_blob_bytes: version.gc_stats().stale_bytes(),
            health: Arc::clone(health),
        }
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &Table> {
        self.runs.iter().flat_map(|run| run.iter())
    }

    /// Returns each file with the checksum of all its bytes.
    pub(super) fn files(&self) -> impl Iterator<Item = (&Path, Checksum)> {
        let tables = self.tables().map(|table| (table.path.as_path(), table.checksum()));
        tables.chain(self.blob_files.values().map(|file| (file.path(), file.checksum())))
    }

    pub(super) fn get(&self, key: &[u8]) -> io::Result<Option<Slice>> {
        self.find(key)?.map(|item| self.value(&item)).transpose()
    }

    /// Returns roughly the space that the entry of `key` takes, without reading a blob.
    pub(super) fn stored_bytes(&self, key: &[u8]) -> io::Result<u64> {
        let Some(item) = self.find(key)? else { return Ok(0) };
        let blob_bytes = BlobHandle::of(&item)?.map_or(0, |blob| blob.compressed_len);
        Ok((key.len() + item.value.len() + blob_bytes) as u64)
    }

    pub(super) fn records(self: Arc<Self>, from: &[u8], to: &[u8]) -> Records<'static> {
        let bounds = lsm_tree::Slice::new(from)..lsm_tree::Slice::new(to);
        let runs = self.runs.iter().filter(|_| from < to).map(|run| {
            let start = run.partition_point(|table| **table.metadata.key_range.max() < *from);
            let end = run.partition_point(|table| **table.metadata.key_range.min() < *to);
            let run = Arc::clone(run);
            let bounds = bounds.clone();
            let health = Arc::clone(&self.health);
            (start..end).flat_map(move |at| {
                let health = Arc::clone(&health);
                let path = Arc::clone(&run[at].path);
                run[at].range(bounds.clone()).map(move |item| {
                    item.map_err(|error| lsm_tree::Error::Io(health.on_read_error(&path, error)))
                })
            })
        });
        let mut items = Some(MvccStream::new(Merger::new(runs.collect())));
        Box::new(std::iter::from_fn(move || {
            let item = items.as_mut()?.next()?.map_err(|error| {
                if let lsm_tree::Error::Io(error) = error { error } else { io::Error::other(error) }
            });
            let entry = item.and_then(|item| {
                let value = (!item.is_tombstone()).then(|| self.value(&item)).transpose()?;
                Ok((Slice::new(&item.key.user_key), value))
            });
            Some(entry.inspect_err(|_| items = None))
        }))
    }

    fn find(&self, key: &[u8]) -> io::Result<Option<InternalValue>> {
        let hash = standard_bloom::Builder::get_hash(key);
        for run in &self.runs {
            let at = run.partition_point(|table| **table.metadata.key_range.max() < *key);
            if let Some(table) = run.get(at)
                && **table.metadata.key_range.min() <= *key
                && let Some(item) = table
                    .get(key, SeqNo::MAX, hash)
                    .map_err(|error| self.health.on_read_error(&table.path, error))?
            {
                return Ok(Some(item).filter(|item| !item.is_tombstone()));
            }
        }
        Ok(None)
    }

    /// Copies the value, because a slice of a block would keep the whole block in memory.
    fn value(&self, item: &InternalValue) -> io::Result<Slice> {
        let Some(blob) = BlobHandle::of(item)? else { return Ok(Slice::new(&item.value)) };
        // The table and the manifest have both passed their checksums, so this is not damage.
        let unknown = || io::Error::other(format!("the manifest lacks blob file {}", blob.file));
        let path = self.blob_files.get(&blob.file).ok_or_else(unknown)?.path();
        blob.read(path, &item.key.user_key)
            .map_err(|error| self.health.on_read_error(path, error.into()))
    }
}

/// Where a large value is stored.
struct BlobHandle {
    offset: u64,
    file: u64,
    compressed_len: usize,
    len: usize,
}

impl BlobHandle {
    fn of(item: &InternalValue) -> io::Result<Option<BlobHandle>> {
        if item.key.value_type != ValueType::Indirection {
            return Ok(None);
        }
        let mut bytes = &*item.value;
        Ok(Some(BlobHandle {
            offset: bytes.read_u64_varint()?,
            file: bytes.read_u64_varint()?,
            compressed_len: bytes.read_u32_varint()? as usize,
            len: bytes.read_u32_varint()? as usize,
        }))
    }

    /// A blob is a header with a checksum of the rest, the key, and the compressed value.
    fn read(&self, path: &Path, key: &[u8]) -> io::Result<Slice> {
        const HEADER_BYTES: usize = 38;
        const CHECKSUM: std::ops::Range<usize> = 4..20;
        let mut blob = vec![0; HEADER_BYTES + key.len() + self.compressed_len];
        File::open(path)?.read_exact_at(&mut blob, self.offset)?;
        let compressed = &blob[HEADER_BYTES + key.len()..];
        let mut hasher = Xxh3Default::new();
        hasher.update(key);
        hasher.update(compressed);
        let mut value = Slice::builder(self.len);
        if blob[CHECKSUM] != hasher.digest128().to_le_bytes()
            || lz4_flex::decompress_into(compressed, &mut value).ok() != Some(self.len)
        {
            let message = format!("wrong checksum at offset {}", self.offset);
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        Ok(value.freeze())
    }
}
