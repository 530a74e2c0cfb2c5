//! How attempts end: by a report, with their lease, or by an operator's hand.

use quorate_api::task::{Lease, LeaseStatus, ReportStatus, error_code};
use quorate_machine::RejectionCode;
use quorate_machine::task::{Action, Output, Renewal, Report, Resolution};

use super::{Effect, LeaseTerms, Phase, Task};
use crate::declared::random::chart::Transition;
use crate::declared::random::data::DECLINED;
use crate::declared::random::model::coverage::{
    ATTEMPT_TIMED_OUT, LATE_OUTCOME, LEASE_EXPIRED, LEASE_RENEWED, STALE_LEASE, TASK_COMPLETED,
    TASK_HANDLED, TASK_IN_TRANSACTION, TASK_RETRIED, TASK_SUCCESS_KEPT,
};
use crate::declared::random::model::{Model, Outcome, text};

/// Why an attempt has failed, and what its handler wants to happen next.
#[derive(Copy, Clone)]
struct Failure<'a> {
    code: &'a str,
    is_permanent: bool,
    delay_ms: Option<u64>,
}

/// The one field that all generated tasks declare as their output. `None` if it is invalid.
fn value_of(output: &Output) -> Option<u64> {
    let Output::Json(text) = output else { return None };
    serde_json::from_str::<serde_json::Value>(text).ok()?["value"].as_u64()
}

impl Model {
    /// The terms of `lease`, if it is the one valid lease of a task of `machine`.
    fn grant_of(&mut self, machine: &str, lease: Lease) -> Option<LeaseTerms> {
        let task = self.tasks.open.get(&lease.number).filter(|it| it.queue.machine == machine);
        let terms = task?.terms()?;
        self.count(STALE_LEASE, terms.lease != lease);
        (terms.lease == lease && self.now_ms < terms.expires_ms).then_some(terms)
    }

    pub(super) fn renew(&mut self, machine: &str, renewal: &Renewal) -> LeaseStatus {
        let Some(terms) = self.grant_of(machine, renewal.lease) else { return LeaseStatus::Lost };
        self.count(LEASE_RENEWED, true);
        let task = self.tasks.open.get_mut(&renewal.lease.number).expect("it has a lease");
        let expires_ms = terms.timeout_at_ms.min(self.now_ms + terms.lease_ms);
        task.phase = Phase::Leased(LeaseTerms { expires_ms, ..terms });
        task.progress = renewal.progress.clone().or(task.progress.take());
        if task.is_cancelled { LeaseStatus::Cancelled } else { LeaseStatus::Held }
    }

    fn held_task(&mut self, machine: &str, lease: Lease) -> Option<Task> {
        self.grant_of(machine, lease)?;
        self.after_timers(lease.number)
    }

    pub(super) fn report(&mut self, machine: &str, report: &Report) -> ReportStatus {
        let Some(mut task) = self.held_task(machine, report.lease) else {
            return ReportStatus::LeaseLost;
        };
        task.effect = task.effect.max(match report.action {
            Action::Complete(_) => Effect::Completed,
            Action::Fail { .. } => Effect::Failed,
            Action::Release { .. } => Effect::NotStarted,
        });
        if task.is_cancelled {
            self.count(LATE_OUTCOME, true);
            self.confirm_cancellation(&task);
            return ReportStatus::Cancelled;
        }
        match &report.action {
            Action::Complete(output) => {
                task.output = value_of(output);
                let Err(code) = self.complete(&task, task.output) else {
                    return ReportStatus::Completed;
                };
                self.count(TASK_SUCCESS_KEPT, true);
                if code == RejectionCode::PayloadInvalid {
                    self.wait_for_operator(task, error_code::OUTPUT_INVALID)
                } else {
                    self.wait_for_operator(task, error_code::TRANSITION_FAILED)
                }
            }
            Action::Fail { error, permanent, delay_ms } => {
                let code = &error.code;
                self.fail(task, Failure { code, is_permanent: *permanent, delay_ms: *delay_ms })
            }
            Action::Release { delay_ms } => {
                task.attempt -= 1;
                self.schedule(task, *delay_ms);
                ReportStatus::Released
            }
        }
    }

    /// Completes a task as a step of a transaction.
    pub(in crate::declared::random::model) fn complete_step(
        &mut self,
        machine: &str,
        lease: Lease,
        output: &Output,
    ) -> Outcome {
        self.newest(machine)?;
        let task = self.held_task(machine, lease).filter(|task| !task.is_cancelled);
        let outcome = self.complete(&task.ok_or(RejectionCode::LeaseLost)?, value_of(output));
        self.count(TASK_IN_TRANSACTION, outcome.is_ok());
        outcome
    }

