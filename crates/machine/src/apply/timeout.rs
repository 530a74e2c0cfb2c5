//! Fires the timeouts of states, and deletes instances whose retention has ended.

use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;

use crate::apply::fire::{EvalContext, Occupancy, time_out};
use crate::registry::Registry;
use crate::store::event::Details;
use crate::store::instance::{Cause, Deadline, Loaded};
use crate::store::quota::{MIN_TIMEOUT_MS_OVER_QUOTA, Work};

/// Bounds how long timeouts can delay other commands.
const MAX_TIMEOUTS_PER_ENTRY: usize = 1_000;

impl Registry {
    /// Reads an instance for a command. If its timeout has expired, fires that first, or deletes
    /// the instance if its state is final. Returns `None` if the machine or the instance does not
    /// exist.
    pub(crate) fn load_current<'a>(
        &mut self,
        context: &Context,
        machine: &str,
        id: &'a str,
        meter: &Meter,
    ) -> Option<Loaded<'a>> {
        let machine = self.head.machines.get(machine)?;
        let mut loaded = self.load(machine, id, meter)?;
        if loaded.instance.deadline_ms.is_none_or(|at_ms| at_ms > context.timestamp_ms) {
            return Some(loaded);
        }
        meter.start_instance();
        let eval =
            EvalContext::of(&loaded, context, None, Occupancy { machine, view: self }, meter);
        let Some(mut change) = time_out(&loaded.definition, &eval) else {
            self.delete_instance(context, loaded, Details::default(), meter);
            return None;
        };
        if let Deadline::New(Some(at_ms)) = &mut change.deadline
            && !loaded.definition.is_final(change.to)
            && self.head.check_quota(loaded.definition.name(), Work::Existing).is_err()
        {
            *at_ms = context.timestamp_ms.saturating_add(MIN_TIMEOUT_MS_OVER_QUOTA).max(*at_ms);
        }
        let step = (Cause::Timeout, change);
        self.write_transition(context, &mut loaded, step, Details::default(), meter);
        Some(loaded)
    }

    /// Fires expired timeouts within a budget of their own. Later entries fire the rest.
    pub(crate) fn fire_due_timeouts(&mut self, context: &Context) {
        let meter = Meter::default();
        for _ in 0..MAX_TIMEOUTS_PER_ENTRY {
            let due = self.next_deadline().filter(|(at_ms, _)| *at_ms <= context.timestamp_ms);
            let Some(deadline) = due.filter(|_| !meter.is_exhausted()) else { return };
            let (machine, id) = self.instance_with_deadline(deadline);
            self.load_current(context, &machine, &id, &meter);
        }
    }
}
