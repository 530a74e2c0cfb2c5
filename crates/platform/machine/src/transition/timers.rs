//! Fires the timers of instances, and deletes instances whose retention has ended.

use std::sync::Arc;

use quorate_api::incident::WorkKind;
use quorate_definition::TimerKind;

use crate::blocked::Hold;
use crate::chart::{Cause, Expiry, RunningTimer, Trigger, timers};
use crate::choice::{Choice, InstanceChoice, InstanceName};
use crate::cost::{MACROSTEP_BUDGET, SEEK_COST, WRITE_COST};
use crate::error::Reason;
use crate::events::{Address, Details};
use crate::instance::{Apply, Instance, Stalled};
use crate::invocation::has_undo_entries;
use crate::job::Step;
use crate::storage::key::text_of;

/// A timer can start another one that is due at once, or by the next entry. After this many in a
/// row, or after [`MACROSTEP_BUDGET`], new ones wait for at least [`LOOP_PAUSE_MS`].
const MAX_TIMERS_IN_A_ROW: usize = 100;
const LOOP_PAUSE_MS: u64 = 1_000;
/// By how much `retain` is put off, each time that it finds an instance with cancelled work that still
/// runs, or with entries in its undo log.
const RETAIN_PAUSE_MS: u64 = 60_000;

impl Instance<'_> {
    fn retry_of(&self, step: Step) -> InstanceChoice<'_> {
        match step {
            Step::Timer(id) => {
                let timer = self.definition.timer(id);
                let state = timer.state.map_or("", |state| self.definition.state_name(state));
                InstanceChoice::RetryTimer { state, name: &timer.name }
            }
            Step::Compensation => InstanceChoice::RetryCompensation,
            Step::Deferred => InstanceChoice::RetryDeferred,
        }
    }

    /// Fails if [`Apply::load_current`] has left overdue timers or deferred events to a later entry.
    /// They come first, so no other event may move the instance yet.
    pub(crate) fn check_caught_up(&self, now_ms: u64) -> Result<(), Reason> {
        let due_ms = self.due_ms();
        if due_ms.is_some_and(|due_ms| due_ms <= now_ms) { Err(Reason::CatchingUp) } else { Ok(()) }
    }

    /// Fails if the instance has not [caught up](Self::check_caught_up), or if it has timed out and
    /// could not leave its state. An operator can force it out of that state in both cases.
    pub(crate) fn check_ready_for(&self, trigger: &Trigger, now_ms: u64) -> Result<(), Reason> {
        if matches!(trigger, Trigger::Force { .. }) {
            return Ok(());
        }
        self.check_caught_up(now_ms)?;
        self.check_not_timed_out()
    }
}

