//! The feed: the newest changes of all machines as events, in log order. It is part of the
//! replicated state and of snapshots, so a reader can continue on any node and after a restart. The
//! oldest events are evicted when the feed is full; a reader that needs them gets an error.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_api::feed::{EventFilter, LogPosition};
use quorate_api::history::{HistoryKind, HistoryRecord};
use quorate_definition::Definition;
use quorate_replica::state_machine::Context;

use crate::store::instance::{Cause, Instance, RecordMeta, TransitionRecord, history_record};

/// One change to an instance or a machine. Cloning is cheap.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FeedEvent {
    /// Orders the events of one log entry. Assigned by `Feed::push`.
    pub(crate) sub: u32,
    /// The name of the machine.
    pub machine: Arc<str>,
    /// The id of the instance, or empty if the event is about the machine itself.
    pub id: Arc<str>,
    pub(crate) kind: EventKind,
    /// The event, source state and target state of a transition.
    pub(crate) names: [Option<Arc<str>>; 3],
    pub(crate) revision: u64,
    pub(crate) version: u64,
    pub(crate) meta: RecordMeta,
}

/// The kinds of events. Snapshots store kinds by number, so add new kinds at the end.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum EventKind {
    Created,
    Committed,
    TimedOut,
    Forced,
    Migrated,
    Deleted,
    Defined,
}

/// One page of events from the feed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FeedPage {
    /// The events that match the reader's filter, oldest first.
    pub events: Vec<FeedEvent>,
    /// The position up to which the feed was scanned. Pass it to read the next page.
    pub through: LogPosition,
}

/// A bounded queue of the newest changes of all machines, in log order. It is part of the
/// replicated state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Feed {
    /// The events, oldest first. Snapshots share the chunks, so adding an event copies at most the
    /// last chunk. Invariant: no chunk is empty.
    pub(crate) chunks: VecDeque<Arc<Vec<FeedEvent>>>,
    /// The number of events at the start of `chunks[0]` that are already evicted from the feed.
    pub(crate) skipped: usize,
    /// The estimated memory usage of the events in the feed, in bytes.
    bytes: usize,
    /// The position of the newest evicted event. If no event was evicted yet, the start of the
    /// feed. `None` until the first entry is applied.
    pub(crate) start: Option<LogPosition>,
    /// The time at which the feed began. If a cluster is deleted and created again with the same
    /// name, this time tells the two feeds apart.
    pub(crate) created_ms: u64,
}

impl Feed {
    /// Starts the feed if this is the first entry to be applied.
    pub(crate) fn begin(&mut self, context: &Context) {
        if self.start.is_none() {
            self.start = Some(LogPosition { index: context.entry.index.0, sub: 0 });
            self.created_ms = context.timestamp_ms;
        }
    }

    /// The position of the newest event.
    pub(crate) fn end(&self) -> Option<LogPosition> {
        self.chunks.back().and_then(|chunk| chunk.last()).map(FeedEvent::place).or(self.start)
    }

    pub(crate) fn push(&mut self, mut event: FeedEvent) {
        let Some(end) = self.end() else { return };
        event.sub = if end.index == event.meta.index { end.sub.saturating_add(1) } else { 0 };
        self.bytes += event.bytes();
        match self.chunks.back_mut().filter(|chunk| chunk.len() < MAX_CHUNK_LEN) {
            Some(chunk) => Arc::make_mut(chunk).push(event),
            None => {
                let mut chunk = Vec::with_capacity(MAX_CHUNK_LEN);
                chunk.push(event);
                self.chunks.push_back(Arc::new(chunk));
            }
        }
    }

    /// Adds an event for the last transition of an instance.
    pub(crate) fn emit_transition(
        &mut self,
        definition: &Definition,
        id: &Arc<str>,
        instance: &Instance,
    ) {
        let TransitionRecord { from, to, cause, version, meta } = instance.last_transition();
        if self.start.is_none() {
            return;
        }
        let state = |state| Some(definition.shared_state(state));
        let (kind, event, from) = match cause {
            Cause::Creation => (EventKind::Created, None, None),
            Cause::Event(event) => {
                (EventKind::Committed, Some(definition.shared_event(*event)), state(*from))
            }
            Cause::Timeout => (EventKind::TimedOut, None, state(*from)),
            Cause::Force => (EventKind::Forced, None, state(*from)),
            Cause::Migration => (EventKind::Migrated, None, None),
        };
        self.push(FeedEvent {
            sub: 0,
            machine: definition.shared_name(),
            id: Arc::clone(id),
            kind,
            names: [event, from, state(*to)],
            revision: instance.revision,
            version: *version,
            meta: meta.clone(),
        });
    }

