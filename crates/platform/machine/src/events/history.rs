//! The history of an instance: a chain of events in the log, and its newest rejections.
//!
//! Each event links to its predecessor. The table also has a *skip pointer* to the event of every
//! nth revision, so that reading a page does not have to walk the chain from its end.

use quorate_api::feed::LogPosition;
use quorate_api::history::HistoryPage;
use quorate_definition::meter::{COPY_BYTES_PER_UNIT, Meter};
use quorate_store::Slice;
use serde::{Deserialize, Serialize};

use super::EventLog;
use super::blocks::{Block, EventId};
use super::context::{Baseline, NewContext};
use super::event::Event;
use super::read::FeedEvent;
use crate::cost::{LOOKUP_COST, WRITE_COST};
use crate::error::PAGE_BYTES;
use crate::storage::audit::Audit;
use crate::storage::key::{Key, kind};
use crate::storage::record::{decode, to_slice};
use crate::storage::{Storage, broken_invariant};

/// Where the history of an instance is stored. It is part of the instance's record.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct History {
    /// The event that created the instance.
    created: EventId,
    /// The event that produced the instance's current revision.
    last: EventId,
    /// The oldest revision that the `history` limit of the definition keeps.
    oldest_revision: u64,
    /// The size of the events that the history retains, in bytes.
    event_bytes: u64,
    /// The number of the oldest retained rejection, which equals the count of evicted ones.
    first_rejection: u64,
    next_rejection: u64,
    rejection_bytes: u64,
    baseline: Option<Baseline>,
}

/// Selects a page of a history.
#[derive(Copy, Clone, Debug)]
pub(crate) struct HistoryRange {
    /// The first revision of the page. `None` starts at the oldest record, even a rejection.
    pub(crate) from: Option<u64>,
    /// The current revision of the instance.
    pub(crate) last: u64,
    /// The number of records after which the page ends.
    pub(crate) limit: usize,
}

impl History {
    pub(crate) fn starting_at(created: EventId) -> History {
        History {
            created,
            last: EventId::default(),
            oldest_revision: 1,
            event_bytes: 0,
            first_rejection: 0,
            next_rejection: 0,
            rejection_bytes: 0,
            baseline: None,
        }
    }

    pub(crate) fn created(&self) -> EventId {
        self.created
    }

    pub(crate) fn oldest_revision(&self) -> u64 {
        self.oldest_revision
    }

    /// The bytes that the history counts against the storage quota.
    pub(crate) fn bytes(&self) -> u64 {
        // Count at least the context snapshot, which outlives events that the history drops.
        let base_bytes = self.baseline.map_or(0, |baseline| baseline.base.bytes);
        self.event_bytes.max(base_bytes) + self.rejection_bytes
    }

    /// Whether `event`, stored at `id`, is in this history. The caller checks the instance id.
    pub(super) fn contains(&self, id: EventId, event: &Event<'_>) -> bool {
        event.is_revision() && id >= self.created && event.revision >= self.oldest_revision
    }

    /// Stores a rejected proposal, and evicts the oldest rejections above the per-instance limits.
    pub(crate) fn add_rejection(
        &mut self,
        storage: &mut Storage,
        event: &Event<'_>,
        meter: &Meter,
    ) {
        let stored = to_slice(event);
        meter.charge(WRITE_COST + stored.len() / COPY_BYTES_PER_UNIT);
        self.rejection_bytes += stored.len() as u64;
        storage.insert(self.rejection_key(self.next_rejection), stored);
        self.next_rejection += 1;
        while self.next_rejection - self.first_rejection
            > storage.limits.max_rejections_per_instance
            || self.rejection_bytes > storage.limits.max_rejection_bytes_per_instance
        {
            meter.charge(LOOKUP_COST);
            self.rejection_bytes -= self.rejection(storage, self.first_rejection).len() as u64;
            storage.delete(self.rejection_key(self.first_rejection));
            self.first_rejection += 1;
        }
    }

    /// Reads the rejections, oldest first. Each is an encoded [`Event`].
    pub(crate) fn rejections(&self, storage: &Storage) -> impl Iterator<Item = Slice> {
        (self.first_rejection..self.next_rejection).map(|number| self.rejection(storage, number))
    }

