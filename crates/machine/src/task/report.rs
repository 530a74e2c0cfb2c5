//! Ends attempts, and extends their leases.

use std::sync::Arc;

use quorate_api::outcome::RejectionCode;
use quorate_api::task::{
    AttemptOutcome, Lease, LeaseStatus, ReportStatus, TaskOutcome, error_code,
};
use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;

use super::command::{Action, MAX_DELAY_MS, Output, Renewal, Report};
use super::keys::Part;
use super::record::{Effect, Phase, Task};
use super::reply::{RenewalResult, ReportResult};
use super::transition::{Refusal, done_event, is_unhandled};
use super::{Target, TaskWriter};
use crate::chart::Trigger;
use crate::error::{Applied, Failure, ItemError, Reason, Rejected};
use crate::events::{Attempt, Details};
use crate::instance::{Committed, Instance};
use crate::storage::record::to_slice;

/// How an attempt ends: by an [`Action`] of its handler, or with its lease.
#[derive(Copy, Clone)]
pub(super) enum Ending<'a> {
    Completed(&'a Output),
    Failed { failure: &'a Failure, permanent: bool, delay_ms: Option<u64> },
    Released { delay_ms: u64 },
}

impl<'a> Ending<'a> {
    fn effect(self) -> Effect {
        match self {
            Ending::Completed(_) => Effect::Completed,
            // With this code, a client says that the handler succeeded but its output cannot be
            // sent.
            Ending::Failed { failure, .. } if failure.code() == error_code::OUTPUT_INVALID => {
                Effect::Completed
            }
            Ending::Failed { failure, .. } if failure.is_lost_lease() => Effect::Unknown,
            Ending::Failed { .. } => Effect::Failed,
            Ending::Released { .. } => Effect::NotStarted,
        }
    }

    fn output(self) -> Option<&'a str> {
        if let Ending::Completed(output) = self { output.text() } else { None }
    }
}

/// Shortens a delay by up to half, so that tasks that fail together do not return together. All
/// nodes must agree, so the amount comes from the task's number, by Fibonacci hashing.
fn with_jitter(delay_ms: u64, task: &Task) -> u64 {
    let seed = task.number.wrapping_add(u64::from(task.starts) << 32);
    let fraction = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    delay_ms - ((u128::from(delay_ms / 2) * u128::from(fraction)) >> 64) as u64
}

impl TaskWriter<'_> {
    pub(super) fn renew(
        &mut self,
        target: Target<'_>,
        renewal: &Renewal,
        meter: &Meter,
    ) -> RenewalResult {
        let Some(old) = self.read().held_task(target, renewal.lease, meter) else {
            return RenewalResult { status: LeaseStatus::Lost, expires_in_ms: 0 };
        };
        let now_ms = self.tasks.now_ms();
        let mut new = old.clone();
        let (Phase::Running(grant) | Phase::Cancelling(grant)) = &mut new.phase else {
            unreachable!("a task that is held has a lease");
        };
        grant.expires_ms = now_ms.saturating_add(grant.lease_ms).min(grant.timeout_at_ms);
        let expires_in_ms = grant.expires_ms - now_ms;
        if let Some(progress) = &renewal.progress {
            self.write_part(&mut new, Part::Progress, progress.as_bytes(), meter);
        }
        self.write_task(Some(&old), Some(&new), meter);
        let status = if old.is_cancelling() { LeaseStatus::Cancelled } else { LeaseStatus::Held };
        RenewalResult { status, expires_in_ms }
    }

    /// Counts the attempt that is ending, and returns it after the other recent ones.
    fn close_attempt(&mut self, task: &Task, ending: Ending<'_>, meter: &Meter) -> Vec<Attempt> {
        let grant = task.grant().expect("an attempt has a lease");
        let tasks = &mut *self.tasks;
        let ended_ms = tasks.now_ms().min(grant.expires_ms);
        let attempt = Attempt {
            attempt: task.attempt,
            worker: Arc::clone(&grant.worker),
            started_ms: tasks.log_time(grant.started_ms),
            ended_ms: tasks.log_time(ended_ms),
            outcome: match ending {
                Ending::Completed(_) => AttemptOutcome::Completed,
                Ending::Failed { .. } => AttemptOutcome::Failed,
                Ending::Released { .. } => AttemptOutcome::Released,
            },
            error: match ending {
                Ending::Failed { failure, .. } => Some(failure.clone()),
                Ending::Completed(_) | Ending::Released { .. } => None,
            },
        };
        let statistics = &mut tasks.queue_mut(task.queue).statistics;
        statistics.run_ms.record(ended_ms - grant.started_ms);
        statistics.failed_attempts += u64::from(attempt.error.is_some());
        let mut recent = self.read().recent_attempts(task, meter);
        attempt.append_to(&mut recent);
        recent
    }
}

/// What follows from the end of an attempt, if the task stays open.
enum Next {
    Release { delay_ms: u64 },
    Retry { failure: Failure, delay_ms: u64 },
    WaitForOperator(Failure),
}

