//! Fires the timeouts of states, and deletes instances whose retention has ended.

use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;

use crate::apply::fire::{EvalContext, Occupancy, time_out};
use crate::registry::Registry;
use crate::store::instance::{Cause, RecordMeta, RequestDetails};

/// Bounds how long timeouts can delay other commands.
const MAX_TIMEOUTS_PER_ENTRY: usize = 1_000;

impl Registry {
    /// Fires the timeout of an instance if it has expired, or deletes the instance if its state is
    /// final. Call this before applying a command to it.
    pub(crate) fn time_out(&mut self, context: &Context, machine: &str, id: &str, meter: &Meter) {
        if self.indexes.next_deadline().is_none_or(|(at_ms, ..)| *at_ms > context.timestamp_ms) {
            // Fast path: usually no timeout has expired, so the instance need not be looked up.
            return;
        }
        let Some(found) = self.machines.get(machine) else { return };
        let Some(instance) = found.instances.get(id) else { return };
        if instance.deadline_ms.is_none_or(|deadline_ms| deadline_ms > context.timestamp_ms) {
            return;
        }
        let definition = found.definition_of(instance);
        let name = definition.shared_name();
        let occupancy = Occupancy { machine: found, indexes: &self.indexes };
        meter.start_instance();
        match time_out(definition, &EvalContext::of(id, instance, context, None, occupancy, meter))
        {
            Some(step) => {
                let meta = RecordMeta::with(context, RequestDetails::default());
                self.change(&name, id, meter, |instance, limits| {
                    instance.transition(Cause::Timeout, step, meta, limits)
                });
            }
            None => self.delete_with_event(
                &name,
                id,
                RecordMeta::with(context, RequestDetails::default()),
                meter,
            ),
        }
    }

    /// Fires expired timeouts within a budget of their own. Later entries fire the rest.
    pub(crate) fn fire_due_timeouts(&mut self, context: &Context) {
        let meter = Meter::default();
        for _ in 0..MAX_TIMEOUTS_PER_ENTRY {
            let due =
                self.indexes.next_deadline().filter(|(at_ms, ..)| *at_ms <= context.timestamp_ms);
            let Some((_, id, machine)) = due.cloned() else { return };
            self.time_out(context, &machine, &id, &meter);
            if meter.is_exhausted() {
                return;
            }
        }
    }
}
