//! Secondary indexes of the instances: by deadline, by the time at which they entered their state,
//! and by the context value that a state's `limit` groups by. The indexes are computed from the
//! instances, so snapshots do not contain them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use quorate_definition::expr::Data;
use quorate_definition::{Definition, StateId};

use crate::store::instance::Instance;

/// Secondary indexes of all instances, to find the next timeout, the oldest instance of a state,
/// and the counts for state limits.
#[derive(Clone, Debug, Default)]
pub(crate) struct Indexes {
    /// The instances with a deadline.
    by_deadline: BTreeSet<DeadlineKey>,
    /// For each (machine, version, state): its instances, sorted by the time at which they entered
    /// the state.
    by_age: BTreeMap<(Arc<str>, u64, StateId), BTreeSet<AgeKey>>,
    /// For states with `limit.per`: the number of instances, by machine, state and value of the
    /// `per` field.
    group_counts: BTreeMap<(Arc<str>, String, Data), u64>,
    /// The memory of all instances, in bytes: an estimate.
    pub(crate) bytes: u64,
}

/// The time at which an instance entered its state, and its id.
pub(crate) type AgeKey = (u64, Arc<str>);
/// An entry of the index of timeouts: (deadline, instance id, machine name).
pub(crate) type DeadlineKey = (u64, Arc<str>, Arc<str>);

impl Indexes {
    /// Builds the indexes of all instances after a restart. This is faster than adding the
    /// instances one by one.
    pub(crate) fn of<'a>(
        instances: impl Iterator<Item = (&'a Definition, &'a Arc<str>, &'a Instance)>,
    ) -> Indexes {
        let (mut indexes, mut by_deadline) = (Indexes::default(), Vec::new());
        let mut by_age: BTreeMap<_, Vec<AgeKey>> = BTreeMap::new();
        for (definition, id, instance) in instances {
            indexes.count(definition, instance);
            let machine = definition.shared_name();
            let key = (Arc::clone(&machine), instance.version, instance.state);
            by_age.entry(key).or_default().push((instance.since_ms, Arc::clone(id)));
            by_deadline.extend(instance.deadline_ms.map(|at_ms| (at_ms, Arc::clone(id), machine)));
        }
        indexes.by_deadline = by_deadline.into_iter().collect();
        indexes.by_age =
            by_age.into_iter().map(|(key, ids)| (key, ids.into_iter().collect())).collect();
        indexes
    }

    fn count(&mut self, definition: &Definition, instance: &Instance) {
        self.bytes += instance.size();
        if let Some((_, Some(group))) = definition.limit(instance.state, &instance.context) {
            let state = definition.state_name(instance.state).to_owned();
            *self.group_counts.entry((definition.shared_name(), state, group)).or_default() += 1;
        }
    }

    pub(crate) fn add(&mut self, definition: &Definition, id: &Arc<str>, instance: &Instance) {
        self.count(definition, instance);
        let machine = definition.shared_name();
        let key = (Arc::clone(&machine), instance.version, instance.state);
        self.by_age.entry(key).or_default().insert((instance.since_ms, Arc::clone(id)));
        self.by_deadline.extend(instance.deadline_ms.map(|at_ms| (at_ms, Arc::clone(id), machine)));
    }

    /// Removes an instance from the indexes. The instance must not have changed since it was added.
    pub(crate) fn remove(&mut self, definition: &Definition, id: &Arc<str>, instance: &Instance) {
        let machine = definition.shared_name();
        self.bytes -= instance.size();
        if let Some((_, Some(group))) = definition.limit(instance.state, &instance.context) {
            let key =
                (Arc::clone(&machine), definition.state_name(instance.state).to_owned(), group);
            let group_count = self.group_counts.get_mut(&key).expect("the instance was counted");
            *group_count -= 1;
            if *group_count == 0 {
                self.group_counts.remove(&key);
            }
        }
        let key = (Arc::clone(&machine), instance.version, instance.state);
        let by_age = self.by_age.get_mut(&key).expect("the instance was added");
        assert!(by_age.remove(&(instance.since_ms, Arc::clone(id))), "the instance was indexed");
        if let Some(at_ms) = instance.deadline_ms {
            self.by_deadline.remove(&(at_ms, Arc::clone(id), machine));
        }
    }

    /// The number of instances in `state` whose `limit.per` field has the value `group`.
    pub(crate) fn group_count(&self, definition: &Definition, state: &str, group: &Data) -> u64 {
        let key = (definition.shared_name(), state.to_owned(), group.clone());
        self.group_counts.get(&key).copied().unwrap_or(0)
    }

    /// The earliest deadline of all instances.
    pub(crate) fn next_deadline(&self) -> Option<&DeadlineKey> {
        self.by_deadline.first()
    }

    /// Removes the indexes of a machine's states that have no instances.
    pub(crate) fn remove_empty(&mut self, machine: &str) {
        let name: Arc<str> = machine.into();
        let states = (Arc::clone(&name), 0, StateId(0))..=(name, u64::MAX, StateId(u16::MAX));
        let empty = self.by_age.range(states).filter(|(_, ids)| ids.is_empty());
        let empty: Vec<_> = empty.map(|(key, _)| key.clone()).collect();
        for key in empty {
            self.by_age.remove(&key);
        }
    }

    /// The instance that has been in one of `states` for the longest time. With `after`, the search
    /// continues after that instance.
    pub(crate) fn oldest(
        &self,
        machine: &Arc<str>,
        states: &[(u64, StateId)],
        after: Option<&AgeKey>,
    ) -> Option<&AgeKey> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let first = |(version, state): &(u64, StateId)| {
            let by_age = self.by_age.get(&(Arc::clone(machine), *version, *state))?;
            by_age.range((from, Bound::Unbounded)).next()
        };
        states.iter().filter_map(first).min()
    }
}
