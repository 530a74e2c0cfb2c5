//! The feed: the newest changes of all machines as events, in log order. It is part of the replicated state and of snapshots, so a reader can
//! continue on any node and after a restart. The oldest events are evicted when the feed is full; a reader that needs them gets an error.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_api::feed::{EventFilter, Place};
use quorate_api::history::{HistoryKind, HistoryRecord};
use quorate_replica::state_machine::{Context, DecodeError};

use crate::definition::Definition;
use crate::instance::{Cause, Instance, RecordMeta, TransitionRecord, put_stamp, record, take_stamp};
use crate::wire::{fail, put_bytes, put_varint, take_text, take_varint};

/// One change of an instance or a machine, as the feed stores it. A clone is cheap.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FeedEvent {
    sub: u32,
    /// The name of the machine.
    pub machine: Arc<str>,
    /// The instance; empty if the event is about the machine itself.
    pub id: Arc<str>,
    kind: EventKind,
    /// Three names that describe a transition: its event, its source state and its target state.
    names: [Option<Arc<str>>; 3],
    revision: u64,
    version: u64,
    meta: RecordMeta,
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

const KINDS: [EventKind; 7] = [
    EventKind::Created,
    EventKind::Committed,
    EventKind::TimedOut,
    EventKind::Forced,
    EventKind::Migrated,
    EventKind::Deleted,
    EventKind::Defined,
];

/// One page of events from the feed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FeedPage {
    /// The events that match the reader's filter, oldest first.
    pub events: Vec<FeedEvent>,
    /// The position in the event feed up to which the scan for this page went. The next page starts after this position.
    pub through: Place,
}

/// A bounded queue of the newest changes of all machines, in log order. It is part of the replicated state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Feed {
    /// The events, oldest first. Snapshots share the chunks, so adding an event copies at most the last chunk. Invariant: no chunk is empty.
    pub(crate) chunks: VecDeque<Arc<Vec<FeedEvent>>>,
    /// The number of events at the start of `chunks[0]` that are already evicted from the feed.
    pub(crate) skipped: usize,
    /// The estimated memory usage of the events in the feed, in bytes.
    bytes: usize,
    /// The position of the newest evicted event. If no event was evicted yet, the start of the feed. `None` until the feed is enabled.
    pub(crate) start: Option<Place>,
    /// The time at which the feed began. If a cluster is deleted and created again with the same name, this time tells the two feeds apart.
    pub(crate) created_ms: u64,
}

impl Feed {
    /// Starts the feed at the first log entry.
    pub(crate) fn begin(&mut self, context: &Context) {
        if self.start.is_none() {
            self.start = Some(Place { index: context.entry.index.0, sub: 0 });
            self.created_ms = context.timestamp_ms;
        }
    }

    /// The position of the newest event.
    pub(crate) fn end(&self) -> Option<Place> {
        self.chunks.back().and_then(|chunk| chunk.last()).map(FeedEvent::place).or(self.start)
    }

