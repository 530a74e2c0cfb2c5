//! The secondary indexes: instances by age within their state, instances by deadline, and the
//! counts for `limit.per`. All are key ranges of the table.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::sync::Arc;

use quorate_definition::expr::Data;
use quorate_definition::meter::Meter;
use quorate_definition::{Definition, Hash, StateId};
use quorate_store::Slice;

use super::instance::Loaded;
use super::instance::values::Value;
use super::log::EventId;
use super::machine::{Handle, Machine, Slot};
use super::{View, damaged, decode, key, to_slice};
use crate::apply::cost::SEEK_COST;
use crate::registry::Registry;

/// When a timeout expires, and the event with which its instance entered the state.
pub(crate) type DeadlineKey = (u64, EventId);

const AFTER_ALL_DEADLINES: DeadlineKey = (u64::MAX, EventId::MAX);
/// The most deadlines that [`NextDeadlines`] keeps, and how many it reads at a time.
const MAX_NEXT_DEADLINES: usize = 256;

/// Where an instance appears in the indexes.
pub(super) struct IndexEntries {
    definition: Arc<Definition>,
    version: Handle,
    state: StateId,
    entered: EventId,
    deadline: Option<DeadlineKey>,
    group: Option<Slice>,
}

impl IndexEntries {
    fn age(&self) -> (Handle, StateId, EventId) {
        (self.version, self.state, self.entered)
    }
}

impl Loaded<'_> {
    pub(super) fn index_entries(&self) -> IndexEntries {
        let Loaded { instance, definition, .. } = self;
        let group = definition.limit(instance.state, &instance.context).and_then(|(_, per)| per);
        IndexEntries {
            definition: Arc::clone(definition),
            version: self.version,
            state: instance.state,
            entered: instance.entered,
            deadline: instance.deadline_ms.map(|at_ms| (at_ms, instance.entered)),
            group: group.map(|value| group_key(self.machine, self.state_name(), &value)),
        }
    }
}

/// A value can be longer than a key, so the key has its hash.
fn group_key(machine: Handle, state: &str, value: &Data) -> Slice {
    key::group(machine, Hash::of(&[&to_slice(&(state, Value::from(value)))]))
}

impl Registry {
    /// Replaces the index entries of an instance. `None` stands for an instance that does not
    /// exist.
    pub(super) fn reindex(
        &mut self,
        id: &str,
        old: Option<&IndexEntries>,
        new: Option<&IndexEntries>,
    ) {
        let Some(name) = old.or(new).map(|entries| entries.definition.name()) else { return };
        let View { table, head, .. } = &mut self.view;
        if old.map(IndexEntries::age) != new.map(IndexEntries::age) {
            let machine = head.machine_mut(name);
            if let Some(new) = new {
                machine.enter(&new.definition, new.state, new.entered);
                table.insert(key::age(new.version, new.state, new.entered), id.into());
            }
            if let Some(old) = old {
                machine.leave(&old.definition, old.state);
                table.delete(key::age(old.version, old.state, old.entered));
            }
        }

        let [before, after] = [old, new].map(|entries| entries?.deadline);
        if before != after {
            let next = self.next_deadlines.get_mut();
            if let Some(deadline) = before {
                table.delete(key::deadline(deadline));
                next.keys.remove(&deadline);
            }
            if let Some(deadline) = after {
                table.insert(key::deadline(deadline), to_slice(&(name, id)));
                next.insert(deadline);
            }
        }

        let [before, after] = [old, new].map(|entries| entries?.group.as_ref());
        if before != after {
            before.inspect(|key| self.view.count_in_group(key, -1));
            after.inspect(|key| self.view.count_in_group(key, 1));
        }
    }

    /// The earliest deadline of all instances.
    pub(crate) fn next_deadline(&self) -> Option<DeadlineKey> {
        let next = &mut *self.next_deadlines.borrow_mut();
        if next.keys.is_empty() && next.horizon < AFTER_ALL_DEADLINES {
            let (from, to) = (key::deadline(next.horizon), key::deadline(AFTER_ALL_DEADLINES));
            let entries = self.range(&from, &to);
            let mut keys =
                entries.map(|(key, _)| (key::first_number(&key), EventId(key::last_number(&key))));
            next.keys.extend(keys.by_ref().take(MAX_NEXT_DEADLINES));
            next.horizon = keys.next().unwrap_or(AFTER_ALL_DEADLINES);
        }
        next.keys.first().copied()
    }
}

