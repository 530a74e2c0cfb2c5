//! Reads the feed.

use std::sync::Arc;

use quorate_api::feed::{EventFilter, LogPosition, Position};
use quorate_api::history::HistoryRecord;
use quorate_store::Slice;

use super::EventLog;
use super::blocks::Block;
use super::context::StoredContext;
use super::event::Event;
use super::feed::{FeedStart, MachineFeed};
use crate::catalog::Catalog;
use crate::error::{PAGE_BYTES, QueryError, reading};
use crate::storage::Storage;
use crate::storage::record::{decode, to_slice};

/// The maximum number of bytes of the event log that one query scans.
const MAX_FEED_SCAN_BYTES: usize = 8 << 20;
/// The maximum number of blocks that a query for the newest events scans. A limit on bytes is not
/// enough, because retention can leave blocks almost empty.
const MAX_TAIL_BLOCKS: usize = 1_024;

/// One change to an instance or a machine. It stays encoded, because a parsed context can take
/// dozens of times the memory. Cloning is cheap.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FeedEvent {
    /// The position of the event in the feed.
    pub position: Position,
    /// The name of the machine.
    pub machine: Arc<str>,
    /// The id of the instance, or empty if the event is about the machine itself.
    pub id: Arc<str>,
    /// Whether the instance stops matching the reader's filter. Such an event has no context or data.
    pub is_departure: bool,
    encoded: Slice,
    /// The snapshot that its context is a delta against, if any.
    base: Option<Slice>,
}

/// One page of events from the feed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FeedPage {
    /// The events that match the reader's filter, oldest first.
    pub events: Vec<FeedEvent>,
    /// The position up to which the feed was scanned. Pass it to read the next page.
    pub through: Position,
}

/// What a page of the feed does with an event.
pub(crate) enum Delivery {
    Skip,
    Whole,
    /// The page has the event as a [departure](FeedEvent::is_departure).
    Departure,
    /// The page ends before the event.
    NextPage,
}

impl FeedEvent {
    /// Copies a stored event.
    pub(crate) fn new(position: Position, event: &Event<'_>, storage: &Storage) -> FeedEvent {
        FeedEvent {
            position,
            machine: event.machine.into(),
            id: event.id.into(),
            is_departure: false,
            encoded: to_slice(event),
            base: event.read_base(storage),
        }
    }

    /// Whether the event matches the filter.
    pub fn matches(&self, filter: &EventFilter) -> bool {
        decode::<Event<'_>>(&self.encoded).matches(filter)
    }

    /// Returns the event as a history record.
    pub fn record(&self) -> HistoryRecord<String> {
        decode::<Event<'_>>(&self.encoded).to_record(self.base.as_deref())
    }

    /// Like [`record`](Self::record), but much cheaper, because it leaves out the context.
    pub fn record_without_context(&self) -> HistoryRecord<String> {
        let mut event: Event<'_> = decode(&self.encoded);
        event.context = StoredContext::None;
        event.to_record(None)
    }
}

/// Reads the feed. All methods unwind if the store fails.
#[derive(Copy, Clone, Debug)]
pub(crate) struct FeedReader<'a> {
    pub(crate) log: &'a EventLog,
    pub(crate) storage: &'a Storage,
    pub(crate) catalog: &'a Catalog,
}

impl<'a> FeedReader<'a> {
    /// The position of the newest event. `None` until the first command is applied.
    pub(crate) fn end(self) -> Option<Position> {
        let end = self.log.end();
        (end.index > 0).then(|| self.log.position(end))
    }

    /// The oldest position from which a reader with this filter can continue.
    pub(crate) fn start(self, filter: &EventFilter) -> LogPosition {
        self.last_evicted(filter).position
    }

