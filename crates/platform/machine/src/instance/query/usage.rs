//! Reports the number of instances in each state and the age of the oldest one, for metrics and
//! statistics. The work of these queries is bounded, regardless of what users define.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::statistics::{self as api, StateStatistics};
use quorate_definition::meter::Meter;

use crate::cost::SEEK_COST;
use crate::error::QueryError;
use crate::instance::Database;
use crate::instance::population::{Leaf, Population};
use crate::statistics::{MAX_SERIES, MAX_SERIES_PER_MACHINE, OVERFLOW_LABEL};

/// The budget for finding the oldest instances. A state needs one seek for each version in use.
const AGE_BUDGET: usize = 4 * MAX_SERIES * SEEK_COST;

/// The instances in one leaf state of a machine, in all versions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StateUsage {
    /// The machine's name, or [`OVERFLOW_LABEL`].
    pub machine: Arc<str>,
    /// The state's name, or [`OVERFLOW_LABEL`].
    pub state: Arc<str>,
    /// The number of instances.
    pub instances: u64,
    /// When the oldest instance entered the state, in milliseconds since the Unix epoch. `None` if
    /// the state is empty or final, or if the lookup was skipped to bound the query's work.
    pub oldest_since_ms: Option<u64>,
}

/// The instances in the states with the same path, summed over all versions of a machine.
#[derive(Default)]
struct PathUsage {
    instances: u64,
    /// The leaves with this path that have instances and are not final in their version.
    open: Vec<Leaf>,
}

impl Database {
    /// Implements [`View::state_usage`](crate::View::state_usage).
    pub(crate) fn state_usage(&self) -> Vec<StateUsage> {
        let mut machines: Vec<_> = self.catalog.machines().collect();
        machines.sort_unstable_by_key(|machine| machine.id());
        let meter = Meter::new(AGE_BUDGET);
        let overflow = |machine, instances| StateUsage {
            machine,
            state: OVERFLOW_LABEL.into(),
            instances,
            oldest_since_ms: None,
        };
        let mut usage = Vec::new();
        let mut unlisted = self.instance_count();
        for machine in machines {
            let capacity = MAX_SERIES.saturating_sub(usage.len()).min(MAX_SERIES_PER_MACHINE);
            if capacity == 0 {
                usage.push(overflow(OVERFLOW_LABEL.into(), unlisted));
                break;
            }
            let population = self.population(machine);
            let name = machine.latest().shared_name();
            unlisted -= population.total();
            let states = states_in_use(population);
            let has_overflow = states.len() > capacity;
            let rest = states.values().skip(capacity).map(|it| it.instances).sum();
            for (state, PathUsage { instances, open }) in states.into_iter().take(capacity) {
                let oldest = self.oldest(population, &open, &meter);
                let oldest_since_ms = oldest.map(|(since_ms, _)| since_ms);
                usage.push(StateUsage {
                    machine: Arc::clone(&name),
                    state,
                    instances,
                    oldest_since_ms,
                });
            }
            usage.extend(has_overflow.then(|| overflow(name, rest)));
        }
        usage
    }

    /// Implements [`View::statistics`](crate::View::statistics).
    pub(crate) fn machine_statistics(
        &self,
        machine: &str,
        now_ms: u64,
    ) -> Result<api::Statistics, QueryError> {
        let population = self.find_population(machine)?;
        let meter = Meter::new(AGE_BUDGET);
        let states = states_in_use(population).into_iter().map(|(state, usage)| {
            let oldest = self.oldest(population, &usage.open, &meter);
            StateStatistics {
                state: state.to_string(),
                instances: usage.instances,
                oldest_since_ms: oldest.map(|(since_ms, _)| since_ms),
                oldest_version: oldest.map(|(_, version)| version),
            }
        });
        let mut statistics = api::Statistics {
            machine: machine.to_owned(),
            time_ms: now_ms,
            since_ms: None,
            position: self.feed().end(),
            states: states.collect(),
            edges: Vec::new(),
            dropped: 0,
        };
        self.statistics.describe(population.machine.id(), &mut statistics);
        Ok(statistics)
    }

    /// Returns when the first instance in `leaves` entered its state, and its version, unless the
    /// budget is spent.
    fn oldest(
        &self,
        population: Population<'_>,
        leaves: &[Leaf],
        meter: &Meter,
    ) -> Option<(u64, u64)> {
        if meter.is_exhausted() {
            return None;
        }
        meter.charge(SEEK_COST * leaves.len());
        leaves.iter().filter_map(|it| Some((self.oldest_ms(population, *it)?, it.version))).min()
    }
}

/// Counts instances by state path, for the newest version's leaves and non-empty older leaves.
fn states_in_use(population: Population<'_>) -> BTreeMap<Arc<str>, PathUsage> {
    let mut states = BTreeMap::<_, PathUsage>::new();
    for leaf in population.occupied_leaves() {
        let definition = population.machine.definition(leaf.version);
        let usage = states.entry(definition.shared_state(leaf.state)).or_default();
        usage.instances += population.occupants(leaf);
        if !definition.is_final(leaf.state) {
            usage.open.push(leaf);
        }
    }
    let latest = population.latest();
    for leaf in latest.states().filter(|state| latest.is_leaf(*state)) {
        states.entry(latest.shared_state(leaf)).or_default();
    }
    states
}
