//! What is particular to the items that are tasks.

use quorate_api::stream::AttemptEnd;
use quorate_api::task::TaskOutcome;

use super::record::{Item, Run};
use crate::error::Failure;
use crate::events::Attempt;
use crate::instance::Apply;
use crate::job::Outcome;
use crate::task::{Ending, Task};

impl Apply<'_> {
    /// Gives a run the last attempt of one of its tasks. If the item ends, the task is removed. If the
    /// item becomes an incident, the task stays in its queue as failed, and keeps its output. The caller
    /// must then save the run.
    pub(crate) fn settle_task(
        &mut self,
        run: &mut Run,
        task: &Task,
        ending: Ending<'_>,
        mut attempts: Vec<Attempt>,
    ) -> Result<(), Failure> {
        let result = match ending {
            Ending::Completed(output) => self.output_text(run, output),
            Ending::Failed { failure, .. } => Err(failure.clone()),
            Ending::Released { .. } => Err(Failure::Cancelled),
        };
        let reported = result.as_ref().ok().cloned();
        let item = self.with_arguments(run, self.item_of(run, task.item.index), task);
        if let Some(failure) = self.settle_item(run, item, Outcome { kind: task.outcome(), result })
        {
            if let Some(attempt) = attempts.last_mut() {
                attempt.error.get_or_insert_with(|| failure.clone());
            }
            self.tasks_mut().fail(task, &failure, &attempts, reported.as_deref());
            return Err(failure);
        }

        self.remove_ended_task(run, task, ending, attempts);
        Ok(())
    }

    /// Copies the arguments of a task that is about to be removed into its item, if its undo task will need
    /// them.
    pub(super) fn with_arguments(&self, run: &Run, item: Item, task: &Task) -> Item {
        if run.logged.is_none() {
            return item;
        }
        Item { input: self.tasks().input_text(task), placement: Some(task.placement()), ..item }
    }

    /// Removes the task of an item that ends, and keeps its attempts for the history.
    pub(super) fn remove_ended_task(
        &mut self,
        run: &mut Run,
        task: &Task,
        ending: Ending<'_>,
        attempts: Vec<Attempt>,
    ) {
        self.tasks_mut().remove(task);
        let outcome = match ending {
            _ if task.is_cancelling() => TaskOutcome::Cancelled,
            Ending::Completed(_) => {
                self.tasks_mut().count_completed(task);
                // Only an operator can complete a task that no worker holds.
                if task.lease().is_some() { TaskOutcome::Completed } else { TaskOutcome::Resolved }
            }
            Ending::Failed { .. } | Ending::Released { .. } => TaskOutcome::Failed,
        };
        if run.only_item.is_some() {
            run.ended_task = Some(self.tasks().ended_task(task, outcome, attempts));
        }
    }

    pub(super) fn cancel_task(&mut self, run: &mut Run, item: Item, task: &Task) {
        self.write_attempt_end(task, AttemptEnd::Cancelled);
        // A purge erases the input, so the worker loses its lease at once.
        let is_purged = self.db.events.was_purged(&self.db.storage, run.parent());
        if run.only_item.is_some() && !task.is_cancelling() {
            let attempts = self.tasks().recent_attempts(task);
            run.ended_task = Some(self.tasks().ended_task(task, TaskOutcome::Cancelled, attempts));
        }
        if !is_purged && self.tasks_mut().cancel_attempt(task) {
            return;
        }
        let result = match self.tasks().kept_output(task) {
            Some(output) => self.accept_output(run, &output),
            None => Err(self.tasks().last_failure(task).unwrap_or(Failure::Cancelled)),
        };
        let item = self.with_arguments(run, item, task);
        self.tasks_mut().remove(task);
        self.end_item(run, item, Outcome { kind: task.outcome(), result });
    }

    /// Whether a task was cancelled, or will be once the job of its run gets to it.
    pub(crate) fn is_cancelled(&self, task: &Task) -> bool {
        task.is_cancelling() || (task.item.index > 0 && self.phase_of(task.item.run).is_cancelled())
    }

    /// Cancels a task if its run is stopping, and returns the task as it is then. The job of a large run
    /// takes many entries to reach all tasks, but none of them may start or complete meanwhile.
    pub(crate) fn follow_run(&mut self, task: Task) -> Option<Task> {
        if task.is_cancelling() || !self.is_cancelled(&task) {
            return Some(task);
        }
        let mut run = self.known_run(task.item.run);
        let item = self.item_of(&run, task.item.index);
        self.cancel_task(&mut run, item, &task);
        self.save_run(run);
        self.tasks().read_task(task.number)
    }

    /// Removes the cancelling tasks of all instances that have had this id, which has just been purged.
    pub(crate) fn purge_tasks(&mut self, machine: &str, id: &str) {
        for task in self.tasks().cancelling_tasks_of(machine, id) {
            let mut run = self.known_run(task.item.run);
            let item = self.item_of(&run, task.item.index);
            self.cancel_task(&mut run, item, &task);
            self.save_run(run);
        }
    }
}
