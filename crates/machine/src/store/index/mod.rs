//! The secondary indexes. All are key ranges of the table.
//!
//! Every machine has those in this file: instances by age within their state, instances by
//! deadline, and the counts for `limit.per`. The *declared* indexes exist only if a machine has
//! `indexes` (ADR 48):
//!
//! | module | contents |
//! |---|---|
//! | [`keys`] | how the entries are stored |
//! | [`set`] | how a change to an instance changes them |
//! | [`build`] | how they are replaced for a new version |

pub(crate) mod build;
pub(crate) mod keys;
mod set;

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::sync::Arc;

use quorate_definition::expr::Data;
use quorate_definition::meter::Meter;
use quorate_definition::{Definition, MAX_ID_BYTES, StateId};
use quorate_store::Slice;

use self::build::Which;
use self::set::Indexed;
use super::instance::Loaded;
use super::log::EventId;
use super::machine::{Handle, Machine, Slot};
use super::{View, broken_invariant, decode, id_from, key, to_slice};
use crate::apply::cost::SEEK_COST;
use crate::registry::Registry;

/// When a timeout expires, and the event with which its instance entered the state.
pub(crate) type DeadlineKey = (u64, EventId);

const AFTER_ALL_DEADLINES: DeadlineKey = (u64::MAX, EventId::MAX);

/// Where an instance appears in the indexes.
pub(super) struct IndexEntries {
    definition: Arc<Definition>,
    version: Handle,
    state: StateId,
    entered: EventId,
    deadline: Option<DeadlineKey>,
    /// Each state with a `limit.per` that the instance is in, and the encoded value of that field.
    groups: Vec<(StateId, keys::Bytes)>,
    machine: Handle,
    /// `None` if the machine has no declared indexes.
    declared: Option<Indexed>,
}

impl IndexEntries {
    fn age(&self) -> (Handle, StateId, EventId) {
        (self.version, self.state, self.entered)
    }

    fn groups(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.groups.iter().map(|(state, value)| (self.definition.state_name(*state), &value[..]))
    }
}

impl Loaded<'_> {
    pub(super) fn index_entries(&self) -> IndexEntries {
        let Loaded { instance, definition, .. } = self;
        let mut groups = Vec::new();
        for (state, _, per) in definition.limits(instance.state) {
            groups.extend(per.map(|field| (state, keys::value(&instance.context[field]))));
        }
        // An `at` in the past must not count as overdue at times before it has started.
        let timer_ms = instance.timers.scheduled().next().map(|it| it.at_ms.max(it.started_ms));
        let due_ms = timer_ms.into_iter().chain(instance.tasks.stopped_due_ms()).min();
        IndexEntries {
            definition: Arc::clone(definition),
            version: self.version,
            state: instance.state,
            entered: instance.entered,
            deadline: due_ms.map(|due_ms| (due_ms, instance.entered)),
            groups,
            machine: self.machine,
            declared: self.has_indexes.then(|| Indexed::of(self)),
        }
    }
}

impl Registry {
    /// Replaces the index entries of an instance. `None` stands for an instance that does not
    /// exist.
    pub(super) fn reindex(
        &mut self,
        id: &str,
        old: Option<&IndexEntries>,
        new: Option<&IndexEntries>,
        meter: &Meter,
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
                next.insert(deadline, self.max_cached_deadlines);
            }
        }

        for (entries, other, change) in [(old, new, -1), (new, old, 1)] {
            let Some(entries) = entries else { continue };
            for group in entries.groups() {
                if other.is_none_or(|other| other.groups().all(|it| it != group)) {
                    let (state, value) = group;
                    self.view.add_to_count(key::group(entries.machine, state, value), change);
                }
            }
        }

        let declared = [old, new].map(|entries| entries?.declared.as_ref());
        if declared.iter().any(Option::is_some) {
            for which in [Which::Active, Which::Pending] {
                let indexes = &self.head.machines[name].indexes;
                let [old, new] = declared.map(|it| it.filter(|it| indexes.covers(which, it)));
                self.view.update_indexes(name, which, id, old, new, meter);
            }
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
            next.keys.extend(keys.by_ref().take(self.max_cached_deadlines));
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
    fn insert(&mut self, deadline: DeadlineKey, max_len: usize) {
        if deadline < self.horizon {
            self.keys.insert(deadline);
        }
        if self.keys.len() > max_len {
            self.horizon = self.keys.pop_last().expect("the cache is not empty");
        }
    }
}

