//! Applies the outcomes of tasks to their runs, and cancels tasks.

use quorate_api::stream::AttemptEnd;
use quorate_api::task::TaskOutcome;

use super::item::{accept_output, end_item, output_text, settle_item};
use super::record::{Item, Run, has_tombstone, known_item, phase_of, update_run};
use crate::error::Failure;
use crate::events::Attempt;
use crate::instance::{Apply, write_attempt_end};
use crate::job::Outcome;
use crate::task::{Ending, Task};

/// Applies a task's final attempt to its run. If the item ends, the task is removed. If the
/// item becomes an incident, the task stays in its queue as failed, and keeps its output.
pub(crate) fn settle_task(
    apply: &mut Apply<'_>,
    run: &mut Run,
    task: &Task,
    ending: Ending<'_>,
    mut attempts: Vec<Attempt>,
) -> Result<(), Failure> {
    let result = match ending {
        Ending::Completed(output) => output_text(apply, run, output),
        Ending::Failed { failure, .. } => Err(failure.clone()),
        Ending::Released { .. } => Err(Failure::Cancelled),
    };
    let reported = result.as_ref().ok().cloned();
    let item = with_arguments(apply, run, known_item(apply, run, task.item.index), task);
    if let Some(failure) = settle_item(apply, run, item, Outcome { kind: task.outcome(), result }) {
        if let Some(attempt) = attempts.last_mut() {
            attempt.error.get_or_insert_with(|| failure.clone());
        }
        apply.tasks_mut().fail(task, &failure, &attempts, reported.as_deref());
        return Err(failure);
    }

    remove_ended_task(apply, run, task, ending, attempts);
    Ok(())
}

/// Copies the arguments of a task that is about to be removed into its item, if its run will
/// need them.
pub(super) fn with_arguments(apply: &Apply<'_>, run: &Run, item: Item, task: &Task) -> Item {
    if !run.needs_inputs() {
        return item;
    }
    Item { input: apply.tasks().input_text(task), placement: Some(task.placement()), ..item }
}

/// Removes the task of an item that ends, and keeps its attempts for the history.
pub(super) fn remove_ended_task(
    apply: &mut Apply<'_>,
    run: &mut Run,
    task: &Task,
    ending: Ending<'_>,
    attempts: Vec<Attempt>,
) {
    let outcome = match ending {
        _ if task.is_cancelling() => TaskOutcome::Cancelled,
        Ending::Completed(_) => {
            apply.tasks_mut().count_completed(task);
            // Only an operator can complete a task that no worker holds.
            if task.lease().is_some() { TaskOutcome::Completed } else { TaskOutcome::Resolved }
        }
        Ending::Failed { .. } | Ending::Released { .. } => TaskOutcome::Failed,
    };
    if run.is_single() {
        run.ended_task = Some(apply.tasks().ended_task(task, outcome, attempts));
    }
    apply.tasks_mut().remove(task);
}

pub(super) fn cancel_task(apply: &mut Apply<'_>, run: &mut Run, item: Item, task: &Task) {
    let task = &write_attempt_end(apply, task, AttemptEnd::Cancelled);
    // If the instance was purged, revoke the lease immediately: the task's input must be erased.
    let is_purged = apply.db.events.was_purged(&apply.db.storage, run.parent());
    if run.is_single() && !task.is_cancelling() {
        let attempts = apply.tasks().recent_attempts(task);
        run.ended_task = Some(apply.tasks().ended_task(task, TaskOutcome::Cancelled, attempts));
    }
    if !is_purged && apply.tasks_mut().cancel_attempt(task) {
        return;
    }
    let result = match apply.tasks().kept_output(task) {
        Some(output) => accept_output(apply, run, &output),
        None => Err(apply.tasks().last_failure(task).unwrap_or(Failure::Cancelled)),
    };
    let item = with_arguments(apply, run, item, task);
    apply.tasks_mut().remove(task);
    end_item(apply, run, item, Outcome { kind: task.outcome(), result });
}

fn cancel_in_run(apply: &mut Apply<'_>, task: &Task) {
    update_run(apply, task.item.run, |apply, run| {
        let item = known_item(apply, run, task.item.index);
        cancel_task(apply, run, item, task);
    });
}

/// Whether a task has been cancelled, or belongs to a cancelled run that has yet to cancel it.
pub(crate) fn is_cancelled(apply: &Apply<'_>, task: &Task) -> bool {
    task.is_cancelling()
        || (task.item.index > 0 && phase_of(apply, task.item.run).is_cancelled())
        || (task.state.is_empty() && has_tombstone(&apply.db.storage, task.item.run.owner))
}

/// Cancels `task` if its run is being cancelled, and returns the task unless that removed it.
/// Cancelling a large run takes many log entries, and no task may start or complete meanwhile.
pub(crate) fn follow_run(apply: &mut Apply<'_>, task: Task) -> Option<Task> {
    if task.is_cancelling() || !is_cancelled(apply, &task) {
        return Some(task);
    }
    cancel_in_run(apply, &task);
    apply.tasks().read_task(task.number)
}

/// After a purge, removes the tasks of `machine`/`id` that are still waiting for a worker to stop.
pub(crate) fn purge_tasks(apply: &mut Apply<'_>, machine: &str, id: &str) {
    for task in apply.tasks().cancelling_tasks_of(machine, id) {
        cancel_in_run(apply, &task);
    }
}
