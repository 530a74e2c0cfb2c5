//! One immutable, sorted file, in the table format of `lsm-tree`: compressed blocks with checksums,
//! an index and a Bloom filter.
//!
//! Each key occurs once in a file, and the order of the runs says which of two entries is newer.
//! The sequence numbers of the format are therefore always zero.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use lsm_tree::table::Writer;
use lsm_tree::table::filter::standard_bloom;
use lsm_tree::{Cache, Checksum, CompressionType, DescriptorTable, InternalValue};
use lsm_tree::{SeqNo, Table, ValueType};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3Default;

use super::damage::{DamagedFiles, damaged, is_damage};
use crate::{Records, Slice};

pub(super) const TABLES_FOLDER: &str = "tables";
const MAX_OPEN_FILES: usize = 128;
/// What an entry takes besides its key and its value, roughly.
const ENTRY_OVERHEAD_BYTES: u64 = 4;

/// What the manifest says about a file.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct FileMeta {
    /// The name of the file. It differs between nodes that have the same file.
    pub(super) id: u64,
    pub(super) bytes: u64,
    /// The XXH3-128 hash of the whole file.
    pub(super) checksum: u128,
    /// The size of the entries before compression.
    pub(super) entry_bytes: u64,
    pub(super) has_tombstones: bool,
    pub(super) first_key: Vec<u8>,
    pub(super) last_key: Vec<u8>,
}

/// The folder with the files of one store, and what they share.
pub(super) struct Folder {
    pub(super) path: PathBuf,
    pub(super) damaged: DamagedFiles,
    next_id: AtomicU64,
    cache: Arc<Cache>,
    descriptors: Arc<DescriptorTable>,
}

impl Folder {
    pub(super) fn new(directory: &Path, cache_bytes: u64) -> io::Result<Folder> {
        let folder = Folder {
            path: directory.join(TABLES_FOLDER),
            damaged: DamagedFiles::new(directory),
            next_id: AtomicU64::new(0),
            cache: Arc::new(Cache::with_capacity_bytes(cache_bytes)),
            descriptors: Arc::new(DescriptorTable::new(MAX_OPEN_FILES)),
        };
        folder.ids()?.into_iter().for_each(|id| folder.reserve_id(id));
        Ok(folder)
    }

    /// Lists the files. Those with other names than ours belong to someone else, and are ignored.
    pub(super) fn ids(&self) -> io::Result<Vec<u64>> {
        let entries = match fs::read_dir(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut ids = Vec::new();
        for entry in entries {
            let name = entry?.file_name().to_string_lossy().into_owned();
            ids.extend(name.parse().ok().filter(|id: &u64| id.to_string() == name));
        }
        Ok(ids)
    }

    pub(super) fn path_of(&self, id: u64) -> PathBuf {
        self.path.join(id.to_string())
    }

    pub(super) fn reserve_id(&self, id: u64) {
        self.next_id.fetch_max(id.saturating_add(1), Ordering::Relaxed);
    }

    /// Chooses the name for a new file.
    pub(super) fn new_file(self: &Arc<Self>) -> FileName {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        FileName { folder: Arc::clone(self), id, is_listed: AtomicBool::new(false) }
    }

    /// Takes over a file that the manifest lists.
    pub(super) fn listed_file(self: &Arc<Self>, id: u64) -> FileName {
        self.reserve_id(id);
        FileName { folder: Arc::clone(self), id, is_listed: AtomicBool::new(true) }
    }
}

/// Owns a file, and deletes it when dropped unless the manifest lists it. That removes both the
/// output of a failed write, and a compacted file once its last reader has finished.
pub(super) struct FileName {
    folder: Arc<Folder>,
    id: u64,
    is_listed: AtomicBool,
}

impl FileName {
    pub(super) fn path(&self) -> PathBuf {
        self.folder.path_of(self.id)
    }
}

impl Drop for FileName {
    fn drop(&mut self) {
        if !*self.is_listed.get_mut() {
            // If this fails, the next start removes the file.
            let _ = fs::remove_file(self.path());
        }
    }
}

/// An open file.
pub(super) struct TableFile {
    pub(super) meta: FileMeta,
    /// `None` if the file is too damaged to be opened.
    table: Option<Table>,
    name: FileName,
}

impl TableFile {
    /// Opens a file. If it is damaged, the reads that need it fail, but this call does not.
    pub(super) fn open(name: FileName, meta: FileMeta) -> io::Result<TableFile> {
        let mut file = TableFile { meta: FileMeta { id: name.id, ..meta }, table: None, name };
        match file.recover().map_err(|error| file.on_error(error)) {
            Ok(table) => file.table = Some(table),
            Err(error) if is_damage(&error) => {}
            Err(error) => return Err(error),
        }
        Ok(file)
    }

