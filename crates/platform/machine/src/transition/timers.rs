//! Fires the timers of instances, and deletes instances whose retention has ended.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use quorate_api::incident::WorkKind;
use quorate_definition::TimerKind;

use super::compensation::compensate;
use super::deferred::offer_deferred;
use super::queue::take_always;
use super::write::{write_deletion, write_transition};
use crate::blocked::BlockHandle;
use crate::chart::{Cause, Expiry, RunningTimer, Trigger, timers};
use crate::cost::{MACROSTEP_BUDGET, SEEK_COST, WRITE_COST};
use crate::error::Reason;
use crate::events::{Address, Details};
use crate::instance::{
    Apply, BlockedStep, Instance, block_step, save_without_revision, unblock_steps,
};
use crate::invocation::has_undo_entries;
use crate::job::Step;
use crate::storage::key::text_of;

/// The maximum number of timers that one instance fires in a row. After this many, or after
/// [`MACROSTEP_BUDGET`], new timers are delayed by [`LOOP_PAUSE_MS`] to break a possible loop.
const MAX_TIMERS_IN_A_ROW: usize = 100;
const LOOP_PAUSE_MS: u64 = 1_000;
/// How long deletion by `retain` is postponed while an instance has cancelled work that still runs,
/// or entries in its undo log.
const RETAIN_PAUSE_MS: u64 = 60_000;

/// Wraps a run, item or task as proof that its instance has no overdue timers or deferred events
/// that the work could overtake. For an existing instance, only [`catch_up`] creates the proof.
#[derive(Copy, Clone)]
pub(crate) struct CaughtUp<T>(T);

impl CaughtUp<()> {
    /// The proof for a deleted instance, which has nothing to catch up on.
    pub(crate) const DELETED: CaughtUp<()> = CaughtUp(());
}

impl<T> CaughtUp<T> {
    /// Transfers the proof of having caught up to `work`, which must belong to the same instance.
    pub(crate) fn with<U>(self, work: U) -> CaughtUp<U> {
        CaughtUp(work)
    }

    pub(super) fn into_inner(self) -> T {
        self.0
    }
}

impl<T> Deref for CaughtUp<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for CaughtUp<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

/// Fails if the instance still has overdue timers or deferred events, because [`load_current`] ran
/// out of budget. No other event may move the instance until they have run.
pub(crate) fn check_caught_up(instance: &Instance<'_>, now_ms: u64) -> Result<(), Reason> {
    let due_ms = instance.due_ms();
    if due_ms.is_some_and(|due_ms| due_ms <= now_ms) { Err(Reason::CatchingUp) } else { Ok(()) }
}

/// Fails if the instance has not [caught up](check_caught_up), or if its timeout has expired but
/// the transition failed. A forced transition is exempt from both checks.
pub(crate) fn check_ready_for(
    instance: &Instance<'_>,
    trigger: &Trigger,
    now_ms: u64,
) -> Result<(), Reason> {
    if matches!(trigger, Trigger::Force { .. }) {
        return Ok(());
    }
    check_caught_up(instance, now_ms)?;
    instance.check_not_timed_out(None)
}

/// Fires an instance's overdue timers and deferred events, if it exists. Fails if some remain.
pub(crate) fn catch_up(
    apply: &mut Apply<'_>,
    machine: &str,
    id: &str,
) -> Result<CaughtUp<()>, Reason> {
    let now_ms = apply.entry.timestamp_ms;
    if apply.db.has_due_timer(machine, now_ms)
        && let Some(instance) = load_current(apply, machine, id)
    {
        check_caught_up(&instance, now_ms)?;
    }
    Ok(CaughtUp(()))
}

/// Reads an instance for a command. Its expired timers fire first, in order, within their
/// budget; see [`check_caught_up`]. Returns `None` if the machine or the instance does not exist,
/// or if its retention has ended.
///
/// Nothing fires in a suspended machine, whose instances are read only to be deleted.
pub(crate) fn load_current<'a>(
    apply: &mut Apply<'_>,
    machine: &str,
    id: &'a str,
) -> Option<Instance<'a>> {
    let instance = apply.db.load(apply.db.catalog.get(machine)?, id, apply.meter)?;
    if apply.db.suspensions.contains(machine) {
        return Some(instance);
    }
    let outer = apply.db.suspensions.begin_work(&instance.definition.shared_name());
    // The request that finds a timer overdue has not caused it.
    let instance = fire_expired(&mut apply.with_trace(None), instance);
    apply.db.suspensions.end_work(outer);
    instance
}

