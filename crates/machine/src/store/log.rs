//! The event log: all events in the order of their entries, in numbered blocks.
//!
//! Events are appended to the open block, which is part of the head. A full block becomes one value
//! in the table, so the store writes it once and compresses it as a whole.
//!
//! ```text
//! block = (ordinal:u16 length:u32 event)*
//! ```
//!
//! Each event keeps its ordinal when [`retention`](super::retention) rewrites the block without its
//! neighbors, so an [`EventId`] never changes.

use std::sync::Arc;

use quorate_store::Slice;
use serde::{Deserialize, Serialize};

use super::event::Event;
use super::{View, broken_invariant, decode, encode, key};

const ORDINAL_BITS: u32 = u16::BITS;
const FRAME_HEADER_BYTES: usize = 6;

/// The address of an event: its block, and its ordinal in the block. Later events have greater ids.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub(crate) struct EventId(pub(crate) u64);

impl EventId {
    pub(crate) const MAX: EventId = EventId(u64::MAX);

    fn new(block: u64, ordinal: u16) -> EventId {
        EventId(block << ORDINAL_BITS | u64::from(ordinal))
    }

    pub(crate) fn block(self) -> u64 {
        self.0 >> ORDINAL_BITS
    }
}

/// The end of the event log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Log {
    /// No block below this one exists.
    pub(super) first_block: u64,
    pub(super) open_block: u64,
    next_ordinal: u16,
    open: Arc<Vec<u8>>,
    /// The time of the first event in the open block.
    pub(super) opened_ms: Option<u64>,
    /// The size of all full blocks before compression, in bytes.
    pub(super) bytes: u64,
}

impl Log {
    /// The id that the next event will get.
    pub(crate) fn next_id(&self) -> EventId {
        EventId::new(self.open_block, self.next_ordinal)
    }

    /// Appends an event to the open block, and returns the bytes that it takes.
    pub(super) fn push(&mut self, event: &Event<'_>) -> u64 {
        let block = Arc::make_mut(&mut self.open);
        let start = block.len();
        block.extend_from_slice(&self.next_ordinal.to_le_bytes());
        block.extend_from_slice(&[0; 4]);
        encode(event, block);
        let length = u32::try_from(block.len() - start - FRAME_HEADER_BYTES);
        let length = length.expect("commands and contexts are small");
        block[start + 2..start + FRAME_HEADER_BYTES].copy_from_slice(&length.to_le_bytes());
        self.next_ordinal += 1;
        self.opened_ms.get_or_insert(event.time_ms);
        (block.len() - start) as u64
    }

    pub(super) fn is_full(&self, block_bytes: usize) -> bool {
        self.open.len() >= block_bytes || self.next_ordinal == u16::MAX
    }

    /// Closes the open block, and returns its number and its contents.
    pub(super) fn close(&mut self) -> (u64, Slice) {
        let full = (self.open_block, Slice::new(&self.open));
        self.bytes += self.open.len() as u64;
        (self.open_block, self.next_ordinal) = (self.open_block + 1, 0);
        self.opened_ms = None;
        Arc::make_mut(&mut self.open).clear();
        full
    }
}

/// One block of the event log.
pub(crate) struct Block {
    pub(crate) number: u64,
    pub(super) bytes: Slice,
}

/// An event that is not decoded yet.
pub(crate) struct Frame<'a> {
    pub(crate) id: EventId,
    /// The event with its ordinal and its length.
    pub(super) bytes: &'a [u8],
}

impl<'a> Frame<'a> {
    pub(super) fn record(&self) -> &'a [u8] {
        &self.bytes[FRAME_HEADER_BYTES..]
    }

    pub(crate) fn event(&self) -> Event<'a> {
        decode(self.record())
    }
}

impl Block {
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn frames(&self) -> impl Iterator<Item = Frame<'_>> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || {
            let [low, high, length @ ..] = *rest.first_chunk::<FRAME_HEADER_BYTES>()?;
            let length = FRAME_HEADER_BYTES + u32::from_le_bytes(length) as usize;
            let bytes =
                rest.split_off(..length).unwrap_or_else(|| broken_invariant("truncated event"));
            Some(Frame { id: EventId::new(self.number, u16::from_le_bytes([low, high])), bytes })
        })
    }

    pub(crate) fn events(&self) -> impl Iterator<Item = Event<'_>> {
        self.frames().map(|frame| frame.event())
    }
}

impl View {
    /// Reads a block, unless all its events were removed.
    pub(crate) fn block(&self, number: u64) -> Option<Block> {
        let log = &self.head.log;
        let bytes = if number == log.open_block {
            Some(Slice::new(&log.open))
        } else {
            self.get(&key::block(number))
        };
        bytes.map(|bytes| Block { number, bytes })
    }

    /// Reads the first block whose number is at least `from`.
    pub(crate) fn block_from(&self, from: u64) -> Option<Block> {
        let (from, open) = (from.max(self.head.log.first_block), self.head.log.open_block);
        if from > open {
            return None;
        }
        let next_full = || {
            let (key, bytes) = self.range(&key::block(from), &key::block(open)).next()?;
            Some(Block { number: key::last_number(&key), bytes })
        };
        self.block(from).or_else(next_full).or_else(|| self.block(open))
    }

    /// Returns the last block whose first event satisfies `is_before`. That must hold for all
    /// events up to some point in the log, and for none after it.
    pub(crate) fn last_block_where(&self, is_before: impl Fn(&Event<'_>) -> bool) -> Option<Block> {
        let (mut low, mut high) = (self.head.log.first_block, self.head.log.open_block + 1);
        let (mut found, mut step) = (None, 1);
        while low < high {
            // Most readers are near the end, so start there with steps that double.
            let middle = high.saturating_sub(step).max(low + (high - low) / 2);
            step = step.saturating_mul(2);
            let block = self.block_from(middle);
            match block.filter(|block| block.events().next().is_some_and(|it| is_before(&it))) {
                Some(block) => (low, found) = (block.number + 1, Some(block)),
                None => high = middle,
            }
        }
        found
    }
}
