//! Limits the cardinality of metrics: decides which counts have a series of their own.
//!
//! Users choose the names of machines, states and events, so the number of series must be bounded.
//! A count receives its labels when it is first used and keeps them, because Prometheus expects
//! that a counter never moves to another series.

use std::sync::Arc;

use quorate_api::outcome::RejectionCode;
use serde::{Deserialize, Serialize};

/// The metric label that replaces names beyond the cardinality limits. It is not a valid name.
pub const OVERFLOW_LABEL: &str = "(other)";

/// The maximum number of fully labeled counters in the metrics, and also of states with gauges.
pub const MAX_SERIES: usize = 1_000;

/// Like [`MAX_SERIES`], for one machine.
pub const MAX_SERIES_PER_MACHINE: usize = 200;

/// The labels of one counter in the metrics. All versions of a machine share the counter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Series {
    /// The machine's name, or [`OVERFLOW_LABEL`], which also stands for unknown machines.
    pub machine: Arc<str>,
    /// The kind of counter, with its labels other than the machine.
    pub counted: Counted,
}

/// What a [`Series`] counts. Each name may be [`OVERFLOW_LABEL`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Counted {
    /// Counts the transitions from one state to another on one event.
    Transitions {
        /// The source state of the transitions.
        from: Arc<str>,
        /// The event, `(timeout)`, `(after NAME)`, `(done TASK)`, `(error TASK)` or `(force)`. An
        /// event that the definition does not name counts under the wildcard that has matched it.
        event: Arc<str>,
        /// The target state of the transitions.
        to: Arc<str>,
    },
    /// Counts how often a timer expired and its transition failed.
    TimerFailures {
        /// The state that declares the timer, or an empty string for the top level.
        state: Arc<str>,
        /// The key of the timer under `after`, or `timeout`.
        timer: Arc<str>,
    },
    /// Counts the commands that were rejected with this code.
    Rejections(RejectionCode),
}

/// Which labels a counter has in the metrics.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Labels {
    All,
    /// The counter has only the machine label, because its machine had too many metric series.
    OnlyMachine,
    /// The counter has no labels, because the registry had too many metric series.
    None,
}

#[derive(Copy, Clone, Debug, Serialize, Deserialize)]
pub(super) struct Counter {
    pub(super) value: u64,
    pub(super) labels: Labels,
}

/// The number of fully labeled counters, in one machine and in the registry.
pub(super) struct SeriesCounts<'a> {
    pub(super) in_machine: &'a mut usize,
    pub(super) in_registry: &'a mut usize,
}

impl SeriesCounts<'_> {
    /// Creates a counter at 0, with as many labels as the limits on metric cardinality allow.
    pub(super) fn new_counter(&mut self) -> Counter {
        let labels = if *self.in_machine >= MAX_SERIES_PER_MACHINE {
            Labels::OnlyMachine
        } else if *self.in_registry >= MAX_SERIES {
            Labels::None
        } else {
            *self.in_machine += 1;
            *self.in_registry += 1;
            Labels::All
        };
        Counter { value: 0, labels }
    }
}

impl Counted {
    /// Replaces all user-chosen names with [`OVERFLOW_LABEL`].
    pub(super) fn without_names(&self) -> Counted {
        let other = || Arc::from(OVERFLOW_LABEL);
        match self {
            Counted::Transitions { .. } => {
                Counted::Transitions { from: other(), event: other(), to: other() }
            }
            Counted::TimerFailures { .. } => {
                Counted::TimerFailures { state: other(), timer: other() }
            }
            Counted::Rejections(code) => Counted::Rejections(*code),
        }
    }
}

/// Builds the list of metric series, and sums the counters that have the same labels.
#[derive(Default)]
pub(super) struct SeriesList {
    named: Vec<(Series, u64)>,
    /// The series with overflow labels. There are few, so a linear search suffices.
    overflow: Vec<(Series, u64)>,
}

impl SeriesList {
    pub(super) fn add(&mut self, machine: &Arc<str>, counted: Counted, counter: Counter) {
        let machine = match counter.labels {
            Labels::All | Labels::OnlyMachine => Arc::clone(machine),
            Labels::None => OVERFLOW_LABEL.into(),
        };
        let unnamed = counted.without_names();
        let is_unique = counted != unnamed || matches!(counted, Counted::Rejections(_));
        if counter.labels == Labels::All && is_unique {
            return self.named.push((Series { machine, counted }, counter.value));
        }
        let series = Series { machine, counted: unnamed };
        match self.overflow.iter_mut().find(|(other, _)| *other == series) {
            Some((_, value)) => *value += counter.value,
            None => self.overflow.push((series, counter.value)),
        }
    }

    pub(super) fn finish(mut self) -> Vec<(Series, u64)> {
        self.named.append(&mut self.overflow);
        self.named
    }
}
