//! Reads and writes one immutable, sorted file.
//!
//! Each key occurs once in a file, and the order of the runs says which of two entries is newer.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3Default;

use super::damage::{is_damage, read_error};
use super::disk::{self, AnyDisk, File};
use super::folder::{FileName, Folder, table_name};
use super::format::{self, BlockCursor, Encoder, FOOTER_BYTES, Handle, Partition, filter, invalid};
use crate::Slice;

/// How much a compaction reads of each input at a time.
const READ_AHEAD_BYTES: u64 = 32 << 10;
/// How much is written or verified at a time.
const BUFFER_BYTES: usize = 64 << 10;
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

/// An open file.
pub(super) struct TableFile {
    pub(super) meta: FileMeta,
    /// `None` if the file is too damaged to be opened.
    partitions: Option<Box<[Partition]>>,
    name: FileName,
}

impl TableFile {
    /// Opens a file. If it is damaged, the reads that need it fail, but this call does not.
    pub(super) fn open(name: FileName, meta: FileMeta) -> io::Result<TableFile> {
        let mut file = TableFile { meta: FileMeta { id: name.id, ..meta }, partitions: None, name };
        match file.checked(|| file.read_directory()) {
            Ok(partitions) => file.partitions = Some(partitions),
            Err(error) if is_damage(&error) => {}
            Err(error) => return Err(error),
        }
        Ok(file)
    }

    fn read_directory(&self) -> io::Result<Box<[Partition]>> {
        if self.name.disk().len(&self.name.descriptor()?)? != self.meta.bytes {
            return Err(invalid("length"));
        }
        let len = FOOTER_BYTES as u64;
        let offset = self.meta.bytes.saturating_sub(len);
        let directory = Handle::of_directory(&self.read(Handle { offset, len })?, offset)?;
        let partitions = format::decode_directory(self.read_block(directory)?)?;
        if partitions.last().is_none_or(|last| *last.last_key != *self.meta.last_key) {
            return Err(invalid("last key"));
        }
        Ok(partitions)
    }

    /// How messages name the file.
    pub(super) fn path(&self) -> PathBuf {
        self.name.path()
    }

    pub(super) fn real_path(&self) -> Option<PathBuf> {
        self.name.disk().real_path(&table_name(self.meta.id))
    }

    pub(super) fn check_is_open(&self) -> io::Result<()> {
        self.checked(|| self.partitions().map(drop))
    }

    pub(super) fn set_listed(&self, is_listed: bool) {
        self.name.set_listed(is_listed);
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.name.folder.damaged.contains(self.meta.id)
    }

    /// Returns `Some(None)` for a tombstone. `hash` is [`filter::hash_key`] of the key.
    pub(super) fn get(&self, key: &[u8], hash: u64) -> io::Result<Option<Option<Slice>>> {
        self.checked(|| {
            let Some(partition) = self.partitions()?.get(self.partition_of(key)?) else {
                return Ok(None);
            };
            if !filter::may_contain(&self.cached_block(partition.filter)?, hash) {
                return Ok(None);
            }
            let mut index = BlockCursor::new(self.cached_block(partition.index)?)?;
            if !index.seek(key)? {
                return Err(invalid("index"));
            }
            let mut data = BlockCursor::new(self.cached_block(Handle::at(&index)?)?)?;
            // The value is copied, because a slice would keep its whole block in memory.
            Ok((data.seek(key)? && data.key() == key).then(|| data.value().map(Slice::new)))
        })
    }

    /// Iterates over the entries and tombstones from the key `from`, through the cache.
    pub(super) fn seek(self: &Arc<Self>, from: Slice) -> io::Result<FileCursor> {
        Ok(FileCursor {
            next_partition: self.checked(|| self.partition_of(&from))?,
            file: Arc::clone(self),
            index: BlockCursor::default(),
            data: BlockCursor::default(),
            from,
            last_key: None,
            read_ahead: None,
        })
    }

    /// Like [`seek`](Self::seek), but reads ahead and leaves the cache alone.
    pub(super) fn scan(self: &Arc<Self>, from: Slice) -> io::Result<FileCursor> {
        Ok(FileCursor { read_ahead: Some(ReadAhead::default()), ..self.seek(from)? })
    }

    /// Returns the last key below `to` that is a restart point or ends a block.
    pub(super) fn step_back(&self, to: &[u8]) -> io::Result<Option<Slice>> {
        self.checked(|| {
            let (before, rest) = self.partitions()?.split_at(self.partition_of(to)?);
            let mut found = None;
            if let Some(partition) = rest.first() {
                let mut index = BlockCursor::new(self.cached_block(partition.index)?)?;
                if !index.seek(to)? {
                    return Err(invalid("index"));
                }
                let data = BlockCursor::new(self.cached_block(Handle::at(&index)?)?)?;
                found = data.restart_before(to).or_else(|| index.restart_before(to));
            }
            Ok(found.or_else(|| before.last().map(|partition| Slice::new(&partition.last_key))))
        })
    }