    /// Returns at most `limit` events that come after `after`, belong to the machine of `filter`, and
    /// that `deliver` selects. The page ends once their data and contexts have `max_bytes`.
    pub(crate) fn page(
        self,
        after: LogPosition,
        filter: &EventFilter,
        limit: usize,
        max_bytes: usize,
        mut deliver: impl FnMut(&Event<'_>) -> Delivery,
    ) -> Result<FeedPage, QueryError> {
        if self.end().is_none() || after < self.start(filter) {
            return Err(QueryError::Gone);
        }
        let mut events = Vec::new();
        let mut bytes = 0;
        let through = reading(|| {
            Ok(self.scan(after, filter.machine.as_deref(), |event| {
                if events.len() >= limit || bytes >= max_bytes {
                    return false;
                }
                match deliver(event) {
                    Delivery::Skip => {}
                    Delivery::Whole => {
                        bytes += event.payload_bytes();
                        events.push(self.convert(event));
                    }
                    Delivery::Departure => {
                        events.push(FeedEvent {
                            is_departure: true,
                            ..self.convert(&event.stripped())
                        });
                    }
                    Delivery::NextPage => return false,
                }
                true
            }))
        });
        let through = match through {
            Ok(through) => self.log.position(through),
            // After a read error, return the events read so far, if any. The client can then
            // continue on another node, whose files may be intact at this position.
            Err(error) => events.last().ok_or(error)?.position,
        };
        Ok(FeedPage { events, through })
    }

    /// Returns the newest `limit` events that match the filter and whose machine `is_visible`,
    /// newest first.
    pub(crate) fn newest(
        self,
        filter: &EventFilter,
        limit: usize,
        is_visible: impl Fn(&str) -> bool,
    ) -> Vec<FeedEvent> {
        let mut events = Vec::new();
        let mut scanned_bytes = 0;
        let mut bytes = 0;
        for block in self.blocks_backward(filter.machine.as_deref()).take(MAX_TAIL_BLOCKS) {
            for event in block.events().collect::<Vec<_>>().iter().rev() {
                if events.len() >= limit || bytes >= PAGE_BYTES {
                    return events;
                }
                if event.matches(filter) && self.contains(event) && is_visible(event.machine) {
                    bytes += event.payload_bytes();
                    events.push(self.convert(event));
                }
            }
            scanned_bytes += block.bytes.len();
            if scanned_bytes >= MAX_FEED_SCAN_BYTES {
                break;
            }
        }
        events
    }

    /// Returns the position from which a reader receives the events at or after `time_ms`, or
    /// `None` if the feed has evicted such an event.
    pub(crate) fn position_at(self, time_ms: u64, filter: &EventFilter) -> Option<LogPosition> {
        let start = self.last_evicted(filter);
        if start.time_ms.is_some_and(|evicted_ms| evicted_ms >= time_ms) {
            return None;
        }
        let is_before =
            |event: &Event<'_>| self.log.time_resets.of_entry(event.index, event.time_ms) < time_ms;
        let block = self.log.blocks.last_where(self.storage, is_before);
        let last_before = block.iter().flat_map(Block::events).take_while(is_before).last();
        Some(last_before.map(|event| event.position()).unwrap_or_default().max(start.position))
    }

    /// Passes the events after `after` to `visit` until it returns false, or a limit is reached.
    /// With `machine`, only the events of that machine are passed. Returns the position up to which
    /// all events were accepted or skipped.
    pub(crate) fn scan(
        self,
        after: LogPosition,
        machine: Option<&str>,
        mut visit: impl FnMut(&Event<'_>) -> bool,
    ) -> LogPosition {
        let feed = &self.log.feed;
        let newest = machine.map_or(Some(feed.end), |name| feed.machine(name).map(|it| it.end));
        if newest.is_none_or(|newest| newest <= after) {
            return after.max(feed.end);
        }
        let first = self.log.blocks.last_where(self.storage, |event| event.position() <= after);
        let mut through = after;
        let mut bytes = 0;
        for block in self.blocks_forward(first, machine) {
            if bytes >= MAX_FEED_SCAN_BYTES {
                return through;
            }
            for event in block.events().filter(|event| event.position() > after) {
                let is_wanted = machine.is_none_or(|machine| machine == event.machine);
                if is_wanted && !self.log.is_purged(self.storage, &event) && !visit(&event) {
                    return through;
                }
                through = event.position();
            }
            bytes += block.bytes.len();
        }
        feed.end
    }

    /// Passes the event with the previous revision of the instance to `read`, if it is still stored.
    pub(crate) fn with_previous<T>(
        self,
        event: &Event<'_>,
        read: impl FnOnce(&Event<'_>) -> T,
    ) -> Option<T> {
        let block = self.log.blocks.get(self.storage, event.previous.block())?;
        let previous = block.frames().find(|frame| frame.id == event.previous)?;
        Some(read(&previous.event()))
    }

    /// Whether an event is in the feed. The log also keeps evicted events while a history needs
    /// them.
    fn contains(self, event: &Event<'_>) -> bool {
        event.position() > self.log.feed.start_of(event.machine).position
            && !self.log.is_purged(self.storage, event)
    }

    fn convert(self, event: &Event<'_>) -> FeedEvent {
        FeedEvent::new(self.log.position(event.position()), event, self.storage)
    }

    /// Returns the newest evicted event that may match `filter`. A reader can start only after it.
    fn last_evicted(self, filter: &EventFilter) -> FeedStart {
        let feed = &self.log.feed;
        if let Some(machine) = &filter.machine {
            return feed.start_of(machine);
        }
        let may_match = |(name, events): &(&str, &MachineFeed)| {
            let (Some(state), Some(machine)) = (&filter.state, self.catalog.get(name)) else {
                return true;
            };
            events.was_deleted
                || machine.retired_versions().next().is_some()
                || machine.versions().any(|it| it.definition.state(state).is_some())
        };
        // Only consider machines that have evicted events, because inspecting definitions is slow.
        let evicted = feed.machines().filter(|(_, events)| events.start > feed.start);
        evicted.filter(may_match).map(|(_, events)| events.start).max().unwrap_or(feed.start)
    }

    /// Iterates over the event blocks from `first` on, or over all blocks if it is `None`. With
    /// `machine`, skips full blocks in which the feed has no event of that machine.
    fn blocks_forward(
        self,
        first: Option<Block>,
        machine: Option<&'a str>,
    ) -> impl Iterator<Item = Block> + 'a {
        let FeedReader { log, storage, .. } = self;
        let open = log.blocks.open_block;
        let mut next = first.as_ref().map_or(0, |block| block.number + 1);
        let mut segments = None;
        first.into_iter().chain(std::iter::from_fn(move || {
            if let Some(machine) = machine.filter(|_| next < open) {
                let segments =
                    segments.get_or_insert_with(|| log.feed.segments(storage, machine, next));
                // Find the machine's next block. A compaction may have removed that block since.
                next = segments.map(|(number, _)| number).find(|it| *it >= next).unwrap_or(open);
            }
            log.blocks.first_from(storage, next).inspect(|block| next = block.number + 1)
        }))
    }

    /// Iterates over the event blocks, newest first, skipping full ones without `machine`'s events.
    fn blocks_backward(self, machine: Option<&'a str>) -> impl Iterator<Item = Block> + 'a {
        let FeedReader { log, storage, .. } = self;
        let previous = move |&end: &u64| match machine {
            Some(machine) => log.feed.last_block_before(storage, machine, end),
            None => log.blocks.last_before(storage, end),
        };
        let numbers = std::iter::successors(Some(log.blocks.open_block), previous);
        numbers.filter_map(move |number| log.blocks.get(storage, number))
    }
}
