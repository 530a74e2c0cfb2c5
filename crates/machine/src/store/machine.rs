//! One machine of the registry: its versions, its instances and the counts of its states.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_definition::{Definition, StateId};
use quorate_replica::shared_map::SharedMap;

use crate::store::instance::Instance;

/// One machine: its versions and its instances.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Machine {
    /// The definitions of the machine, by version. Invariant: never empty.
    pub(crate) versions: BTreeMap<u64, Arc<Definition>>,
    /// The principal that added each version, if the command had an actor.
    pub(crate) authors: BTreeMap<u64, String>,
    /// The instances. They are shared with snapshots, so a change after a snapshot copies the
    /// instance first.
    pub(crate) instances: SharedMap<Arc<str>, Arc<Instance>>,
    /// For each version, the number of instances in each state. Invariant: the numbers match the
    /// content of `instances`.
    pub(crate) counts: BTreeMap<u64, Vec<u64>>,
    /// `counts` summed over all versions by state name, so that checking a limit does not depend on
    /// the number of versions.
    totals: BTreeMap<Arc<str>, u64>,
    /// The number of instances of each version. Invariant: no value is zero.
    by_version: BTreeMap<u64, u64>,
}

impl Machine {
    /// The newest version of the machine.
    pub(crate) fn latest(&self) -> &Arc<Definition> {
        self.versions.last_key_value().expect("a machine has at least one version").1
    }

    /// The definition of an instance.
    pub(crate) fn definition_of(&self, instance: &Instance) -> &Arc<Definition> {
        self.versions.get(&instance.version).expect("versions are never removed")
    }

    /// The number of instances.
    pub(crate) fn total(&self) -> u64 {
        self.instances.len() as u64
    }

    /// Returns the number of instances in `state`, across all versions.
    pub(crate) fn count_in(&self, state: &str) -> u64 {
        self.totals.get(state).copied().unwrap_or(0)
    }

    /// Adjusts the number of instances in a version and state.
    pub(crate) fn count(&mut self, (version, state): (u64, StateId), change: i64) {
        let states = self.counts.get_mut(&version).expect("every version has counters");
        let count = &mut states[usize::from(state.0)];
        let total = self.totals.entry(self.versions[&version].shared_state(state)).or_default();
        let in_version = self.by_version.entry(version).or_default();
        for count in [count, total, &mut *in_version] {
            *count = count
                .checked_add_signed(change)
                .expect("an instance leaves a state only after it entered it");
        }
        if *in_version == 0 {
            self.by_version.remove(&version);
        }
    }

    /// Removes the totals of states without instances.
    pub(crate) fn remove_empty_totals(&mut self) {
        self.totals.retain(|_, total| *total > 0);
    }

    /// The versions that have instances, oldest first. Together they have at most
    /// [`MAX_STATES_IN_USE`](crate::MAX_STATES_IN_USE) states.
    pub(crate) fn versions_in_use(&self) -> impl Iterator<Item = &Arc<Definition>> {
        self.by_version.keys().map(|version| &self.versions[version])
    }

    /// Returns the (version, state) pairs called `state` that have instances.
    pub(crate) fn occupied(&self, state: &str) -> Vec<(u64, StateId)> {
        let place = |definition: &Arc<Definition>| {
            let (version, state) = (definition.version(), definition.state(state)?);
            (self.counts[&version][usize::from(state.0)] > 0).then_some((version, state))
        };
        self.versions_in_use().filter_map(place).collect()
    }

    /// The (version, state) pairs of one version that have instances.
    pub(crate) fn occupied_in_version(&self, version: u64) -> Vec<(u64, StateId)> {
        let counts = &self.counts[&version];
        let used =
            self.versions[&version].states().filter(|state| counts[usize::from(state.0)] > 0);
        used.map(|state| (version, state)).collect()
    }

    /// All (version, state) pairs that have instances.
    pub(crate) fn all_occupied(&self) -> Vec<(u64, StateId)> {
        self.by_version.keys().flat_map(|version| self.occupied_in_version(*version)).collect()
    }
}
