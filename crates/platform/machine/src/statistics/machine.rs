//! The statistics of one machine.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::outcome::RejectionCode;
use quorate_api::statistics::{self as api, EdgeStatistics};
use quorate_definition::{Definition, TimerId};
use serde::{Deserialize, Serialize};

use super::Traversal;
use super::histogram::Histogram;
use super::series::{Counted, Counter, Labels, OVERFLOW_LABEL, SeriesCounts, SeriesList};
use crate::storage::broken_invariant;

/// The maximum number of triggers (events or timers) counted by name for one pair of states.
pub const MAX_TRIGGERS_PER_EDGE: usize = 16;

/// The statistics of one machine. States are identified by path, so all versions share the counts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct MachineStatistics {
    /// The time of the first creation or transition.
    since_ms: Option<u64>,
    /// The counts per (`from`, `to`) pair of states, sorted. The `Arc` makes copy-on-write cheap.
    edges: Vec<Arc<Edge>>,
    /// The number of creations and transitions left out of `edges`, because it was at its limit.
    dropped: Option<Counter>,
    /// The failures of timers, by state and timer name.
    timer_failures: BTreeMap<(Arc<str>, Arc<str>), Counter>,
    /// The number of rejected commands, by numeric rejection code.
    rejections: BTreeMap<u8, Counter>,
    /// The number of this machine's counters that have their own, fully labeled metric series.
    pub(super) series: usize,
    /// Whether the statistics have changed since they were last saved. Local to this node.
    #[serde(skip)]
    pub(super) is_unsaved: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Edge {
    /// The source state, or `None` if this edge counts the creations of instances.
    from: Option<Arc<str>>,
    to: Arc<str>,
    /// The number of transitions for each trigger (event or timer), in order of first use.
    triggers: Vec<(Arc<str>, Counter)>,
    durations_ms: Histogram,
}

impl Edge {
    fn count(&mut self, trigger: &str, series: &mut SeriesCounts<'_>) {
        let find = |name: &str| self.triggers.iter().position(|(other, _)| **other == *name);
        let is_full = self.triggers.len() >= MAX_TRIGGERS_PER_EDGE;
        let name = if is_full { OVERFLOW_LABEL } else { trigger };
        let index = find(trigger).or_else(|| find(name)).unwrap_or_else(|| {
            // Creations are not exported as metrics, so their counters do not use up a series.
            let unlisted = Counter { value: 0, labels: Labels::None };
            let counter = if self.from.is_some() { series.new_counter() } else { unlisted };
            self.triggers.push((name.into(), counter));
            self.triggers.len() - 1
        });
        self.triggers[index].1.value += 1;
    }

    fn describe(&self) -> EdgeStatistics {
        let counts = self.triggers.iter().map(|(name, counter)| (name.to_string(), counter.value));
        EdgeStatistics {
            from: self.from.as_deref().map(str::to_owned),
            to: self.to.to_string(),
            count: counts.clone().fold(0, |sum, (_, count)| count.saturating_add(sum)),
            triggers: counts.collect(),
            median_ms: self.durations_ms.percentile(50),
            p90_ms: self.durations_ms.percentile(90),
        }
    }
}

pub(super) fn counted_rejections(code: u8) -> Counted {
    let code = RejectionCode::from_number(code);
    Counted::Rejections(code.unwrap_or_else(|| broken_invariant("unknown rejection code")))
}

/// In the `count_*` methods, `all_series` is the number of fully labeled metrics of all machines.
impl MachineStatistics {
    pub(super) fn edge_count(&self) -> usize {
        self.edges.len()
    }

    /// Counts a creation or a transition. Returns whether this added a new pair of states (edge).
    pub(super) fn count_traversal(
        &mut self,
        traversal: &Traversal<'_>,
        max_edges: usize,
        all_series: &mut usize,
    ) -> bool {
        let Traversal { definition, from, to, .. } = *traversal;
        let series = &mut SeriesCounts { in_machine: &mut self.series, in_registry: all_series };
        self.since_ms.get_or_insert(traversal.now_ms);
        let paths = (from.map(|from| definition.state_name(from)), definition.state_name(to));
        let found = self.edges.binary_search_by(|it| (it.from.as_deref(), &*it.to).cmp(&paths));
        let index = match found {
            Ok(index) => index,
            Err(index) if self.edges.len() < max_edges => {
                let edge = Edge {
                    from: from.map(|from| definition.shared_state(from)),
                    to: definition.shared_state(to),
                    triggers: Vec::new(),
                    durations_ms: Histogram::default(),
                };
                self.edges.insert(index, Arc::new(edge));
                index
            }
            Err(_) => {
                self.dropped.get_or_insert_with(|| series.new_counter()).value += 1;
                return false;
            }
        };
        let edge = Arc::make_mut(&mut self.edges[index]);
        edge.count(traversal.trigger, series);
        if let Some(duration_ms) = traversal.duration_ms {
            edge.durations_ms.record(duration_ms);
        }
        found.is_err()
    }

    pub(super) fn count_timer_failure(
        &mut self,
        definition: &Definition,
        id: TimerId,
        all_series: &mut usize,
    ) {
        let timer = definition.timer(id);
        let state = timer.state.map(|state| definition.shared_state(state)).unwrap_or_default();
        let mut names = (state, Arc::clone(&timer.name));
        if !self.timer_failures.contains_key(&names) {
            let mut series = SeriesCounts { in_machine: &mut self.series, in_registry: all_series };
            let counter = series.new_counter();
            // Beyond the limit on metric series, drop the names: only metrics would show them.
            if counter.labels != Labels::All {
                names = (OVERFLOW_LABEL.into(), OVERFLOW_LABEL.into());
            }
            self.timer_failures.entry(names.clone()).or_insert(counter);
        }
        self.timer_failures.entry(names).and_modify(|counter| counter.value += 1);
    }

    pub(super) fn count_rejection(&mut self, code: RejectionCode, all_series: &mut usize) {
        let mut series = SeriesCounts { in_machine: &mut self.series, in_registry: all_series };
        self.rejections.entry(code.number()).or_insert_with(|| series.new_counter()).value += 1;
    }

    pub(super) fn describe(&self, out: &mut api::Statistics) {
        out.since_ms = self.since_ms;
        out.edges = self.edges.iter().map(|edge| edge.describe()).collect();
        out.dropped = self.dropped.map_or(0, |dropped| dropped.value);
    }

    pub(super) fn list_series(&self, machine: &Arc<str>, list: &mut SeriesList) {
        for edge in &self.edges {
            let Some(from) = &edge.from else { continue };
            for (trigger, counter) in &edge.triggers {
                let counted = Counted::Transitions {
                    from: Arc::clone(from),
                    event: Arc::clone(trigger),
                    to: Arc::clone(&edge.to),
                };
                list.add(machine, counted, *counter);
            }
        }
        if let Some(dropped) = self.dropped {
            let other = || Arc::from(OVERFLOW_LABEL);
            let counted = Counted::Transitions { from: other(), event: other(), to: other() };
            list.add(machine, counted, dropped);
        }
        for (names, counter) in &self.timer_failures {
            let (state, timer) = names.clone();
            list.add(machine, Counted::TimerFailures { state, timer }, *counter);
        }
        for (code, counter) in &self.rejections {
            list.add(machine, counted_rejections(*code), *counter);
        }
    }
}