impl View {
    /// Returns the machine and the id of the instance with this deadline.
    pub(crate) fn instance_with_deadline(&self, deadline: DeadlineKey) -> (String, String) {
        let entry = self.get(&key::deadline(deadline));
        decode(&entry.unwrap_or_else(|| broken_invariant("a deadline is missing")))
    }

    /// The number of instances within `state` whose `limit.per` field has the value `group`.
    pub(crate) fn group_count(&self, machine: &Machine, state: &str, group: &Data) -> u64 {
        self.count_at(&key::group(machine.handle, state, &keys::value(group)))
    }

    fn count_at(&self, key: &[u8]) -> u64 {
        self.get(key).map_or(0, |count| decode(&count))
    }

    fn add_to_count(&mut self, key: Slice, change: i64) {
        let before = self.count_at(&key);
        let after = before.checked_add_signed(change);
        let after =
            after.unwrap_or_else(|| broken_invariant("an instance is not counted in its group"));
        match (before, after) {
            (_, 0) => self.table.delete(key),
            (0, _) => self.table.insert(key, to_slice(&after)),
            _ => self.table.put(key, to_slice(&after)),
        }
    }

    /// Iterates in id order over the instances that satisfy the first of the `equalities` that is
    /// on an indexed field, and yields each with its state. Returns `None` if there is no such
    /// equality.
    pub(crate) fn find_equal<'a>(
        &'a self,
        machine: &'a Machine,
        equalities: &[(&str, Data)],
        state: Option<&str>,
        after: Option<&str>,
    ) -> Option<impl Iterator<Item = (String, &'a str)> + use<'a>> {
        let set = machine.indexes.active.as_ref()?;
        let filter = set.filter(equalities)?;
        let slots = state.map_or_else(|| machine.all_occupied(), |state| machine.occupied(state));
        let states: BTreeSet<&str> = slots.into_iter().map(|slot| machine.path(slot)).collect();
        let after = after.map(|after| &after.as_bytes()[..after.len().min(MAX_ID_BYTES)]);
        let (mut ranges, mut fronts) = (Vec::new(), BinaryHeap::new());
        for state in states {
            let prefix = set.generation.key(&filter, state, "");
            let from = [&prefix, after.unwrap_or_default(), &[0]].concat();
            // Ids are UTF-8, which has no byte 0xff.
            let to = [&prefix[..], &[0xff]].concat();
            let mut ids = self.range(&from, &to).map(move |(key, _)| id_from(&key[prefix.len()..]));
            if let Some(id) = ids.next() {
                fronts.push(Reverse((id, ranges.len())));
                ranges.push((state, ids));
            }
        }
        Some(std::iter::from_fn(move || {
            let Reverse((id, number)) = fronts.pop()?;
            let (state, ids) = &mut ranges[number];
            fronts.extend(ids.next().map(|next| Reverse((next, number))));
            Some((id, *state))
        }))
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
}

type Cursor<'a> = std::iter::Peekable<Box<dyn Iterator<Item = (EventId, String)> + 'a>>;

impl Iterator for ByAge<'_> {
    type Item = (EventId, String);

    fn next(&mut self) -> Option<(EventId, String)> {
        loop {
            let Reverse((from, number)) = self.order.pop()?;
            let ((version, state), cursor) = (self.cursors[number].0, &mut self.cursors[number].1);
            let item = cursor.as_mut().and_then(Iterator::next);
            let cursor = cursor.get_or_insert_with(|| {
                self.meter.charge(SEEK_COST);
                let key = |event| key::age(self.machine.versions[&version].handle, state, event);
                let entries = self.view.range(&key(from), &key(EventId::MAX)).map(age_entry);
                (Box::new(entries) as Box<dyn Iterator<Item = _>>).peekable()
            });
            if let Some((next, _)) = cursor.peek() {
                self.order.push(Reverse((*next, number)));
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
    (EventId(key::last_number(&key)), id_from(&id))
}