impl TaskWriter<'_> {
    pub(super) fn report(
        &mut self,
        entry: &Context,
        target: Target<'_>,
        report: Report,
        meter: &Meter,
    ) -> ReportResult {
        let held = self.read().held_task(target, report.lease, meter);
        let task = match held.map_or(Ok(None), |task| self.after_timers(entry, task, meter)) {
            Ok(Some(task)) => task,
            Ok(None) => return ReportStatus::LeaseLost.into(),
            Err(_) => return ReportStatus::Unprocessed.into(),
        };
        let mut end = |ending: Ending<'_>| self.end_attempt(entry, &task, ending, meter);
        match report.action {
            Action::Complete(output) => end(Ending::Completed(&output)),
            Action::Fail { error, permanent, delay_ms } => {
                let delay_ms = delay_ms.map(|delay_ms| delay_ms.min(MAX_DELAY_MS));
                end(Ending::Failed { failure: &Failure::Handler(error), permanent, delay_ms })
            }
            Action::Release { delay_ms } => {
                end(Ending::Released { delay_ms: delay_ms.min(MAX_DELAY_MS) })
            }
        }
    }

    /// Ends the attempt of a task with a lease. The overdue timers of its instance must have fired.
    pub(super) fn end_attempt(
        &mut self,
        entry: &Context,
        task: &Task,
        ending: Ending<'_>,
        meter: &Meter,
    ) -> ReportResult {
        let task = &Task { effect: task.effect.max(ending.effect()), ..task.clone() };
        let mut attempts = self.close_attempt(task, ending, meter);
        if task.is_cancelling() {
            self.confirm_cancellation(entry, task, ending, attempts, meter);
            return ReportStatus::Cancelled.into();
        }
        let retry = self.tasks.queue(task.queue).settings.retry;
        let next = match ending {
            Ending::Released { delay_ms } => Next::Release { delay_ms },
            Ending::Completed(output) => {
                match self.complete_task(entry, task, output, &mut attempts, meter) {
                    Ok(()) => return ReportStatus::Completed.into(),
                    Err(refusal) => {
                        let failure = Failure::from(refusal);
                        let attempt = attempts.last_mut().expect("one has just ended");
                        attempt.error = Some(failure.clone());
                        Next::WaitForOperator(failure)
                    }
                }
            }
            // The work was done, so neither another attempt nor `onError` would be right.
            Ending::Failed { failure, .. } if ending.effect() == Effect::Completed => {
                Next::WaitForOperator(failure.clone())
            }
            Ending::Failed { failure, permanent: false, delay_ms }
                if task.attempt < retry.attempts =>
            {
                let by_policy = with_jitter(retry.delay_after(task.attempt), task);
                Next::Retry { failure: failure.clone(), delay_ms: delay_ms.unwrap_or(by_policy) }
            }
            Ending::Failed { failure, .. } if task.item.is_some() => {
                if let Some(link) = task.item.filter(|link| link.reports_failure) {
                    self.end_item(task, link, Err(ItemError::Task(failure.clone())), meter);
                    return ReportStatus::Handled.into();
                }
                Next::WaitForOperator(failure.clone())
            }
            Ending::Failed { failure, .. } => {
                let mut instance = self.read().instance_of(task, meter);
                match self.read().decide_error(entry, &instance, task, failure, meter) {
                    Ok(decided) => {
                        self.end_task(entry, &mut instance, task, attempts, decided, meter);
                        return ReportStatus::Handled.into();
                    }
                    Err(reason) if is_unhandled(&reason) => Next::WaitForOperator(failure.clone()),
                    Err(reason) => Next::WaitForOperator(Failure::Transition(reason.into())),
                }
            }
        };
        self.keep_open(task, next, &attempts, ending.output(), meter)
    }

    /// Ends a task with an output, unless that is refused. The history then takes the `attempts`.
    pub(super) fn complete_task(
        &mut self,
        entry: &Context,
        task: &Task,
        output: &Output,
        attempts: &mut Vec<Attempt>,
        meter: &Meter,
    ) -> Result<(), Refusal> {
        if let Some(link) = task.item {
            let accepted = self.read().item_output(task, link, output, meter);
            self.complete_item(task, link, accepted.map_err(Refusal::Output)?, meter);
            return Ok(());
        }
        let mut instance = self.read().instance_of(task, meter);
        let decided = self.read().decide_done(entry, &instance, task, output, meter)?;
        self.end_task(entry, &mut instance, task, std::mem::take(attempts), decided, meter);
        Ok(())
    }

    fn keep_open(
        &mut self,
        old: &Task,
        next: Next,
        attempts: &[Attempt],
        output: Option<&str>,
        meter: &Meter,
    ) -> ReportResult {
        let mut new = old.clone();
        self.write_part(&mut new, Part::Attempts, &to_slice(&attempts), meter);
        let result = match next {
            Next::Release { delay_ms } => {
                new.attempt -= 1;
                new.phase = self.tasks.ready_in(delay_ms);
                ReportStatus::Released.into()
            }
            Next::Retry { failure, delay_ms } => {
                self.write_part(&mut new, Part::Error, &to_slice(&failure), meter);
                new.phase = self.tasks.ready_in(delay_ms);
                ReportStatus::Retrying.into()
            }
            Next::WaitForOperator(failure) => {
                self.write_part(&mut new, Part::Output, output.unwrap_or("").as_bytes(), meter);
                self.mark_failed(&mut new, &failure, meter);
                let error = Some(failure).filter(|it| !matches!(it, Failure::Handler(_)));
                ReportResult { result: ReportStatus::Failed, error }
            }
        };
        self.write_task(Some(old), Some(&new), meter);
        result
    }

    /// Removes a cancelling task, and tells its instance, if that still exists.
    fn confirm_cancellation(
        &mut self,
        entry: &Context,
        task: &Task,
        ending: Ending<'_>,
        attempts: Vec<Attempt>,
        meter: &Meter,
    ) {
        if let Some(link) = task.item {
            let failure = attempts.last().and_then(|attempt| attempt.error.clone());
            let outcome =
                self.read().cancelled_outcome(task, link, ending.output(), failure, meter);
            return self.end_item(task, link, outcome, meter);
        }
        let instance = self.read().surviving_instance(task, meter);
        self.write_task(Some(task), None, meter);
        let Some(mut instance) = instance else { return };
        self.record_late_outcome(entry, &mut instance, task, ending, attempts, meter);
        instance.record.tasks.stopping.cancelling -= 1;
        self.keep_outcome(&mut instance, task, ending.output(), meter);
        self.plan_stopped(&mut instance, false);
        self.db.amend(&mut instance, meter);
    }

    fn record_late_outcome(
        &mut self,
        entry: &Context,
        instance: &mut Instance<'_>,
        task: &Task,
        ending: Ending<'_>,
        attempts: Vec<Attempt>,
        meter: &Meter,
    ) {
        let name = &self.tasks.queue(task.queue).name;
        // A migration may have removed the task from the instance's version.
        let declared = instance.definition.task(name);
        let (event_name, event) = match ending {
            Ending::Released { .. } => return,
            Ending::Completed(output) => {
                let event = declared.and_then(|it| done_event(it, output, meter).ok());
                (format!("(done {name})"), event)
            }
            Ending::Failed { failure, .. } => {
                let event = declared.map(|it| it.error_event(failure.code(), &failure.message()));
                (format!("(error {name})"), event)
            }
        };
        let data = event.map(|event| event.to_json());
        let mut details = Details::of(entry, data.as_deref());
        details.tasks = vec![self.read().ended_task(task, TaskOutcome::Cancelled, attempts)];
        let trigger = &Trigger::Event(event_name);
        self.db.record_rejection(entry, instance, trigger, RejectionCode::Conflict, details, meter);
    }

    /// Completes a task as a step of a transaction: entirely or not at all.
    pub(super) fn complete_or_reject(
        &mut self,
        entry: &Context,
        target: Target<'_>,
        lease: Lease,
        output: &Output,
        meter: &Meter,
    ) -> Applied<Committed> {
        let held = self.read().held_task(target, lease, meter);
        let current = held.map_or(Ok(None), |task| self.after_timers(entry, task, meter));
        let current = current.map_err(|reason| Rejected::new(entry, target.machine, reason))?;
        let Some(task) = current.filter(|task| !task.is_cancelling()) else {
            return Err(Rejected::new(entry, target.machine, Reason::LeaseLost));
        };
        // The parent of an item may have been deleted, with the cancellation still on its way.
        let Some(mut instance) = self.read().surviving_instance(&task, meter) else {
            return Err(Rejected::new(entry, target.machine, Reason::LeaseLost));
        };
        let event = format!("(done {})", self.tasks.queue(task.queue).name);
        let from = instance.state_name().to_owned();
        if let Some(link) = task.item {
            let accepted = self.read().item_output(&task, link, output, meter);
            let accepted = accepted.map_err(|reason| instance.reject(entry, reason))?;
            // This reads the earlier attempts, which go with the task.
            self.close_attempt(&task, Ending::Completed(output), meter);
            self.complete_item(&task, link, accepted, meter);
            return Ok(self.db.committed(entry, &instance, event, from));
        }
        let decided = match self.read().decide_done(entry, &instance, &task, output, meter) {
            Ok(decided) => decided,
            Err(Refusal::Output(reason) | Refusal::Transition(reason)) => {
                return Err(instance.reject(entry, reason));
            }
        };
        let attempts = self.close_attempt(&task, Ending::Completed(output), meter);
        self.end_task(entry, &mut instance, &task, attempts, decided, meter);
        Ok(self.db.committed(entry, &instance, event, from))
    }
}
