//! Carries out the commands of workers, and those of operators about tasks.
//!
//! [`task`](crate::task) knows which task is next and whose lease holds. This module adds what that
//! means for the instance of the task.

mod expiry;
mod poll;
mod report;

use std::sync::Arc;

use quorate_definition::meter::Meter;

use crate::error::{Applied, Reason, Rejected};
use crate::instance::{Apply, Committed};
use crate::task::{Operation, Task, TaskCommand, TaskReply};

/// The reply to a [`TaskCommand`].
#[derive(Debug)]
pub(crate) enum TaskApplied {
    Reply(TaskReply),
    /// The command was a step of a transaction, which replies like a proposal.
    Committed(Committed),
}

impl Apply<'_> {
    /// Applies a command that has passed [`TaskCommand::check`].
    pub(crate) fn apply_task_command(&mut self, command: TaskCommand) -> Applied<TaskApplied> {
        let machine = command.machine.as_str();
        if self.db.catalog.get(machine).is_none() {
            return Err(Rejected::machine_not_found(self.entry, machine));
        }
        let result = match command.operation {
            Operation::Complete { lease, output } => {
                let committed = self.complete_or_reject(machine, lease, &output);
                return committed.map(TaskApplied::Committed);
            }
            Operation::Poll { reports, request } => {
                self.with_meter(&self.task_meter()).poll(machine, reports, request.as_ref())
            }
            Operation::Pause(is_paused) => {
                self.db.tasks.pause_machine(machine, is_paused);
                Ok(TaskReply::Done)
            }
            Operation::Retry { task, ids } => {
                let only = task.map(|task| self.db.tasks.find(machine, &task)).transpose();
                only.map(|only| {
                    TaskReply::Retried(self.tasks_mut().retry_listed(machine, only, &ids))
                })
            }
            Operation::Renew(renewals) => {
                // No worker can report meanwhile, so its lease must outlast even its timeout.
                if self.db.suspensions.contains(machine) {
                    self.db.tasks.note_suspension(machine);
                }
                let results =
                    renewals.iter().map(|renewal| self.tasks_mut().renew(machine, renewal));
                Ok(TaskReply::Renewed(results.collect()))
            }
            Operation::Update { task, paused, overrides } => {
                self.db.tasks.find(machine, &task).map(|id| {
                    self.db.tasks.update_queue(id, paused, overrides);
                    if !self.db.suspensions.contains(machine) {
                        self.with_meter(&self.task_meter()).catch_up_queues([id]);
                    }
                    TaskReply::Done
                })
            }
        };
        result.map(TaskApplied::Reply).map_err(|reason| Rejected::new(self.entry, machine, reason))
    }

    fn task_meter(&self) -> Meter {
        Meter::new(self.db.limits().task_budget)
    }

    /// Fires the overdue timers of a task's instance, and returns the task as it is then. A state
    /// that has timed out must not start or finish its task just because timer entries are late.
    /// Fails if the instance needs a further entry to catch up.
    fn current_task(&mut self, task: Task) -> Result<Option<Task>, Reason> {
        let machine = self.db.tasks.machine_of(&task);
        if !self.db.has_due_timer(machine, self.entry.timestamp_ms) {
            return Ok(self.follow_run(task));
        }
        let machine = Arc::clone(machine);
        self.catch_up(&machine, &task.instance)?;
        Ok(self.tasks().read_task(task.number).and_then(|task| self.follow_run(task)))
    }
}
