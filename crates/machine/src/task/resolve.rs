//! What operators do: retry or complete failed tasks, and pause or limit a queue.

use quorate_api::task::{TaskId, TaskStatus};
use quorate_definition::meter::{COPY_BYTES_PER_UNIT, Meter};
use quorate_replica::state_machine::Context;

use super::command::{FlowLimits, Output, Resolution, ResolveCursor, Selection};
use super::invoke::{Evaluated, evaluate, input_scope};
use super::keys::Part;
use super::record::Task;
use super::reply::{Resolved, Skipped, TaskReply};
use super::{Target, TaskReader, TaskStep, TaskWriter, keys};
use crate::error::{Failure, Reason};
use crate::storage::key::{last_number, second_last_number, text_of};

/// A step ends after this many skipped tasks, because its reply is cached and must stay small.
const MAX_SKIPPED: usize = 100;

/// A task of a [`Selection`], with its position in that.
struct Selected {
    position: u64,
    id: TaskId,
}

impl TaskReader<'_> {
    /// Returns the tasks for one step, and one more if there are more.
    fn select(
        &self,
        machine: &str,
        selection: &Selection,
        cursor: ResolveCursor,
        meter: &Meter,
    ) -> Result<Vec<Selected>, Reason> {
        let len = self.db.limits().max_tasks_per_step.saturating_add(1);
        match selection {
            Selection::Ids(ids) => {
                let all = (0..).zip(ids).map(|(position, id)| Selected { position, id: *id });
                Ok(all.filter(|it| it.position >= cursor.next).take(len).collect())
            }
            Selection::Queue { task, .. } => {
                let failed = keys::status(self.tasks.find(machine, task)?, TaskStatus::Failed);
                let entries =
                    self.db.storage.scan_from(&failed, &failed.clone().number(cursor.next));
                let all = entries.map(|(entry, _)| Selected {
                    position: second_last_number(&entry),
                    id: self.indexed_task(last_number(&entry), meter).id(),
                });
                Ok(all.take_while(|it| it.position < cursor.end).take(len).collect())
            }
        }
    }

    /// Whether an operation applies to a task that it has come across, or that is gone by now.
    fn is_selected(&self, selection: &Selection, task: Option<&Task>, meter: &Meter) -> bool {
        let Selection::Queue { code, .. } = selection else { return true };
        let failure = task.and_then(|task| self.last_failure(task, meter));
        failure.is_some_and(|failure| code.as_deref().is_none_or(|code| code == failure.code()))
    }
}

impl TaskWriter<'_> {
    fn retry_task(&mut self, entry: &Context, old: &Task, meter: &Meter) -> Result<(), Failure> {
        let mut new = old.clone();
        if old.bytes_of(Part::Input) == 0 {
            let instance = self.read().instance_of(old, meter);
            let scope = input_scope(&instance, entry.actor.as_deref(), entry.timestamp_ms, meter);
            let state = instance.record.tasks.state_of(old);
            let Evaluated { input, priority } =
                evaluate(&instance.definition, state, &scope, &mut new.key)?;
            new.priority = priority;
            self.write_part(&mut new, Part::Input, input.as_bytes(), meter);
        }
        self.write_part(&mut new, Part::Output, &[], meter);
        new.attempt = 0;
        new.phase = self.tasks.ready_in(0);
        self.write_task(Some(old), Some(&new), meter);
        Ok(())
    }

    pub(super) fn resolve(
        &mut self,
        entry: &Context,
        machine: &str,
        resolution: &Resolution,
        selection: &Selection,
        cursor: Option<ResolveCursor>,
    ) -> Result<TaskReply, Reason> {
        let meter = &Meter::new(self.db.limits().task_budget);
        // A task that is retried and fails again gets a later position, so the operation ends.
        let end = self.tasks.next_sequence();
        let cursor = cursor.unwrap_or(ResolveCursor { next: 0, end });
        let mut step = Resolved { resolved: 0, skipped: Vec::new(), cursor: None };
        let selected = self.read().select(machine, selection, cursor, meter)?;
        for (done, Selected { position, id }) in selected.into_iter().enumerate() {
            let is_full = done == self.db.limits().max_tasks_per_step
                || step.skipped.len() == MAX_SKIPPED
                || meter.is_exhausted();
            if is_full && done > 0 {
                step.cursor = Some(ResolveCursor { next: position, end: cursor.end });
                break;
            }
            (self.on_step)(TaskStep::Resolve(id));
            let task =
                self.read().task_of(machine, id.number, meter).filter(|task| task.id() == id);
            let task = match task.map_or(Ok(None), |task| self.after_timers(entry, task, meter)) {
                Ok(task) => task,
                Err(reason) => {
                    step.skipped.push(Skipped { id, error: Failure::Transition(reason.into()) });
                    continue;
                }
            };
            if !self.read().is_selected(selection, task.as_ref(), meter) {
                continue;
            }
            let task = task.ok_or(Failure::NotFound);
            match task.and_then(|task| self.resolve_task(entry, &task, resolution, meter)) {
                Ok(()) => step.resolved += 1,
                Err(error) => step.skipped.push(Skipped { id, error }),
            }
        }
        Ok(TaskReply::Resolved(step))
    }

    fn resolve_task(
        &mut self,
        entry: &Context,
        task: &Task,
        resolution: &Resolution,
        meter: &Meter,
    ) -> Result<(), Failure> {
        let status = task.phase.status();
        if status != TaskStatus::Failed {
            return Err(Failure::NotFailed(status));
        }
        let output = match resolution {
            Resolution::Retry => return self.retry_task(entry, task, meter),
            Resolution::Complete(Output::None) => {
                let reported = self.read().read_part(task, Part::Output, meter);
                reported.map_or(Output::None, |text| Output::Json(text_of(&text).into()))
            }
            Resolution::Complete(given) => given.clone(),
        };
        meter.charge(output.text().map_or(0, str::len) / COPY_BYTES_PER_UNIT);
        let mut attempts = self.read().recent_attempts(task, meter);
        Ok(self.complete_task(entry, task, &output, &mut attempts, meter)?)
    }

    pub(super) fn update_queue(
        &mut self,
        entry: &Context,
        target: Target<'_>,
        task: &str,
        paused: Option<bool>,
        overrides: Option<FlowLimits>,
    ) -> Result<TaskReply, Reason> {
        let id = self.tasks.find(target.machine, task)?;
        self.tasks.configure(id, |queue| {
            queue.overrides = overrides.unwrap_or(queue.overrides);
            if let Some(is_paused) = paused {
                queue.is_paused = is_paused;
                queue.cluster = target.cluster;
            }
        });
        self.catch_up(entry, [id], &Meter::new(self.db.limits().task_budget));
        Ok(TaskReply::Done)
    }
}
