//! Queries for the feed.

use std::sync::Arc;

use quorate_api::feed::{EventFilter, LogPosition, Position};
use quorate_api::history::{HistoryKind, HistoryRecord};
use quorate_definition::did_you_mean;

use super::describe::MAX_SUGGESTION_CANDIDATES;
use super::{PAGE_BYTES, QueryError, reading};
use crate::store::View;
use crate::store::event::{self, Event};
use crate::store::feed::{Share, Start};
use crate::store::log::Block;
use crate::store::machine::Machine;

/// The most bytes of the event log that one query looks at.
const MAX_FEED_SCAN_BYTES: usize = 8 << 20;
/// The most blocks that [`View::feed_tail`] looks at. Retention can leave them almost empty.
const MAX_TAIL_BLOCKS: usize = 1_024;
/// The memory of an event without its id, data and context.
const EVENT_BYTES: usize = 400;

/// One change to an instance or a machine. Cloning is cheap.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FeedEvent {
    /// The position of the event in the feed.
    pub position: Position,
    /// The name of the machine.
    pub machine: Arc<str>,
    /// The id of the instance, or empty if the event is about the machine itself.
    pub id: Arc<str>,
    record: Arc<HistoryRecord<String>>,
    bytes: usize,
}

/// One page of events from the feed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FeedPage {
    /// The events that match the reader's filter, oldest first.
    pub events: Vec<FeedEvent>,
    /// The position up to which the feed was scanned. Pass it to read the next page.
    pub through: Position,
}

impl FeedEvent {
    pub(crate) fn new(position: Position, event: &Event<'_>) -> FeedEvent {
        FeedEvent {
            position,
            machine: event.machine.into(),
            id: event.id.into(),
            record: Arc::new(event.to_record()),
            bytes: EVENT_BYTES + event.id.len() + event.payload_bytes(),
        }
    }

    /// Whether the event matches the filter.
    pub fn matches(&self, filter: &EventFilter) -> bool {
        let to = match &self.record.kind {
            HistoryKind::Created { to }
            | HistoryKind::Committed { to, .. }
            | HistoryKind::TimedOut { to, .. }
            | HistoryKind::Forced { to, .. }
            | HistoryKind::Migrated { to } => to,
            HistoryKind::Deleted { .. }
            | HistoryKind::Defined
            | HistoryKind::Rejected { .. }
            | HistoryKind::Other => "",
        };
        event::matches(filter, &self.machine, &self.id, to)
    }

    /// Returns the approximate memory that the event takes, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the event as a history record.
    pub fn record(&self) -> HistoryRecord<String> {
        HistoryRecord::clone(&self.record)
    }
}

impl View {
    /// The position of the newest event. `None` until the first command is applied.
    pub fn feed_end(&self) -> Option<Position> {
        let end = self.head.feed.end;
        (end.index > 0).then(|| self.position(end))
    }

    /// The oldest position from which a reader with this filter can continue. `None` until the
    /// first command is applied.
    pub fn feed_start(&self, filter: &EventFilter) -> Option<Position> {
        self.feed_end().map(|_| self.position(self.start(filter).position))
    }

    /// Adds the epoch to a position that this view has reached.
    pub fn position(&self, log: LogPosition) -> Position {
        Position { epoch: self.head.epochs.of(log.index), log }
    }

    /// Checks that a position from a client belongs to the history of this view.
    ///
    /// # Errors
    /// [`QueryError::UnknownPosition`]. That is final only if the view comes from a linearizable
    /// read, because a view that lags behind does not know the newest positions.
    pub fn check_position(&self, Position { epoch, log }: Position) -> Result<(), QueryError> {
        let is_known = log <= self.head.feed.end && self.head.epochs.contains(epoch, log.index);
        if is_known { Ok(()) } else { Err(QueryError::UnknownPosition) }
    }

    /// Checks that the machine and the state in a feed filter exist. For a state without a machine,
    /// only machines whose name satisfies `is_visible` count.
    ///
    /// # Errors
    /// If the machine or the state does not exist.
    pub fn check_filter(
        &self,
        filter: &EventFilter,
        is_visible: impl Fn(&str) -> bool,
    ) -> Result<(), QueryError> {
        let machine = filter.machine.as_ref().map(|name| self.machine(name)).transpose()?;
        let Some(state) = &filter.state else { return Ok(()) };
        if let Some(machine) = machine {
            return machine.check_state(state);
        }
        let visible = self
            .head
            .machines
            .iter()
            .filter(|(name, _)| is_visible(name))
            .map(|(_, machine)| &**machine);
        if visible.clone().any(|machine| machine.has_state(state)) {
            return Ok(());
        }
        let names = visible.flat_map(Machine::state_names).take(MAX_SUGGESTION_CANDIDATES);
        let suggestion = did_you_mean(state, names).map(str::to_owned);
        Err(QueryError::UnknownStateInAnyMachine { state: state.clone(), suggestion })
    }