    fn push(&mut self, mut event: FeedEvent) {
        let Some(end) = self.end() else { return };
        event.sub = if end.index == event.meta.index { end.sub + 1 } else { 0 };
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
    pub(crate) fn emit_transition(&mut self, definition: &Definition, id: &Arc<str>, instance: &Instance) {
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
    pub(crate) fn emit_machine_event(&mut self, definition: &Definition, kind: EventKind, meta: RecordMeta) {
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
    pub(crate) fn truncate(&mut self, end: Option<Place>) {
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

    fn iter(&self) -> impl Iterator<Item = &FeedEvent> {
        self.chunks.iter().flat_map(|chunk| chunk.iter()).skip(self.skipped)
    }

    /// Iterates over the events that follow the position `place` in the feed.
    pub(crate) fn after(&self, place: Place) -> impl Iterator<Item = &FeedEvent> {
        let first =
            self.chunks.partition_point(|chunk| chunk.last().is_some_and(|last| last.place() <= place));
        let events = self.chunks.range(first..).flat_map(|chunk| chunk.iter());
        events.skip_while(move |event| event.place() <= place)
    }

    /// Encodes the feed as snapshot records: first a header, then all events. `None` if the cluster has no feed yet.
    pub(crate) fn encode(&self) -> Option<impl Iterator<Item = Vec<u8>>> {
        let start = self.start?;
        let mut first = Vec::new();
        put_varint(&mut first, start.index);
        put_varint(&mut first, u64::from(start.sub));
        put_varint(&mut first, self.created_ms);
        let mut events = self.iter().peekable();
        let parts = std::iter::from_fn(move || {
            events.peek()?;
            let (mut part, mut names) = (Vec::new(), Names::default());
            while part.len() < PART_BYTES
                && let Some(event) = events.next()
            {
                event.encode(&mut part, &mut names);
            }
            Some(part)
        });
        Some(std::iter::once(first).chain(parts))
    }

    /// Reads one snapshot record that `encode` has written.
    pub(crate) fn restore(&mut self, mut part: &[u8]) -> Result<(), DecodeError> {
        let rest = &mut part;
        if self.start.is_none() {
            let (index, sub) = (take_varint(rest)?, take_varint(rest)?);
            let sub = u32::try_from(sub).map_err(|_| fail("a place in the feed is too large"))?;
            (self.start, self.created_ms) = (Some(Place { index, sub }), take_varint(rest)?);
        }
        let mut names = Names::default();
        while !rest.is_empty() {
            let event = FeedEvent::decode(rest, &mut names)?;
            let place = event.place();
            if self.end() >= Some(place) {
                return Err(fail("the feed is not in the order of the log"));
            }
            self.push(event);
            if self.end() != Some(place) {
                return Err(fail("the feed has a gap"));
            }
        }
        Ok(())
    }
}

impl FeedEvent {
    /// The position of the event in the feed.
    pub fn place(&self) -> Place {
        Place { index: self.meta.index, sub: self.sub }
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

    /// The event as a record of a history.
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
        record(what, self.revision, self.version, &self.meta)
    }

    fn bytes(&self) -> usize {
        EVENT_BYTES + self.id.len() + self.meta.bytes()
    }

    fn encode(&self, out: &mut Vec<u8>, names: &mut Names) {
        out.push(self.kind as u8);
        names.encode(out, Some(&self.machine));
        self.names.iter().for_each(|name| names.encode(out, name.as_ref()));
        put_bytes(out, self.id.as_bytes());
        for number in [u64::from(self.sub), self.revision, self.version] {
            put_varint(out, number);
        }
        put_stamp(out, &self.meta);
    }

    fn decode(rest: &mut &[u8], names: &mut Names) -> Result<FeedEvent, DecodeError> {
        let kind = take_varint(rest)?;
        let kind = usize::try_from(kind).ok().and_then(|kind| KINDS.get(kind)).copied();
        let kind = kind.ok_or_else(|| fail("an event of a kind that is not known to this version"))?;
        let machine = names.decode(rest)?.ok_or_else(|| fail("an event without a machine"))?;
        let names = [names.decode(rest)?, names.decode(rest)?, names.decode(rest)?];
        let id = take_text(rest)?.into();
        let sub = u32::try_from(take_varint(rest)?).map_err(|_| fail("a place in the feed is too large"))?;
        let (revision, version) = (take_varint(rest)?, take_varint(rest)?);
        Ok(FeedEvent { sub, machine, id, kind, names, revision, version, meta: take_stamp(rest)? })
    }
}

/// The string table of one snapshot record. A name is written in full once, and later as its number. The number 0 means no name.
#[derive(Default)]
struct Names(Vec<Arc<str>>);

impl Names {
    fn encode(&mut self, out: &mut Vec<u8>, name: Option<&Arc<str>>) {
        let Some(name) = name else { return put_varint(out, 0) };
        let known = self.0.iter().position(|known| known == name);
        put_varint(out, known.unwrap_or(self.0.len()) as u64 + 1);
        if known.is_none() {
            put_bytes(out, name.as_bytes());
            self.0.push(Arc::clone(name));
        }
    }

    fn decode(&mut self, rest: &mut &[u8]) -> Result<Option<Arc<str>>, DecodeError> {
        let number = usize::try_from(take_varint(rest)?).unwrap_or(usize::MAX);
        let Some(place) = number.checked_sub(1) else { return Ok(None) };
        if place == self.0.len() {
            self.0.push(take_text(rest)?.into());
        }
        let name = self.0.get(place).cloned().ok_or_else(|| fail("an event with an unknown name"))?;
        Ok(Some(name))
    }
}

/// The maximum number of events in a chunk. Copying a chunk takes a few microseconds.
const MAX_CHUNK_LEN: usize = 256;
/// Events are added to a snapshot record until it reaches this size, in bytes.
const PART_BYTES: usize = 64 << 10;
/// The estimated memory of an event without its strings, in bytes.
const EVENT_BYTES: usize = 200;