    /// Returns the entry that takes up the byte at `offset`, roughly. The bytes of a filter and an
    /// index count for the entry before them.
    pub(super) fn entry_near(&self, offset: u64) -> io::Result<BlockCursor> {
        self.checked(|| {
            let partitions = self.partitions()?;
            let at = partitions.partition_point(|partition| partition.index.end() <= offset);
            let partition = &partitions[at.min(partitions.len() - 1)];
            let mut index = BlockCursor::new(self.cached_block(partition.index)?)?;
            while index.advance()? && Handle::at(&index)?.end() <= offset {}
            let block = Handle::at(&index)?;
            let share = offset.saturating_sub(block.offset) as f64 / block.len as f64;
            let mut data = BlockCursor::new(self.read_block(block)?)?;
            while data.advance()? && data.progress() <= share {}
            Ok(data)
        })
    }

    /// Reads the whole file, and compares its checksum.
    pub(super) fn verify(&self) -> io::Result<()> {
        self.checked(|| verify(self.name.disk(), &self.meta))
    }

    /// Like [`verify`](Self::verify), but reads from the disk even if the kernel has a copy.
    pub(super) fn scrub(&self) -> io::Result<()> {
        if let Ok(file) = self.name.descriptor() {
            self.name.disk().evict(&file);
        }
        self.verify()
    }

    /// Reads the bytes of the file as they are.
    pub(super) fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.checked(|| {
            disk::read_exact(self.name.disk(), &self.name.descriptor()?, buffer, offset)
        })
    }

    /// There is at least one.
    fn partitions(&self) -> io::Result<&[Partition]> {
        let unopened = || io::Error::new(io::ErrorKind::InvalidData, "it cannot be opened");
        self.partitions.as_deref().ok_or_else(unopened)
    }

    /// The position of the first partition that has a key at or after `key`.
    fn partition_of(&self, key: &[u8]) -> io::Result<usize> {
        Ok(self.partitions()?.partition_point(|partition| *partition.last_key < *key))
    }

    fn cached_block(&self, block: Handle) -> io::Result<Slice> {
        let id = (self.meta.id, block.offset);
        self.name.folder.blocks.get_or_insert_with(&id, || self.read_block(block))
    }

    fn read_block(&self, block: Handle) -> io::Result<Slice> {
        format::unpack(&self.read(block)?, block.offset)
    }

    fn read(&self, part: Handle) -> io::Result<Vec<u8>> {
        let len = usize::try_from(part.len).ok().filter(|_| part.end() <= self.meta.bytes);
        let mut bytes = vec![0; len.ok_or_else(|| invalid("block handle"))?];
        disk::read_exact(self.name.disk(), &self.name.descriptor()?, &mut bytes, part.offset)?;
        Ok(bytes)
    }

    /// Runs a read, and passes its error through [`on_error`](Self::on_error).
    fn checked<T>(&self, read: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        read().map_err(|error| self.on_error(&error))
    }

    /// Names the file in the error of a read, and remembers the file if it is damaged.
    fn on_error(&self, error: &io::Error) -> io::Error {
        let error = read_error(&self.path(), error);
        if is_damage(&error) {
            self.name.on_damage(&error);
        }
        error
    }
}

/// A position in a file. It verifies a block only when it needs an entry of it.
pub(super) struct FileCursor {
    file: Arc<TableFile>,
    next_partition: usize,
    index: BlockCursor,
    data: BlockCursor,
    from: Slice,
    last_key: Option<Slice>,
    /// `None` if the blocks come from the cache.
    read_ahead: Option<ReadAhead>,
}

impl FileCursor {
    /// Returns the next key with its value, or with `None` for a tombstone.
    pub(super) fn next_record(&mut self) -> io::Result<Option<(Slice, Option<Slice>)>> {
        self.read_record().map_err(|error| self.file.on_error(&error))
    }

    fn read_record(&mut self) -> io::Result<Option<(Slice, Option<Slice>)>> {
        if !self.data.advance()? && !self.next_block()? {
            return Ok(None);
        }
        // A merge relies on the order, and a file from elsewhere may have valid checksums without it.
        let key = self.data.key();
        if self.last_key.as_deref() >= Some(key) || *key > *self.file.meta.last_key {
            return Err(invalid("order of keys"));
        }
        let key = self.last_key.insert(Slice::new(key)).clone();
        Ok(Some((key, self.data.value().map(Slice::new))))
    }

