//! The replicated statistics of a machine: how often each edge was taken, and after how long
//! (ADR 64).
//!
//! They are part of the head, so they are rolled back with it, and a checkpoint saves those that
//! have changed. They never influence a reply, a metered cost or the quota.
//!
//! A duration starts at the previous transition of the instance. Its record has that time, unless
//! the transition was imported or a migration has followed it. Then the time is kept under a key of
//! its own, a *start*, until the next transition.

use std::io;
use std::sync::Arc;

use quorate_definition::StateId;
use quorate_replica::state_machine::Context;
use quorate_store::Table;
use serde::{Deserialize, Serialize};

use super::counters::OVERFLOW_LABEL;
use super::histogram::Histogram;
use super::instance::{Cause, Loaded};
use super::log::EventId;
use super::machine::Machine;
use super::{Head, View, decode, key, to_slice};

/// The most triggers that an edge counts by name.
pub const MAX_TRIGGERS_PER_EDGE: usize = 16;

/// The statistics of one machine. A change after a clone copies only one edge.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Statistics {
    pub(crate) since_ms: u64,
    /// Sorted by `from` and `to`.
    pub(crate) edges: Vec<Arc<Edge>>,
    pub(crate) dropped: u64,
    /// The last event for which a start was stored. An instance that has changed since has none,
    /// which spares nearly all transitions the lookup.
    last_start: Option<EventId>,
    /// Whether the table has an older copy, or none. Local to this node.
    #[serde(skip)]
    is_unsaved: bool,
}

/// An edge has the paths of its leaves, so that all versions share it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Edge {
    /// `None` for creations.
    pub(crate) from: Option<Arc<str>>,
    pub(crate) to: Arc<str>,
    /// The count of each trigger, in the order of their first use.
    pub(crate) triggers: Vec<(Arc<str>, u64)>,
    pub(crate) durations_ms: Histogram,
}

impl Edge {
    fn count(&mut self, trigger: &str) {
        let find = |name: &str| self.triggers.iter().position(|(other, _)| **other == *name);
        let is_full = self.triggers.len() >= MAX_TRIGGERS_PER_EDGE;
        let name = if is_full { OVERFLOW_LABEL } else { trigger };
        match find(trigger).or_else(|| find(name)) {
            Some(index) => self.triggers[index].1 += 1,
            None => self.triggers.push((name.into(), 1)),
        }
    }
}

impl Machine {
    pub(super) fn edge_count(&self) -> usize {
        self.statistics.as_ref().map_or(0, |statistics| statistics.edges.len())
    }
}

impl Head {
    fn statistics_mut(&mut self, machine: &str) -> &mut Statistics {
        let since_ms = self.now_ms;
        let new = || Arc::new(Statistics { since_ms, ..Statistics::default() });
        let statistics =
            Arc::make_mut(self.machine_mut(machine).statistics.get_or_insert_with(new));
        statistics.is_unsaved = true;
        statistics
    }

    /// Reads the statistics of all machines.
    pub(super) fn load_statistics(&mut self, table: &Table) -> io::Result<()> {
        for machine in Arc::make_mut(&mut self.machines).values_mut().map(Arc::make_mut) {
            let Some(bytes) = table.get(&key::statistics(machine.handle))? else { continue };
            machine.statistics = Some(postcard::from_bytes(&bytes).map_err(super::inconsistent)?);
            self.edges += machine.edge_count();
        }
        Ok(())
    }
}

impl View {
    /// Counts a new instance.
    pub(super) fn count_creation(&mut self, loaded: &Loaded<'_>) {
        self.count_edge(loaded, (None, loaded.instance.state), "(create)", None);
    }