impl Apply<'_> {
    /// Fires what is overdue in an instance, if that exists. Fails if some of it is left.
    pub(crate) fn catch_up(&mut self, machine: &str, id: &str) -> Result<(), Reason> {
        let now_ms = self.entry.timestamp_ms;
        if !self.db.has_due_timer(machine, now_ms) {
            return Ok(());
        }
        self.load_current(machine, id).map_or(Ok(()), |instance| instance.check_caught_up(now_ms))
    }

    /// Reads an instance for a command. Its expired timers fire first, in order, as far as their
    /// budget goes; see [`Instance::check_caught_up`]. Returns `None` if the machine or the instance
    /// does not exist, or if its retention has ended.
    ///
    /// Nothing fires in a suspended machine, whose instances are read only to be deleted.
    pub(crate) fn load_current<'a>(&mut self, machine: &str, id: &'a str) -> Option<Instance<'a>> {
        let instance = self.db.load(self.db.catalog.get(machine)?, id, self.meter)?;
        if self.db.suspensions.contains(machine) {
            return Some(instance);
        }
        let outer = self.db.suspensions.begin_work(&instance.definition.shared_name());
        let instance = self.fire_expired(instance);
        self.db.suspensions.end_work(outer);
        instance
    }

    /// Reads the instance at an address like [`load_current`](Self::load_current), unless it has
    /// been deleted.
    pub(crate) fn load_at<'a>(&mut self, address: &'a Address) -> Option<Instance<'a>> {
        let instance = self.load_current(&address.machine, &address.id);
        instance.filter(|instance| instance.record.history.created() == address.created)
    }

    fn fire_expired<'a>(&mut self, mut instance: Instance<'a>) -> Option<Instance<'a>> {
        let Apply { entry, meter, .. } = *self;
        let now_ms = entry.timestamp_ms;
        let budget = self.db.limits().catch_up_budget;
        let spent_before = meter.spent();
        let mut is_loop = false;
        for fired in 1.. {
            let spent = meter.spent() - spent_before;
            // At least one step has paused its timer, so repeating timers cannot keep it behind either.
            if is_loop && spent > budget && instance.check_caught_up(now_ms).is_err() {
                self.pause_new_timers(&mut instance);
                break;
            }
            is_loop |= fired >= MAX_TIMERS_IN_A_ROW;
            if !is_loop && spent > budget.min(MACROSTEP_BUDGET) {
                is_loop = true;
                let name = InstanceName { machine: instance.definition.name(), id: instance.id };
                let choice = InstanceChoice::PauseEarly { steps: fired - 1 };
                (self.on_step)(Choice::Instance(name, choice));
            }
            let record = &mut instance.record;
            let timer = record.timers.first().copied().filter(|timer| timer.at_ms <= now_ms);
            let next_ms = timer.map_or(now_ms, |timer| timer.at_ms);
            // Once it is due, a compensation step counts as a timer of the instance.
            if record.runs.compensation_due_ms.is_some_and(|due_ms| due_ms <= next_ms) {
                if is_loop {
                    record.runs.compensation_due_ms = now_ms.checked_add(LOOP_PAUSE_MS);
                    self.save_without_revision(&mut instance);
                } else {
                    self.with_entry(&self.anonymous_entry()).compensate(&mut instance);
                }
                continue;
            }
            // So do the deferred events. They cannot loop, because nothing adds to them here.
            let deferred_ms = instance.deferred_due_ms();
            if deferred_ms.is_some_and(|due_ms| timer.is_none() || due_ms <= next_ms) {
                self.offer_deferred(&mut instance);
                continue;
            }
            let Some(due) = timer else { break };
            if instance.definition.timer(due.id).kind == TimerKind::Retain {
                if instance.record.runs.stopping > 0 || has_undo_entries(self.db, &instance, meter)
                {
                    instance.record.timers.postpone(now_ms, now_ms.saturating_add(RETAIN_PAUSE_MS));
                    self.save_without_revision(&mut instance);
                    continue;
                }
                self.write_deletion(instance, Details::default());
                return None;
            }
            self.fire_timer(&mut instance, due, is_loop);
        }
        Some(instance)
    }

    /// Puts off what this entry has started. Only older timers and deferred events are then left to
    /// catch up on, and each further entry makes them fewer.
    fn pause_new_timers(&mut self, instance: &mut Instance<'_>) {
        let now_ms = self.entry.timestamp_ms;
        let after_pause_ms = now_ms.saturating_add(LOOP_PAUSE_MS);
        let record = &mut instance.record;
        let new = record.timers.iter().filter(|timer| timer.started_ms >= now_ms);
        let paused: Vec<_> = new.map(|timer| timer.not_before(after_pause_ms)).collect();
        record.timers.extend(paused);
        if let Some(due_ms) = &mut record.runs.compensation_due_ms {
            *due_ms = after_pause_ms.max(*due_ms);
        }
        self.save_without_revision(instance);
    }

    fn fire_timer(&mut self, instance: &mut Instance<'_>, due: RunningTimer, is_loop: bool) {
        let Apply { entry, meter, .. } = *self;
        let definition = Arc::clone(&instance.definition);
        let id = due.id;
        meter.start_instance();
        let mut eval = self.db.eval_context(instance, entry, None, meter);
        // The caller of the command that finds a timer overdue has nothing to do with it.
        eval.actor = None;
        let is_running = instance.record.timers.find(id) == Some(due);
        let mut expiry = if is_running {
            timers::expire(&definition, &eval, due)
        } else {
            timers::retry(&definition, &eval, due, &instance.record.timers)
        };
        // Only another timeout may overtake a timeout that is blocked.
        if !instance.is_timeout(Step::Timer(id)) && matches!(expiry.result, Ok(Some(_))) {
            expiry.result = instance.check_not_timed_out().and(expiry.result);
        }
        let Expiry { result, next } = expiry;
        self.settle_timer(instance, due, result.as_ref().err());
        let after_pause_ms = entry.timestamp_ms.saturating_add(LOOP_PAUSE_MS);
        let Ok(Some(mut change)) = result else {
            let earliest_ms = if is_loop { after_pause_ms } else { 0 };
            let next = next.map(|timer| timer.not_before(earliest_ms));
            instance.record.timers.stop(id);
            instance.record.timers.extend(next);
            return self.save_without_revision(instance);
        };
        if change.started.find(id).is_none() && definition.timers(change.to).any(|it| it == id) {
            change.started.extend(next);
        }
        if let Some(pause_ms) = self.db.pause_after_step_ms(instance, change.to) {
            let earliest_ms = entry.timestamp_ms.saturating_add(pause_ms);
            change.started.postpone(earliest_ms, earliest_ms);
        } else if is_loop && !definition.is_final(change.to) {
            change.started.postpone(after_pause_ms, after_pause_ms);
        }
        self.write_transition(instance, Cause::Timer(id), change, Details::default());
    }

    /// Blocks an expired timer that has failed, or unblocks one that now succeeds.
    fn settle_timer(
        &mut self,
        instance: &mut Instance<'_>,
        due: RunningTimer,
        failure: Option<&Reason>,
    ) {
        let step = Step::Timer(due.id);
        // A later occurrence of a repeating timer does not make up for one that has failed.
        let keeps_incident =
            instance.stalled(step).is_some_and(|it| it.hold.is_incident() && it.timer != Some(due));
        if keeps_incident && failure.is_none_or(Reason::passes) {
            return;
        }
        let Some(reason) = failure else {
            return self.lift_stalled(instance, |other| other == step);
        };
        let definition = Arc::clone(&instance.definition);
        if !reason.passes() {
            self.db.statistics.count_timer_failure(instance.machine_id, &definition, due.id);
        }
        let subject = instance.subject(WorkKind::Timer, &definition.timer(due.id).name);
        self.stall(instance, step, Some(due), subject, reason.clone());
    }

    /// Fires the expired timers of a machine, as far as the budget goes.
    pub(crate) fn fire_due_timers(&mut self, machine: &str) {
        self.meter.charge(SEEK_COST);
        let max = self
            .db
            .limits()
            .max_instances_per_timer_step
            .min(self.meter.budget().div_ceil(WRITE_COST));
        for id in self.db.instances_due(machine, self.entry.timestamp_ms, max) {
            let id = text_of(&id);
            (self.on_step)(Choice::Instance(InstanceName { machine, id }, InstanceChoice::Wake));
            self.load_current(machine, id);
            if self.meter.is_exhausted() {
                return;
            }
        }
    }

    /// Does [`Job::RetryStep`].
    pub(crate) fn retry_step(&mut self, address: &Address, hold: Hold) {
        (self.on_step)(Choice::Instance(address.name(), InstanceChoice::CatchUp));
        let now_ms = self.entry.timestamp_ms;
        let Some(instance) =
            &mut self.load_at(address).filter(|it| it.check_caught_up(now_ms).is_ok())
        else {
            return;
        };
        // An overdue timer may just have left the state.
        let Some(Stalled { step, timer, .. }) = instance.stalled_by(hold) else { return };
        (self.on_step)(Choice::Instance(address.name(), instance.retry_of(step)));
        match step {
            Step::Timer(_) => self.fire_timer(instance, timer.expect("the step is a timer"), false),
            Step::Compensation => self.with_entry(&self.anonymous_entry()).compensate(instance),
            Step::Deferred => {
                instance.set_deferred_due_ms(Some(now_ms));
                self.offer_deferred(instance);
            }
        }
    }

    /// Gives up a step that is an incident.
    pub(crate) fn discard_step(&mut self, address: &Address, hold: Hold) -> Result<(), Reason> {
        let instance =
            &mut self.db.load_at(address, self.meter).expect("its deletion lifts the hold");
        let step = instance.stalled_by(hold).expect("the instance keeps the hold").step;
        if step == Step::Compensation || instance.is_timeout(step) {
            return Err(Reason::CannotDiscard);
        }
        self.lift_stalled(instance, |other| other == step);
        self.save_without_revision(instance);
        Ok(())
    }
}
