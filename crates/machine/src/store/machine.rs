//! One machine of the registry: its versions, and how many instances are in each state.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_definition::{Definition, StateId};
use serde::{Deserialize, Serialize};

use super::index::build::Indexes;
use super::log::EventId;
use super::statistics::Statistics;

/// A number that stands for a version in keys. A machine has the handle of its first version.
pub(crate) type Handle = u32;

/// A version of a machine and one of its leaves.
pub(crate) type Slot = (u64, StateId);

/// One machine. Its instances are in the table.
#[derive(Clone, Debug)]
pub(crate) struct Machine {
    pub(crate) handle: Handle,
    /// The versions by number. Invariant: never empty.
    pub(crate) versions: Arc<BTreeMap<u64, Version>>,
    /// The newest version, and the older ones that have instances. Together they have at most
    /// [`MAX_STATES_IN_USE`](crate::MAX_STATES_IN_USE) states.
    pub(crate) populations: BTreeMap<u64, Population>,
    /// The instances within each state, by path and in all versions, so that checking a limit does
    /// not depend on the number of versions or children.
    totals: BTreeMap<Arc<str>, u64>,
    instances: u64,
    /// The logical size of the instances, with their histories and index entries.
    pub(crate) bytes: u64,
    pub(crate) indexes: Indexes,
    /// `None` until an instance changes.
    pub(crate) statistics: Option<Arc<Statistics>>,
}

#[derive(Clone, Debug)]
pub(crate) struct Version {
    pub(crate) definition: Arc<Definition>,
    /// The principal that added the version, if the command had an actor.
    pub(crate) author: Option<String>,
    pub(crate) handle: Handle,
}

/// The instances of one version.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Population {
    pub(crate) total: u64,
    /// Indexed by `StateId`. Parents have none.
    pub(crate) states: Vec<Occupants>,
}

/// The instances in one state of one version.
#[derive(Copy, Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Occupants {
    pub(crate) count: u64,
    /// None of them entered the state before this event. A search across many versions need not
    /// read their index before it gets there.
    pub(crate) oldest: EventId,
}

impl Machine {
    /// Creates a machine, to which the caller must add a version.
    pub(super) fn new(handle: Handle) -> Machine {
        let (versions, populations, totals, indexes, statistics) = Default::default();
        Machine {
            handle,
            versions,
            populations,
            totals,
            instances: 0,
            bytes: 0,
            indexes,
            statistics,
        }
    }

    /// Adds a version that is newer than all others.
    pub(super) fn add_version(&mut self, version: Version) {
        self.populations.retain(|_, population| population.total > 0);
        self.totals.retain(|_, total| *total > 0);
        let states = vec![Occupants::default(); version.definition.state_count()];
        self.populations.insert(version.definition.version(), Population { total: 0, states });
        Arc::make_mut(&mut self.versions).insert(version.definition.version(), version);
    }

    /// Replaces the populations with stored ones. Returns false if they do not fit the versions.
    pub(super) fn restore(&mut self, populations: BTreeMap<u64, Population>) -> bool {
        for (version, population) in &populations {
            let Some(Version { definition, .. }) = self.versions.get(version) else { return false };
            if definition.state_count() != population.states.len() {
                return false;
            }
            for (state, occupants) in definition.states().zip(&population.states) {
                for state in definition.ancestors(state) {
                    let total = self.totals.entry(definition.shared_state(state)).or_default();
                    *total = total.saturating_add(occupants.count);
                }
            }
            self.instances = self.instances.saturating_add(population.total);
        }
        self.populations = populations;
        self.populations.contains_key(&self.latest().version())
    }

    /// The newest version of the machine.
    pub(crate) fn latest(&self) -> &Arc<Definition> {
        &self.versions.last_key_value().expect("a machine has at least one version").1.definition
    }

    /// The definition of a version that is known to exist.
    pub(crate) fn definition(&self, version: u64) -> &Arc<Definition> {
        &self.versions[&version].definition
    }

    /// Looks up a version.
    pub(crate) fn find_definition(&self, version: u64) -> Option<&Arc<Definition>> {
        self.versions.get(&version).map(|version| &version.definition)
    }

    /// The number of instances.
    pub(crate) fn total(&self) -> u64 {
        self.instances
    }

    /// Returns the number of instances in `state` and its descendants, across all versions.
    pub(crate) fn count_in(&self, state: &str) -> u64 {
        self.totals.get(state).copied().unwrap_or(0)
    }

    pub(crate) fn occupants(&self, (version, state): Slot) -> Occupants {
        let population = self.populations.get(&version);
        population.map(|population| population.states[usize::from(state.0)]).unwrap_or_default()
    }

    /// Counts an instance that entered `state` with the event `entered`.
    pub(super) fn enter(&mut self, definition: &Definition, state: StateId, entered: EventId) {
        let population = self.population_mut(definition.version());
        let occupants = &mut population.states[usize::from(state.0)];
        occupants.oldest =
            if occupants.count == 0 { entered } else { occupants.oldest.min(entered) };
        occupants.count += 1;
        population.total += 1;
        self.instances += 1;
        for state in definition.ancestors(state) {
            match self.totals.get_mut(definition.state_name(state)) {
                Some(total) => *total += 1,
                None => drop(self.totals.insert(definition.shared_state(state), 1)),
            }
        }
    }

    /// Stops counting an instance. If it moves to another state, call `enter` first.
    pub(super) fn leave(&mut self, definition: &Definition, state: StateId) {
        let version = definition.version();
        let population = self.population_mut(version);
        population.states[usize::from(state.0)].count -= 1;
        population.total -= 1;
        if population.total == 0 && version != self.latest().version() {
            self.populations.remove(&version);
        }
        self.instances -= 1;
        for state in definition.ancestors(state) {
            *self.totals.get_mut(definition.state_name(state)).expect("it was counted") -= 1;
        }
    }

    fn population_mut(&mut self, version: u64) -> &mut Population {
        self.populations.get_mut(&version).expect("the version is the newest or has instances")
    }

    /// The versions that have instances, oldest first.
    pub(crate) fn versions_in_use(&self) -> impl DoubleEndedIterator<Item = &Arc<Definition>> {
        let in_use = self.populations.iter().filter(|(_, population)| population.total > 0);
        in_use.map(|(version, _)| self.definition(*version))
    }

    /// Returns the slots within `state` that have instances, oldest version first.
    pub(crate) fn occupied(&self, state: &str) -> Vec<Slot> {
        let slots = self.versions_in_use().flat_map(|definition| {
            let leaves = definition.state(state).into_iter().flat_map(|it| definition.leaves(it));
            leaves.map(|leaf| (definition.version(), leaf))
        });
        slots.filter(|slot| self.occupants(*slot).count > 0).collect()
    }

    /// The path of a slot's leaf.
    pub(crate) fn path(&self, (version, state): Slot) -> &str {
        self.definition(version).state_name(state)
    }

    /// The slots of one version that have instances.
    pub(crate) fn occupied_in_version(&self, version: u64) -> Vec<Slot> {
        let Some(population) = self.populations.get(&version) else { return Vec::new() };
        let states = self.definition(version).states().zip(&population.states);
        let used = states.filter(|(_, occupants)| occupants.count > 0);
        used.map(|(state, _)| (version, state)).collect()
    }

    /// All slots that have instances.
    pub(crate) fn all_occupied(&self) -> Vec<Slot> {
        self.populations.keys().flat_map(|version| self.occupied_in_version(*version)).collect()
    }
}
