//! A purge hides the earlier events of an instance immediately, and a later compaction removes
//! them.
//!
//! | key | value |
//! |---|---|
//! | `PURGED` machine, id | the [`Mark`] of its last purge |
//! | `PURGE` number | a [`Purge`] |
//!
//! Nothing links to the events of an instance that was deleted earlier, or that its `history` limit
//! has dropped, so a compaction *sweeps* (scans) the whole event log. Every node then rewrites its
//! files, triggered by `StateMachine::compaction_index`. This is expensive, so a compaction waits a
//! day to batch more purges, unless an operator requests it.

use quorate_api::feed::LogPosition;
use quorate_api::storage::StorageSettings;
use quorate_definition::Definition;
use quorate_replica::state_machine::Context;
use serde::{Deserialize, Serialize};

use super::event::{Details, Event, EventKind};
use super::{Address, EventId, EventLog};
use crate::storage::audit::Audit;
use crate::storage::key::{Key, kind};
use crate::storage::record::{decode, to_slice};
use crate::storage::{Storage, broken_invariant};

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// How long after a purge a compaction starts automatically, in milliseconds.
pub const COMPACTION_DELAY_MS: u64 = DAY_MS;

/// How long the record of a [`Purge`] is kept, so that a backup can copy it even after an outage.
const LISTED_MS: u64 = 7 * DAY_MS;

/// The record of a purge. A point-in-time restore uses it to purge the instance again.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Purge {
    /// The number of earlier purges.
    pub number: u64,
    /// The machine's name.
    pub machine: String,
    /// The id of the instance.
    pub id: String,
    /// The log index of the purge command.
    pub index: u64,
    /// The time of the purge, in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

/// A tombstone for an instance id: the number, the event and the position of its last purge.
#[derive(Copy, Clone, Debug, Serialize, Deserialize)]
struct Mark {
    number: u64,
    event: EventId,
    position: LogPosition,
}

/// The progress of purges and their compaction. Invariant: `listed_from <= swept <= count`.
#[derive(Copy, Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Purges {
    pub(crate) count: u64,
    /// Compaction has removed the events of all purges whose number is below this value.
    swept: u64,
    /// The number of the oldest purge whose record is still stored.
    listed_from: u64,
    /// When the oldest purge record expires. `None` until compaction has removed its events.
    forget_at_ms: Option<u64>,
    /// When a restored cluster was last resumed. The retention of purge records restarts then,
    /// because the cleanup of a purged instance needs them and does not run during the pause.
    resumed_ms: u64,
    /// The position of the newest purge.
    pub(crate) last: LogPosition,
    /// When the next compaction starts.
    due_ms: Option<u64>,
    /// Set while a compaction scans the event log: the number of purges when the scan started.
    sweeping: Option<u64>,
    /// The log index at which the last compaction finished its scan of the event log.
    pub(crate) compaction_index: u64,
}

impl Purges {
    /// The number of purges whose events are hidden, but still stored.
    pub(crate) fn pending(&self) -> u64 {
        self.count.saturating_sub(self.swept)
    }

    pub(crate) fn is_compacting(&self, now_ms: u64) -> bool {
        self.is_sweeping() || self.due_ms.is_some_and(|due_ms| due_ms <= now_ms)
    }

    pub(crate) fn is_sweeping(&self) -> bool {
        self.sweeping.is_some()
    }

    pub(crate) fn wake_at_ms(&self, now_ms: u64) -> Option<u64> {
        [self.sweeping.map(|_| now_ms), self.due_ms, self.forget_at_ms].into_iter().flatten().min()
    }

    fn compact_by(&mut self, time_ms: u64) {
        self.due_ms = Some(self.due_ms.map_or(time_ms, |due_ms| due_ms.min(time_ms)));
    }

    /// Caps the purge deadlines at their normal delays from `now_ms`, after log time was set back.
    pub(super) fn cap_times(&mut self, now_ms: u64) {
        self.resumed_ms = self.resumed_ms.min(now_ms);
        self.due_ms = self.due_ms.map(|ms| ms.min(now_ms.saturating_add(COMPACTION_DELAY_MS)));
        self.forget_at_ms = self.forget_at_ms.map(|ms| ms.min(now_ms.saturating_add(LISTED_MS)));
    }
}

fn mark_key(machine: &str, id: &str) -> Key {
    Key::new(kind::PURGED).text(machine).text(id)
}

fn purge_key(number: u64) -> Key {
    Key::new(kind::PURGE).number(number)
}

fn read_mark(storage: &Storage, machine: &str, id: &str) -> Option<Mark> {
    storage.get(&mark_key(machine, id)).map(|bytes| decode(&bytes))
}

/// Whether the instance `id` was purged after `position`. Expired purge records are not considered.
pub(crate) fn is_purged_after(
    storage: &Storage,
    machine: &str,
    id: &str,
    position: LogPosition,
) -> bool {
    read_mark(storage, machine, id).is_some_and(|mark| position < mark.position)
}

