//! Counts, for each machine, the transitions between each pair of states (an *edge*) with their
//! durations (ADR 16), the rejected commands and the failed timers. The statistics API and the
//! metrics of a node both read these counts.
//!
//! | key | value |
//! |---|---|
//! | `STATISTICS` machine | the statistics of that machine |
//!
//! Statistics are replicated, but never influence a reply, a metered cost or the quota. They stay
//! in memory, and a checkpoint saves those of the machines that have changed.

mod histogram;
mod machine;
mod series;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use quorate_api::outcome::RejectionCode;
use quorate_definition::{Definition, StateId, TimerId};
use serde::{Deserialize, Serialize};

pub(crate) use self::histogram::Histogram;
pub use self::machine::MAX_TRIGGERS_PER_EDGE;
use self::machine::{MachineStatistics, counted_rejections};
pub use self::series::{Counted, MAX_SERIES, MAX_SERIES_PER_MACHINE, OVERFLOW_LABEL, Series};
use self::series::{Counter, Labels, SeriesList};
use crate::catalog::{Catalog, MachineId};
use crate::limits::Limits;
use crate::storage::key::{Feature, Key, kind};
use crate::storage::record::to_slice;
use crate::storage::{SharedMap, Storage};

/// The statistics of all machines. A clone is cheap.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Statistics {
    /// The number of creations and transitions in all machines, including deleted machines.
    transitions: u64,
    rejections: u64,
    /// The number of rejected commands that named an unknown machine, by numeric rejection code.
    /// The machine names are not kept, because callers could create any number of metric labels.
    unknown_machines: Arc<BTreeMap<u8, u64>>,
    /// The number of distinct (source, target) state pairs that are counted, in all machines.
    edges: usize,
    series: usize,
    #[serde(skip)]
    machines: SharedMap<MachineId, MachineStatistics>,
    /// The value of `transitions` when the state was last loaded. Not replicated.
    #[serde(skip)]
    loaded_at: u64,
}

/// The total numbers of transitions and rejections in all machines of a registry.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Activity {
    /// The number of creations and transitions, including forced and timer transitions.
    pub transitions: u64,
    /// The number of rejected commands.
    pub rejections: u64,
    loaded_at: u64,
}

impl Activity {
    /// Returns the increase since `earlier`, or `None` if a snapshot was restored in between.
    pub fn since(self, earlier: Activity) -> Option<Activity> {
        let transitions = self.transitions.checked_sub(earlier.transitions)?;
        let rejections = self.rejections.checked_sub(earlier.rejections)?;
        let is_continuous = self.loaded_at == earlier.loaded_at;
        is_continuous.then_some(Activity { transitions, rejections, ..self })
    }
}

/// A creation or a transition of an instance, to be counted in the statistics.
#[derive(Copy, Clone, Debug)]
pub(crate) struct Traversal<'a> {
    pub(crate) definition: &'a Definition,
    /// The source state, or `None` if the instance is being created.
    pub(crate) from: Option<StateId>,
    pub(crate) to: StateId,
    pub(crate) trigger: &'a str,
    /// The time since the instance's previous transition or its creation, if known.
    pub(crate) duration_ms: Option<u64>,
    pub(crate) now_ms: u64,
}

fn statistics_key(machine: MachineId) -> Key {
    Key::new(kind::STATISTICS).bytes(&machine.to_be_bytes())
}

impl Statistics {
    pub(crate) fn load(storage: &Storage, catalog: &Catalog) -> io::Result<Statistics> {
        let mut statistics: Statistics = storage.load_metadata(&Feature::Statistics.key())?;
        statistics.loaded_at = statistics.transitions;
        for machine in catalog.machines() {
            let stored = storage.load_metadata(&statistics_key(machine.id()))?;
            statistics.machines.insert_mut(machine.id(), stored);
        }
        Ok(statistics)
    }

    pub(crate) fn save(&mut self, storage: &mut Storage) {
        storage.put(Feature::Statistics.key(), to_slice(self));
        let unsaved = self.machines.iter().filter(|(_, machine)| machine.is_unsaved);
        for id in unsaved.map(|(id, _)| *id).collect::<Vec<_>>() {
            let machine = self.machines.get_mut(&id).expect("it was just found");
            machine.is_unsaved = false;
            storage.put(statistics_key(id), to_slice(machine));
        }
    }

    pub(crate) fn count_traversal(
        &mut self,
        machine: MachineId,
        traversal: &Traversal<'_>,
        limits: &Limits,
    ) {
        self.transitions += 1;
        let has_capacity = self.edges < limits.max_edges;
        let max_edges = if has_capacity { limits.max_edges_per_machine } else { 0 };
        let is_new_edge = self.update(machine, |machine, series| {
            machine.count_traversal(traversal, max_edges, series)
        });
        self.edges += usize::from(is_new_edge);
    }

    pub(crate) fn count_timer_failure(
        &mut self,
        machine: MachineId,
        definition: &Definition,
        timer: TimerId,
    ) {
        self.update(machine, |machine, series| {
            machine.count_timer_failure(definition, timer, series)
        });
    }

    /// Counts a rejected command. `machine` is `None` if the command named an unknown machine.
    pub(crate) fn count_rejection(&mut self, machine: Option<MachineId>, code: RejectionCode) {
        self.rejections += 1;
        match machine {
            Some(id) => self.update(id, |machine, series| machine.count_rejection(code, series)),
            None => {
                *Arc::make_mut(&mut self.unknown_machines).entry(code.number()).or_default() += 1
            }
        }
    }

    pub(crate) fn remove_machine(&mut self, storage: &mut Storage, id: MachineId) {
        if let Some(machine) = self.machines.get(&id) {
            self.edges -= machine.edge_count();
            self.series -= machine.series;
            self.machines.remove_mut(&id);
            storage.delete(statistics_key(id));
        }
    }

    fn update<T>(
        &mut self,
        id: MachineId,
        change: impl FnOnce(&mut MachineStatistics, &mut usize) -> T,
    ) -> T {
        let Some(machine) = self.machines.get_mut(&id) else {
            self.machines.insert_mut(id, MachineStatistics::default());
            return self.update(id, change);
        };
        machine.is_unsaved = true;
        change(machine, &mut self.series)
    }

    pub(crate) fn activity(&self) -> Activity {
        Activity {
            transitions: self.transitions,
            rejections: self.rejections,
            loaded_at: self.loaded_at,
        }
    }

    /// Writes the machine's transition counts and durations into `out`.
    pub(crate) fn describe(
        &self,
        machine: MachineId,
        out: &mut quorate_api::statistics::Statistics,
    ) {
        if let Some(machine) = self.machines.get(&machine) {
            machine.describe(out);
        }
    }

    pub(crate) fn series(&self, catalog: &Catalog) -> Vec<(Series, u64)> {
        let mut list = SeriesList::default();
        for machine in catalog.machines() {
            if let Some(statistics) = self.machines.get(&machine.id()) {
                statistics.list_series(&machine.latest().shared_name(), &mut list);
            }
        }
        for (code, value) in self.unknown_machines.iter() {
            let counter = Counter { value: *value, labels: Labels::None };
            list.add(&OVERFLOW_LABEL.into(), counted_rejections(*code), counter);
        }
        list.finish()
    }
}
