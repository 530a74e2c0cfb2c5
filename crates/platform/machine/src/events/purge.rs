//! A purge hides the earlier events of an instance immediately, and a later compaction removes
//! them.
//!
//! | key | value |
//! |---|---|
//! | `PURGED` machine, id | the [`Mark`] of its last purge |
//! | `PURGE` number | a [`Purge`] |
//!
//! Nothing links to the events of an instance that was deleted earlier, or that its `history` limit
//! has dropped. So a compaction *sweeps* the whole event log. It then has every node rewrite its
//! files, through `StateMachine::compaction_index`. That is expensive, so it waits a day for more
//! purges, unless an operator asks for it.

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

/// How long a [`Purge`] stays listed, so that a backup can copy it even after an outage.
const LISTED_MS: u64 = 7 * DAY_MS;

/// The record of a purge, from which a restore to an earlier time can repeat it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Purge {
    /// The number of earlier purges.
    pub number: u64,
    /// The machine's name.
    pub machine: String,
    /// The id of the instance.
    pub id: String,
    /// The log index of the command.
    pub index: u64,
    /// Its time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

/// Where in the event log an id was last purged.
#[derive(Copy, Clone, Debug, Serialize, Deserialize)]
struct Mark {
    number: u64,
    event: EventId,
    position: LogPosition,
}

/// The progress of purges. They are numbered, and `listed_from <= swept <= count`.
#[derive(Copy, Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Purges {
    /// The number of purges so far.
    pub(crate) count: u64,
    /// The purges below this number have no events left in the log.
    swept: u64,
    /// The records of the purges below this number have been removed.
    listed_from: u64,
    /// When the record of the oldest listed purge can be removed, if that purge has been swept.
    forget_at_ms: Option<u64>,
    /// When a restored cluster was last resumed. The listing period restarts then, because the
    /// background cleanup of a purged instance needs its mark and does not run during the pause.
    resumed_ms: u64,
    /// The position of the newest purge.
    pub(crate) last: LogPosition,
    /// When the next compaction starts.
    due_ms: Option<u64>,
    /// While a compaction sweeps, the number of purges at its start.
    sweeping: Option<u64>,
    /// The log index at which the last compaction sweep ended.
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

    /// Makes a compaction start at `time_ms` at the latest.
    fn compact_by(&mut self, time_ms: u64) {
        self.due_ms = Some(self.due_ms.map_or(time_ms, |due_ms| due_ms.min(time_ms)));
    }

    /// Caps the deadlines at their normal delays from `now_ms`, after log time has been set back.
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

/// Whether an id has a purge that is still listed, and that comes after `position`.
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

    /// Makes a compaction start within `delay_ms`.
    pub(crate) fn compact_after(&mut self, delay_ms: u64) {
        self.purges.compact_by(self.now_ms.saturating_add(delay_ms));
    }

    /// Whether a later purge hides an event of the log.
    pub(crate) fn is_purged(&self, storage: &Storage, event: &Event<'_>) -> bool {
        let position = event.position();
        self.purges.pending() > 0
            && position < self.purges.last
            && is_purged_after(storage, event.machine, event.id, position)
    }

    /// Whether an instance has a purge that is still listed.
    pub(crate) fn was_purged(&self, storage: &Storage, instance: &Address) -> bool {
        self.purges.listed_from < self.purges.count
            && read_mark(storage, &instance.machine, &instance.id)
                .is_some_and(|mark| instance.created < mark.event)
    }

    /// Iterates over the purges that are still listed, from this number on.
    pub(crate) fn purges_from<'a>(
        &self,
        storage: &'a Storage,
        number: u64,
    ) -> impl Iterator<Item = Purge> + use<'a> {
        let from = purge_key(number.max(self.purges.listed_from));
        storage.range(&from, &purge_key(self.purges.count)).map(|(_, bytes)| decode(&bytes))
    }

    /// Starts or ends the sweep of a compaction, in the wake entry at `index`.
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
        // Eviction comes first, so that the sweep also removes what it has turned into garbage.
        if self.purges.is_compacting(self.now_ms) && !self.must_evict(settings, &storage.limits) {
            self.purges.due_ms = None;
            self.purges.sweeping = Some(self.purges.count);
            self.start_full_sweep(storage);
        }
    }

    /// Removes a batch of purge records whose listing period has ended.
    pub(super) fn forget_purges(&mut self, storage: &mut Storage) {
        for _ in 0..storage.limits.max_instances_per_timer_step {
            if self.purges.forget_at_ms.is_none_or(|time_ms| time_ms > self.now_ms) {
                return;
            }
            let Purge { number, machine, id, .. } = self.oldest_purge(storage);
            if read_mark(storage, &machine, &id).is_some_and(|mark| mark.number == number) {
                storage.delete(mark_key(&machine, &id));
            }
            storage.delete(purge_key(number));
            self.purges.listed_from += 1;
            self.plan_forgetting(storage);
        }
    }

    /// Restarts the listing period of all listed purges, when the cluster is resumed.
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
