//! How attempts end: by a report, or with their lease.

use quorate_api::stream::{AttemptEnd, StreamAttempt};
use quorate_api::task::{Lease, LeaseStatus, ReportStatus, error_code};
use quorate_machine::RejectionCode;
use quorate_machine::task::{Action, Output, Renewal, Report};

use super::{Effect, LeaseTerms, Phase, Task};
use crate::model::coverage::{
    ATTEMPT_INTERRUPTED, ATTEMPT_TIMED_OUT, LATE_OUTCOME, LEASE_EXPIRED, LEASE_RENEWED,
    LEASE_SAVED, STALE_LEASE, TASK_COMPLETED, TASK_IN_TRANSACTION, TASK_RETRIED,
};
use crate::model::invocation::Ending;
use crate::model::observe::Timing;
use crate::model::{Address, Model, Outcome, text};

/// Why an attempt has failed, and what its handler wants to happen next.
#[derive(Copy, Clone)]
struct Failure<'a> {
    code: &'a str,
    is_permanent: bool,
    delay_ms: Option<u64>,
    may_have_killed_worker: bool,
}

impl Failure<'_> {
    fn new(code: &str) -> Failure<'_> {
        Failure { code, is_permanent: false, delay_ms: None, may_have_killed_worker: false }
    }
}

impl Model {
    /// Gives each lease its time again if `entry` is the first after an election or a freeze.
    pub(in crate::model) fn extend_leases_after_outage(&mut self, entry: Timing) {
        let lag_ms =
            self.wake_at_ms.map_or(0, |at_ms| entry.now_ms.saturating_sub(at_ms.max(self.now_ms)));
        if entry.epoch == self.epoch && self.limits.max_timer_lag_ms.is_none_or(|max| lag_ms <= max)
        {
            return;
        }
        let mut has_saved = false;
        for task in self.tasks.open.values_mut() {
            if let Phase::Leased(terms) = &mut task.phase {
                has_saved |= terms.expires_ms <= entry.now_ms;
                terms.expires_ms = entry.now_ms + terms.lease_ms;
            }
        }
        self.count(LEASE_SAVED, has_saved);
    }

    /// The terms of `lease`, if it is the one valid lease of a task of `machine`.
    fn grant_of(&mut self, machine: &str, lease: Lease) -> Option<LeaseTerms> {
        let task = self.tasks.open.get(&lease.number).filter(|it| it.queue.machine == machine);
        let terms = task?.terms()?;
        self.count(STALE_LEASE, terms.lease != lease);
        (terms.lease == lease && self.now_ms < terms.expires_ms).then_some(terms)
    }

    pub(super) fn renew(&mut self, machine: &str, renewal: &Renewal) -> LeaseStatus {
        if self.tasks.receipts.contains(&renewal.lease) {
            return LeaseStatus::Completed;
        }
        let Some(terms) = self.grant_of(machine, renewal.lease) else { return LeaseStatus::Lost };
        self.count(LEASE_RENEWED, true);
        let task = self.tasks.open.get_mut(&renewal.lease.number).expect("it has a lease");
        let expires_ms =
            terms.expires_ms.max(terms.timeout_at_ms.min(self.now_ms) + terms.lease_ms);
        let is_renewed_late = terms.timeout_at_ms <= self.now_ms;
        task.phase = Phase::Leased(LeaseTerms { expires_ms, is_renewed_late, ..terms });
        task.is_suspect &= self.now_ms < terms.started_ms + terms.lease_ms;
        task.progress = renewal.progress.clone().or(task.progress.take());
        if task.is_cancelled || is_renewed_late {
            LeaseStatus::Cancelled
        } else {
            LeaseStatus::Held
        }
    }

    fn held_task(&mut self, machine: &str, lease: Lease) -> Option<Task> {
        self.grant_of(machine, lease)?;
        self.current_task(lease.number)
    }

    /// The attempt of `lease`, if it may append to the stream of `owner`.
    pub(in crate::model) fn running_attempt(
        &mut self,
        owner: Address,
        lease: Lease,
        first_offset: u64,
    ) -> Option<StreamAttempt> {
        let terms = self.grant_of(owner.key.machine, lease)?;
        let task = &self.tasks.open[&lease.number];
        let is_running = task.instance == owner
            && self.now_ms < terms.timeout_at_ms
            && !task.is_cancelled
            && !self.is_cancelled(task.item);
        is_running.then(|| StreamAttempt {
            task: task.queue.task.to_owned(),
            task_id: task.id,
            number: task.attempt,
            first_offset,
        })
    }