    /// Adds an event for the deletion of an instance.
    pub(crate) fn emit_deletion(
        &mut self,
        definition: &Definition,
        id: &Arc<str>,
        instance: &Instance,
        meta: RecordMeta,
    ) {
        let from = Some(definition.shared_state(instance.state));
        self.emit(
            definition,
            EventKind::Deleted,
            (Arc::clone(id), [None, from, None], instance.revision),
            meta,
        );
    }

    /// Adds an event for a new definition, or for the deletion of a machine.
    pub(crate) fn emit_machine_event(
        &mut self,
        definition: &Definition,
        kind: EventKind,
        meta: RecordMeta,
    ) {
        self.emit(definition, kind, ("".into(), [None, None, None], 0), meta);
    }

    fn emit(
        &mut self,
        definition: &Definition,
        kind: EventKind,
        (id, names, revision): (Arc<str>, [Option<Arc<str>>; 3], u64),
        meta: RecordMeta,
    ) {
        if self.start.is_some() {
            let (machine, version) = (definition.shared_name(), definition.version());
            self.push(FeedEvent { sub: 0, machine, id, kind, names, revision, version, meta });
        }
    }

    /// Removes the events after the position `end`, to roll back a failed transaction.
    pub(crate) fn truncate(&mut self, end: Option<LogPosition>) {
        while self.end() > end {
            let chunk = self.chunks.back_mut().expect("the end is that of the last event");
            let event = Arc::make_mut(chunk).pop().expect("no chunk is empty");
            self.bytes -= event.bytes();
            if chunk.is_empty() {
                self.chunks.pop_back();
            }
        }
    }

    /// Evicts the oldest events until the feed uses at most `max_bytes` bytes.
    pub(crate) fn evict_to_fit(&mut self, max_bytes: usize) {
        while self.bytes > max_bytes {
            let chunk = self.chunks.front().expect("only events take memory");
            let event = &chunk[self.skipped];
            (self.bytes, self.start) = (self.bytes - event.bytes(), Some(event.place()));
            self.skipped += 1;
            if self.skipped == chunk.len() {
                self.chunks.pop_front();
                self.skipped = 0;
            }
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &FeedEvent> {
        self.chunks.iter().flat_map(|chunk| chunk.iter()).skip(self.skipped)
    }

    /// Iterates over the events that follow the position `place` in the feed.
    pub(crate) fn after(&self, place: LogPosition) -> impl Iterator<Item = &FeedEvent> {
        let first = self
            .chunks
            .partition_point(|chunk| chunk.last().is_some_and(|last| last.place() <= place));
        let events = self.chunks.range(first..).flat_map(|chunk| chunk.iter());
        events.skip_while(move |event| event.place() <= place)
    }
}

impl FeedEvent {
    /// The position of the event in the feed.
    pub fn place(&self) -> LogPosition {
        LogPosition { index: self.meta.index, sub: self.sub }
    }

    /// Whether the event matches the filter.
    pub fn matches(&self, filter: &EventFilter) -> bool {
        let EventFilter { machine, id, state } = filter;
        let fits = |expected: &Option<String>, found: &str| {
            expected.as_ref().is_none_or(|expected| expected == found)
        };
        let to = self.names[2].as_deref().unwrap_or_default();
        fits(machine, &self.machine) && fits(id, &self.id) && fits(state, to)
    }

    /// Returns the event as a history record.
    pub fn record(&self) -> HistoryRecord<String> {
        let [event, from, to] =
            self.names.each_ref().map(|name| name.as_deref().unwrap_or_default().to_owned());
        let what = match self.kind {
            EventKind::Created => HistoryKind::Created { to },
            EventKind::Committed => HistoryKind::Committed { event, from, to },
            EventKind::TimedOut => HistoryKind::TimedOut { from, to },
            EventKind::Forced => HistoryKind::Forced { from, to },
            EventKind::Migrated => HistoryKind::Migrated { to },
            EventKind::Deleted => HistoryKind::Deleted { from },
            EventKind::Defined => HistoryKind::Defined,
        };
        history_record(what, self.revision, self.version, &self.meta)
    }

    fn bytes(&self) -> usize {
        EVENT_BYTES + self.id.len() + self.meta.bytes()
    }
}

/// The maximum number of events in a chunk. Copying a chunk takes a few microseconds.
const MAX_CHUNK_LEN: usize = 256;
/// The estimated memory of an event without its strings, in bytes.
const EVENT_BYTES: usize = 200;
