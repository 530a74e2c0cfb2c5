//! Delivers the event `invoke.stopped`, once `invocation` has made it due.

use std::sync::Arc;

use quorate_definition::meter::JSON_BYTES_PER_UNIT;
use quorate_definition::task::STOPPED_EVENT;

use crate::chart::{Cause, Trigger};
use crate::events::Details;
use crate::instance::{Apply, Instance};
use crate::invocation::is_unhandled;
use crate::task::TaskStep;

/// The bounds of the wait before a transition that has failed is tried again.
const MIN_RETRY_MS: u64 = 1_000;
const MAX_RETRY_MS: u64 = 5 * 60_000;

impl Apply<'_> {
    /// Delivers the events that the current command has made due. Timer entries deliver those for
    /// which the budget does not suffice.
    pub(crate) fn deliver_newly_stopped(&mut self) {
        for (machine, id) in std::mem::take(&mut self.db.tasks.newly_stopped) {
            if self.meter.is_exhausted() {
                break;
            }
            (self.on_step)(TaskStep::FireTimers { machine: &machine, id: &id });
            self.load_current(&machine, &id);
        }
        // Whatever these deliveries have made due in turn, `load_current` has dealt with, or has
        // left to a timer entry.
        self.db.tasks.newly_stopped.clear();
    }

    /// Delivers an event that is due.
    pub(super) fn deliver_stopped(&mut self, instance: &mut Instance<'_>) {
        let definition = Arc::clone(&instance.definition);
        let event = self.stopped_event(instance, &definition);
        let transitions = definition.transitions(instance.record.state, STOPPED_EVENT);
        let reason = match self.decide(instance, Cause::Stopped, transitions, &event) {
            Ok(decided) => return self.write_decided(instance, decided, None),
            Err(reason) => reason,
        };

        let data = event.to_json();
        self.meter.charge(data.len() / JSON_BYTES_PER_UNIT);
        let trigger = &Trigger::Event(STOPPED_EVENT.to_owned());
        self.record_rejection(
            instance,
            trigger,
            reason.code(),
            Details::of(self.entry, Some(&data)),
        );
        if is_unhandled(&reason) {
            // The outcomes stay for the next state that asks for them.
            instance.record.tasks.stopping.is_waiting = false;
            instance.record.tasks.stopping.due_ms = None;
            return self.save_without_revision(instance);
        }
        // Nobody can propose the event again, and a full state may get room. Waiting for as long as
        // the instance has been unchanged doubles the delay each time.
        let idle_ms = self.entry.timestamp_ms.saturating_sub(instance.record.changed_ms);
        let delay_ms = idle_ms.clamp(MIN_RETRY_MS, MAX_RETRY_MS);
        instance.record.tasks.stopping.due_ms = self.entry.timestamp_ms.checked_add(delay_ms);
        self.save_without_revision(instance);
    }
}