    /// Ends a task and takes its `onDone`, or else changes nothing.
    fn complete(&mut self, task: &Task, output: Option<u64>) -> Outcome {
        let output = output.ok_or(RejectionCode::PayloadInvalid)?;
        let instance = &self.instances[&task.instance];
        let on_done = instance.chart.invoke(&task.state).on_done.as_slice();
        let empty = [Transition::default()];
        let on_done = if on_done.is_empty() { &empty[..] } else { on_done };
        let step = self.decide(instance, &[(&task.state, on_done)], output)?;
        let step = step.ok_or(RejectionCode::GuardFailed)?;
        self.count(TASK_COMPLETED, true);
        self.tasks.open.remove(&task.id.number);
        let moved = self.commit(step);
        Ok(text::moved(&moved.leaf, moved.revision))
    }

    fn fail(&mut self, mut task: Task, failure: Failure<'_>) -> ReportStatus {
        if !failure.is_permanent && task.attempt < self.tasks.queues[&task.queue].settings.attempts
        {
            self.count(TASK_RETRIED, true);
            let delay_ms = failure.delay_ms.unwrap_or_else(|| self.backoff_ms(&task));
            task.error = Some(failure.code.to_owned());
            self.schedule(task, delay_ms);
            return ReportStatus::Retrying;
        }
        let instance = &self.instances[&task.instance];
        let on_error = instance.chart.invoke(&task.state).on_error.as_slice();
        let payload = u64::from(failure.code == DECLINED);
        match self.decide(instance, &[(&task.state, on_error)], payload) {
            Ok(Some(step)) => {
                self.count(TASK_HANDLED, true);
                self.tasks.open.remove(&task.id.number);
                self.commit(step);
                ReportStatus::Handled
            }
            Ok(None) => self.wait_for_operator(task, failure.code),
            Err(_) => self.wait_for_operator(task, error_code::TRANSITION_FAILED),
        }
    }

    /// The jitter is not specified, so this is the registry's delay if that is within the bounds.
    fn backoff_ms(&self, task: &Task) -> u64 {
        let settings = self.tasks.queues[&task.queue].settings;
        let max_ms = (settings.delay_ms << (task.attempt - 1)).min(settings.max_delay_ms);
        let due_ms = self.observed_due_ms.get(&task.id.number).copied().unwrap_or(0);
        due_ms.saturating_sub(self.now_ms).clamp(max_ms / 2, max_ms)
    }

    fn schedule(&mut self, mut task: Task, delay_ms: u64) {
        let ready_ms = self.now_ms + delay_ms;
        task.phase = if delay_ms == 0 { self.tasks.ready() } else { Phase::Scheduled { ready_ms } };
        self.tasks.store(task);
    }

    pub(super) fn wait_for_operator(&mut self, task: Task, code: &str) -> ReportStatus {
        self.tasks.store(Task { phase: Phase::Failed, error: Some(code.to_owned()), ..task });
        ReportStatus::Failed
    }

    pub(super) fn expire_task(&mut self, number: u64) {
        let Some(mut task) = self.after_timers(number) else { return };
        let is_due = task.due_ms().is_some_and(|due_ms| due_ms <= self.now_ms);
        self.require(is_due, "a lease or a delay lasts as long as promised", &task);
        let Some(terms) = task.terms() else { return self.schedule(task, 0) };
        task.effect = task.effect.max(Effect::Unknown);
        if task.is_cancelled {
            return self.confirm_cancellation(&task);
        }
        let is_timeout = terms.expires_ms == terms.timeout_at_ms;
        self.count(if is_timeout { ATTEMPT_TIMED_OUT } else { LEASE_EXPIRED }, true);
        let code = if is_timeout { error_code::TIMEOUT } else { error_code::LEASE_EXPIRED };
        self.fail(task, Failure { code, is_permanent: false, delay_ms: None });
    }

    /// Returns false if the task stays as it is.
    pub(super) fn resolve_task(&mut self, mut task: Task, resolution: &Resolution) -> bool {
        match resolution {
            Resolution::Complete(Output::None) => self.complete(&task, task.output).is_ok(),
            Resolution::Complete(output) => self.complete(&task, value_of(output)).is_ok(),
            Resolution::Retry => {
                if task.input.is_none() {
                    task.evaluate(&self.instances[&task.instance]);
                }
                let can_run = task.input.is_some();
                if can_run {
                    self.schedule(Task { attempt: 0, output: None, ..task }, 0);
                }
                can_run
            }
        }
    }
}
