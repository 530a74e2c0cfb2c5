//! Queries for metrics. The number of their results is bounded, whatever users define or send.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_definition::meter::Meter;

use super::{QueryError, reading};
use crate::apply::cost::SEEK_COST;
use crate::store::View;
use crate::store::counters::{MAX_SERIES, MAX_SERIES_PER_MACHINE, OVERFLOW_LABEL, Series};
use crate::store::machine::{Machine, Slot};

/// The budget for finding the oldest instances. A state needs one seek for each version in use.
pub(super) const AGE_BUDGET: usize = 4 * MAX_SERIES * SEEK_COST;

/// The instances in one leaf state of a machine, in all versions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StateUsage {
    /// The machine's name, or [`OVERFLOW_LABEL`].
    pub machine: Arc<str>,
    /// The state's name, or [`OVERFLOW_LABEL`].
    pub state: Arc<str>,
    /// The number of instances.
    pub instances: u64,
    /// When the oldest of them entered the state, in milliseconds since the Unix epoch. `None` if
    /// there is none, if the state is final, or if it was not looked up.
    pub oldest_since_ms: Option<u64>,
}

/// What a registry has applied since it was opened or restored, in all machines.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Activity {
    /// Creations and transitions, including forced ones and those of timers.
    pub transitions: u64,
    /// Rejected commands.
    pub rejections: u64,
    /// The number of events in the feed when counting began.
    origin: u64,
}

impl Activity {
    /// Returns what was applied after `earlier`, or `None` if a snapshot was restored in between.
    pub fn since(self, earlier: Activity) -> Option<Activity> {
        let transitions = self.transitions.checked_sub(earlier.transitions)?;
        let rejections = self.rejections.checked_sub(earlier.rejections)?;
        (self.origin == earlier.origin).then_some(Activity { transitions, rejections, ..self })
    }
}

impl View {
    /// Returns the totals from which rates are computed. Nodes may differ.
    pub fn activity(&self) -> Activity {
        let counters = &self.head.counters;
        Activity {
            transitions: counters.transitions,
            rejections: counters.rejections,
            origin: self.head.feed.len - counters.events,
        }
    }

    /// Returns what this registry has counted since it was opened or restored. Nodes may differ.
    pub fn counters(&self) -> impl Iterator<Item = (&Series, u64)> {
        self.head.counters.iter()
    }

    /// Returns the instances per state, starting with the machine that was defined first. States
    /// beyond [`MAX_SERIES_PER_MACHINE`] and [`MAX_SERIES`] are summed up.
    ///
    /// Reads one instance for each state that has some and is not final.
    ///
    /// # Errors
    /// If the store fails.
    pub fn state_usage(&self) -> Result<Vec<StateUsage>, QueryError> {
        let mut machines: Vec<_> = self.head.machines.iter().collect();
        machines.sort_unstable_by_key(|(_, machine)| machine.handle);
        let (mut usage, meter) = (Vec::new(), Meter::new(AGE_BUDGET));
        let overflow = |machine, instances| StateUsage {
            machine,
            state: OVERFLOW_LABEL.into(),
            instances,
            oldest_since_ms: None,
        };
        reading(|| {
            let mut unlisted = self.instances();
            for (name, machine) in machines {
                let room = MAX_SERIES.saturating_sub(usage.len()).min(MAX_SERIES_PER_MACHINE);
                if room == 0 {
                    usage.push(overflow(OVERFLOW_LABEL.into(), unlisted));
                    break;
                }
                unlisted -= machine.total();
                let (states, mut rest) = (states_in_use(machine), machine.total());
                let has_overflow = states.len() > room;
                for (state, (instances, slots)) in states.into_iter().take(room) {
                    rest -= instances;
                    let oldest = self.oldest(machine, &slots, &meter);
                    let oldest_since_ms = oldest.map(|(since_ms, _)| since_ms);
                    let machine = Arc::clone(name);
                    usage.push(StateUsage { machine, state, instances, oldest_since_ms });
                }
                usage.extend(has_overflow.then(|| overflow(Arc::clone(name), rest)));
            }
            Ok(usage)
        })
    }

    /// When the oldest instance in `slots` entered its state, and its version.
    pub(super) fn oldest(
        &self,
        machine: &Machine,
        slots: &[Slot],
        meter: &Meter,
    ) -> Option<(u64, u64)> {
        if slots.is_empty() || meter.is_exhausted() {
            return None;
        }
        let (_, id) = self.by_age(machine, slots, None, meter).next()?;
        let instance = &self.load_indexed(machine, &id, meter).instance;
        Some((self.head.time_resets.since_ms(instance), instance.version))
    }
}

/// The leaves of the newest version and the occupied ones of older versions: the number of instances
/// in each, and its occupied slots that are not final in their version.
pub(super) fn states_in_use(machine: &Machine) -> BTreeMap<Arc<str>, (u64, Vec<Slot>)> {
    let mut states = BTreeMap::<_, (u64, Vec<Slot>)>::new();
    for (version, state) in machine.all_occupied() {
        let definition = machine.definition(version);
        let (instances, slots) = states.entry(definition.shared_state(state)).or_default();
        *instances += machine.occupants((version, state)).count;
        if !definition.is_final(state) {
            slots.push((version, state));
        }
    }
    let latest = machine.latest();
    for leaf in latest.states().filter(|state| latest.is_leaf(*state)) {
        states.entry(latest.shared_state(leaf)).or_default();
    }
    states
}