    /// Returns at most `limit` events that come after `after` and match the filter. A page may be
    /// shorter, because one call scans a limited part of the feed, and ends before an event that
    /// the store cannot read.
    ///
    /// # Errors
    /// [`QueryError::Gone`] if the feed has evicted a later event that may match the filter, and
    /// [`QueryError::Storage`].
    pub fn feed_after(
        &self,
        after: LogPosition,
        filter: &EventFilter,
        limit: usize,
    ) -> Result<FeedPage, QueryError> {
        if self.feed_end().is_none() || after < self.start(filter).position {
            return Err(QueryError::Gone);
        }
        let (mut events, mut bytes) = (Vec::new(), 0);
        let through = reading(|| {
            Ok(self.scan(after, filter.machine.as_deref(), |event| {
                if events.len() >= limit || bytes >= PAGE_BYTES {
                    return false;
                }
                if event.matches(filter) {
                    bytes += event.payload_bytes();
                    events.push(FeedEvent::new(self.position(event.position()), event));
                }
                true
            }))
        });
        let through = match through {
            Ok(through) => self.position(through),
            // Another node may have damage further on, so a reader must get as far as it can here.
            Err(error) => events.last().ok_or(error)?.position,
        };
        Ok(FeedPage { events, through })
    }

    /// Returns the newest `limit` events that match the filter and of which the machine
    /// `is_visible`, oldest first. There may be fewer, because only the end of the feed is scanned.
    ///
    /// # Errors
    /// If the store fails.
    pub fn feed_tail(
        &self,
        filter: &EventFilter,
        limit: usize,
        is_visible: impl Fn(&str) -> bool,
    ) -> Result<Vec<FeedEvent>, QueryError> {
        let (feed, mut events) = (&self.head.feed, Vec::new());
        let (mut scanned_bytes, mut bytes) = (0, 0);
        reading(|| {
            for block in self.blocks_backward(filter.machine.as_deref()).take(MAX_TAIL_BLOCKS) {
                for event in block.events().collect::<Vec<_>>().iter().rev() {
                    if events.len() >= limit || bytes >= PAGE_BYTES {
                        return Ok(());
                    }
                    // The log keeps evicted events for as long as a history needs them.
                    if event.matches(filter)
                        && event.position() > feed.start_of(event.machine).position
                        && is_visible(event.machine)
                    {
                        bytes += event.payload_bytes();
                        events.push(FeedEvent::new(self.position(event.position()), event));
                    }
                }
                scanned_bytes += block.len();
                if scanned_bytes >= MAX_FEED_SCAN_BYTES {
                    break;
                }
            }
            Ok(())
        })?;
        events.reverse();
        Ok(events)
    }

    /// Like `blocks`, from the newest to the oldest.
    fn blocks_backward<'a>(&'a self, machine: Option<&'a str>) -> impl Iterator<Item = Block> + 'a {
        let first_from = move |from: u64| match machine {
            Some(machine) => self.segments(machine, from).next().map(|(number, _)| number),
            None => self.block_from(from).map(|block| block.number),
        };
        // The store only iterates forward, so search with steps that double.
        let previous = move |&end: &u64| {
            let (mut low, mut high, mut step, mut found) = (0, end, 1_u64, None);
            while low < high {
                let middle = high.saturating_sub(step).max(low + (high - low) / 2);
                step = step.saturating_mul(2);
                match first_from(middle).filter(|number| *number < end) {
                    Some(number) => (low, found) = (number + 1, Some(number)),
                    None => high = middle,
                }
            }
            found
        };
        let open = self.head.log.next_id().block();
        std::iter::successors(Some(open), previous).filter_map(|number| self.block(number))
    }

    /// Returns the position from which a reader with this filter gets the events at or after
    /// `time_ms` (Unix time). `None` until the first command is applied.
    ///
    /// # Errors
    /// [`QueryError::Gone`] if the feed has evicted such an event, and [`QueryError::Storage`].
    pub fn feed_position_at(
        &self,
        time_ms: u64,
        filter: &EventFilter,
    ) -> Result<Option<Position>, QueryError> {
        let position = reading(|| self.position_at(time_ms, filter).ok_or(QueryError::Gone))?;
        Ok(self.feed_end().map(|_| self.position(position)))
    }

