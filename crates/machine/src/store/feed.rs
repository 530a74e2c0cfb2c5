//! The feed: the part of the event log that readers can still follow.
//!
//! Each machine has a [`Share`] of the feed with a start of its own, so that the traffic of one
//! machine does not evict the events of another. A share consists of one [`Segment`] for each block
//! that has events of the machine. Segments are the unit of eviction, and let the readers of a
//! quiet machine skip all other blocks.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::feed::LogPosition;
use quorate_definition::BUILT_IN;
use quorate_replica::state_machine::Context;
use serde::{Deserialize, Serialize};

use super::event::Event;
use super::{View, decode, key, to_slice};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Feed {
    /// The position of the newest event, or where the feed began. Its index is 0 until the first
    /// entry is applied.
    #[serde(with = "LogPositionDef")]
    pub(crate) end: LogPosition,
    /// The start for machines that have no share.
    pub(crate) start: Start,
    /// The number of events so far.
    pub(crate) len: u64,
    /// The size of the events that are not evicted, in bytes.
    pub(crate) bytes: u64,
    /// The lowest [`Share::oldest_ms`].
    pub(super) oldest_ms: Option<u64>,
    /// The shares by machine name. Those of deleted machines stay until they are empty.
    pub(crate) shares: Arc<BTreeMap<String, Share>>,
    /// The segments of the open block, by machine name.
    open: Arc<BTreeMap<String, Segment>>,
}

/// The newest event that was evicted. All later ones can be read.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Start {
    #[serde(with = "LogPositionDef")]
    pub(crate) position: LogPosition,
    /// `None` if nothing was evicted, and `position` is where the feed began.
    pub(crate) time_ms: Option<u64>,
}

/// The events of one machine in the feed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Share {
    pub(crate) start: Start,
    /// The position of the newest event.
    #[serde(with = "LogPositionDef")]
    pub(crate) end: LogPosition,
    /// The number of events so far.
    pub(crate) len: u64,
    pub(super) bytes: u64,
    /// No segment is in a block below this one.
    pub(super) first_block: u64,
    /// When the oldest segment in a full block ends. `None` if there is none.
    pub(super) oldest_ms: Option<u64>,
    /// Whether a machine of this name was deleted. Its events may name unknown states.
    pub(crate) was_deleted: bool,
}

/// The events of one machine in one block.
#[derive(Copy, Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Segment {
    #[serde(with = "LogPositionDef")]
    pub(super) end: LogPosition,
    pub(super) end_ms: u64,
    pub(super) bytes: u64,
    /// The bytes of the event log that nothing needs once this segment is evicted.
    pub(super) garbage_bytes: u64,
}

impl Feed {
    /// Starts the feed if this is the first entry to be applied.
    pub(crate) fn begin(&mut self, context: &Context) {
        if self.end.index == 0 {
            self.start.position = LogPosition { index: context.entry.index.0, sub: 0 };
            self.end = self.start.position;
            // All other machines get their share with the event that defines them.
            let share = Share { start: self.start, ..Share::default() };
            Arc::make_mut(&mut self.shares).insert(BUILT_IN.to_owned(), share);
        }
    }

    /// The position of the next event, if the entry at `index` causes it.
    pub(crate) fn next_position(&self, index: u64) -> LogPosition {
        LogPosition { index, sub: if self.end.index == index { self.end.sub + 1 } else { 0 } }
    }

    pub(crate) fn start_of(&self, machine: &str) -> Start {
        self.shares.get(machine).map_or(self.start, |share| share.start)
    }

    /// Lowers the times by which events are evicted and found to at most `max_ms`. Those of the
    /// segments in the table are lowered when they are read.
    pub(super) fn cap_times(&mut self, max_ms: u64) {
        let cap = |time_ms: &mut Option<u64>| *time_ms = time_ms.map(|it| it.min(max_ms));
        cap(&mut self.oldest_ms);
        cap(&mut self.start.time_ms);
        for share in Arc::make_mut(&mut self.shares).values_mut() {
            cap(&mut share.oldest_ms);
            cap(&mut share.start.time_ms);
        }
        for segment in Arc::make_mut(&mut self.open).values_mut() {
            segment.end_ms = segment.end_ms.min(max_ms);
        }
    }

    pub(crate) fn mark_deleted(&mut self, machine: &str) {
        if let Some(share) = Arc::make_mut(&mut self.shares).get_mut(machine) {
            share.was_deleted = true;
        }
    }
}

impl View {
    /// Appends an event to the log and the feed. `garbage` gets the size of the event, and returns
    /// how many bytes of the log only the feed needs from now on.
    pub(crate) fn append(&mut self, mut event: Event<'_>, garbage: impl FnOnce(u64) -> u64) {
        self.head.counters.count_event(event.kind);
        let (feed, log) = (&mut self.head.feed, &mut self.head.log);
        event.sub = feed.next_position(event.index).sub;
        let shares = Arc::make_mut(&mut feed.shares);
        let (start, first_block) = (feed.start, log.open_block);
        let share =
            entry(shares, event.machine, || Share { start, first_block, ..Share::default() });
        (event.number, event.number_in_machine) = (feed.len, share.len);
        let bytes = log.push(&event);
        (feed.end, feed.len, feed.bytes) = (event.position(), feed.len + 1, feed.bytes + bytes);
        (share.end, share.len, share.bytes) =
            (event.position(), share.len + 1, share.bytes + bytes);
        let segment = entry(Arc::make_mut(&mut feed.open), event.machine, Segment::default);
        (segment.end, segment.end_ms) = (event.position(), event.time_ms);
        segment.bytes += bytes;
        segment.garbage_bytes += garbage(bytes);
        if log.is_full(self.limits.event_block_bytes) {
            self.close_block();
        }
    }

    /// Moves the open block and its segments to the table.
    pub(super) fn close_block(&mut self) {
        let (number, block) = self.head.log.close();
        let feed = &mut self.head.feed;
        let shares = Arc::make_mut(&mut feed.shares);
        self.table.insert(key::block(number), block);
        for (machine, segment) in std::mem::take(&mut feed.open).iter() {
            self.table.insert(key::segment(machine, number), to_slice(segment));
            let share = shares.get_mut(machine).expect("a share outlives its segments");
            let oldest_ms = *share.oldest_ms.get_or_insert(segment.end_ms);
            feed.oldest_ms = Some(feed.oldest_ms.map_or(oldest_ms, |other| other.min(oldest_ms)));
        }
    }

    /// Iterates over the segments of a machine in full blocks, starting at the block `from`.
    pub(crate) fn segments(
        &self,
        machine: &str,
        from: u64,
    ) -> impl Iterator<Item = (u64, Segment)> + use<'_> {
        let first = self.head.feed.shares.get(machine).map_or(0, |share| share.first_block);
        let (from, to) = (key::segment(machine, from.max(first)), key::segment(machine, u64::MAX));
        self.range(&from, &to).map(|(key, bytes)| {
            let mut segment: Segment = decode(&bytes);
            segment.end_ms = self.head.time_resets.effective_ms(segment.end.index, segment.end_ms);
            (key::last_number(&key), segment)
        })
    }
}

/// Like `BTreeMap::entry`, but allocates the key only for a new entry.
fn entry<'a, V>(map: &'a mut BTreeMap<String, V>, key: &str, new: impl FnOnce() -> V) -> &'a mut V {
    if !map.contains_key(key) {
        map.insert(key.to_owned(), new());
    }
    map.get_mut(key).expect("the entry exists")
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "LogPosition")]
struct LogPositionDef {
    index: u64,
    sub: u32,
}