    fn recover(&self) -> lsm_tree::Result<Table> {
        check_trailer(&self.path(), self.meta.bytes)?;
        let Folder { cache, descriptors, .. } = &*self.name.folder;
        let checksum = Checksum::from_raw(self.meta.checksum);
        // The cache tells files apart by a tree id and by the id within the file. The second is not
        // unique, because the file may come from another node.
        let tree_id = self.meta.id;
        let cache = Arc::clone(cache);
        let descriptors = Some(Arc::clone(descriptors));
        contain(|| {
            Table::recover(self.path(), checksum, 0, tree_id, cache, descriptors, false, false)
        })
    }

    pub(super) fn path(&self) -> PathBuf {
        self.name.path()
    }

    pub(super) fn check_is_open(&self) -> io::Result<()> {
        self.table().map(drop)
    }

    pub(super) fn set_listed(&self, is_listed: bool) {
        self.name.is_listed.store(is_listed, Ordering::Relaxed);
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.name.folder.damaged.contains(self.meta.id)
    }

    /// Returns `Some(None)` for a tombstone. `hash` is [`hash_key`] of the key.
    pub(super) fn get(&self, key: &[u8], hash: u64) -> io::Result<Option<Option<Slice>>> {
        let item = self.table()?.get(key, SeqNo::MAX, hash);
        Ok(item.map_err(|error| self.on_error(error))?.as_ref().map(value_of))
    }

    /// Iterates over the entries and tombstones from the key `from`, through the cache.
    pub(super) fn seek(self: &Arc<Self>, from: &[u8]) -> io::Result<Records<'static>> {
        let items = self.table()?.range(lsm_tree::Slice::new(from)..);
        Ok(Arc::clone(self).convert(items))
    }

    /// Like [`seek`](Self::seek), but reads the file from its start and leaves the cache alone.
    pub(super) fn scan(self: &Arc<Self>, from: Slice) -> io::Result<Records<'static>> {
        let mut scanner = self
            .table()
            .and_then(|table| contain(|| table.scan()).map_err(|error| self.on_error(error)))?;
        let items = std::iter::from_fn(move || contain(|| scanner.next().transpose()).transpose());
        let is_before = move |item: &lsm_tree::Result<InternalValue>| {
            item.as_ref().is_ok_and(|item| *item.key.user_key < *from)
        };
        Ok(Arc::clone(self).convert(items.skip_while(is_before)))
    }

    /// Reads the whole file, and compares its checksum.
    pub(super) fn verify(&self) -> io::Result<()> {
        verify(&self.path(), &self.meta).map_err(|error| self.on_error(error.into()))
    }

    /// Like [`verify`](Self::verify), but reads from the disk even if the kernel has a copy.
    pub(super) fn scrub(&self) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        if let Ok(file) = File::open(self.path()) {
            let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
        }
        self.verify()
    }

    /// Reads the bytes of the file as they are.
    pub(super) fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let read = File::open(self.path()).and_then(|file| file.read_exact_at(buffer, offset));
        read.map_err(|error| self.on_error(error.into()))
    }

    fn table(&self) -> io::Result<&Table> {
        self.table.as_ref().ok_or_else(|| damaged(&self.path(), "it cannot be opened"))
    }

    fn convert(
        self: Arc<Self>,
        items: impl Iterator<Item = lsm_tree::Result<InternalValue>> + 'static,
    ) -> Records<'static> {
        Box::new(items.map(move |item| {
            let item = item.map_err(|error| self.on_error(error))?;
            Ok((Slice::new(&item.key.user_key), value_of(&item)))
        }))
    }

    /// Converts the error of a read, and remembers the file if it is damaged.
    fn on_error(&self, error: lsm_tree::Error) -> io::Error {
        let error = read_error(&self.path(), error);
        // A file that is no longer listed needs no repair.
        if is_damage(&error) && self.name.is_listed.load(Ordering::Relaxed) {
            self.name.folder.damaged.insert(self.meta.id, &error);
        }
        error
    }
}

impl Drop for TableFile {
    fn drop(&mut self) {
        // An open file keeps its space.
        if let Some(table) = &self.table {
            self.name.folder.descriptors.remove_for_table(&(self.meta.id, table.id()).into());
        }
    }
}

/// Writes one file. The keys must ascend.
pub(super) struct FileWriter {
    writer: Writer,
    meta: FileMeta,
    name: FileName,
}

impl FileWriter {
    pub(super) fn create(folder: &Arc<Folder>) -> io::Result<FileWriter> {
        let name = folder.new_file();
        // Partitions go through the cache, so memory does not grow with the data.
        let writer = Writer::new(name.path(), name.id, 0)
            .map_err(|error| write_error(&name.path(), &error))?
            .use_partitioned_index()
            .use_partitioned_filter()
            .use_data_block_compression(CompressionType::Lz4);
        Ok(FileWriter { writer, meta: FileMeta::default(), name })
    }

    /// The size of the entries so far, before compression.
    pub(super) fn entry_bytes(&self) -> u64 {
        self.meta.entry_bytes
    }

