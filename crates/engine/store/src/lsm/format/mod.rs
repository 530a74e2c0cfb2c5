//! The bytes of a table file, as `docs/internals/store-format.md` specifies them (ADR 10). Nothing
//! here does I/O, and no input makes it panic.
//!
//! ```text
//! table     = partition+ directory footer
//! partition = data-block+ filter index
//! ```
//!
//! Only the directory of an open file stays in memory. The filters and indexes go through the cache
//! like the data, so memory hardly grows with the store.

mod block;
mod encoder;
pub(super) mod filter;

use std::cell::RefCell;
use std::io;

use xxhash_rust::xxh3::xxh3_64_with_seed;
use zstd::bulk::Decompressor;

pub(super) use self::block::BlockCursor;
pub(super) use self::encoder::Encoder;
use crate::Slice;

/// Ends a table file. The digit is the version of the format.
const MAGIC: [u8; 8] = *b"QRTABLE1";
/// The footer has the offset of the directory, and [`MAGIC`].
pub(super) const FOOTER_BYTES: usize = 16;
const UNCOMPRESSED: u8 = 0;
const ZSTD: u8 = 1;
/// A byte of a Zstandard frame stands for at most this many (RFC 8878, section 3.1.1.2).
const MAX_ZSTD_RATIO: usize = 32 << 10;

thread_local! {
    /// Creating a decompressor takes longer than decompressing a block.
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

/// Where a block is in its file, including its trailer.
#[derive(Copy, Clone)]
pub(super) struct Handle {
    pub(super) offset: u64,
    pub(super) len: u64,
}

impl Handle {
    pub(super) fn end(self) -> u64 {
        self.offset.saturating_add(self.len)
    }

    /// Reads the handle in the current entry of an index.
    pub(super) fn at(index: &BlockCursor) -> io::Result<Handle> {
        Handle::take(&mut index.value().unwrap_or_default())
    }

    /// Finds the directory from the footer, which is at `footer_offset`.
    pub(super) fn of_directory(footer: &[u8], footer_offset: u64) -> io::Result<Handle> {
        let (&[offset, MAGIC], []) = footer.as_chunks() else { return Err(invalid("footer")) };
        let offset = u64::from_le_bytes(offset);
        let len = footer_offset.checked_sub(offset).ok_or_else(|| invalid("footer"))?;
        Ok(Handle { offset, len })
    }

    fn take(bytes: &mut &[u8]) -> io::Result<Handle> {
        let numbers = take_varint(bytes).zip(take_varint(bytes));
        numbers.map(|(offset, len)| Handle { offset, len }).ok_or_else(|| invalid("block handle"))
    }

    fn put(self, out: &mut Vec<u8>) {
        put_varint(out, self.offset);
        put_varint(out, self.len);
    }
}

/// Consecutive data blocks that share a filter and an index.
pub(super) struct Partition {
    pub(super) last_key: Box<[u8]>,
    pub(super) filter: Handle,
    pub(super) index: Handle,
}

/// Decodes the contents of the directory.
pub(super) fn decode_directory(block: Slice) -> io::Result<Box<[Partition]>> {
    let mut cursor = BlockCursor::new(block)?;
    let mut partitions = Vec::new();
    while cursor.advance()? {
        let mut value = cursor.value().unwrap_or_default();
        let filter = Handle::take(&mut value)?;
        let index = Handle::take(&mut value)?;
        partitions.push(Partition { last_key: cursor.key().into(), filter, index });
    }
    Ok(partitions.into())
}

/// Verifies the block that was read from `offset`, and returns its contents. The offset seeds the
/// checksum, so an intact block in the wrong place is damage too.
pub(super) fn unpack(stored: &[u8], offset: u64) -> io::Result<Slice> {
    let (checked, _) = (stored.split_last_chunk())
        .filter(|(checked, sum)| xxh3_64_with_seed(checked, offset).to_le_bytes() == **sum)
        .ok_or_else(|| invalid(&format!("checksum of the block at {offset}")))?;
    let (payload, &[compression, ref len @ ..]) =
        checked.split_last_chunk::<5>().ok_or_else(|| invalid("block trailer"))?;
    let len = u32::from_le_bytes(*len) as usize;
    match compression {
        UNCOMPRESSED if len == payload.len() => Ok(Slice::new(payload)),
        ZSTD if len / MAX_ZSTD_RATIO <= payload.len() => {
            let mut contents = Slice::builder(len);
            let decompressed = DECOMPRESSOR
                .with_borrow_mut(|zstd| zstd.decompress_to_buffer(payload, &mut contents[..]));
            if decompressed.ok() != Some(len) {
                return Err(invalid("compressed block"));
            }
            Ok(contents.freeze())
        }
        _ => Err(invalid("block trailer")),
    }
}

#[cold]
pub(super) fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("invalid {what}"))
}

/// Appends a number in unsigned LEB128.
#[inline]
fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

#[inline]
fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    let mut shift = 0;
    loop {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if byte < 0x80 {
            return Some(number);
        }
        shift += 7;
    }
}
