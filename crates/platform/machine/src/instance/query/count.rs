//! Counts instances by state: from the in-memory counters, or by a scan if there is a condition.

use std::collections::BTreeMap;

use quorate_api::instance::Count;
use quorate_definition::meter::Meter;
use quorate_definition::{LEAF_SEPARATOR, ancestor_paths, is_within_path};

use super::list::{Filter, MAX_LIST_SCAN, Selection};
use crate::error::QueryError;
use crate::instance::Database;
use crate::instance::index::plan::Order;

/// The progress of an incremental count; see [`View::count_step`](crate::View::count_step).
#[derive(Clone, Debug)]
pub struct Tally {
    filter: Filter,
    after: Option<Vec<u8>>,
    /// The instances that were found so far, by state.
    pub count: Count,
    /// Whether the scan has finished, so that `count` is final.
    pub is_complete: bool,
}

/// Adds an instance in `state` to the counts of its leaves and their ancestors.
fn add_to_count(count: &mut Count, state: &str) {
    count.total += 1;
    let mut previous = "";
    for leaf in state.split(LEAF_SEPARATOR) {
        count.states.get_mut(leaf).into_iter().for_each(|sum| *sum += 1);
        // Add the leaf to `parents` too, because a leaf of one version may be a parent in another.
        // The ancestors that regions share are counted only for the first.
        for path in ancestor_paths(leaf).take_while(|path| !is_within_path(previous, path)) {
            count.parents.get_mut(path).into_iter().for_each(|sum| *sum += 1);
        }
        previous = leaf;
    }
}

impl Database {
    /// Counts the instances in each state, over all versions. The states of the newest version
    /// appear even if they have none.
    pub(crate) fn count(&self, machine: &str) -> Result<Count, QueryError> {
        let definition = self.catalog.find(machine)?.latest();
        let population = self.find_population(machine)?;
        let occupied: Vec<_> = population.occupied_leaves().collect();
        let mut count = Count {
            machine: definition.name().to_owned(),
            version: definition.version(),
            total: population.total(),
            states: BTreeMap::new(),
            parents: BTreeMap::new(),
            position: self.feed().end(),
        };
        let leaves = definition.states().filter(|state| definition.is_leaf(*state));
        let paths = leaves.map(|leaf| definition.state_name(leaf));
        for path in paths.chain(occupied.iter().map(|leaf| population.path(*leaf))) {
            count.states.insert(path.to_owned(), 0);
            let parents = ancestor_paths(path).skip(1);
            count.parents.extend(parents.map(|it| (it.to_owned(), population.count_in(it))));
        }
        for leaf in occupied {
            let sum = count.states.get_mut(population.path(leaf)).expect("it was added above");
            *sum += population.occupants(leaf);
        }
        Ok(count)
    }

    /// Implements [`View::tally`](crate::View::tally).
    pub(crate) fn tally(
        &self,
        machine: &str,
        condition: String,
        now_ms: u64,
    ) -> Result<Tally, QueryError> {
        let mut count = Count { total: 0, ..self.count(machine)? };
        count.states.values_mut().chain(count.parents.values_mut()).for_each(|sum| *sum = 0);
        let filter = Filter { condition: Some(condition), now_ms, ..Filter::default() };
        Ok(Tally { filter, after: None, count, is_complete: false })
    }

    /// Implements [`View::count_step`](crate::View::count_step).
    pub(crate) fn count_step(&self, tally: &mut Tally) -> Result<(), QueryError> {
        let Tally { filter, after, count, is_complete: is_complete @ false } = tally else {
            return Ok(());
        };
        let population = self.find_population(&count.machine)?;
        let mut selection = Selection::new(self, population, filter)?;
        let plans = selection.planner.plans(&Order::Any, &Meter::default());
        // An index may answer alone, but it does not have the leaves of all regions in one entry.
        let has_regions =
            population.occupied_leaves().any(|it| population.outer_path(it) != population.path(it));
        let covering = plans.iter().find(|it| it.is_covering(&selection.planner.predicate));
        let start = after.take();
        if let Some(plan) = covering.filter(|_| !has_regions) {
            let mut entries = plan.entries(self, false, start.as_deref()).peekable();
            let counted = entries.by_ref().take(MAX_LIST_SCAN).inspect(|entry| {
                add_to_count(count, entry.state.expect("a covering index has the state"));
            });
            *after =
                counted.last().filter(|_| entries.peek().is_some()).map(|it| it.position.to_vec());
        } else {
            let entries = plans[0].entries(self, false, start.as_deref());
            *after = selection.walk(&plans[0], entries, |instance| {
                add_to_count(count, instance.state_name());
                true
            });
        }
        *is_complete = after.is_none();
        Ok(())
    }
}
