//! Checks that the background work of one machine does not starve the timers of another.

use quorate_machine::{EventFilter, LogPosition, View};
use quorate_sim::check::Violation;

use crate::definitions::MACHINES;
use crate::twin::instances;

/// Each of two machines gets at least every second wake entry. A turn may only offer deferred events
/// again, which no client sees, so a machine can seem idle for a few turns.
const MAX_IDLE_ENTRIES: u32 = 8;

#[derive(Debug, Default)]
pub(crate) struct Turns {
    feed_end: LogPosition,
    machines: [Idleness; MACHINES.len()],
}

#[derive(Debug, Default)]
struct Idleness {
    /// The number of wake entries since the last event of the machine.
    entries: u32,
    /// The ids and deadlines of the instances that were overdue at the last look.
    overdue: Vec<(String, u64)>,
}

impl Turns {
    pub(crate) fn after_wake(&mut self, view: &View, log_ms: u64) -> Result<(), Violation> {
        let feed_end = view.feed_end().map(|end| end.log).unwrap_or_default();
        let since = std::mem::replace(&mut self.feed_end, feed_end);
        for (machine, idleness) in MACHINES.into_iter().zip(&mut self.machines) {
            let filter =
                EventFilter { machine: Some(machine.to_owned()), ..EventFilter::default() };
            let is_idle = !view.is_paused()
                && !view.suspended_machines().iter().any(|it| it == machine)
                && view.feed_after(since, &filter, 1).is_ok_and(|it| it.events.is_empty());
            if !is_idle {
                *idleness = Idleness::default();
                continue;
            }
            idleness.entries += 1;
            // Reading all instances is slow, so the looks get rarer.
            if idleness.entries < MAX_IDLE_ENTRIES || !idleness.entries.is_power_of_two() {
                continue;
            }
            let overdue: Vec<_> = instances(view, machine)
                .filter_map(|it| Some((it.id, it.deadline_ms?)))
                .filter(|(_, deadline_ms)| *deadline_ms <= view.time_at(log_ms))
                .collect();
            ensure!(
                overdue.is_empty() || overdue != idleness.overdue,
                "machines take turns",
                "a machine is passed over: {machine} with the timers {overdue:?}"
            );
            idleness.overdue = overdue;
        }
        Ok(())
    }
}