    /// Returns `None` if the feed has evicted an event at or after `time_ms`.
    pub(crate) fn position_at(&self, time_ms: u64, filter: &EventFilter) -> Option<LogPosition> {
        let start = self.start(filter);
        if start.time_ms.is_some_and(|evicted_ms| evicted_ms >= time_ms) {
            return None;
        }
        let is_before = |event: &Event<'_>| {
            self.head.time_resets.effective_ms(event.index, event.time_ms) < time_ms
        };
        let block = self.last_block_where(is_before);
        let last_before = block.iter().flat_map(Block::events).take_while(is_before).last();
        Some(last_before.map(|event| event.position()).unwrap_or_default().max(start.position))
    }

    /// Returns the number of events in the feed after `after`. If the filter names a machine, only
    /// its events count; the rest of the filter is ignored.
    ///
    /// # Errors
    /// If the store fails.
    pub fn feed_len_after(
        &self,
        after: LogPosition,
        filter: &EventFilter,
    ) -> Result<u64, QueryError> {
        let (feed, machine) = (&self.head.feed, filter.machine.as_deref());
        let after = after.max(self.start(filter).position);
        let mut len = 0;
        reading(|| {
            Ok(self.scan(after, machine, |next| {
                len = match machine.and_then(|machine| feed.shares.get(machine)) {
                    Some(share) => share.len - next.number_in_machine,
                    None => feed.len - next.number,
                };
                false
            }))
        })?;
        Ok(len)
    }

    /// The newest evicted event that may match the filter.
    pub(crate) fn start(&self, filter: &EventFilter) -> Start {
        let feed = &self.head.feed;
        if let Some(machine) = &filter.machine {
            return feed.start_of(machine);
        }
        let may_match = |(name, share): &(&String, &Share)| {
            let (Some(state), Some(machine)) =
                (&filter.state, self.head.machines.get(name.as_str()))
            else {
                return true;
            };
            share.was_deleted
                || machine
                    .versions
                    .values()
                    .any(|version| version.definition.state(state).is_some())
        };
        // Looking at definitions is slow, so only shares that have lost events are considered.
        let evicted = feed.shares.iter().filter(|(_, share)| share.start > feed.start);
        evicted.filter(may_match).map(|(_, share)| share.start).max().unwrap_or(feed.start)
    }

    /// Passes the events after `after` to `visit` until it returns false, or a limit is reached.
    /// With `machine`, only the events of that machine are passed. Returns the position up to which
    /// all events were accepted or skipped.
    pub(crate) fn scan(
        &self,
        after: LogPosition,
        machine: Option<&str>,
        mut visit: impl FnMut(&Event<'_>) -> bool,
    ) -> LogPosition {
        let feed = &self.head.feed;
        let newest =
            machine.map_or(Some(feed.end), |it| feed.shares.get(it).map(|share| share.end));
        if newest.is_none_or(|newest| newest <= after) {
            return after.max(feed.end);
        }
        let first = self.last_block_where(|event| event.position() <= after);
        let (mut through, mut bytes) = (after, 0);
        for block in self.blocks(first, machine) {
            if bytes >= MAX_FEED_SCAN_BYTES {
                return through;
            }
            for event in block.events().filter(|event| event.position() > after) {
                if machine.is_none_or(|machine| machine == event.machine) && !visit(&event) {
                    return through;
                }
                through = event.position();
            }
            bytes += block.len();
        }
        feed.end
    }

    /// Iterates over `first` and the blocks after it, or over all blocks. With `machine`, skips
    /// full blocks in which the feed has no event of that machine.
    fn blocks<'a>(
        &'a self,
        first: Option<Block>,
        machine: Option<&'a str>,
    ) -> impl Iterator<Item = Block> + 'a {
        let mut next = first.as_ref().map_or(0, |block| block.number + 1);
        let open = self.head.log.next_id().block();
        let mut segments = None;
        first.into_iter().chain(std::iter::from_fn(move || {
            if let Some(machine) = machine.filter(|_| next < open) {
                let segments = segments.get_or_insert_with(|| self.segments(machine, next));
                next = segments.next().map_or(open, |(number, _)| number);
            }
            self.block_from(next).inspect(|block| next = block.number + 1)
        }))
    }
}