    fn rejection(&self, storage: &Storage, number: u64) -> Slice {
        let stored = storage.get(&self.rejection_key(number));
        stored.unwrap_or_else(|| broken_invariant("a rejection is missing"))
    }

    fn rejection_key(&self, number: u64) -> Key {
        Key::new(kind::REJECTION).number(self.created.0).number(number)
    }

    /// Accounts for a new event of `bytes`, and drops the oldest events beyond `limit`. Returns the
    /// approximate size of the dropped events.
    fn push(&mut self, revision: u64, bytes: u64, limit: Option<u64>) -> u64 {
        let kept = revision - self.oldest_revision;
        let excess = limit.map_or(0, |limit| (kept + 1).saturating_sub(limit));
        let mut freed = 0;
        if excess > 0 {
            // Estimate the freed bytes from the average event size, to avoid reading old events.
            let share = u128::from(self.event_bytes) * u128::from(excess) / u128::from(kept.max(1));
            freed = u64::try_from(share).unwrap_or(u64::MAX);
        }
        self.oldest_revision += excess;
        self.event_bytes = self.event_bytes - freed + bytes;
        freed
    }

    pub(crate) fn audit(&self, storage: &Storage, audit: &mut Audit) {
        for number in self.first_rejection..self.next_rejection {
            audit.expect_key(self.rejection_key(number));
        }
        let bytes = self.rejections(storage).map(|stored| stored.len() as u64).sum();
        audit.compare("bytes of rejections", self.rejection_bytes, bytes);
        if let Some(baseline) = self.baseline {
            audit.expect_key(baseline.base.key());
        }
    }
}

pub(super) fn skip_pointer_key(instance: EventId, revision: u64) -> Key {
    Key::new(kind::SKIP_POINTER).number(instance.0).number(revision)
}

impl EventLog {
    /// Appends the event with the next revision of an instance. At most `limit` events stay in its
    /// history.
    pub(crate) fn append_revision(
        &mut self,
        storage: &mut Storage,
        history: &mut History,
        event: Event<'_>,
        context: NewContext<'_>,
        limit: Option<u64>,
        meter: &Meter,
    ) {
        let mut json = Vec::new();
        // Rebind `event` with a shorter lifetime, so that it can borrow the local `json`.
        let mut event = event;
        let old_base = history.baseline.map(|baseline| baseline.base);
        event.context =
            self.store_context(storage, &mut history.baseline, context, &mut json, meter);
        match (old_base, event.context.base()) {
            (Some(old), Some(new)) if old.event == new.event => {
                event.added_base_bytes = new.bytes - old.bytes;
            }
            (old, new) => {
                event.released_base = old;
                event.added_base_bytes = new.map_or(0, |base| base.bytes);
            }
        }

        let id = self.next_id();
        let revision = event.revision;
        event.previous = std::mem::replace(&mut history.last, id);
        if revision.is_multiple_of(storage.limits.skip_pointer_interval) {
            event.skip_pointer = Some(history.created);
            storage.insert(skip_pointer_key(history.created, revision), to_slice(&id));
        }
        self.history_bytes -= history.event_bytes;
        self.append(storage, &mut event, |bytes| history.push(revision, bytes, limit));
        self.history_bytes += history.event_bytes;
    }

    /// Appends the event that deletes an instance, and removes its rejections.
    pub(crate) fn append_deletion(
        &mut self,
        storage: &mut Storage,
        history: &History,
        mut event: Event<'_>,
        meter: &Meter,
    ) {
        event.released_base = history.baseline.map(|baseline| baseline.base);
        event.previous = history.last;
        let mut history_bytes = history.event_bytes;
        self.history_bytes -= history_bytes;
        if self.is_last_of_instance(&event) {
            // The feed has evicted the instance's earlier events, so free its history immediately.
            if let Some(base) = event.released_base.take() {
                storage.delete(base.key());
                self.on_removed(base.bytes);
                history_bytes = history_bytes.saturating_sub(base.bytes);
            }
            self.sweep.garbage_bytes += std::mem::take(&mut history_bytes);
        }
        self.append(storage, &mut event, |bytes| bytes + history_bytes);
        for number in history.first_rejection..history.next_rejection {
            meter.charge(LOOKUP_COST);
            storage.delete(history.rejection_key(number));
        }
    }