    pub(super) fn report(&mut self, machine: &str, report: &Report) -> ReportStatus {
        if self.tasks.receipts.contains(&report.lease) {
            return ReportStatus::AlreadyCompleted;
        }
        let Some(mut task) = self.held_task(machine, report.lease) else {
            return ReportStatus::LeaseLost;
        };
        let is_timeout = task.terms().is_some_and(|terms| terms.timeout_at_ms <= self.now_ms)
            && matches!(
                report.action,
                Action::Fail { permanent: false, .. } | Action::Release { .. }
            );
        let is_interrupted = matches!(
            &report.action,
            Action::Fail { error, .. } if error.code == error_code::OUTCOME_UNKNOWN
        );
        self.count(ATTEMPT_INTERRUPTED, is_interrupted);
        task.effect = task.effect.max(match report.action {
            _ if is_timeout || is_interrupted => Effect::Unknown,
            Action::Complete(_) => Effect::Completed,
            Action::Fail { .. } => Effect::Failed,
            Action::Release { .. } => Effect::NotStarted,
        });
        let output = match &report.action {
            Action::Complete(output) => self.accept_output(task.item, output),
            Action::Fail { .. } | Action::Release { .. } => None,
        };
        if task.is_cancelled {
            self.count(LATE_OUTCOME, true);
            self.confirm_cancellation(&task, output);
            return ReportStatus::Cancelled;
        }
        self.note_failed_append(task.instance, task.id.number, report.append_failed);
        let end = match &report.action {
            _ if is_timeout => Some(AttemptEnd::TimedOut),
            // After an invalid output, the repair writes the end.
            Action::Complete(_) => output.map(|_| AttemptEnd::Completed),
            Action::Fail { .. } => Some(AttemptEnd::Failed),
            Action::Release { .. } => Some(AttemptEnd::Released),
        };
        if let Some(end) = end {
            self.end_attempt(task.instance, task.id.number, end);
        }
        match &report.action {
            Action::Complete(_) => {
                let has_ended = self.finish(task, Ending::completion(output));
                self.count(TASK_COMPLETED, has_ended);
                if has_ended { ReportStatus::Completed } else { ReportStatus::Failed }
            }
            Action::Fail { error, permanent, delay_ms } => {
                let code = if is_timeout { error_code::TIMEOUT } else { &error.code };
                self.fail(
                    task,
                    Failure { is_permanent: *permanent, delay_ms: *delay_ms, ..Failure::new(code) },
                )
            }
            Action::Release { .. } if is_timeout => {
                self.fail(task, Failure::new(error_code::TIMEOUT))
            }
            Action::Release { delay_ms } => {
                task.attempt -= 1;
                self.schedule(task, *delay_ms);
                ReportStatus::Released
            }
        }
    }

    /// Completes a task as a step of a transaction.
    pub(in crate::model) fn complete_step(
        &mut self,
        machine: &str,
        lease: Lease,
        output: &Output,
        append_failed: bool,
    ) -> Outcome {
        self.newest(machine)?;
        let task = self.held_task(machine, lease).filter(|task| !task.is_cancelled);
        let task = task.ok_or(RejectionCode::LeaseLost)?;
        let output = self.accept_output(task.item, output).ok_or(RejectionCode::PayloadInvalid)?;
        self.note_failed_append(task.instance, task.id.number, append_failed);
        self.end_attempt(task.instance, task.id.number, AttemptEnd::Completed);
        self.end_item(task.item, Effect::Completed, Some(output));
        if let Some(code) = self.conclude(task.item.run) {
            return Err(code);
        }
        self.count(TASK_IN_TRANSACTION, true);
        self.tasks.receipts.insert(lease);
        let instance = &self.instances[&task.instance.key];
        Ok(text::moved(&instance.state(), instance.revision))
    }

    /// Passes the last attempt of a task to its run. Returns false if the task becomes an incident.
    fn finish(&mut self, task: Task, ending: Ending) -> bool {
        let item = task.item;
        self.tasks.store(task);
        let has_ended = self.settle_item(item, ending);
        self.conclude(item.run);
        has_ended
    }

    fn confirm_cancellation(&mut self, task: &Task, output: Option<u64>) {
        self.end_item(task.item, task.effect, output);
        self.conclude(task.item.run);
    }

    fn fail(&mut self, mut task: Task, failure: Failure<'_>) -> ReportStatus {
        if !failure.is_permanent && task.attempt < self.tasks.queues[&task.queue].settings.attempts
        {
            self.count(TASK_RETRIED, true);
            let delay_ms = failure.delay_ms.unwrap_or_else(|| self.backoff_ms(&task));
            task.is_suspect = failure.may_have_killed_worker;
            task.error = Some(failure.code.to_owned());
            self.schedule(task, delay_ms);
            return ReportStatus::Retrying;
        }
        let ending = Ending::failure(task.effect, failure.code);
        if self.finish(task, ending) { ReportStatus::Handled } else { ReportStatus::Failed }
    }

    /// The jitter is not specified, so this is the registry's delay if that is within the bounds.
    fn backoff_ms(&self, task: &Task) -> u64 {
        let settings = self.tasks.queues[&task.queue].settings;
        let max_ms = (settings.delay_ms << (task.attempt - 1)).min(settings.max_delay_ms);
        let due_ms = self.observed_due_ms.get(&task.id.number).copied().unwrap_or(0);
        due_ms.saturating_sub(self.now_ms).clamp(max_ms / 2, max_ms)
    }

    pub(super) fn schedule(&mut self, mut task: Task, delay_ms: u64) {
        let ready_ms = self.now_ms + delay_ms;
        task.phase = if delay_ms == 0 { self.tasks.ready() } else { Phase::Scheduled { ready_ms } };
        self.tasks.store(task);
    }

    pub(in crate::model) fn expire_task(&mut self, number: u64) {
        let Some(mut task) = self.current_task(number) else { return };
        let is_due = task.due_ms().is_some_and(|due_ms| due_ms <= self.now_ms);
        self.require(is_due, "a lease or a delay lasts as long as promised", &task);
        let Some(terms) = task.terms() else { return self.schedule(task, 0) };
        task.effect = task.effect.max(Effect::Unknown);
        if task.is_cancelled {
            return self.confirm_cancellation(&task, None);
        }
        let is_timeout = terms.expires_ms >= terms.timeout_at_ms;
        self.count(if is_timeout { ATTEMPT_TIMED_OUT } else { LEASE_EXPIRED }, true);
        let end = if is_timeout { AttemptEnd::TimedOut } else { AttemptEnd::LeaseExpired };
        self.end_attempt(task.instance, number, end);
        let code = if is_timeout { error_code::TIMEOUT } else { error_code::LEASE_EXPIRED };
        self.fail(
            task,
            Failure { may_have_killed_worker: !terms.is_renewed_late, ..Failure::new(code) },
        );
    }
}
