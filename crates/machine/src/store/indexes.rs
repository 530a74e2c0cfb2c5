//! Secondary indexes of the instances: by deadline, by the time at which they entered their state, and by the context value that a state's `limit`
//! groups by. The indexes are computed from the instances, so snapshots do not contain them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use crate::data::Data;
use crate::definition::{Definition, StateId};
use crate::instance::Instance;

/// Secondary indexes of all instances, to find the next timeout, the oldest instance of a state, and the counts for state limits.
#[derive(Clone, Debug, Default)]
pub(crate) struct Agenda {
    /// The instances with a deadline.
    due: BTreeSet<Due>,
    /// For each (machine, version, state): its instances, sorted by the time at which they entered the state.
    aged: BTreeMap<(Arc<str>, u64, StateId), BTreeSet<Aged>>,
    /// For states with `limit.per`: the number of instances, by machine, state and value of the `per` field.
    crowds: BTreeMap<(Arc<str>, String, Data), u64>,
    /// The memory of all instances, in bytes: an estimate.
    pub(crate) bytes: u64,
}

/// A key that sorts instances by how long they have been in their state: (time at which the instance entered the state, instance id).
pub(crate) type Aged = (u64, Arc<str>);
/// An entry of the index of timeouts: (deadline, instance id, machine name).
pub(crate) type Due = (u64, Arc<str>, Arc<str>);

impl Agenda {
    /// Builds the indexes of all instances after a restart. This is faster than adding the instances one by one.
    pub(crate) fn of<'a>(
        instances: impl Iterator<Item = (&'a Definition, &'a Arc<str>, &'a Instance)>,
    ) -> Agenda {
        let (mut agenda, mut due) = (Agenda::default(), Vec::new());
        let mut aged: BTreeMap<_, Vec<Aged>> = BTreeMap::new();
        for (definition, id, instance) in instances {
            agenda.count(definition, instance);
            let machine = definition.shared_name();
            let place = (Arc::clone(&machine), instance.version, instance.state);
            aged.entry(place).or_default().push((instance.since_ms, Arc::clone(id)));
            due.extend(instance.deadline_ms.map(|at_ms| (at_ms, Arc::clone(id), machine)));
        }
        agenda.due = due.into_iter().collect();
        agenda.aged = aged.into_iter().map(|(place, ids)| (place, ids.into_iter().collect())).collect();
        agenda
    }

    fn count(&mut self, definition: &Definition, instance: &Instance) {
        self.bytes += instance.size();
        if let Some((_, Some(group))) = definition.limit(instance.state, &instance.context) {
            let state = definition.state_name(instance.state).to_owned();
            *self.crowds.entry((definition.shared_name(), state, group)).or_default() += 1;
        }
    }

    pub(crate) fn add(&mut self, definition: &Definition, id: &Arc<str>, instance: &Instance) {
        self.count(definition, instance);
        let machine = definition.shared_name();
        let place = (Arc::clone(&machine), instance.version, instance.state);
        self.aged.entry(place).or_default().insert((instance.since_ms, Arc::clone(id)));
        self.due.extend(instance.deadline_ms.map(|at_ms| (at_ms, Arc::clone(id), machine)));
    }

    /// Removes an instance from the indexes. The instance must not have changed since it was added.
    pub(crate) fn remove(&mut self, definition: &Definition, id: &Arc<str>, instance: &Instance) {
        let machine = definition.shared_name();
        self.bytes -= instance.size();
        if let Some((_, Some(group))) = definition.limit(instance.state, &instance.context) {
            let place = (Arc::clone(&machine), definition.state_name(instance.state).to_owned(), group);
            let crowd = self.crowds.get_mut(&place).expect("the instance was counted");
            *crowd -= 1;
            if *crowd == 0 {
                self.crowds.remove(&place);
            }
        }
        let place = (Arc::clone(&machine), instance.version, instance.state);
        let aged = self.aged.get_mut(&place).expect("the instance was added");
        assert!(aged.remove(&(instance.since_ms, Arc::clone(id))), "it was added with this time");
        if let Some(at_ms) = instance.deadline_ms {
            self.due.remove(&(at_ms, Arc::clone(id), machine));
        }
    }

    /// The number of instances in `state` whose `limit.per` field has the value `group`.
    pub(crate) fn crowd(&self, definition: &Definition, state: &str, group: &Data) -> u64 {
        let place = (definition.shared_name(), state.to_owned(), group.clone());
        self.crowds.get(&place).copied().unwrap_or(0)
    }

    /// The earliest deadline of all instances.
    pub(crate) fn next_due(&self) -> Option<&Due> {
        self.due.first()
    }

    /// Removes the empty indexes of a deleted machine.
    pub(crate) fn forget(&mut self, machine: &str) {
        let name: Arc<str> = machine.into();
        let places = (Arc::clone(&name), 0, StateId(0))..=(name, u64::MAX, StateId(u16::MAX));
        let places: Vec<_> = self.aged.range(places).map(|(place, _)| place.clone()).collect();
        for place in places {
            self.aged.remove(&place);
        }
    }

    /// The instance that has been in one of `states` for the longest time. With `after`, the search continues after that instance.
    pub(crate) fn oldest(
        &self,
        machine: &Arc<str>,
        states: &[(u64, StateId)],
        after: Option<&Aged>,
    ) -> Option<&Aged> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let first = |(version, state): &(u64, StateId)| {
            let aged = self.aged.get(&(Arc::clone(machine), *version, *state))?;
            aged.range((from, Bound::Unbounded)).next()
        };
        states.iter().filter_map(first).min()
    }
}
