//! Applies the outcome of an attempt to the task and to its run.

use quorate_api::stream::AttemptEnd;
use quorate_api::task::{Lease, ReportStatus, error_code};
use quorate_definition::invocation::OutcomeKind;

use super::current_task;
use crate::error::{Applied, Failure, Reason, Rejected};
use crate::instance::{Apply, Committed, write_attempt_end};
use crate::invocation::{declares_output, known_run, settle_task};
use crate::task::{Action, Ending, MAX_DELAY_MS, Output, Report, ReportResult, Task};
use crate::transition::{CaughtUp, committed_reply, conclude_run};

pub(super) fn apply_report(apply: &mut Apply<'_>, machine: &str, report: Report) -> ReportResult {
    let held = apply.tasks().held_task(machine, report.lease);
    let mut task = match held.map_or(Ok(None), |task| current_task(apply, task)) {
        Ok(Some(task)) => task,
        Ok(None) if apply.tasks().has_receipt(report.lease) => {
            return ReportStatus::AlreadyCompleted.into();
        }
        Ok(None) => return ReportStatus::LeaseLost.into(),
        Err(_) => return ReportStatus::Unprocessed.into(),
    };
    task.appends.is_incomplete |= report.append_failed;
    // After a timeout, treat an error or a release as the timeout, which interrupted the handler.
    let has_timed_out = apply.db.tasks.has_timed_out(&task);
    match report.action {
        Action::Complete(output) => end_attempt(apply, &task, Ending::Completed(&output)),
        Action::Fail { error, permanent, delay_ms } => {
            let is_done = error.code == error_code::OUTPUT_INVALID;
            let delay_ms = delay_ms.map(|delay_ms| delay_ms.min(MAX_DELAY_MS));
            if is_done && !declares_output(apply, &known_run(apply, task.item.run)) {
                end_attempt(apply, &task, Ending::Completed(&Output::None))
            } else if has_timed_out && !permanent && !is_done {
                time_out(apply, &task, delay_ms)
            } else {
                let failure = &Failure::Handler(error);
                end_attempt(apply, &task, Ending::Failed { failure, permanent, delay_ms })
            }
        }
        Action::Release { .. } if has_timed_out => time_out(apply, &task, None),
        Action::Release { delay_ms } => {
            end_attempt(apply, &task, Ending::Released { delay_ms: delay_ms.min(MAX_DELAY_MS) })
        }
    }
}

fn time_out(apply: &mut Apply<'_>, task: &CaughtUp<Task>, delay_ms: Option<u64>) -> ReportResult {
    let ending = Ending::Failed { failure: &Failure::Timeout, permanent: false, delay_ms };
    ReportResult { error: Some(Failure::Timeout), ..end_attempt(apply, task, ending) }
}

/// Ends the attempt of a task: schedules a retry, or applies its outcome to the run.
pub(super) fn end_attempt(
    apply: &mut Apply<'_>,
    task: &CaughtUp<Task>,
    ending: Ending<'_>,
) -> ReportResult {
    let is_refused = task.is_refused_by(ending) && !apply.db.tasks.has_timed_out(task);
    let mut task = task.after(ending);
    if is_refused {
        task.effect = OutcomeKind::Refused;
    }
    let attempts = apply.tasks_mut().close_attempt(&task, ending);
    if let Some(end) = ending.without_success() {
        task = write_attempt_end(apply, &task, end);
    }
    let task = &task;
    if let Some(status) = apply.tasks_mut().schedule_next_attempt(task, ending, &attempts) {
        return status.into();
    }
    let mut run = known_run(apply, task.item.run);
    let settled = settle_task(apply, &mut run, task, ending, attempts);
    // Mark the attempt as completed in its stream. After an incident, the repair does that.
    if settled.is_ok() && ending.without_success().is_none() {
        write_attempt_end(apply, task, AttemptEnd::Completed);
    }
    conclude_run(apply, run);
    match settled {
        Ok(()) if task.is_cancelling() => ReportStatus::Cancelled.into(),
        Ok(()) if matches!(ending, Ending::Completed(_)) => ReportStatus::Completed.into(),
        Ok(()) => ReportStatus::Handled.into(),
        Err(Failure::Handler(_)) => ReportStatus::Failed.into(),
        Err(failure) => ReportResult { result: ReportStatus::Failed, error: Some(failure) },
    }
}

/// Completes a task as a step of a transaction. Where a normal report would become blocked work,
/// the completion is rejected instead, because later steps rely on its immediate effect.
pub(super) fn complete_or_reject(
    apply: &mut Apply<'_>,
    machine: &str,
    lease: Lease,
    output: &Output,
    append_failed: bool,
) -> Applied<Committed> {
    let entry = apply.entry;
    let held = apply.tasks().held_task(machine, lease);
    let current = held.map_or(Ok(None), |task| current_task(apply, task));
    let current =
        current.and_then(|task| task.filter(|it| !it.is_cancelling()).ok_or(Reason::LeaseLost));
    let ending = Ending::Completed(output);
    let mut task = current.map_err(|it| Rejected::new(entry, machine, it))?.after(ending);
    task.appends.is_incomplete |= append_failed;
    let load = |apply: &Apply<'_>| {
        apply.db.load_indexed(apply.db.catalog.known(machine), &task.instance, apply.meter)
    };
    let before = load(apply);

    let attempts = apply.tasks_mut().close_attempt(&task, ending);
    write_attempt_end(apply, &task, AttemptEnd::Completed);
    let mut run = known_run(apply, task.item.run);
    let event = format!("(done {})", run.name());
    let refusal = match settle_task(apply, &mut run, &task, ending, attempts) {
        Ok(()) => conclude_run(apply, run),
        Err(failure) => {
            run.discard_changes();
            Some(failure.reason().cloned().unwrap_or(Reason::Malformed))
        }
    };
    if let Some(reason) = refusal {
        return Err(before.reject(entry, reason));
    }
    apply.tasks_mut().write_receipt(lease);
    Ok(committed_reply(apply, &load(apply), event, before.state_name().to_owned()))
}
