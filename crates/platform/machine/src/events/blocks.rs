//! Packs events into numbered blocks.
//!
//! Events are appended to the open block, which is part of the metadata. A full block becomes one
//! value in the table, so the store writes it once and compresses it as a whole.
//!
//! ```text
//! block = (ordinal:u16 length:u32 event)*
//! ```
//!
//! Each event keeps its ordinal when [`retention`](super::retention) rewrites the block without its
//! neighbors, so an [`EventId`] never changes.

use std::ops::Range;
use std::sync::Arc;

use quorate_store::Slice;
use serde::{Deserialize, Serialize};

use super::event::Event;
use crate::storage::key::{Key, kind, last_number};
use crate::storage::record::{decode, encode};
use crate::storage::{Storage, broken_invariant};

const ORDINAL_BITS: u32 = u16::BITS;
const FRAME_HEADER_BYTES: usize = 6;

/// The address of an event: its block, and its ordinal in the block. Later events have greater ids.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub(crate) struct EventId(pub(crate) u64);

impl EventId {
    fn new(block: u64, ordinal: u16) -> EventId {
        EventId(block << ORDINAL_BITS | u64::from(ordinal))
    }

    pub(super) fn block(self) -> u64 {
        self.0 >> ORDINAL_BITS
    }
}

/// The range of block numbers in the event log, and the open block, which receives new events.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Blocks {
    /// A lower bound for the numbers of all existing blocks.
    pub(super) first_block: u64,
    pub(super) open_block: u64,
    next_ordinal: u16,
    open: Arc<Vec<u8>>,
    /// The size of the open block in bytes, plus the context snapshots that its events stored.
    open_bytes: u64,
    /// The time of the first event in the open block.
    pub(super) opened_ms: Option<u64>,
    /// The uncompressed size of all full blocks and their context snapshots, in bytes.
    pub(super) stored_bytes: u64,
}

pub(super) fn block_key(number: u64) -> Key {
    Key::new(kind::BLOCK).number(number)
}

impl Blocks {
    pub(super) fn next_id(&self) -> EventId {
        EventId::new(self.open_block, self.next_ordinal)
    }

    /// Appends an event to the open block, and returns the bytes that it adds to the log.
    pub(super) fn push(&mut self, event: &Event<'_>) -> u64 {
        let block = Arc::make_mut(&mut self.open);
        let start = block.len();
        block.extend_from_slice(&self.next_ordinal.to_le_bytes());
        block.extend_from_slice(&[0; 4]);
        encode(event, block);
        let length = u32::try_from(block.len() - start - FRAME_HEADER_BYTES);
        let length = length.expect("commands and contexts are small");
        block[start + 2..start + FRAME_HEADER_BYTES].copy_from_slice(&length.to_le_bytes());

        let bytes = (block.len() - start) as u64 + event.added_base_bytes;
        self.next_ordinal += 1;
        self.open_bytes += bytes;
        self.opened_ms.get_or_insert(event.time_ms);
        bytes
    }

    pub(super) fn is_full(&self, block_bytes: usize) -> bool {
        self.open_bytes >= block_bytes as u64 || self.next_ordinal == u16::MAX
    }

    /// Moves the open block to the table, and returns the bytes that it has added to the log.
    pub(super) fn close(&mut self, storage: &mut Storage) -> u64 {
        storage.insert(block_key(self.open_block), Slice::new(&self.open));
        Arc::make_mut(&mut self.open).clear();
        self.open_block += 1;
        self.next_ordinal = 0;
        self.opened_ms = None;
        self.stored_bytes += self.open_bytes;
        std::mem::take(&mut self.open_bytes)
    }

    /// Caps the open block's start time at `max_ms`, after a restore has set log time back.
    pub(super) fn cap_time(&mut self, max_ms: u64) {
        self.opened_ms = self.opened_ms.map(|opened_ms| opened_ms.min(max_ms));
    }

    /// Reads the block `number`. Returns `None` if retention has removed all its events.
    pub(super) fn get(&self, storage: &Storage, number: u64) -> Option<Block> {
        let bytes = if number == self.open_block {
            Slice::new(&self.open)
        } else {
            storage.get(&block_key(number))?
        };
        Some(Block { number, bytes })
    }

    /// Reads the first block whose number is at least `from`.
    pub(super) fn first_from(&self, storage: &Storage, from: u64) -> Option<Block> {
        let from = from.max(self.first_block);
        if from > self.open_block {
            return None;
        }
        let next_full = || {
            let (key, bytes) =
                storage.range(&block_key(from), &block_key(self.open_block)).next()?;
            Some(Block { number: last_number(&key), bytes })
        };
        self.get(storage, from).or_else(next_full).or_else(|| self.get(storage, self.open_block))
    }

    /// Returns the number of the last full block below `end`.
    pub(super) fn last_before(&self, storage: &Storage, end: u64) -> Option<u64> {
        let mut blocks = storage.range_rev(&block_key(self.first_block), &block_key(end));
        blocks.next().map(|(key, _)| last_number(&key))
    }

    /// Binary-searches for the last block whose first event satisfies `is_before`. The predicate
    /// must be true for a prefix of the event log, and false for all later events.
    pub(super) fn last_where(
        &self,
        storage: &Storage,
        is_before: impl Fn(&Event<'_>) -> bool,
    ) -> Option<Block> {
        let mut candidates = self.first_block..self.open_block + 1;
        let mut found = None;
        let mut step = 1;
        while !candidates.is_empty() {
            let middle = probe(&candidates, &mut step);
            let block = self.first_from(storage, middle);
            match block.filter(|block| block.events().next().is_some_and(|it| is_before(&it))) {
                Some(block) => {
                    candidates.start = block.number + 1;
                    found = Some(block);
                }
                None => candidates.end = middle,
            }
        }
        found
    }
}

/// Chooses the next block for a binary search. Most readers are near the end of the log, so the
/// search starts there, with steps that double (exponential search).
fn probe(candidates: &Range<u64>, step: &mut u64) -> u64 {
    let middle = candidates.start + (candidates.end - candidates.start) / 2;
    let next = candidates.end.saturating_sub(*step).max(middle);
    *step = step.saturating_mul(2);
    next
}

pub(super) struct Block {
    pub(super) number: u64,
    pub(super) bytes: Slice,
}

/// One encoded event within a block of the event log.
pub(super) struct Frame<'a> {
    pub(super) id: EventId,
    /// The encoded event, preceded by a header with its ordinal and its length.
    pub(super) bytes: &'a [u8],
}

impl<'a> Frame<'a> {
    pub(super) fn record(&self) -> &'a [u8] {
        &self.bytes[FRAME_HEADER_BYTES..]
    }

    pub(super) fn event(&self) -> Event<'a> {
        decode(self.record())
    }
}

impl Block {
    pub(super) fn frames(&self) -> impl Iterator<Item = Frame<'_>> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || {
            let [low, high, length @ ..] = *rest.first_chunk::<FRAME_HEADER_BYTES>()?;
            let length = FRAME_HEADER_BYTES + u32::from_le_bytes(length) as usize;
            let bytes =
                rest.split_off(..length).unwrap_or_else(|| broken_invariant("truncated event"));
            Some(Frame { id: EventId::new(self.number, u16::from_le_bytes([low, high])), bytes })
        })
    }

    pub(super) fn events(&self) -> impl Iterator<Item = Event<'_>> {
        self.frames().map(|frame| frame.event())
    }
}