/// Reads the instance at an address like [`load_current`], unless it has been deleted.
pub(crate) fn load_current_at<'a>(
    apply: &mut Apply<'_>,
    address: &'a Address,
) -> Option<Instance<'a>> {
    let instance = load_current(apply, &address.machine, &address.id);
    instance.filter(|instance| instance.record.history.created() == address.created)
}

fn fire_expired<'a>(apply: &mut Apply<'_>, mut instance: Instance<'a>) -> Option<Instance<'a>> {
    let Apply { entry, meter, .. } = *apply;
    let now_ms = entry.timestamp_ms;
    let budget = apply.db.limits().catch_up_budget;
    let spent_before = meter.spent();
    let mut is_loop = false;
    for fired in 1.. {
        let spent = meter.spent() - spent_before;
        // Stop when the budget is spent, and leave the overdue work to a later log entry. New
        // timers are delayed, so even an instance with repeating timers eventually catches up.
        if is_loop && spent > budget && check_caught_up(&instance, now_ms).is_err() {
            pause_new_timers(apply, &mut instance);
            break;
        }
        is_loop |= fired >= MAX_TIMERS_IN_A_ROW || spent > budget.min(MACROSTEP_BUDGET);
        let record = &mut instance.record;
        let timer = record.timers.first().copied().filter(|timer| timer.at_ms <= now_ms);
        let next_ms = timer.map_or(now_ms, |timer| timer.at_ms);
        // Run a due compensation step first, unless a timer expired before it.
        if record.runs.compensation_due_ms.is_some_and(|due_ms| due_ms <= next_ms) {
            if is_loop {
                record.runs.compensation_due_ms = now_ms.checked_add(LOOP_PAUSE_MS);
                save_without_revision(apply, &mut instance);
            } else {
                compensate(&mut apply.with_entry(&apply.anonymous_entry()), &mut instance);
            }
            continue;
        }
        // Deliver due deferred events, unless a timer expired before them. They cannot loop,
        // because nothing defers new events here.
        let deferred_ms = instance.deferred_due_ms();
        if deferred_ms.is_some_and(|due_ms| timer.is_none() || due_ms <= next_ms) {
            offer_deferred(apply, &mut instance);
            continue;
        }
        let Some(due) = timer else { break };
        if instance.definition.timer(due.id).kind == TimerKind::Retain {
            let runs = &instance.record.runs;
            if !runs.spawned.is_empty() {
                // The end of the last spawned run starts the timer again.
                instance.record.timers.stop(due.id);
                instance.record.timers.extend([RunningTimer::off(due.id, due.started_ms)]);
                save_without_revision(apply, &mut instance);
                continue;
            }
            if runs.stopping > 0 || has_undo_entries(apply.db, &instance, meter) {
                instance.record.timers.postpone(now_ms, now_ms.saturating_add(RETAIN_PAUSE_MS));
                save_without_revision(apply, &mut instance);
                continue;
            }
            write_deletion(apply, instance, Details::default());
            return None;
        }
        fire_timer(apply, &mut instance, due, is_loop);
    }
    Some(instance)
}

/// Delays the timers that the current log entry has started by `LOOP_PAUSE_MS`. Only older work
/// then remains overdue, so the instance catches up in a finite number of entries.
fn pause_new_timers(apply: &mut Apply<'_>, instance: &mut Instance<'_>) {
    let now_ms = apply.entry.timestamp_ms;
    let after_pause_ms = now_ms.saturating_add(LOOP_PAUSE_MS);
    let record = &mut instance.record;
    let new = record.timers.iter().filter(|timer| timer.started_ms >= now_ms);
    let paused: Vec<_> = new.map(|timer| timer.not_before(after_pause_ms)).collect();
    record.timers.extend(paused);
    if let Some(due_ms) = &mut record.runs.compensation_due_ms {
        *due_ms = after_pause_ms.max(*due_ms);
    }
    save_without_revision(apply, instance);
}

