//! Turns ascending entries into the bytes of a table file.

use std::io;

use xxhash_rust::xxh3::xxh3_64_with_seed;
use zstd::bulk::Compressor;

use super::block::BlockBuilder;
use super::{Handle, MAGIC, UNCOMPRESSED, ZSTD, filter};

const DATA_RESTART_INTERVAL: usize = 16;
/// Indexes are searched far more often than they are written, so they have whole keys.
const INDEX_RESTART_INTERVAL: usize = 1;
/// The fastest level with entropy coding, which is what shrinks JSON and random ids.
const ZSTD_LEVEL: i32 = 1;

pub(in crate::lsm) struct Encoder {
    /// The size at which a data block, a filter or an index is finished.
    block_bytes: usize,
    data: BlockBuilder,
    /// The keys of the current partition.
    hashes: Vec<u64>,
    index: BlockBuilder,
    directory: BlockBuilder,
    output: Output,
}

struct Output {
    compressor: Compressor<'static>,
    /// The bytes that the caller has not taken yet.
    pending: Vec<u8>,
    /// The length of the file, including `pending`.
    len: u64,
}

impl Encoder {
    pub(in crate::lsm) fn new(block_bytes: usize) -> io::Result<Encoder> {
        let compressor = Compressor::new(ZSTD_LEVEL)?;
        Ok(Encoder {
            block_bytes,
            data: BlockBuilder::new(DATA_RESTART_INTERVAL),
            hashes: Vec::new(),
            index: BlockBuilder::new(INDEX_RESTART_INTERVAL),
            directory: BlockBuilder::new(INDEX_RESTART_INTERVAL),
            output: Output { compressor, pending: Vec::new(), len: 0 },
        })
    }

    pub(in crate::lsm) fn last_key(&self) -> &[u8] {
        self.data.last_key()
    }

    /// The next bytes of the file. The caller removes those that it has written.
    pub(in crate::lsm) fn pending(&mut self) -> &mut Vec<u8> {
        &mut self.output.pending
    }

    /// Appends an entry, or a tombstone if `value` is `None`.
    pub(in crate::lsm) fn push(&mut self, key: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        if self.data.bytes() >= self.block_bytes {
            self.finish_data_block()?;
            let filter_bytes = self.hashes.len() * filter::BITS_PER_KEY / 8;
            if filter_bytes.max(self.index.bytes()) >= self.block_bytes {
                self.finish_partition()?;
            }
        }
        self.data.push(key, value);
        self.hashes.push(filter::hash_key(key));
        Ok(())
    }

    /// Ends the file, which must have an entry.
    pub(in crate::lsm) fn finish(&mut self) -> io::Result<()> {
        self.finish_data_block()?;
        self.finish_partition()?;
        let directory = self.directory.finish(|block| self.output.append(block))?;
        self.output.pending.extend(directory.offset.to_le_bytes());
        self.output.pending.extend(MAGIC);
        Ok(())
    }

    fn finish_data_block(&mut self) -> io::Result<()> {
        let mut handle = Vec::new();
        self.data.finish(|block| self.output.append_compressed(block))?.put(&mut handle);
        self.index.push(self.data.last_key(), Some(&handle));
        Ok(())
    }

    fn finish_partition(&mut self) -> io::Result<()> {
        let mut handles = Vec::new();
        self.output.append(&filter::build(&self.hashes))?.put(&mut handles);
        self.hashes.clear();
        self.index.finish(|block| self.output.append(block))?.put(&mut handles);
        self.directory.push(self.data.last_key(), Some(&handles));
        Ok(())
    }
}

impl Output {
    fn append(&mut self, contents: &[u8]) -> io::Result<Handle> {
        let start = self.pending.len();
        self.pending.extend_from_slice(contents);
        self.append_trailer(start, UNCOMPRESSED, contents.len())
    }

    /// Compresses the block, unless that does not make it smaller.
    fn append_compressed(&mut self, contents: &[u8]) -> io::Result<Handle> {
        let start = self.pending.len();
        self.pending.resize(start + zstd::zstd_safe::compress_bound(contents.len()), 0);
        let len = self.compressor.compress_to_buffer(contents, &mut self.pending[start..])?;
        if len >= contents.len() {
            self.pending.truncate(start);
            return self.append(contents);
        }
        self.pending.truncate(start + len);
        self.append_trailer(start, ZSTD, contents.len())
    }

    /// Ends the block whose payload begins at `start` in `pending`.
    fn append_trailer(&mut self, start: usize, compression: u8, len: usize) -> io::Result<Handle> {
        self.pending.push(compression);
        self.pending.extend(u32::try_from(len).map_err(io::Error::other)?.to_le_bytes());
        let checksum = xxh3_64_with_seed(&self.pending[start..], self.len);
        self.pending.extend(checksum.to_le_bytes());
        let handle = Handle { offset: self.len, len: (self.pending.len() - start) as u64 };
        self.len = handle.end();
        Ok(handle)
    }
}
