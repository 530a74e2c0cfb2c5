//! Executes the steps of a `compensate` state that the `invocation` module has scheduled.

use std::sync::Arc;

use quorate_api::incident::WorkKind;
use quorate_definition::invocation::COMPENSATED_EVENT;
use quorate_definition::task::TaskEvent;

use super::timers::load_current;
use super::write::write_decided;
use crate::chart::Cause;
use crate::instance::{Apply, Instance, block_step, save_without_revision};
use crate::invocation::{begin_undo, decide_transition, finish_compensation};
use crate::job::Step;

/// Runs the compensation steps that the current command has scheduled. Steps beyond the budget are
/// left to wake entries.
pub(crate) fn compensate_newly_due(apply: &mut Apply<'_>) {
    for (machine, id) in std::mem::take(&mut apply.db.tasks.due_compensations) {
        if apply.meter.is_exhausted() {
            break;
        }
        load_current(apply, &machine, &id);
    }
    // Forget the steps that the loop itself scheduled: they have run, or a wake entry runs them.
    apply.db.tasks.due_compensations.clear();
}

/// Runs one compensation step and saves the instance: starts to undo the next run, or takes the
/// state's `onDone` if nothing is left to undo.
pub(super) fn compensate(apply: &mut Apply<'_>, instance: &mut Instance<'_>) {
    instance.record.runs.compensation_due_ms = None;
    if begin_undo(apply, instance) {
        return save_without_revision(apply, instance);
    }
    let definition = Arc::clone(&instance.definition);
    let on_done = &definition.node(instance.record.state).on_done;
    match decide_transition(
        apply,
        instance,
        Cause::Compensated,
        on_done,
        &TaskEvent::empty(COMPENSATED_EVENT),
    ) {
        Ok(decided) => {
            let apply = &mut apply.with_trace(instance.compensation_trace());
            finish_compensation(apply, instance);
            write_decided(apply, instance, decided);
        }
        Err(reason) => {
            let subject = instance.subject(WorkKind::Transition, COMPENSATED_EVENT);
            block_step(apply, instance, Step::Compensation, None, subject, reason);
            save_without_revision(apply, instance);
        }
    }
}