/// A cache of the start of the deadline index, which is consulted after every batch. It is local to
/// a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct NextDeadlines {
    /// All deadlines below `horizon`.
    keys: BTreeSet<DeadlineKey>,
    horizon: DeadlineKey,
}

impl NextDeadlines {
    fn insert(&mut self, deadline: DeadlineKey) {
        if deadline < self.horizon {
            self.keys.insert(deadline);
        }
        if self.keys.len() > MAX_NEXT_DEADLINES {
            self.horizon = self.keys.pop_last().expect("the cache is not empty");
        }
    }
}

impl View {
    /// Returns the machine and the id of the instance with this deadline.
    pub(crate) fn instance_with_deadline(&self, deadline: DeadlineKey) -> (String, String) {
        let entry = self.get(&key::deadline(deadline));
        decode(&entry.unwrap_or_else(|| damaged("a deadline is missing")))
    }

    /// The number of instances in `state` whose `limit.per` field has the value `group`.
    pub(crate) fn group_count(&self, machine: &Machine, state: &str, group: &Data) -> u64 {
        self.get(&group_key(machine.handle, state, group)).map_or(0, |count| decode(&count))
    }

    fn count_in_group(&mut self, key: &Slice, change: i64) {
        let before: u64 = self.get(key).map_or(0, |count| decode(&count));
        match before.checked_add_signed(change) {
            None => damaged("an instance is not counted in its group"),
            Some(0) => self.table.delete(key.clone()),
            Some(count) if before == 0 => self.table.insert(key.clone(), to_slice(&count)),
            Some(count) => self.table.put(key.clone(), to_slice(&count)),
        }
    }

    /// Iterates over the instances in `slots`, starting with the one that has been in its state for
    /// the longest time. With `after`, starts after the instance that entered with that event.
    pub(crate) fn by_age<'a>(
        &'a self,
        machine: &'a Machine,
        slots: &[Slot],
        after: Option<EventId>,
        meter: &'a Meter,
    ) -> ByAge<'a> {
        let from = after.map_or(EventId::default(), |after| EventId(after.0.saturating_add(1)));
        let start = |(number, slot)| Reverse((from.max(machine.occupants(slot).oldest), number));
        ByAge {
            view: self,
            machine,
            meter,
            order: slots.iter().copied().enumerate().map(start).collect(),
            cursors: slots.iter().map(|slot| (*slot, None)).collect(),
            first_seen: Vec::new(),
        }
    }
}

/// Merges the age indexes of several slots. Yields the event with which an instance entered its
/// state, and its id.
pub(crate) struct ByAge<'a> {
    view: &'a View,
    machine: &'a Machine,
    meter: &'a Meter,
    /// For each cursor that has not ended: its next event, or a lower bound if it is not open yet.
    order: BinaryHeap<Reverse<(EventId, usize)>>,
    /// Opening a cursor reads the disk, so each is opened only when its turn comes.
    cursors: Vec<(Slot, Option<Cursor<'a>>)>,
    first_seen: Vec<(Slot, EventId)>,
}

impl ByAge<'_> {
    /// Returns the first event that was found in each slot that the search has reached.
    pub(crate) fn into_first_seen(self) -> Vec<(Slot, EventId)> {
        self.first_seen
    }
}

type Cursor<'a> = std::iter::Peekable<Box<dyn Iterator<Item = (EventId, String)> + 'a>>;

impl Iterator for ByAge<'_> {
    type Item = (EventId, String);

    fn next(&mut self) -> Option<(EventId, String)> {
        loop {
            let Reverse((from, number)) = self.order.pop()?;
            let (slot @ (version, state), cursor) =
                (self.cursors[number].0, &mut self.cursors[number].1);
            let item = cursor.as_mut().and_then(Iterator::next);
            let cursor = cursor.get_or_insert_with(|| {
                self.meter.charge(SEEK_COST);
                let key = |event| key::age(self.machine.versions[&version].handle, state, event);
                let entries = self.view.range(&key(from), &key(EventId::MAX)).map(age_entry);
                (Box::new(entries) as Box<dyn Iterator<Item = _>>).peekable()
            });
            if let Some((next, _)) = cursor.peek() {
                self.order.push(Reverse((*next, number)));
                self.first_seen.extend(item.is_none().then_some((slot, *next)));
            } else {
                self.cursors[number].1 = None;
            }
            if item.is_some() {
                return item;
            }
        }
    }
}

fn age_entry((key, id): (Slice, Slice)) -> (EventId, String) {
    let id = str::from_utf8(&id).unwrap_or_else(|_| damaged("invalid instance id"));
    (EventId(key::last_number(&key)), id.to_owned())
}
