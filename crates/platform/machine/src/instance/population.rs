//! How many instances a machine has in each state.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_definition::{Definition, StateId, did_you_mean};
use serde::{Deserialize, Serialize};

use super::Database;
use super::index::Indexes;
use crate::catalog::Machine;
use crate::error::{MAX_SUGGESTION_CANDIDATES, QueryError};
use crate::storage::audit::Audit;

/// A leaf state of one version of a machine. A parallel state is counted and indexed like a leaf too.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Leaf {
    pub(crate) version: u64,
    pub(crate) state: StateId,
}

/// The in-memory counters and index metadata for the instances of one machine.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Counts {
    total: u64,
    /// The instance counts of the newest version, and of older ones that have instances. Together
    /// these versions have at most [`MAX_STATES_IN_USE`](crate::MAX_STATES_IN_USE) states.
    versions: BTreeMap<u64, VersionCounts>,
    /// The number of instances in each state (by path), summed over all but the newest version. It
    /// makes the cost of checking a state's limit independent of the number of versions.
    in_older_versions: BTreeMap<Arc<str>, u64>,
    /// The number of instances that wait for a slot in a state with a limit.
    pub(super) queued: u64,
    pub(super) indexes: Indexes,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct VersionCounts {
    total: u64,
    /// The instance count of each state, indexed by `StateId`.
    states: Vec<u64>,
}

impl Counts {
    /// Adds counts for the version that the catalog has just added to `machine`.
    pub(super) fn add_version(&mut self, machine: &Machine) {
        if let Some((version, previous)) = self.versions.pop_last()
            && previous.total > 0
        {
            let definition = machine.definition(version);
            for (state, &count) in definition.states().zip(&previous.states) {
                if count > 0 {
                    let path = definition.shared_state(state);
                    *self.in_older_versions.entry(path).or_default() += count;
                }
            }
            self.versions.insert(version, previous);
        }
        let states = vec![0; machine.latest().state_count()];
        self.versions.insert(machine.latest().version(), VersionCounts { total: 0, states });
    }

    /// Whether these counts, loaded from the table, match the versions and states of `machine`.
    pub(super) fn is_consistent_with(&self, machine: &Machine) -> bool {
        let is_consistent = |(number, counts): (&u64, &VersionCounts)| {
            machine
                .version(*number)
                .is_some_and(|it| it.definition.state_count() == counts.states.len())
        };
        self.versions.contains_key(&machine.latest().version())
            && self.versions.iter().all(is_consistent)
    }

    pub(super) fn enter(&mut self, definition: &Definition, leaf: StateId) {
        let is_older = self.is_older(definition);
        let counts = self.versions.get_mut(&definition.version()).expect("the version is in use");
        let is_outer = definition.region(leaf).is_none();
        self.total += u64::from(is_outer);
        counts.total += u64::from(is_outer);
        for state in counted_states(definition, leaf) {
            counts.states[usize::from(state.0)] += 1;
            if is_older {
                *self.in_older_versions.entry(definition.shared_state(state)).or_default() += 1;
            }
        }
    }

    /// Decrements the counts for an instance that leaves `leaf`. For a move, call `enter` first,
    /// and leave the regions before their parallel state.
    pub(super) fn leave(&mut self, definition: &Definition, leaf: StateId) {
        let is_older = self.is_older(definition);
        let counts = self.versions.get_mut(&definition.version()).expect("the version is in use");
        let is_outer = definition.region(leaf).is_none();
        self.total -= u64::from(is_outer);
        counts.total -= u64::from(is_outer);
        for state in counted_states(definition, leaf) {
            counts.states[usize::from(state.0)] -= 1;
            if is_older {
                let path = definition.state_name(state);
                let count = self.in_older_versions.get_mut(path).expect("it was counted");
                *count -= 1;
                if *count == 0 {
                    self.in_older_versions.remove(path);
                }
            }
        }
        if is_older && counts.total == 0 {
            self.versions.remove(&definition.version());
        }
    }

    fn is_older(&self, definition: &Definition) -> bool {
        self.versions.last_key_value().is_some_and(|(newest, _)| *newest != definition.version())
    }

    /// Returns a copy with all counts set to zero, from which an audit recounts the instances.
    pub(super) fn emptied(&self) -> Counts {
        let mut versions = self.versions.clone();
        for counts in versions.values_mut() {
            counts.total = 0;
            counts.states.fill(0);
        }
        Counts { versions, indexes: self.indexes.emptied(), ..Counts::default() }
    }

    pub(super) fn audit(&self, recounted: &Counts, audit: &mut Audit) {
        audit.compare("instances of a machine", self.total, recounted.total);
        audit.compare("queued instances", self.queued, recounted.queued);
        audit.compare("older instances", &self.in_older_versions, &recounted.in_older_versions);
        audit.compare("bytes of indexes", self.indexes.bytes(), recounted.indexes.bytes());
        audit.quota_bytes += recounted.indexes.bytes();
        for (stored, recounted) in self.versions.values().zip(recounted.versions.values()) {
            audit.compare("instances of a version", stored.total, recounted.total);
            audit.compare("instances in each state", &stored.states, &recounted.states);
        }
    }
}

/// Returns `leaf` and its ancestors. It stops at a region, because the parallel state counts itself.
pub(super) fn counted_states(
    definition: &Definition,
    leaf: StateId,
) -> impl Iterator<Item = StateId> {
    definition
        .ancestors(leaf)
        .take_while(move |it| definition.region(*it) == definition.region(leaf))
}

