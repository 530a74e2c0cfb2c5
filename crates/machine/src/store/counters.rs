//! Counts of what this node has applied, for metrics.
//!
//! They are part of the head, so they are rolled back with it. They are not saved, and nothing in
//! `apply` reads them, so they may differ between nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::outcome::RejectionCode;
use quorate_definition::{Definition, StateId, TimerId};

use super::Head;
use super::event::EventKind;
use super::instance::Cause;
use super::machine::Handle;

/// The label value that stands for all names without a series of their own. No name can equal it.
pub const OVERFLOW_LABEL: &str = "(other)";
/// The most counters with names, and likewise the most states with gauges.
pub const MAX_SERIES: usize = 1_000;
/// The most of those that one machine gets.
pub const MAX_SERIES_PER_MACHINE: usize = 200;
/// The most keys whose series is remembered.
const MAX_KEYS: usize = 4 * MAX_SERIES;

/// One counter of a machine. All versions of the machine share it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Series {
    /// The machine's name, or [`OVERFLOW_LABEL`], which also stands for unknown machines.
    pub machine: Arc<str>,
    /// What is counted.
    pub counted: Counted,
}

/// What a [`Series`] counts. Each name may be [`OVERFLOW_LABEL`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Counted {
    /// The transitions along one edge.
    Transitions {
        /// The state that they leave.
        from: Arc<str>,
        /// The event, `(timeout)`, `(after NAME)`, `(done TASK)`, `(error TASK)` or `(force)`. An
        /// event that the definition does not name counts under the wildcard that has matched it.
        event: Arc<str>,
        /// The state that they enter.
        to: Arc<str>,
    },
    /// The expirations of a timer in which a transition has failed.
    TimerFailures {
        /// The state that declares the timer, or an empty string for the top level.
        state: Arc<str>,
        /// The key of the timer under `after`, or `timeout`.
        timer: Arc<str>,
    },
    /// The commands that were rejected with this code.
    Rejections(RejectionCode),
}

/// Stands for a series without naming it, so that counting compares only numbers.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Key {
    Transition(Handle, StateId, Cause, StateId),
    TimerFailure(Handle, TimerId),
    Rejection(Option<Handle>, u8),
}

/// A clone is cheap, and the first change after it copies only the values.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counters {
    series: Arc<Vec<Series>>,
    /// Indexed like `series`.
    values: Arc<Vec<u64>>,
    by_key: Arc<BTreeMap<Key, usize>>,
    /// Totals of all machines, which never shrink.
    pub(crate) events: u64,
    pub(crate) transitions: u64,
    pub(crate) rejections: u64,
}

impl Counters {
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Series, u64)> {
        self.series.iter().zip(self.values.iter().copied())
    }

    pub(super) fn count_event(&mut self, kind: EventKind<'_>) {
        self.events += 1;
        let is_migration = matches!(kind, EventKind::Migrated { .. });
        self.transitions += u64::from(kind.target().is_some() && !is_migration);
    }

    pub(super) fn count_transition(
        &mut self,
        (version, definition): (Handle, &Definition),
        from: StateId,
        cause: Cause,
        to: StateId,
    ) {
        self.add(Key::Transition(version, from, cause, to), || {
            let event = cause.label(definition).into();
            let (from, to) = (definition.shared_state(from), definition.shared_state(to));
            (definition.shared_name(), Counted::Transitions { from, event, to })
        });
    }

    pub(crate) fn count_timer_failure(
        &mut self,
        (version, definition): (Handle, &Definition),
        id: TimerId,
    ) {
        self.add(Key::TimerFailure(version, id), || {
            let timer = definition.timer(id);
            let state = timer.state.map(|state| definition.shared_state(state)).unwrap_or_default();
            (
                definition.shared_name(),
                Counted::TimerFailures { state, timer: Arc::clone(&timer.name) },
            )
        });
    }

    /// Removes the series of a deleted machine.
    pub(super) fn forget(&mut self, machine: &str) {
        if self.series.iter().any(|series| &*series.machine == machine) {
            let kept = self.iter().filter(|(series, _)| &*series.machine != machine);
            let (series, values) = kept.map(|(series, value)| (series.clone(), value)).unzip();
            (self.series, self.values) = (Arc::new(series), Arc::new(values));
            self.by_key = Arc::default();
        }
    }

    fn add(&mut self, key: Key, name: impl FnOnce() -> (Arc<str>, Counted)) {
        let index = self.by_key.get(&key).copied().unwrap_or_else(|| {
            let (machine, counted) = name();
            let index = self.find_or_insert(Series { machine, counted });
            if self.by_key.len() >= MAX_KEYS {
                self.by_key = Arc::default();
            }
            Arc::make_mut(&mut self.by_key).insert(key, index);
            index
        });
        Arc::make_mut(&mut self.values)[index] += 1;
    }

    /// Returns the index of `series`, or that of an overflow series if there is no room for it.
    fn find_or_insert(&mut self, mut series: Series) -> usize {
        let find = |series: &Series| self.series.iter().position(|other| other == series);
        if let Some(index) = find(&series) {
            return index;
        }
        let is_full = self.series.len() >= MAX_SERIES;
        let of_machine = self.series.iter().filter(|other| other.machine == series.machine);
        if is_full || of_machine.count() >= MAX_SERIES_PER_MACHINE {
            let other = || Arc::<str>::from(OVERFLOW_LABEL);
            match &mut series.counted {
                Counted::Transitions { from, event, to } => {
                    (*from, *event, *to) = (other(), other(), other());
                }
                Counted::TimerFailures { state, timer } => (*state, *timer) = (other(), other()),
                Counted::Rejections(_) => {}
            }
            if is_full && find(&series).is_none() {
                series.machine = other();
            }
        }
        find(&series).unwrap_or_else(|| {
            Arc::make_mut(&mut self.series).push(series);
            Arc::make_mut(&mut self.values).push(0);
            self.values.len() - 1
        })
    }
}

impl Head {
    pub(crate) fn count_rejection(&mut self, machine: &str, code: RejectionCode) {
        // Callers choose the name, so only that of an existing machine becomes a label.
        let found = self.machines.get_key_value(machine);
        let key = Key::Rejection(found.map(|(_, machine)| machine.handle), code.number());
        self.counters.rejections += 1;
        self.counters.add(key, || {
            let name = found.map_or_else(|| OVERFLOW_LABEL.into(), |(name, _)| Arc::clone(name));
            (name, Counted::Rejections(code))
        });
    }
}

#[cfg(test)]
mod tests {
    use super::{Cause, Counters, Definition, MAX_KEYS, StateId};

    #[test]
    fn counting_a_known_edge_does_not_allocate_and_keys_are_bounded() {
        let (mut counters, definition) = (Counters::default(), Definition::lifecycle());
        let mut count = |version| {
            counters.count_transition((version, &definition), StateId(0), Cause::Force, StateId(1));
        };
        (0..5_000).for_each(&mut count);
        assert_eq!(allocation_counter::measure(|| count(4_999)).count_total, 0);
        assert!(counters.by_key.len() <= MAX_KEYS);
        assert_eq!(*counters.values, [5_001]);
    }
}
