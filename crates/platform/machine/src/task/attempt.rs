//! Ends attempts.

use std::sync::Arc;

use quorate_api::task::{AttemptOutcome, ReportStatus, error_code};
use quorate_definition::invocation::OutcomeKind;

use super::TaskWriter;
use super::command::Output;
use super::keys::Part;
use super::record::Task;
use crate::error::Failure;
use crate::events::Attempt;
use crate::storage::record::to_slice;

/// How an attempt ends: by an [`Action`] of its handler, or with its lease.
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
            // With this code, a client says that the handler succeeded but its output cannot be
            // sent.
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

/// Shortens a delay by up to half, so that tasks that fail together do not return together. All
/// nodes must agree, so the amount comes from the task's number, by Fibonacci hashing.
fn with_jitter(delay_ms: u64, task: &Task) -> u64 {
    let seed = task.number.wrapping_add(u64::from(task.starts) << 32);
    let fraction = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    delay_ms - ((u128::from(delay_ms / 2) * u128::from(fraction)) >> 64) as u64
}

impl Task {
    /// Returns the task with the effect that its attempts have had, including the one that is ending.
    pub(crate) fn after(&self, ending: Ending<'_>) -> Task {
        Task { effect: self.effect.max(ending.effect()), ..self.clone() }
    }
}

impl TaskWriter<'_> {
    /// Counts the attempt that is ending, and returns it after the other recent ones.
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

    /// Makes a task ready again if it was released, or has attempts left. Returns `None` if the attempt that
    /// is ending is its last.
    pub(crate) fn schedule_next_attempt(
        &mut self,
        old: &Task,
        ending: Ending<'_>,
        attempts: &[Attempt],
    ) -> Option<ReportStatus> {
        // If the work was done, another attempt would do it twice.
        if old.is_cancelling() || ending.effect() == OutcomeKind::Completed {
            return None;
        }
        let retry = self.tasks.queue(old.queue).settings.retry;
        let mut new = old.clone();
        let (status, delay_ms) = match ending {
            Ending::Released { delay_ms } => {
                new.attempt -= 1;
                (ReportStatus::Released, delay_ms)
            }
            Ending::Failed { failure, permanent: false, delay_ms }
                if old.attempt < retry.attempts =>
            {
                self.write_part(&mut new, Part::Error, &to_slice(failure));
                // A report or a late renewal shows that the worker has survived the attempt.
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
        self.write_part(&mut new, Part::Attempts, &to_slice(&attempts));
        new.phase = self.tasks.ready_in(delay_ms);
        self.write_task(Some(old), Some(&new));
        Some(status)
    }

    /// Keeps a task that has become an incident, so that it still holds up its key if that is `ordered`.
    pub(crate) fn fail(
        &mut self,
        old: &Task,
        failure: &Failure,
        attempts: &[Attempt],
        output: Option<&str>,
    ) {
        let mut new = old.clone();
        self.write_part(&mut new, Part::Attempts, &to_slice(&attempts));
        self.write_part(&mut new, Part::Output, output.unwrap_or_default().as_bytes());
        self.mark_failed(&mut new, failure);
        self.write_task(Some(old), Some(&new));
    }
}
