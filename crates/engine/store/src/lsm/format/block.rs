//! A block of sorted entries. Each key omits the prefix that it shares with the one before, except at
//! the *restart points*, among which a search is binary. The technique is that of LevelDB.

use std::io;
use std::ops::Range;

use super::{invalid, put_varint, take_varint};
use crate::Slice;

pub(super) struct BlockBuilder {
    restart_interval: usize,
    bytes: Vec<u8>,
    restarts: Vec<usize>,
    entries_until_restart: usize,
    last_key: Vec<u8>,
}

impl BlockBuilder {
    pub(super) fn new(restart_interval: usize) -> BlockBuilder {
        BlockBuilder {
            restart_interval,
            bytes: Vec::new(),
            restarts: Vec::new(),
            entries_until_restart: 0,
            last_key: Vec::new(),
        }
    }

    /// The size of the entries so far.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The key that was last added, even if its block is finished.
    pub(super) fn last_key(&self) -> &[u8] {
        &self.last_key
    }

    pub(super) fn push(&mut self, key: &[u8], value: Option<&[u8]>) {
        if self.entries_until_restart == 0 {
            self.entries_until_restart = self.restart_interval;
            self.restarts.push(self.bytes.len());
            self.last_key.clear();
        }
        self.entries_until_restart -= 1;
        let shared = key.iter().zip(&self.last_key).take_while(|(a, b)| a == b).count();
        let suffix = &key[shared..];
        put_varint(&mut self.bytes, shared as u64);
        put_varint(&mut self.bytes, suffix.len() as u64);
        put_varint(&mut self.bytes, value.map_or(0, |value| value.len() as u64 + 1));
        self.bytes.extend_from_slice(suffix);
        self.bytes.extend_from_slice(value.unwrap_or_default());
        self.last_key.truncate(shared);
        self.last_key.extend_from_slice(suffix);
    }

    /// Passes the contents of the block to `write`, and begins the next block.
    pub(super) fn finish<T>(
        &mut self,
        write: impl FnOnce(&[u8]) -> io::Result<T>,
    ) -> io::Result<T> {
        let count = self.restarts.len();
        for number in self.restarts.drain(..).chain([count]) {
            self.bytes.extend(u32::try_from(number).map_err(io::Error::other)?.to_le_bytes());
        }
        let written = write(&self.bytes);
        self.bytes.clear();
        self.entries_until_restart = 0;
        written
    }
}

/// A position in a block. It starts before the first entry. The default is that of an empty block.
#[derive(Default)]
pub(in crate::lsm) struct BlockCursor {
    block: Slice,
    /// Where the entries end, and the restart points begin.
    entries_end: usize,
    /// The offset of the next entry.
    next: usize,
    key: Vec<u8>,
    value: Option<Range<usize>>,
}

/// An entry as it is stored.
struct Entry<'a> {
    shared: usize,
    suffix: &'a [u8],
    value: Option<Range<usize>>,
    end: usize,
}

impl BlockCursor {
    pub(in crate::lsm) fn new(block: Slice) -> io::Result<BlockCursor> {
        let entries_end = block.split_last_chunk().and_then(|(rest, count)| {
            rest.len().checked_sub((u32::from_le_bytes(*count) as usize).checked_mul(4)?)
        });
        let entries_end = entries_end.ok_or_else(|| invalid("number of restart points"))?;
        Ok(BlockCursor { block, entries_end, next: 0, key: Vec::new(), value: None })
    }

    pub(in crate::lsm) fn key(&self) -> &[u8] {
        &self.key
    }

    /// `None` for a tombstone.
    pub(in crate::lsm) fn value(&self) -> Option<&[u8]> {
        self.value.clone().map(|range| &self.block[range])
    }

    /// The share of the block up to the end of the current entry, from 0 to 1.
    pub(in crate::lsm) fn progress(&self) -> f64 {
        self.next as f64 / self.entries_end as f64
    }

    /// Moves to the next entry. Returns false if there is none.
    pub(in crate::lsm) fn advance(&mut self) -> io::Result<bool> {
        if self.next == self.entries_end {
            return Ok(false);
        }
        let entry = entry_at(&self.block[..self.entries_end], self.next)
            .filter(|entry| entry.shared <= self.key.len())
            .ok_or_else(|| invalid("entry"))?;
        self.key.truncate(entry.shared);
        self.key.extend_from_slice(entry.suffix);
        self.value = entry.value;
        self.next = entry.end;
        Ok(true)
    }

    /// Moves a new cursor to the first entry at or after `key`. Returns false if there is none.
    pub(in crate::lsm) fn seek(&mut self, key: &[u8]) -> io::Result<bool> {
        self.next = self.last_restart(|restart| restart <= key).map_or(0, |(offset, _)| offset);
        while self.advance()? {
            if *self.key >= *key {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the key of the last restart point below `key`.
    pub(in crate::lsm) fn restart_before(&self, key: &[u8]) -> Option<Slice> {
        self.last_restart(|restart| restart < key).map(|(_, restart)| Slice::new(restart))
    }

    /// Searches for the last restart point whose key `is_before`, and returns its offset and its key.
    #[inline]
    fn last_restart(&self, is_before: impl Fn(&[u8]) -> bool) -> Option<(usize, &[u8])> {
        let (entries, trailer) = self.block.split_at(self.entries_end);
        let (_count, restarts) = trailer.as_chunks().0.split_last()?;
        let read = |restart: &[u8; 4]| {
            let offset = u32::from_le_bytes(*restart) as usize;
            Some((offset, entry_at(entries, offset)?.suffix)).filter(|(_, key)| is_before(key))
        };
        read(restarts[..restarts.partition_point(|restart| read(restart).is_some())].last()?)
    }
}

#[inline]
fn entry_at(entries: &[u8], offset: usize) -> Option<Entry<'_>> {
    let mut rest = entries.get(offset..)?;
    let mut take_len = || usize::try_from(take_varint(&mut rest)?).ok();
    let shared = take_len()?;
    let suffix_len = take_len()?;
    let value_len = take_len()?.checked_sub(1);
    let suffix = rest.split_off(..suffix_len)?;
    let start = entries.len() - rest.len();
    let end = start + rest.get(..value_len.unwrap_or(0))?.len();
    Some(Entry { shared, suffix, value: value_len.map(|_| start..end), end })
}
