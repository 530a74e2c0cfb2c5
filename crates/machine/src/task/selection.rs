//! Finds the failed tasks that an operator has selected.

use quorate_api::task::{TaskId, TaskStatus};

use super::command::{ResolveCursor, Selection};
use super::queue::Tasks;
use super::record::Task;
use super::{TaskReader, keys};
use crate::error::Reason;
use crate::storage::key::{last_number, second_last_number};

/// A task of a [`Selection`], with its position in that.
pub(crate) struct Selected {
    pub(crate) position: u64,
    pub(crate) id: TaskId,
}

impl Tasks {
    /// The cursor for the first step of an operation. A task that is retried and fails again gets a
    /// position after its end, so the operation ends.
    pub(crate) fn first_cursor(&mut self) -> ResolveCursor {
        ResolveCursor { next: 0, end: self.next_sequence() }
    }
}

impl TaskReader<'_> {
    /// Returns the tasks for one step, and one more if there are more.
    pub(crate) fn select(
        &self,
        machine: &str,
        selection: &Selection,
        cursor: ResolveCursor,
    ) -> Result<Vec<Selected>, Reason> {
        let len = self.storage.limits.max_tasks_per_step.saturating_add(1);
        match selection {
            Selection::Ids(ids) => {
                let all = (0..).zip(ids).map(|(position, id)| Selected { position, id: *id });
                Ok(all.filter(|it| it.position >= cursor.next).take(len).collect())
            }
            Selection::Queue { task, .. } => {
                let failed = keys::status(self.tasks.find(machine, task)?, TaskStatus::Failed);
                let entries = self.storage.scan_from(&failed, &failed.clone().number(cursor.next));
                let all = entries.map(|(entry, _)| Selected {
                    position: second_last_number(&entry),
                    id: self.indexed_task(last_number(&entry)).id(),
                });
                Ok(all.take_while(|it| it.position < cursor.end).take(len).collect())
            }
        }
    }

    /// Whether an operation applies to a task that it has come across, or that is gone by now.
    pub(crate) fn is_selected(&self, selection: &Selection, task: Option<&Task>) -> bool {
        let Selection::Queue { code, .. } = selection else { return true };
        let failure = task.and_then(|task| self.last_failure(task));
        failure.is_some_and(|failure| code.as_deref().is_none_or(|code| code == failure.code()))
    }
}