    /// Counts a transition. Call this before the instance is changed and its event is appended.
    pub(super) fn count_transition(
        &mut self,
        context: &Context,
        loaded: &Loaded<'_>,
        (cause, to): (Cause, StateId),
        original_time_ms: Option<u64>,
    ) {
        let start_ms = self.take_start(loaded);
        if let Some(time_ms) = original_time_ms {
            self.store_start(loaded, time_ms);
        }
        // An import can claim any time. If that is before the previous one, the duration is unknown.
        let duration_ms = original_time_ms.unwrap_or(context.timestamp_ms).checked_sub(start_ms);
        let trigger = cause.label(&loaded.definition);
        self.count_edge(loaded, (Some(loaded.instance.state), to), &trigger, duration_ms);
    }

    /// Lets the duration of an instance run on through its migration, which is the next event.
    pub(super) fn keep_start(&mut self, loaded: &Loaded<'_>) {
        let start_ms = self.take_start(loaded);
        self.store_start(loaded, start_ms);
    }

    /// Returns the time of the instance's last transition or creation, and removes its start.
    pub(super) fn take_start(&mut self, loaded: &Loaded<'_>) -> u64 {
        let instance = &loaded.instance;
        if instance.revision == 1 {
            return instance.created_ms;
        }
        let statistics = self.head.machines[loaded.definition.name()].statistics.as_ref();
        if statistics.and_then(|it| it.last_start) < Some(instance.history.last()) {
            return instance.changed_ms;
        }
        let key = key::start(instance.history.created);
        let Some(bytes) = self.get(&key) else { return instance.changed_ms };
        self.table.delete(key);
        decode(&bytes)
    }

    /// Stores a start for the next event, after [`View::take_start`] has removed the previous one.
    fn store_start(&mut self, loaded: &Loaded<'_>, time_ms: u64) {
        let event = self.head.log.next_id();
        self.head.statistics_mut(loaded.definition.name()).last_start = Some(event);
        self.table.insert(key::start(loaded.instance.history.created), to_slice(&time_ms));
    }

    fn count_edge(
        &mut self,
        Loaded { definition, .. }: &Loaded<'_>,
        (from, to): (Option<StateId>, StateId),
        trigger: &str,
        duration_ms: Option<u64>,
    ) {
        let has_room = self.head.edges < self.limits.max_edges;
        let Statistics { edges, dropped, .. } = self.head.statistics_mut(definition.name());
        let paths = (from.map(|from| definition.state_name(from)), definition.state_name(to));
        let found = edges.binary_search_by(|edge| (edge.from.as_deref(), &*edge.to).cmp(&paths));
        let index = match found {
            Ok(index) => index,
            Err(index) if has_room && edges.len() < self.limits.max_edges_per_machine => {
                let edge = Edge {
                    from: from.map(|from| definition.shared_state(from)),
                    to: definition.shared_state(to),
                    triggers: Vec::new(),
                    durations_ms: Histogram::default(),
                };
                edges.insert(index, Arc::new(edge));
                index
            }
            Err(_) => {
                *dropped += 1;
                return;
            }
        };
        let edge = Arc::make_mut(&mut edges[index]);
        edge.count(trigger);
        if let Some(duration_ms) = duration_ms {
            edge.durations_ms.record(duration_ms);
        }
        self.head.edges += usize::from(found.is_err());
    }

    /// Writes the statistics that have changed into the table.
    pub(super) fn save_statistics(&mut self) {
        let is_unsaved = |it: &Machine| it.statistics.as_ref().is_some_and(|it| it.is_unsaved);
        let machines = self.head.machines.iter().filter(|(_, machine)| is_unsaved(machine));
        let unsaved: Vec<_> = machines.map(|(name, it)| (Arc::clone(name), it.handle)).collect();
        for (name, handle) in unsaved {
            let statistics = self.head.statistics_mut(&name);
            statistics.is_unsaved = false;
            self.table.put(key::statistics(handle), to_slice(statistics));
        }
    }

    /// Removes the statistics of a machine that has just been deleted.
    pub(super) fn remove_statistics(&mut self, machine: &Machine) {
        if machine.statistics.is_some() {
            self.head.edges -= machine.edge_count();
            self.table.delete(key::statistics(machine.handle));
        }
    }
}