fn fire_timer(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    due: RunningTimer,
    is_loop: bool,
) {
    let Apply { entry, meter, .. } = *apply;
    let definition = Arc::clone(&instance.definition);
    let id = due.id;
    meter.start_instance();
    let mut eval = apply.db.eval_context(instance, entry, None, meter);
    // A timer has no actor, even if a caller's command triggered the catch-up.
    eval.actor = None;
    let is_running = instance.record.timers.find(id) == Some(due);
    let mut expiry = if is_running {
        timers::expire(&definition, &eval, due)
    } else {
        timers::retry(&definition, &eval, due, &instance.record.timers)
    };
    // While a failed timeout is blocked, only another timeout may take a transition.
    if !instance.is_timeout(Step::Timer(id))
        && let Ok(Some(change)) = &expiry.result
    {
        expiry.result = instance.check_not_timed_out(Some(change)).and(expiry.result);
    }
    let Expiry { result, next } = expiry;
    settle_timer(apply, instance, due, result.as_ref().err());
    let after_pause_ms = entry.timestamp_ms.saturating_add(LOOP_PAUSE_MS);
    let Ok(Some(mut change)) = result else {
        let earliest_ms = if is_loop { after_pause_ms } else { 0 };
        let next = next.map(|timer| timer.not_before(earliest_ms));
        instance.record.timers.stop(id);
        instance.record.timers.extend(next);
        return save_without_revision(apply, instance);
    };
    if change.started.find(id).is_none() && definition.timers(&change.to).any(|it| it == id) {
        change.started.extend(next);
    }
    if let Some(pause_ms) = apply.db.pause_after_step_ms(instance, change.to.state()) {
        let earliest_ms = entry.timestamp_ms.saturating_add(pause_ms);
        change.started.postpone(earliest_ms, earliest_ms);
    } else if is_loop && !change.is_final(&definition) {
        change.started.postpone(after_pause_ms, after_pause_ms);
    }
    write_transition(apply, instance, Cause::Timer(id), change, Details::default());
}

/// Records an expired timer as blocked work if its transition failed, and unblocks it otherwise.
fn settle_timer(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    due: RunningTimer,
    failure: Option<&Reason>,
) {
    let step = Step::Timer(due.id);
    // A failed occurrence of a repeating timer stays blocked even if a later one succeeds.
    if failure.is_none() && instance.blocked_step(step).is_some_and(|it| it.timer != Some(due)) {
        return;
    }
    let Some(reason) = failure else {
        return unblock_steps(apply, instance, |other| other == step);
    };
    let definition = Arc::clone(&instance.definition);
    apply.db.statistics.count_timer_failure(instance.machine_id, &definition, due.id);
    let subject = instance.subject(WorkKind::Timer, &definition.timer(due.id).name);
    block_step(apply, instance, step, Some(due), subject, reason.clone());
}

/// Fires the expired timers of a machine, within the budget.
pub(crate) fn fire_due_timers(apply: &mut Apply<'_>, machine: &str) {
    apply.meter.charge(SEEK_COST);
    let max = apply
        .db
        .limits()
        .max_instances_per_timer_step
        .min(apply.meter.budget().div_ceil(WRITE_COST));
    for id in apply.db.instances_due(machine, apply.entry.timestamp_ms, max) {
        let id = text_of(&id);
        load_current(apply, machine, id);
        if apply.meter.is_exhausted() {
            return;
        }
    }
}

/// Runs [`Job::RetryStep`](crate::job::Job::RetryStep): retries an instance's blocked transition.
pub(crate) fn retry_step(apply: &mut Apply<'_>, address: &Address, block: BlockHandle) {
    let now_ms = apply.entry.timestamp_ms;
    let Some(instance) =
        &mut load_current_at(apply, address).filter(|it| check_caught_up(it, now_ms).is_ok())
    else {
        return;
    };
    // Catching up may have fired a timer that left the state, which removes the blocked step.
    let Some(BlockedStep { step, timer, .. }) = instance.step_blocked_by(block) else { return };
    match step {
        Step::Timer(_) => fire_timer(apply, instance, timer.expect("the step is a timer"), false),
        Step::Compensation => compensate(&mut apply.with_entry(&apply.anonymous_entry()), instance),
        Step::Always => take_always(apply, instance),
        Step::Cancel => {
            instance.offer_deferred_at(now_ms);
            save_without_revision(apply, instance);
            load_current_at(apply, address);
        }
    }
}

/// Discards the incident of a failed automatic transition. Refuses unless the transition is that of
/// a timer other than `timeout`.
pub(crate) fn discard_step(
    apply: &mut Apply<'_>,
    address: &Address,
    block: BlockHandle,
) -> Result<(), Reason> {
    let instance =
        &mut apply.db.load_at(address, apply.meter).expect("its deletion unblocks the step");
    let step = instance.step_blocked_by(block).expect("the instance has the block handle").step;
    if !matches!(step, Step::Timer(_)) || instance.is_timeout(step) {
        return Err(Reason::CannotDiscard);
    }
    unblock_steps(apply, instance, |other| other == step);
    save_without_revision(apply, instance);
    Ok(())
}
