//! Applies the outcome of an attempt to the task and to its instance.

use quorate_api::outcome::RejectionCode;
use quorate_api::task::{Lease, ReportStatus, TaskOutcome};

use crate::chart::{Cause, Trigger};
use crate::error::{Applied, Failure, ItemError, Reason, Rejected};
use crate::events::{Attempt, Details};
use crate::instance::{Apply, Committed, Instance};
use crate::invocation::{Decided, Refusal, done_event, is_unhandled};
use crate::task::{
    Action, Effect, Ending, MAX_DELAY_MS, Next, Output, Report, ReportResult, Target, Task,
};

impl Apply<'_> {
    pub(super) fn report(&mut self, target: Target<'_>, report: Report) -> ReportResult {
        let held = self.tasks().held_task(target, report.lease);
        let task = match held.map_or(Ok(None), |task| self.after_timers(task)) {
            Ok(Some(task)) => task,
            Ok(None) => return ReportStatus::LeaseLost.into(),
            Err(_) => return ReportStatus::Unprocessed.into(),
        };
        let mut end = |ending: Ending<'_>| self.end_attempt(&task, ending);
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
    pub(super) fn end_attempt(&mut self, task: &Task, ending: Ending<'_>) -> ReportResult {
        let task = &task.after(ending);
        let mut attempts = self.tasks_mut().close_attempt(task, ending);
        if task.is_cancelling() {
            self.confirm_cancellation(task, ending, attempts);
            return ReportStatus::Cancelled.into();
        }
        let retry_delay_ms = self.db.tasks.retry_delay_ms(task);
        let next = match (ending, retry_delay_ms) {
            (Ending::Released { delay_ms }, _) => Next::Release { delay_ms },
            (Ending::Completed(output), _) => {
                match self.complete_task(task, output, &mut attempts) {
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
            (Ending::Failed { failure, .. }, _) if ending.effect() == Effect::Completed => {
                Next::WaitForOperator(failure.clone())
            }
            (Ending::Failed { failure, permanent: false, delay_ms }, Some(by_policy)) => {
                Next::Retry { failure: failure.clone(), delay_ms: delay_ms.unwrap_or(by_policy) }
            }
            (Ending::Failed { failure, .. }, _) if task.item.is_some() => {
                if let Some(link) = task.item.filter(|link| link.reports_failure) {
                    self.end_item(task, link, Err(ItemError::Task(failure.clone())));
                    return ReportStatus::Handled.into();
                }
                Next::WaitForOperator(failure.clone())
            }
            (Ending::Failed { failure, .. }, _) => {
                let mut instance = self.instance_of(task);
                match self.decide_error(&instance, task, failure) {
                    Ok(decided) => {
                        self.end_task(&mut instance, task, attempts, decided);
                        return ReportStatus::Handled.into();
                    }
                    Err(reason) if is_unhandled(&reason) => Next::WaitForOperator(failure.clone()),
                    Err(reason) => Next::WaitForOperator(Failure::Transition(reason.into())),
                }
            }
        };
        self.tasks_mut().keep_open(task, next, &attempts, ending.output())
    }

    /// Ends a task with an output, unless that is refused. The history then takes the `attempts`.
    pub(super) fn complete_task(
        &mut self,
        task: &Task,
        output: &Output,
        attempts: &mut Vec<Attempt>,
    ) -> Result<(), Refusal> {
        if let Some(link) = task.item {
            let accepted = self.item_output(task, link, output);
            self.complete_item(task, link, accepted.map_err(Refusal::Output)?);
            return Ok(());
        }
        let mut instance = self.instance_of(task);
        let decided = self.decide_done(&instance, task, output)?;
        self.end_task(&mut instance, task, std::mem::take(attempts), decided);
        Ok(())
    }

    /// Removes a cancelling task, and tells its instance, if that still exists.
    fn confirm_cancellation(&mut self, task: &Task, ending: Ending<'_>, attempts: Vec<Attempt>) {
        if let Some(link) = task.item {
            let failure = attempts.last().and_then(|attempt| attempt.error.clone());
            let outcome = self.cancelled_outcome(task, link, ending.output(), failure);
            return self.end_item(task, link, outcome);
        }
        let instance = self.surviving_instance(task);
        self.tasks_mut().remove(task);
        let Some(mut instance) = instance else { return };
        self.record_late_outcome(&mut instance, task, ending, attempts);
        instance.record.tasks.stopping.cancelling -= 1;
        self.keep_outcome(&mut instance, task, ending.output());
        self.plan_stopped(&mut instance, false);
        self.save_without_revision(&mut instance);
    }

    fn record_late_outcome(
        &mut self,
        instance: &mut Instance<'_>,
        task: &Task,
        ending: Ending<'_>,
        attempts: Vec<Attempt>,
    ) {
        let name = self.db.tasks.name_of(task);
        // A migration may have removed the task from the instance's version.
        let declared = instance.definition.task(name);
        let (event_name, event) = match ending {
            Ending::Released { .. } => return,
            Ending::Completed(output) => {
                let event = declared.and_then(|it| done_event(it, output, self.meter).ok());
                (format!("(done {name})"), event)
            }
            Ending::Failed { failure, .. } => {
                let event = declared.map(|it| it.error_event(failure.code(), &failure.message()));
                (format!("(error {name})"), event)
            }
        };
        let data = event.map(|event| event.to_json());
        let mut details = Details::of(self.entry, data.as_deref());
        details.tasks = vec![self.tasks().ended_task(task, TaskOutcome::Cancelled, attempts)];
        let trigger = &Trigger::Event(event_name);
        self.record_rejection(instance, trigger, RejectionCode::Conflict, details);
    }

    /// Completes a task as a step of a transaction: entirely or not at all.
    pub(super) fn complete_or_reject(
        &mut self,
        target: Target<'_>,
        lease: Lease,
        output: &Output,
    ) -> Applied<Committed> {
        let held = self.tasks().held_task(target, lease);
        let current = held.map_or(Ok(None), |task| self.after_timers(task));
        let current =
            current.map_err(|reason| Rejected::new(self.entry, target.machine, reason))?;
        let Some(task) = current.filter(|task| !task.is_cancelling()) else {
            return Err(Rejected::new(self.entry, target.machine, Reason::LeaseLost));
        };
        // The parent of an item may have been deleted, with the cancellation still on its way.
        let Some(mut instance) = self.surviving_instance(&task) else {
            return Err(Rejected::new(self.entry, target.machine, Reason::LeaseLost));
        };
        let event = format!("(done {})", self.db.tasks.name_of(&task));
        let from = instance.state_name().to_owned();
        if let Some(link) = task.item {
            let accepted = self.item_output(&task, link, output);
            let accepted = accepted.map_err(|reason| instance.reject(self.entry, reason))?;
            // This reads the earlier attempts, which go with the task.
            self.tasks_mut().close_attempt(&task, Ending::Completed(output));
            self.complete_item(&task, link, accepted);
            return Ok(self.committed(&instance, event, from));
        }
        let decided = match self.decide_done(&instance, &task, output) {
            Ok(decided) => decided,
            Err(Refusal::Output(reason) | Refusal::Transition(reason)) => {
                return Err(instance.reject(self.entry, reason));
            }
        };
        let attempts = self.tasks_mut().close_attempt(&task, Ending::Completed(output));
        self.end_task(&mut instance, &task, attempts, decided);
        Ok(self.committed(&instance, event, from))
    }

    /// Removes a task, and takes its `onDone` or `onError`.
    fn end_task(
        &mut self,
        instance: &mut Instance<'_>,
        task: &Task,
        attempts: Vec<Attempt>,
        decided: Decided,
    ) {
        self.tasks_mut().remove(task);
        let outcome = if matches!(decided.cause, Cause::TaskError(_)) {
            TaskOutcome::Failed
        } else {
            self.tasks_mut().count_completed(task);
            // Only an operator can complete a task that no worker holds.
            if task.lease().is_some() { TaskOutcome::Completed } else { TaskOutcome::Resolved }
        };
        instance.record.tasks.remove(task);
        let ended = self.tasks().ended_task(task, outcome, attempts);
        self.write_decided(instance, decided, Some(ended));
    }
}
