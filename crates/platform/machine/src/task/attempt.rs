//! Ends an attempt of a task: records it, then schedules a retry or marks the task as failed.

use std::sync::Arc;

use quorate_api::task::{AttemptOutcome, ReportStatus, error_code};
use quorate_definition::invocation::OutcomeKind;

use super::TaskWriter;
use super::command::Output;
use super::keys::Part;
use super::record::{Phase, Task};
use crate::error::Failure;
use crate::events::Attempt;
use crate::storage::record::to_slice;

/// How an attempt ends: by an [`Action`](super::Action) of its handler, or because its lease
/// expires.
#[derive(Copy, Clone)]
pub(crate) enum Ending<'a> {
    Completed(&'a Output),
    Failed { failure: &'a Failure, permanent: bool, delay_ms: Option<u64> },
    Released { delay_ms: u64 },
}

impl<'a> Ending<'a> {
    pub(crate) fn effect(self) -> OutcomeKind {
        match self {
            Ending::Completed(_) => OutcomeKind::Completed,
            // A worker reports `OUTPUT_INVALID` if the handler succeeded but its output cannot be
            // sent, so this failure counts as completed work.
            Ending::Failed { failure, .. } if failure.code() == error_code::OUTPUT_INVALID => {
                OutcomeKind::Completed
            }
            Ending::Failed { failure, .. }
                if failure.is_lost_lease() || failure.code() == error_code::OUTCOME_UNKNOWN =>
            {
                OutcomeKind::Unknown
            }
            Ending::Failed { .. } => OutcomeKind::Failed,
            Ending::Released { .. } => OutcomeKind::NotStarted,
        }
    }
}

/// Shortens a retry delay by up to half, so that tasks that fail together do not retry together.
/// The jitter is a Fibonacci hash of the task's number, because all nodes must agree on it.
fn with_jitter(delay_ms: u64, task: &Task) -> u64 {
    let seed = task.number.wrapping_add(u64::from(task.starts) << 32);
    let fraction = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    delay_ms - ((u128::from(delay_ms / 2) * u128::from(fraction)) >> 64) as u64
}

impl Task {
    /// Returns a copy of the task, with the known side effects of `ending` merged into `effect`.
    pub(crate) fn after(&self, ending: Ending<'_>) -> Task {
        let is_refused = self.effect == OutcomeKind::Refused;
        let earlier = if is_refused { OutcomeKind::Failed } else { self.effect };
        Task { effect: earlier.max(ending.effect()), ..self.clone() }
    }

    /// Whether `ending`, reported in time, proves that the task has had no effect. A handler that was
    /// interrupted cannot know what became of its request, and neither can that of a later attempt.
    pub(crate) fn is_refused_by(&self, ending: Ending<'_>) -> bool {
        matches!(ending, Ending::Failed { failure: Failure::Handler(_), permanent: true, .. })
            && ending.effect() == OutcomeKind::Failed
            && self.starts == 1
            && !self.is_cancelling()
    }
}

impl TaskWriter<'_> {
    /// Records the end of the task's current attempt in the queue's statistics. Returns the task's
    /// recent attempts, including the current one.
    pub(crate) fn close_attempt(&mut self, task: &Task, ending: Ending<'_>) -> Vec<Attempt> {
        let terms = task.terms().expect("an attempt has a lease");
        let tasks = &mut *self.tasks;
        let ended_ms = tasks.now_ms().min(tasks.task_time(tasks.lease_end_ms(task.queue, terms)));
        let attempt = Attempt {
            attempt: task.attempt,
            worker: Arc::clone(&terms.worker),
            started_ms: tasks.log_time(terms.started_ms),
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
        statistics.run_ms.record(ended_ms - terms.started_ms);
        statistics.failed_attempts += u64::from(attempt.error.is_some());
        let mut recent = self.read().recent_attempts(task);
        attempt.append_to(&mut recent);
        recent
    }

    /// Requeues a task that its worker released, or that failed and may be retried. Returns `None`,
    /// and changes nothing, if the task gets no further attempt.
    pub(crate) fn schedule_next_attempt(
        &mut self,
        old: &Task,
        ending: Ending<'_>,
        attempts: &[Attempt],
    ) -> Option<ReportStatus> {
        // Never retry a cancelled task, or one whose handler succeeded: that would repeat the work.
        if old.is_cancelling() || ending.effect() == OutcomeKind::Completed {
            return None;
        }
        let retry = self.tasks.queue(old.queue).settings.retry;
        let mut new = old.clone();
        let mut error = None;
        let (status, delay_ms) = match ending {
            Ending::Released { delay_ms } => {
                new.attempt -= 1;
                (ReportStatus::Released, delay_ms)
            }
            Ending::Failed { failure, permanent: false, delay_ms }
                if old.attempt < retry.attempts =>
            {
                error = Some(to_slice(failure));
                // Mark the task as a suspect if its lease expired, unless a renewal after the
                // timeout has shown that the worker is alive.
                new.is_suspect = old.terms().is_some_and(|terms| {
                    let has_run_out =
                        self.tasks.lease_end_ms(old.queue, terms) <= self.tasks.lease_now_ms();
                    has_run_out && !terms.is_renewed_late
                });
                (
                    ReportStatus::Retrying,
                    delay_ms.unwrap_or(with_jitter(retry.delay_after(old.attempt), old)),
                )
            }
            Ending::Failed { .. } | Ending::Completed(_) => return None,
        };
        new.phase = self.tasks.ready_in(delay_ms);
        let attempts = to_slice(&attempts);
        let error = error.as_deref().map(|bytes| (Part::Error, bytes));
        self.write_task_with_parts(
            Some(old),
            new,
            error.into_iter().chain([(Part::Attempts, &*attempts)]),
        );
        Some(status)
    }

    /// Marks a task as failed. It stays stored during its incident, so that in an `ordered` queue
    /// it still blocks the later tasks of its key.
    pub(crate) fn fail(
        &mut self,
        old: &Task,
        failure: &Failure,
        attempts: &[Attempt],
        output: Option<&str>,
    ) {
        let phase = Phase::Failed { sequence: self.tasks.next_sequence() };
        let parts = [
            (Part::Attempts, &*to_slice(&attempts)),
            (Part::Output, output.unwrap_or_default().as_bytes()),
            (Part::Error, &*to_slice(failure)),
        ];
        self.write_task_with_parts(Some(old), Task { phase, ..old.clone() }, parts);
    }
}