/// A machine with the counts of its instances.
#[derive(Copy, Clone, Debug)]
pub(crate) struct Population<'a> {
    pub(super) machine: &'a Machine,
    pub(super) counts: &'a Counts,
}

impl Database {
    pub(crate) fn population<'a>(&'a self, machine: &'a Machine) -> Population<'a> {
        Population { machine, counts: &self.instances.machines[&machine.id()] }
    }

    pub(crate) fn find_population(&self, name: &str) -> Result<Population<'_>, QueryError> {
        self.catalog.find(name).map(|machine| self.population(machine))
    }
}

impl<'a> Population<'a> {
    pub(crate) fn latest(self) -> &'a Arc<Definition> {
        self.machine.latest()
    }

    pub(crate) fn total(self) -> u64 {
        self.counts.total
    }

    /// The number of instances that have an older version than the newest.
    pub(crate) fn outdated(self) -> u64 {
        self.counts.versions.range(..self.latest().version()).map(|(_, counts)| counts.total).sum()
    }

    /// Returns the number of instances in `state` and its descendants, across all versions.
    pub(crate) fn count_in(self, path: &str) -> u64 {
        let version = self.latest().version();
        let newest = self.latest().state(path).map(|state| self.occupants(Leaf { version, state }));
        let older = self.counts.in_older_versions.get(path);
        newest.unwrap_or(0) + older.copied().unwrap_or(0)
    }

    pub(crate) fn occupants(self, leaf: Leaf) -> u64 {
        let counts = self.counts.versions.get(&leaf.version);
        counts.map(|counts| counts.states[usize::from(leaf.state.0)]).unwrap_or_default()
    }

    /// The versions that have instances, oldest first.
    pub(crate) fn versions_in_use(self) -> impl DoubleEndedIterator<Item = &'a Arc<Definition>> {
        let in_use = self.counts.versions.iter().filter(|(_, counts)| counts.total > 0);
        in_use.map(move |(version, _)| self.machine.definition(*version))
    }

    /// Returns non-empty leaves that have each instance in `state` (or in the whole machine) exactly
    /// once, oldest version first. A parallel state stands for the leaves of its regions.
    pub(crate) fn occupied(self, state: Option<&str>) -> Vec<Leaf> {
        let within = |definition: &'a Arc<Definition>| {
            let ancestor = state.map(|path| definition.state(path));
            let region = ancestor.flatten().and_then(|it| definition.region(it));
            self.occupied_in_version(definition.version()).into_iter().filter(move |leaf| {
                let contains =
                    |it: Option<_>| it.is_some_and(|it| definition.is_within(leaf.state, it));
                definition.region(leaf.state) == region && ancestor.is_none_or(contains)
            })
        };
        self.versions_in_use().flat_map(within).collect()
    }

    /// Returns the non-empty leaves of all versions, including those in regions.
    pub(crate) fn occupied_leaves(self) -> impl Iterator<Item = Leaf> {
        let all = self.versions_in_use().flat_map(move |it| self.occupied_in_version(it.version()));
        all.filter(move |leaf| self.machine.definition(leaf.version).is_leaf(leaf.state))
    }

    /// Returns the non-empty leaves and parallel states of one version.
    pub(crate) fn occupied_in_version(self, version: u64) -> Vec<Leaf> {
        let Some(counts) = self.counts.versions.get(&version) else { return Vec::new() };
        let definition = self.machine.definition(version);
        let states = definition.states().zip(&counts.states);
        let used = states
            .filter(|(state, within)| **within > 0 && definition.initial_leaf(*state) == *state);
        used.map(|(state, _)| Leaf { version, state }).collect()
    }

    pub(crate) fn path(self, leaf: Leaf) -> &'a str {
        self.machine.definition(leaf.version).state_name(leaf.state)
    }

    /// Returns the path of `leaf`, or that of its parallel state if it is in a region.
    pub(crate) fn outer_path(self, leaf: Leaf) -> &'a str {
        let definition = self.machine.definition(leaf.version);
        let parallel = definition.region(leaf.state).and_then(|region| definition.parent(region));
        definition.state_name(parallel.unwrap_or(leaf.state))
    }

    /// Whether the `indexes` of the newest version are still being built.
    pub(crate) fn is_building_indexes(self) -> bool {
        self.counts.indexes.is_building()
    }

    /// Whether `state` exists in the newest version, or in an older one that still has instances.
    pub(super) fn has_state(self, state: &str) -> bool {
        let mut versions = std::iter::once(self.latest()).chain(self.versions_in_use());
        versions.any(|definition| definition.state(state).is_some())
    }

    pub(super) fn check_state(self, state: &str) -> Result<(), QueryError> {
        if self.has_state(state) {
            return Ok(());
        }
        Err(QueryError::UnknownState {
            machine: self.machine.name().to_owned(),
            state: state.to_owned(),
            suggestion: self.similar_state(state).map(str::to_owned),
        })
    }

    /// The state of the newest version that `state` may be a misspelling of.
    pub(super) fn similar_state(self, state: &str) -> Option<&'a str> {
        did_you_mean(state, self.state_names().take(MAX_SUGGESTION_CANDIDATES))
    }

    pub(super) fn state_names(self) -> impl Iterator<Item = &'a str> {
        self.latest().states().map(move |state| self.latest().state_name(state))
    }
}