impl EventLog {
    /// Appends the event that purges an id. The instance must already have been deleted, in the
    /// state `from` and at `revision`.
    pub(crate) fn append_purge(
        &mut self,
        storage: &mut Storage,
        entry: &Context,
        definition: &Definition,
        id: &str,
        (from, revision): (&str, u64),
    ) {
        let kind = EventKind::Purged { from };
        let mut event = Event::new(entry, definition, kind, Details::of(entry, None));
        event.id = id;
        event.revision = revision;
        let event_id = self.next_id();
        self.append(storage, &mut event, |bytes| bytes);

        let number = self.purges.count;
        let mark = Mark { number, event: event_id, position: event.position() };
        storage.put(mark_key(event.machine, id), to_slice(&mark));
        let purge = Purge {
            number,
            machine: event.machine.to_owned(),
            id: id.to_owned(),
            index: event.index,
            time_ms: event.time_ms,
        };
        storage.insert(purge_key(number), to_slice(&purge));
        self.purges.count += 1;
        self.purges.last = mark.position;
        self.compact_after(COMPACTION_DELAY_MS);
    }

    /// Schedules a compaction, which erases purged data, to start within `delay_ms`.
    pub(crate) fn compact_after(&mut self, delay_ms: u64) {
        self.purges.compact_by(self.now_ms.saturating_add(delay_ms));
    }

    /// Whether `event` is hidden because its instance was purged later.
    pub(crate) fn is_purged(&self, storage: &Storage, event: &Event<'_>) -> bool {
        let position = event.position();
        self.purges.pending() > 0
            && position < self.purges.last
            && is_purged_after(storage, event.machine, event.id, position)
    }

    /// Whether `instance` was purged. Returns false once the record of the purge has expired.
    pub(crate) fn was_purged(&self, storage: &Storage, instance: &Address) -> bool {
        self.purges.listed_from < self.purges.count
            && read_mark(storage, &instance.machine, &instance.id)
                .is_some_and(|mark| instance.created < mark.event)
    }

    /// Iterates over the stored purge records, starting at the purge `number`.
    pub(crate) fn purges_from<'a>(
        &self,
        storage: &'a Storage,
        number: u64,
    ) -> impl Iterator<Item = Purge> + use<'a> {
        let from = purge_key(number.max(self.purges.listed_from));
        storage.range(&from, &purge_key(self.purges.count)).map(|(_, bytes)| decode(&bytes))
    }

    /// Starts a due compaction, or ends one whose scan is done. `index` is that of the wake entry.
    pub(super) fn advance_compaction(
        &mut self,
        storage: &mut Storage,
        settings: &StorageSettings,
        index: u64,
    ) {
        if let Some(count) = self.purges.sweeping {
            if !self.sweep.is_running() {
                self.purges.sweeping = None;
                self.purges.swept = count;
                self.purges.compaction_index = index;
                self.plan_forgetting(storage);
            }
            return;
        }
        // Start a compaction only after pending evictions, so that it also removes those events.
        if self.purges.is_compacting(self.now_ms) && !self.must_evict(settings, &storage.limits) {
            self.purges.due_ms = None;
            self.purges.sweeping = Some(self.purges.count);
            self.start_full_sweep(storage);
        }
    }

    /// Removes a batch of purge records whose retention period has ended. A record stays for another
    /// day if its machine `has_backlog`, because that work needs the record to erase what is left.
    pub(crate) fn forget_purges(
        &mut self,
        storage: &mut Storage,
        has_backlog: impl Fn(&str) -> bool,
    ) {
        for _ in 0..storage.limits.max_instances_per_timer_step {
            if self.purges.forget_at_ms.is_none_or(|time_ms| time_ms > self.now_ms) {
                return;
            }
            let Purge { number, machine, id, .. } = self.oldest_purge(storage);
            if has_backlog(&machine) {
                self.purges.forget_at_ms = Some(self.now_ms.saturating_add(DAY_MS));
                return;
            }
            if read_mark(storage, &machine, &id).is_some_and(|mark| mark.number == number) {
                storage.delete(mark_key(&machine, &id));
            }
            storage.delete(purge_key(number));
            self.purges.listed_from += 1;
            self.plan_forgetting(storage);
        }
    }

    /// Restarts the retention period of all purge records. Called when a paused cluster resumes.
    pub(crate) fn prolong_purges(&mut self, storage: &Storage) {
        self.purges.resumed_ms = self.now_ms;
        self.plan_forgetting(storage);
    }

    fn plan_forgetting(&mut self, storage: &Storage) {
        self.purges.forget_at_ms = (self.purges.listed_from < self.purges.swept)
            .then(|| self.oldest_purge(storage).time_ms.max(self.purges.resumed_ms))
            .map(|since_ms| since_ms.min(self.now_ms).saturating_add(LISTED_MS));
    }

    fn oldest_purge(&self, storage: &Storage) -> Purge {
        let stored = storage.get(&purge_key(self.purges.listed_from));
        decode(&stored.unwrap_or_else(|| broken_invariant("a purge is missing")))
    }

    pub(super) fn audit_purges(&self, storage: &Storage, audit: &mut Audit) {
        for number in self.purges.listed_from..self.purges.count {
            audit.expect_key(purge_key(number));
        }
        for purge in self.purges_from(storage, 0) {
            audit.expect_key(mark_key(&purge.machine, &purge.id));
        }
    }
}
