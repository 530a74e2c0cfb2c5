//! Carries out the commands of workers, and those of operators about tasks.
//!
//! [`task`](crate::task) knows which task is next and which leases are valid. This module applies
//! the consequences to the task's instance.

mod expiry;
mod poll;
mod report;

use std::sync::Arc;

use quorate_definition::meter::Meter;

pub(crate) use self::expiry::catch_up_queues;
use self::poll::apply_poll;
use self::report::complete_or_reject;
use crate::error::{Applied, Reason, Rejected};
use crate::instance::{Apply, Committed};
use crate::invocation::follow_run;
use crate::task::{Operation, Task, TaskCommand, TaskReply};
use crate::transition::{CaughtUp, catch_up};

#[derive(Debug)]
pub(crate) enum TaskApplied {
    Reply(TaskReply),
    /// The reply to a task completion within a transaction, which has the form of a proposal's.
    Committed(Committed),
}

/// Applies a command that has passed [`TaskCommand::check`].
pub(crate) fn apply_task_command(
    apply: &mut Apply<'_>,
    command: TaskCommand,
) -> Applied<TaskApplied> {
    let machine = command.machine.as_str();
    if apply.db.catalog.get(machine).is_none() {
        return Err(Rejected::machine_not_found(apply.entry, machine));
    }
    let result = match command.operation {
        Operation::Complete { lease, output, append_failed } => {
            let committed = apply.atomically(|apply| {
                complete_or_reject(apply, machine, lease, &output, append_failed)
            });
            return committed.map(TaskApplied::Committed);
        }
        Operation::Poll { reports, request } => apply_poll(
            &mut apply.with_meter(&task_meter(apply)),
            machine,
            reports,
            request.as_ref(),
        ),
        Operation::Pause(is_paused) => {
            apply.db.tasks.pause_machine(machine, is_paused);
            Ok(TaskReply::Done)
        }
        Operation::Retry { task, ids } => {
            let only = task.map(|task| apply.db.tasks.find(machine, &task)).transpose();
            only.map(|only| TaskReply::Retried(apply.tasks_mut().retry_listed(machine, only, &ids)))
        }
        Operation::Renew(renewals) => {
            // Note the suspension, so that leases are extended even past their timeout: workers
            // cannot report results while the machine is suspended.
            if apply.db.suspensions.contains(machine) {
                apply.db.tasks.note_suspension(machine);
            }
            let results = renewals.iter().map(|renewal| apply.tasks_mut().renew(machine, renewal));
            Ok(TaskReply::Renewed(results.collect()))
        }
        Operation::Update { task, paused, overrides } => {
            apply.db.tasks.find(machine, &task).map(|id| {
                apply.db.tasks.update_queue(id, paused, overrides);
                if !apply.db.suspensions.contains(machine) {
                    catch_up_queues(&mut apply.with_meter(&task_meter(apply)), [id]);
                }
                TaskReply::Done
            })
        }
    };
    result.map(TaskApplied::Reply).map_err(|reason| Rejected::new(apply.entry, machine, reason))
}

fn task_meter(apply: &Apply<'_>) -> Meter {
    Meter::new(apply.db.limits().task_budget)
}

/// Catches up the instance of `task`, and returns the updated task unless it is gone. This keeps a
/// state that has timed out from starting or finishing its task when wake entries are late. Fails
/// if the instance needs another log entry to catch up.
fn current_task(apply: &mut Apply<'_>, task: Task) -> Result<Option<CaughtUp<Task>>, Reason> {
    let machine = Arc::clone(apply.db.tasks.machine_of(&task));
    let may_change = apply.db.has_due_timer(&machine, apply.entry.timestamp_ms);
    let caught_up = catch_up(apply, &machine, &task.instance)?;
    let task = if may_change { apply.tasks().read_task(task.number) } else { Some(task) };
    Ok(task.and_then(|task| follow_run(apply, task)).map(|task| caught_up.with(task)))
}
