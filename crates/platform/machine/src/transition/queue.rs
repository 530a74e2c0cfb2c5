//! Gives the free slots of a state with a limit to the instances that wait for one, in FIFO order.

use std::sync::Arc;

use quorate_api::incident::WorkKind;

use super::timers::{check_caught_up, load_current};
use super::write::write_transition;
use crate::chart::{ALWAYS, AwaitedLimits, Cause, Macrostep, Mode, StateChange};
use crate::cost::LOOKUP_COST;
use crate::error::Reason;
use crate::events::Details;
use crate::instance::{
    Apply, Demand, Instance, admissible_head, block_step, save_without_revision, set_queues,
    unblock_steps,
};
use crate::job::{Job, LimitKey, Step};

/// Runs [`Job::ServeQueue`]: admits waiting instances to the free slots, within the budget.
pub(crate) fn serve_queue(apply: &mut Apply<'_>, machine: &Arc<str>, limit: LimitKey) {
    let head = |apply: &Apply<'_>| {
        apply.meter.charge(LOOKUP_COST);
        admissible_head(apply.db, apply.db.catalog.get(machine)?, &limit)
    };
    while let Some(waiter) = head(apply) {
        let instance = load_current(apply, machine, &waiter.id);
        // An overdue timer may just have taken the instance out of the queue.
        let instance = instance.filter(|_| head(apply).as_ref() == Some(&waiter));
        let is_behind = |it: &Instance<'_>| check_caught_up(it, apply.entry.timestamp_ms).is_err();
        let must_yield = instance.as_ref().is_some_and(is_behind);
        if let Some(mut instance) = instance.filter(|_| !must_yield) {
            take_always(&mut apply.with_trace(instance.queued_trace()), &mut instance);
        }
        if must_yield || apply.meter.is_exhausted() {
            return apply.jobs_mut().push(machine, &Job::ServeQueue(limit));
        }
    }
}

/// Takes the enabled `always` transitions of an instance, and saves it. If they fail, the instance
/// leaves its wait queues, so that it does not block the instances behind it.
pub(super) fn take_always(apply: &mut Apply<'_>, instance: &mut Instance<'_>) {
    let entry = apply.anonymous_entry();
    let apply = &mut apply.with_entry(&entry);
    match decide_always(apply, instance) {
        Ok(change) if change.has_effect() => {
            return write_transition(apply, instance, Cause::Always, change, Details::default());
        }
        Ok(change) => {
            unblock_steps(apply, instance, |step| step == Step::Always);
            set_queues(apply, instance, &change.awaited);
        }
        Err(reason) => {
            let subject = instance.subject(WorkKind::Transition, ALWAYS);
            block_step(apply, instance, Step::Always, None, subject, reason);
            set_queues(apply, instance, &AwaitedLimits::default());
        }
    }
    save_without_revision(apply, instance);
}

fn decide_always(apply: &Apply<'_>, instance: &Instance<'_>) -> Result<StateChange, Reason> {
    instance.check_not_timed_out(None)?;
    apply.meter.start_instance();
    let eval = apply.db.eval_context(instance, apply.entry, None, apply.meter);
    let change = Macrostep::new(&instance.definition, &eval, Mode::Full).finish()?;
    if change.has_effect() {
        instance.check_not_timed_out(Some(&change))?;
        apply.db.admit(Demand::Step(instance, change.to.state()))?;
    }
    Ok(change)
}
