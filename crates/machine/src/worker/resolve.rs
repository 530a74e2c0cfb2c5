//! Retries or completes failed tasks for an operator.

use quorate_api::task::TaskStatus;
use quorate_definition::meter::COPY_BYTES_PER_UNIT;

use crate::error::{Failure, Reason};
use crate::instance::Apply;
use crate::invocation::{evaluate, input_scope};
use crate::task::{
    Output, Resolution, ResolveCursor, Resolved, Selected, Selection, Skipped, Task, TaskReply,
    TaskStep,
};

/// A step ends after this many skipped tasks, because its reply is cached and must stay small.
const MAX_SKIPPED: usize = 100;

impl Apply<'_> {
    fn retry_task(&mut self, task: &Task) -> Result<(), Failure> {
        let arguments = (!task.has_input()).then(|| {
            let instance = self.instance_of(task);
            let scope = input_scope(
                &instance,
                self.entry.actor.as_deref(),
                self.entry.timestamp_ms,
                self.meter,
            );
            evaluate(&instance.definition, instance.record.tasks.state_of(task), &scope)
        });
        self.tasks_mut().retry(task, arguments)
    }

    pub(super) fn resolve(
        &mut self,
        machine: &str,
        resolution: &Resolution,
        selection: &Selection,
        cursor: Option<ResolveCursor>,
    ) -> Result<TaskReply, Reason> {
        let cursor = cursor.unwrap_or(self.db.tasks.first_cursor());
        let mut step = Resolved { resolved: 0, skipped: Vec::new(), cursor: None };
        let selected = self.tasks().select(machine, selection, cursor)?;
        for (done, Selected { position, id }) in selected.into_iter().enumerate() {
            let is_full = done == self.db.limits().max_tasks_per_step
                || step.skipped.len() == MAX_SKIPPED
                || self.meter.is_exhausted();
            if is_full && done > 0 {
                step.cursor = Some(ResolveCursor { next: position, end: cursor.end });
                break;
            }
            (self.on_step)(TaskStep::Resolve(id));
            let task = self.tasks().task_of(machine, id.number).filter(|task| task.id() == id);
            let task = match task.map_or(Ok(None), |task| self.after_timers(task)) {
                Ok(task) => task,
                Err(reason) => {
                    step.skipped.push(Skipped { id, error: Failure::Transition(reason.into()) });
                    continue;
                }
            };
            if !self.tasks().is_selected(selection, task.as_ref()) {
                continue;
            }
            let task = task.ok_or(Failure::NotFound);
            match task.and_then(|task| self.resolve_task(&task, resolution)) {
                Ok(()) => step.resolved += 1,
                Err(error) => step.skipped.push(Skipped { id, error }),
            }
        }
        Ok(TaskReply::Resolved(step))
    }

    fn resolve_task(&mut self, task: &Task, resolution: &Resolution) -> Result<(), Failure> {
        let status = task.status();
        if status != TaskStatus::Failed {
            return Err(Failure::NotFailed(status));
        }
        let output = match resolution {
            Resolution::Retry => return self.retry_task(task),
            Resolution::Complete(Output::None) => {
                self.tasks().kept_output(task).map_or(Output::None, Output::Json)
            }
            Resolution::Complete(given) => given.clone(),
        };
        self.meter.charge(output.text().map_or(0, str::len) / COPY_BYTES_PER_UNIT);
        let mut attempts = self.tasks().recent_attempts(task);
        Ok(self.complete_task(task, &output, &mut attempts)?)
    }
}