    /// Appends an entry, or a tombstone if `value` is `None`.
    pub(super) fn write(&mut self, key: Slice, value: Option<Slice>) -> io::Result<()> {
        let meta = &mut self.meta;
        if meta.entry_bytes == 0 {
            meta.first_key = key.to_vec();
        } else {
            assert!(*key > *meta.last_key, "the keys of a file ascend");
        }
        meta.last_key.clear();
        meta.last_key.extend_from_slice(&key);
        meta.entry_bytes += entry_bytes(&key, value.as_deref());
        meta.has_tombstones |= value.is_none();
        let item = match value {
            Some(value) => InternalValue::from_components(key, value, 0, ValueType::Value),
            None => InternalValue::new_tombstone(key, 0),
        };
        self.writer.write(item).map_err(|error| write_error(&self.name.path(), &error))
    }

    /// Syncs the file and its folder, and opens it. It must have an entry.
    pub(super) fn finish(self) -> io::Result<Arc<TableFile>> {
        let FileWriter { writer, mut meta, name } = self;
        let finished = writer.finish().map_err(|error| write_error(&name.path(), &error))?;
        let (_, checksum) = finished.expect("a file is created for its first entry");
        meta.checksum = checksum.into_u128();
        meta.bytes = fs::metadata(name.path())?.len();
        let file = TableFile::open(name, meta)?;
        file.check_is_open()?;
        Ok(Arc::new(file))
    }
}

/// The size of an entry or a tombstone before compression.
pub(super) fn entry_bytes(key: &[u8], value: Option<&[u8]>) -> u64 {
    ENTRY_OVERHEAD_BYTES + (key.len() + value.map_or(0, <[u8]>::len)) as u64
}

/// The hash by which the Bloom filters know a key.
pub(super) fn hash_key(key: &[u8]) -> u64 {
    standard_bloom::Builder::get_hash(key)
}

/// Reads the file at `path`, and compares its checksum.
pub(super) fn verify(path: &Path, meta: &FileMeta) -> io::Result<()> {
    let mut file = File::open(path)?;
    let mut buffer = vec![0; 256 << 10];
    let mut hasher = Xxh3Default::new();
    while let len @ 1.. = file.read(&mut buffer)? {
        hasher.update(&buffer[..len]);
    }
    if hasher.digest128() != meta.checksum {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "wrong checksum"));
    }
    Ok(())
}

/// Converts the error of a read from `path`, such that all damage has the kind `InvalidData`.
pub(super) fn read_error(path: &Path, error: lsm_tree::Error) -> io::Error {
    use io::ErrorKind::{InvalidData, InvalidInput, NotFound, UnexpectedEof};
    let lsm_tree::Error::Io(error) = error else { return damaged(path, format_args!("{error:?}")) };
    // This is how a disk reports a sector that it can no longer read.
    let is_bad_sector = rustix::io::Errno::from_io_error(&error) == Some(rustix::io::Errno::IO);
    // `InvalidInput` comes from seeking to an impossible offset.
    if is_bad_sector || [InvalidData, InvalidInput, NotFound, UnexpectedEof].contains(&error.kind())
    {
        return damaged(path, error);
    }
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn write_error(path: &Path, error: &lsm_tree::Error) -> io::Error {
    let kind =
        if let lsm_tree::Error::Io(error) = error { error.kind() } else { io::ErrorKind::Other };
    io::Error::new(kind, format!("cannot write {}: {error}", path.display()))
}

/// Copies the value, because a slice of a block would keep the whole block in memory.
fn value_of(item: &InternalValue) -> Option<Slice> {
    (!item.is_tombstone()).then(|| Slice::new(&item.value))
}

/// Some damage makes `lsm-tree` panic.
fn contain<T>(read: impl FnOnce() -> lsm_tree::Result<T>) -> lsm_tree::Result<T> {
    catch_unwind(AssertUnwindSafe(read))
        .unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::InvalidData, "a panic").into()))
}

/// Checks the length of a file, and the number of its sections, which `lsm-tree` 3.1.10 uses before
/// it has verified it.
fn check_trailer(path: &Path, bytes: u64) -> io::Result<()> {
    const MAX_SECTIONS: u32 = 64;
    let invalid = |what| Err(io::Error::new(io::ErrorKind::InvalidData, what));
    let file = File::open(path)?;
    if file.metadata()?.len() != bytes {
        return invalid("wrong length");
    }
    // The file ends with the offset and the length of its table of contents.
    let offset = u64::from_le_bytes(read_array(&file, bytes.saturating_sub(16))?);
    if read_array(&file, offset)? != *b"TOC!"
        || u32::from_le_bytes(read_array(&file, offset + 4)?) > MAX_SECTIONS
    {
        return invalid("invalid table of contents");
    }
    Ok(())
}

fn read_array<const N: usize>(file: &File, offset: u64) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact_at(&mut bytes, offset)?;
    Ok(bytes)
}