    /// Moves to the first entry of the next data block that is not before `from`.
    fn next_block(&mut self) -> io::Result<bool> {
        if !self.index.advance()? {
            let Some(partition) = self.file.partitions()?.get(self.next_partition) else {
                return Ok(false);
            };
            self.next_partition += 1;
            self.index = self.enter(partition.index)?;
        }
        self.data = self.enter(Handle::at(&self.index)?)?;
        Ok(true)
    }

    fn enter(&mut self, block: Handle) -> io::Result<BlockCursor> {
        let mut cursor = BlockCursor::new(match &mut self.read_ahead {
            Some(read_ahead) => read_ahead.block(&self.file, block)?,
            None => self.file.cached_block(block)?,
        })?;
        if cursor.seek(&self.from)? { Ok(cursor) } else { Err(invalid("index")) }
    }
}

/// The part of a file that was last read.
#[derive(Default)]
struct ReadAhead {
    offset: u64,
    bytes: Vec<u8>,
}

impl ReadAhead {
    fn block(&mut self, file: &TableFile, block: Handle) -> io::Result<Slice> {
        let offset = block.offset;
        if self.get(block).is_none() {
            let len = file.meta.bytes.saturating_sub(offset).min(READ_AHEAD_BYTES).max(block.len);
            *self = ReadAhead { offset, bytes: file.read(Handle { offset, len })? };
        }
        format::unpack(self.get(block).expect("the block has just been read"), offset)
    }

    fn get(&self, block: Handle) -> Option<&[u8]> {
        let position = |offset: u64| usize::try_from(offset.checked_sub(self.offset)?).ok();
        self.bytes.get(position(block.offset)?..position(block.end())?)
    }
}

/// Writes one file. The keys must ascend.
pub(super) struct FileWriter {
    encoder: Encoder,
    hasher: Xxh3Default,
    file: File,
    meta: FileMeta,
    name: FileName,
}

impl FileWriter {
    pub(super) fn create(folder: &Arc<Folder>, block_bytes: usize) -> io::Result<FileWriter> {
        let name = folder.new_file();
        let file = folder.disk.create(&table_name(name.id));
        Ok(FileWriter {
            encoder: Encoder::new(block_bytes)?,
            hasher: Xxh3Default::new(),
            file: file.map_err(|error| write_error(&name, &error))?,
            meta: FileMeta::default(),
            name,
        })
    }

    /// The size of the entries so far, before compression.
    pub(super) fn entry_bytes(&self) -> u64 {
        self.meta.entry_bytes
    }

    /// Appends an entry, or a tombstone if `value` is `None`.
    pub(super) fn write(&mut self, key: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        let meta = &mut self.meta;
        if meta.entry_bytes == 0 {
            meta.first_key = key.to_vec();
        } else {
            assert!(key > self.encoder.last_key(), "the keys of a file ascend");
        }
        meta.entry_bytes += entry_bytes(key, value);
        meta.has_tombstones |= value.is_none();
        self.encoder.push(key, value)?;
        if self.encoder.pending().len() >= BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    /// Syncs the file, but not its folder, and opens it. It must have an entry.
    pub(super) fn finish(mut self) -> io::Result<Arc<TableFile>> {
        self.encoder.finish()?;
        self.flush()?;
        self.name.disk().sync(&self.file).map_err(|error| write_error(&self.name, &error))?;
        self.meta.checksum = self.hasher.digest128();
        self.meta.last_key = self.encoder.last_key().to_vec();
        let file = TableFile::open(self.name, self.meta)?;
        file.check_is_open()?;
        Ok(Arc::new(file))
    }

    fn flush(&mut self) -> io::Result<()> {
        let pending = self.encoder.pending();
        let written = self.name.disk().write_at(&self.file, pending, self.meta.bytes);
        written.map_err(|error| write_error(&self.name, &error))?;
        self.hasher.update(pending);
        self.meta.bytes += pending.len() as u64;
        pending.clear();
        Ok(())
    }
}

/// The size of an entry or a tombstone before compression.
pub(super) fn entry_bytes(key: &[u8], value: Option<&[u8]>) -> u64 {
    ENTRY_OVERHEAD_BYTES + (key.len() + value.map_or(0, <[u8]>::len)) as u64
}

/// Reads a whole file, and compares its checksum. It reopens the file, to notice if it is gone.
pub(super) fn verify(disk: &AnyDisk, meta: &FileMeta) -> io::Result<()> {
    let file = disk.open_read_only(&table_name(meta.id))?;
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut hasher = Xxh3Default::new();
    let mut offset = 0;
    while let len @ 1.. = disk.read_at(&file, &mut buffer, offset)? {
        hasher.update(&buffer[..len]);
        offset += len as u64;
    }
    if hasher.digest128() != meta.checksum {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "wrong checksum"));
    }
    Ok(())
}

fn write_error(name: &FileName, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot write {}: {error}", name.path().display()))
}
