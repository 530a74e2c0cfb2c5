//! The instances of each machine, in the order in which their timers are due.
//!
//! The node asks for the earliest deadline after every batch of entries. To avoid a seek per
//! machine, a cache holds a lower bound for each machine's deadlines. Deleting the earliest
//! deadline only marks the bound as inexact, and the seek happens when a query depends on it. The
//! cache is local to a node, and does not affect any result.

#![expect(
    clippy::disallowed_types,
    reason = "only the thread that applies commands uses the cache"
)]

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_store::Slice;

use super::{Indexed, Reindexing};
use crate::catalog::{Machine, MachineId};
use crate::events::EventId;
use crate::instance::Database;
use crate::storage::key::{Key, kind, second_last_number};
use crate::storage::{SharedMap, SharedSet, Storage};

/// Lower bounds for the deadlines of all machines that may have one.
///
/// Queries tighten the bounds through `&self`. The lock is never contended; unlike a `RefCell`, it
/// lets threads share a view.
#[derive(Debug, Default)]
pub(in crate::instance) struct DeadlineCache(Mutex<Bounds>);

#[derive(Clone, Debug, Default)]
struct Bounds {
    by_machine: SharedMap<Arc<str>, LowerBound>,
    by_time: SharedSet<(u64, Arc<str>)>,
}

#[derive(Copy, Clone, Debug)]
struct LowerBound {
    machine: MachineId,
    at_ms: u64,
    /// Whether the machine is known to have a deadline at `at_ms`.
    is_exact: bool,
}

fn machine_prefix(machine: MachineId) -> Key {
    Key::new(kind::DEADLINE).bytes(&machine.to_be_bytes())
}

/// Iterates over the deadlines of a machine from `from_ms` on, each with the id of its instance.
fn deadlines(
    storage: &Storage,
    machine: MachineId,
    from_ms: u64,
) -> impl Iterator<Item = (u64, Slice)> {
    let prefix = machine_prefix(machine);
    let entries = storage.scan_from(&prefix, &prefix.clone().number(from_ms));
    entries.map(|(key, id)| (second_last_number(&key), id))
}

impl Bounds {
    /// Replaces the cached lower bound for a machine's deadlines. `None` means that it has none.
    fn set(&mut self, name: Arc<str>, bound: Option<LowerBound>) {
        if let Some(old) = self.by_machine.get(&name) {
            self.by_time.remove_mut(&(old.at_ms, Arc::clone(&name)));
        }
        let Some(bound) = bound else {
            self.by_machine.remove_mut(&name);
            return;
        };
        self.by_time.insert_mut((bound.at_ms, Arc::clone(&name)));
        self.by_machine.insert_mut(name, bound);
    }

    /// Returns the earliest deadline of a machine, if that is not after `max_ms`.
    fn earliest(&mut self, storage: &Storage, name: &str, max_ms: u64) -> Option<u64> {
        let bound = *self.by_machine.get(name).filter(|bound| bound.at_ms <= max_ms)?;
        if bound.is_exact {
            return Some(bound.at_ms);
        }
        let first_ms =
            deadlines(storage, bound.machine, bound.at_ms).next().map(|(at_ms, _)| at_ms);
        self.set(name.into(), first_ms.map(|at_ms| LowerBound { at_ms, is_exact: true, ..bound }));
        first_ms.filter(|at_ms| *at_ms <= max_ms)
    }
}

impl DeadlineCache {
    /// Adds a machine that was just loaded. Its earliest deadline is looked up on first use.
    pub(in crate::instance) fn add_unknown(&mut self, machine: &Machine) {
        let bound = LowerBound { machine: machine.id(), at_ms: 0, is_exact: false };
        self.lock().set(machine.latest().shared_name(), Some(bound));
    }

    /// Removes the cached deadline of a deleted machine, because its name may be reused.
    pub(in crate::instance) fn forget(&mut self, name: &str) {
        self.lock().set(name.into(), None);
    }

    /// Updates the deadline index and its cache after a change to an instance.
    pub(super) fn update(&mut self, storage: &mut Storage, change: &Reindexing<'_>) {
        let entry =
            |instance: Indexed<'_>| Some((instance.position.due_ms?, instance.position.event));
        let old = change.old.and_then(entry);
        let new = change.new.and_then(entry);
        let Some(instance) = change.new.or(change.old).filter(|_| old != new) else { return };
        let name = instance.definition.name();
        let bounds = self.0.get_mut().unwrap_or_else(PoisonError::into_inner);
        let key = |at_ms, entered: EventId| {
            machine_prefix(change.machine).number(at_ms).number(entered.0)
        };
        if let Some((at_ms, entered)) = old {
            storage.delete(key(at_ms, entered));
            if let Some(bound) = bounds.by_machine.get_mut(name) {
                bound.is_exact &= bound.at_ms != at_ms;
            }
        }
        if let Some((at_ms, entered)) = new {
            storage.insert(key(at_ms, entered), change.id.into());
            if bounds.by_machine.get(name).is_none_or(|bound| at_ms < bound.at_ms) {
                let bound = LowerBound { machine: change.machine, at_ms, is_exact: true };
                bounds.set(instance.definition.shared_name(), Some(bound));
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Bounds> {
        // Ignore lock poisoning: a failed table read unwinds before it changes the cache.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Clone for DeadlineCache {
    fn clone(&self) -> DeadlineCache {
        DeadlineCache(Mutex::new(self.lock().clone()))
    }
}

impl Database {
    /// The earliest deadline of all machines that are not suspended.
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        let mut bounds = self.instances.deadlines.lock();
        loop {
            let (at_ms, name) =
                bounds.by_time.iter().find(|(_, name)| !self.suspensions.contains(name))?.clone();
            if bounds.earliest(&self.storage, &name, at_ms).is_some() {
                return Some(at_ms);
            }
        }
    }

    /// Whether an instance of `machine` has a timer that is due at `now_ms`.
    pub(crate) fn has_due_timer(&self, machine: &str, now_ms: u64) -> bool {
        self.instances.deadlines.lock().earliest(&self.storage, machine, now_ms).is_some()
    }

    /// The machines with a timer that is due at `now_ms`.
    pub(crate) fn machines_due(&self, now_ms: u64) -> Vec<Arc<str>> {
        let mut bounds = self.instances.deadlines.lock();
        let candidates = bounds.by_time.iter().take_while(|(at_ms, _)| *at_ms <= now_ms);
        let mut names: Vec<_> = candidates.map(|(_, name)| Arc::clone(name)).collect();
        names.retain(|name| bounds.earliest(&self.storage, name, now_ms).is_some());

        names
    }

    /// The ids of the `max` most overdue instances of a machine.
    pub(crate) fn instances_due(&self, machine: &str, now_ms: u64, max: usize) -> Vec<Slice> {
        let bound = self.instances.deadlines.lock().by_machine.get(machine).copied();
        let all = bound.into_iter().flat_map(|it| deadlines(&self.storage, it.machine, it.at_ms));
        all.take(max).take_while(|(at_ms, _)| *at_ms <= now_ms).map(|(_, id)| id).collect()
    }
}
