//! Takes the steps of a `compensate` state, once `invocation` has made them due.

use std::sync::Arc;

use quorate_api::incident::WorkKind;
use quorate_definition::invocation::COMPENSATED_EVENT;
use quorate_definition::task::TaskEvent;

use crate::chart::Cause;
use crate::choice::{Choice, InstanceChoice, InstanceName};
use crate::instance::{Apply, Instance};
use crate::invocation::{begin_undo, finish_compensation};
use crate::job::Step;

impl Apply<'_> {
    /// Takes the steps that the current command has made due. Timer entries take those for which the
    /// budget does not suffice.
    pub(crate) fn compensate_newly_due(&mut self) {
        for (machine, id) in std::mem::take(&mut self.db.tasks.due_compensations) {
            if self.meter.is_exhausted() {
                break;
            }
            let name = InstanceName { machine: &machine, id: &id };
            (self.on_step)(Choice::Instance(name, InstanceChoice::CatchUp));
            self.load_current(&machine, &id);
        }
        // `load_current` has taken any step that these have made due in turn, or has left it to a timer
        // entry.
        self.db.tasks.due_compensations.clear();
    }

    /// Begins to undo the next run, or takes `onDone` if there is none. Saves the instance.
    pub(super) fn compensate(&mut self, instance: &mut Instance<'_>) {
        instance.record.runs.compensation_due_ms = None;
        if begin_undo(self, instance) {
            return self.save_without_revision(instance);
        }
        let definition = Arc::clone(&instance.definition);
        let on_done = &definition.node(instance.record.state).on_done;
        match self.decide(
            instance,
            Cause::Compensated,
            on_done,
            &TaskEvent::empty(COMPENSATED_EVENT),
        ) {
            Ok(decided) => {
                finish_compensation(self, instance);
                self.write_decided(instance, decided);
            }
            Err(reason) => {
                let subject = instance.subject(WorkKind::Transition, COMPENSATED_EVENT);
                self.stall(instance, Step::Compensation, None, subject, reason);
                self.save_without_revision(instance);
            }
        }
    }
}
