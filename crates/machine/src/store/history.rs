//! The history of an instance: a chain of events in the log, and its newest rejections.
//!
//! Each event links to the one before it. So that a page of a long history does not have to be
//! reached from its end, some events are also listed in the table, as *landmarks*.

use quorate_api::outcome::RejectionCode;
use quorate_definition::meter::{COPY_BYTES_PER_UNIT, Meter};
use quorate_replica::state_machine::Context;
use quorate_store::Slice;
use serde::{Deserialize, Serialize};

use super::event::{Details, Event, EventKind};
use super::instance::{Instance, Loaded};
use super::log::{Block, EventId};
use super::{View, broken_invariant, decode, key, to_slice};
use crate::apply::cost::{LOOKUP_COST, WRITE_COST};
use crate::command::Trigger;
use crate::registry::Registry;

/// Where the history of an instance is stored.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct History {
    /// The event that created the instance.
    pub(crate) created: EventId,
    /// The event with the current revision.
    last: EventId,
    /// The oldest revision that the `history` limit of the definition keeps.
    pub(crate) oldest_revision: u64,
    /// The size of the events that are kept, in bytes.
    event_bytes: u64,
    /// The number of the oldest rejection that is kept, and so the number of evicted ones.
    pub(crate) first_rejection: u64,
    next_rejection: u64,
    rejection_bytes: u64,
}

impl History {
    pub(super) fn starting_at(created: EventId) -> History {
        History {
            created,
            last: EventId::default(),
            oldest_revision: 1,
            event_bytes: 0,
            first_rejection: 0,
            next_rejection: 0,
            rejection_bytes: 0,
        }
    }

    /// The event of the last change to the instance.
    pub(crate) fn last(&self) -> EventId {
        self.last
    }

    pub(super) fn bytes(&self) -> u64 {
        self.event_bytes + self.rejection_bytes
    }

    /// Whether the history has the event `id`, which is about an instance with the same id.
    pub(super) fn contains(&self, id: EventId, event: &Event<'_>) -> bool {
        id >= self.created && event.revision >= self.oldest_revision
    }
}

impl View {
    /// Appends the event with the next revision of an instance. At most `limit` events stay in its
    /// history.
    pub(super) fn append_to_history(
        &mut self,
        history: &mut History,
        mut event: Event<'_>,
        limit: Option<u64>,
    ) {
        let (id, revision) = (self.head.log.next_id(), event.revision);
        event.previous = std::mem::replace(&mut history.last, id);
        if revision.is_multiple_of(self.limits.landmark_interval) {
            event.landmark = Some(history.created);
            self.table.insert(key::landmark(history.created, revision), to_slice(&id));
        }
        self.append(event, |bytes| {
            let kept = revision - history.oldest_revision;
            let excess = limit.map_or(0, |limit| (kept + 1).saturating_sub(limit));
            // Reading the old events for their sizes would be slow, so they count as average ones.
            let freed = u128::from(history.event_bytes) * u128::from(excess);
            let freed = u64::try_from(freed / u128::from(kept.max(1))).unwrap_or(u64::MAX);
            history.oldest_revision += excess;
            history.event_bytes = history.event_bytes - freed + bytes;
            freed
        });
    }

    /// Appends the event that deletes an instance, and removes its rejections.
    pub(super) fn end_history(&mut self, history: &History, event: Event<'_>, meter: &Meter) {
        self.append(event, |bytes| bytes + history.event_bytes);
        for number in history.first_rejection..history.next_rejection {
            meter.charge(LOOKUP_COST);
            self.table.delete(key::rejection(history.created, number));
        }
    }

    /// Reads the events of an instance from the revision `from` up to the next landmark, oldest
    /// first and still encoded. `from` must be in the history.
    pub(crate) fn history_run(&self, instance: &Instance, from: u64) -> Vec<Slice> {
        let history = &instance.history;
        let landmark = from.next_multiple_of(self.limits.landmark_interval);
        let (through, mut id) = if landmark < instance.revision {
            let id = self.get(&key::landmark(history.created, landmark));
            (landmark, decode(&id.unwrap_or_else(|| broken_invariant("a landmark is missing"))))
        } else {
            (instance.revision, history.last)
        };
        let (mut run, mut block) = (Vec::new(), None::<Block>);
        for _ in from..=through {
            block = block.filter(|it| it.number == id.block()).or_else(|| self.block(id.block()));
            let frame = block.iter().flat_map(Block::frames).find(|frame| frame.id == id);
            let frame =
                frame.unwrap_or_else(|| broken_invariant("an event of a history is missing"));
            id = frame.event().previous;
            run.push(Slice::new(frame.record()));
        }
        run.reverse();
        run
    }

    /// Reads the rejections of an instance, oldest first.
    pub(crate) fn rejections(&self, history: &History) -> impl Iterator<Item = Slice> {
        let numbers = history.first_rejection..history.next_rejection;
        numbers.map(|number| self.rejection(history, number))
    }

    fn rejection(&self, history: &History, number: u64) -> Slice {
        let record = self.get(&key::rejection(history.created, number));
        record.unwrap_or_else(|| broken_invariant("a rejection is missing"))
    }
}

impl Registry {
    /// Adds a rejected proposal to the history of an instance, and evicts the oldest ones above the
    /// limits.
    pub(crate) fn record_rejection(
        &mut self,
        context: &Context,
        loaded: &mut Loaded<'_>,
        (trigger, code): (&Trigger, RejectionCode),
        details: Details<'_>,
        meter: &Meter,
    ) {
        let (event, to) = match trigger {
            Trigger::Event(name) => (Some(name.as_str()), None),
            Trigger::State(name) | Trigger::Force(name) => (None, Some(name.as_str())),
        };
        let (state, revision) = (loaded.state_name(), loaded.instance.revision);
        let kind = EventKind::Rejected { event, to, state, code: code.number() };
        let record =
            to_slice(&Event { revision, details, ..Event::new(context, &loaded.definition, kind) });
        meter.charge(WRITE_COST + record.len() / COPY_BYTES_PER_UNIT);
        let (size, view) = (loaded.size(), &mut self.view);
        let history = &mut loaded.instance.history;
        history.rejection_bytes += record.len() as u64;
        view.table.insert(key::rejection(history.created, history.next_rejection), record);
        history.next_rejection += 1;
        while history.next_rejection - history.first_rejection
            > view.limits.max_rejections_per_instance
            || history.rejection_bytes > view.limits.max_rejection_bytes_per_instance
        {
            meter.charge(LOOKUP_COST);
            history.rejection_bytes -=
                view.rejection(history, history.first_rejection).len() as u64;
            view.table.delete(key::rejection(history.created, history.first_rejection));
            history.first_rejection += 1;
        }
        self.save(loaded, size);
    }
}