    /// Fills `page` with the records of a history, and returns their payload size in bytes. `range`
    /// must not start before the oldest retained revision.
    pub(crate) fn read_history(
        &self,
        storage: &Storage,
        history: &History,
        range: HistoryRange,
        page: &mut HistoryPage<String>,
    ) -> usize {
        page.oldest_revision = history.oldest_revision;
        page.rejections_dropped = history.first_rejection;
        let rejections: Vec<_> = history.rejections(storage).collect();
        let mut rejections = (rejections.iter().map(|stored| decode::<Event<'_>>(stored)))
            .filter(|rejection| Some(rejection.revision) >= range.from)
            .peekable();
        let from = range.from.unwrap_or(history.oldest_revision);
        let mut run = Vec::new();
        let mut bytes = 0;
        for revision in from..=range.last {
            while let Some(rejection) = rejections.next_if(|next| next.revision < revision) {
                bytes += rejection.payload_bytes();
                page.records.push(rejection.to_record(None));
            }
            if revision > from && (page.records.len() >= range.limit || bytes >= PAGE_BYTES) {
                page.next = Some(revision);
                return bytes;
            }
            if run.is_empty() {
                run = self.read_run(storage, history, revision, range.last);
            }
            let stored = run.pop().expect("a run has the requested revision");
            let event: Event<'_> = decode(&stored);
            bytes += event.payload_bytes();
            page.records.push(event.to_record(event.read_base(storage).as_deref()));
        }
        for rejection in rejections {
            bytes += rejection.payload_bytes();
            page.records.push(rejection.to_record(None));
        }
        bytes
    }

    /// Reads a history's encoded events, newest first, down to the revision `from`. It starts at
    /// the nearest revision that has a skip pointer (a seek index entry), or at `last`.
    fn read_run(&self, storage: &Storage, history: &History, from: u64, last: u64) -> Vec<Slice> {
        let through = from.next_multiple_of(storage.limits.skip_pointer_interval).min(last);
        let mut id = history.last;
        if through < last {
            let pointer = storage.get(&skip_pointer_key(history.created, through));
            id = decode(&pointer.unwrap_or_else(|| broken_invariant("a skip pointer is missing")));
        }
        (from..=through).zip(self.chain(storage, history, id)).map(|(_, stored)| stored).collect()
    }

    /// Returns the events of a history after the position `after`, oldest first. Returns `None` if
    /// the history does not reach back that far, or if the events exceed one page.
    pub(crate) fn revisions_after(
        &self,
        storage: &Storage,
        history: &History,
        after: LogPosition,
        limit: usize,
    ) -> Option<Vec<FeedEvent>> {
        let mut events = Vec::new();
        let mut bytes = 0;
        for stored in self.chain(storage, history, history.last) {
            let event: Event<'_> = decode(&stored);
            if event.position() <= after {
                break;
            }
            bytes += event.payload_bytes();
            events.push(FeedEvent::new(self.position(event.position()), &event, storage));
            if event.position().previous() == after {
                break;
            }
            if event.revision <= history.oldest_revision
                || events.len() >= limit
                || bytes >= PAGE_BYTES
            {
                return None;
            }
        }
        events.reverse();
        Some(events)
    }

    /// Iterates over the encoded events of a history, from `id` back to its oldest revision.
    fn chain(
        &self,
        storage: &Storage,
        history: &History,
        id: EventId,
    ) -> impl Iterator<Item = Slice> {
        let mut block: Option<Block> = None;
        let mut next = Some(id);
        std::iter::from_fn(move || {
            let id = next?;
            block = (block.take().filter(|block| block.number == id.block()))
                .or_else(|| self.blocks.get(storage, id.block()));
            let frame = block.iter().flat_map(Block::frames).find(|frame| frame.id == id);
            let frame =
                frame.unwrap_or_else(|| broken_invariant("an event of a history is missing"));
            let event = frame.event();
            next = (event.revision > history.oldest_revision).then_some(event.previous);
            Some(Slice::new(frame.record()))
        })
    }
}
