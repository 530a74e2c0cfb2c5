//! What operators do: retry or complete failed tasks, and pause or limit a queue.

use quorate_api::task::{TaskId, TaskStatus};
use quorate_definition::meter::{COPY_BYTES_PER_UNIT, Meter};
use quorate_replica::state_machine::Context;

use super::command::{FlowLimits, Output, Resolution, ResolveCursor, Selection};
use super::invoke::{Evaluated, evaluate, input_scope};
use super::keys::{self, Part};
use super::record::Task;
use super::reply::{Failure, Resolved, Skipped, TaskReply};
use super::{Target, TaskStep};
use crate::command::reason::Reason;
use crate::registry::Registry;
use crate::store::View;
use crate::store::key::last_number;

/// A step ends after this many skipped tasks, because its reply is cached and must stay small.
const MAX_SKIPPED: usize = 100;

/// A task of a [`Selection`], with its position in that.
struct Selected {
    position: u64,
    id: TaskId,
}

impl View {
    /// Returns the tasks for one step, and one more if there are more.
    fn select(
        &self,
        machine: &str,
        selection: &Selection,
        cursor: ResolveCursor,
        meter: &Meter,
    ) -> Result<Vec<Selected>, Reason> {
        let len = self.limits.max_tasks_per_step.saturating_add(1);
        match selection {
            Selection::Ids(ids) => {
                let all = (0..).zip(ids).map(|(position, id)| Selected { position, id: *id });
                Ok(all.filter(|it| it.position >= cursor.next).take(len).collect())
            }
            Selection::Queue { task, .. } => {
                let failed = keys::status(self.head.tasks.find(machine, task)?, TaskStatus::Failed);
                let entries = keys::scan_from(self, &failed, &failed.clone().number(cursor.next));
                let all = entries.map(|(entry, _)| Selected {
                    position: keys::rank_of(&entry),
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

    fn retry_task(&mut self, context: &Context, old: &Task, meter: &Meter) -> Result<(), Failure> {
        let mut new = old.clone();
        if old.bytes_of(Part::Input) == 0 {
            let loaded = self.instance_of(old, meter);
            let scope = input_scope(&loaded, context.actor.as_deref(), context.timestamp_ms, meter);
            let state = loaded.instance.tasks.state_of(old);
            let Evaluated { input, priority } =
                evaluate(&loaded.definition, state, &scope, &mut new.key)?;
            new.priority = priority;
            self.write_part(&mut new, Part::Input, input.as_bytes(), meter);
        }
        self.write_part(&mut new, Part::Output, &[], meter);
        new.attempt = 0;
        new.phase = self.head.tasks.ready_in(0);
        self.write_task(Some(old), Some(&new), meter);
        Ok(())
    }
}

impl Registry {
    pub(super) fn resolve(
        &mut self,
        context: &Context,
        machine: &str,
        resolution: &Resolution,
        selection: &Selection,
        cursor: Option<ResolveCursor>,
    ) -> Result<TaskReply, Reason> {
        let meter = &Meter::new(self.limits.task_budget);
        // A task that is retried and fails again gets a later position, so the operation ends.
        let end = self.view.head.tasks.next_sequence();
        let cursor = cursor.unwrap_or(ResolveCursor { next: 0, end });
        let mut step = Resolved { resolved: 0, skipped: Vec::new(), cursor: None };
        let selected = self.select(machine, selection, cursor, meter)?;
        for (done, Selected { position, id }) in selected.into_iter().enumerate() {
            let is_full = done == self.limits.max_tasks_per_step
                || step.skipped.len() == MAX_SKIPPED
                || meter.is_exhausted();
            if is_full && done > 0 {
                step.cursor = Some(ResolveCursor { next: position, end: cursor.end });
                break;
            }
            self.notify_task_step(TaskStep::Resolve(id));
            let task = self.task_of(machine, id.number, meter).filter(|task| task.id() == id);
            let task = task.and_then(|task| self.after_timers(context, task, meter));
            if !self.is_selected(selection, task.as_ref(), meter) {
                continue;
            }
            let task = task.ok_or(Failure::NotFound);
            match task.and_then(|task| self.resolve_task(context, &task, resolution, meter)) {
                Ok(()) => step.resolved += 1,
                Err(error) => step.skipped.push(Skipped { id, error }),
            }
        }
        Ok(TaskReply::Resolved(step))
    }

    fn resolve_task(
        &mut self,
        context: &Context,
        task: &Task,
        resolution: &Resolution,
        meter: &Meter,
    ) -> Result<(), Failure> {
        let status = task.phase.status();
        if status != TaskStatus::Failed {
            return Err(Failure::NotFailed(status));
        }
        let output = match resolution {
            Resolution::Retry => return self.view.retry_task(context, task, meter),
            Resolution::Complete(Output::None) => {
                let reported = self.read_part(task, Part::Output, meter);
                reported.map_or(Output::None, |text| Output::Json(keys::text_of(&text).into()))
            }
            Resolution::Complete(given) => given.clone(),
        };
        meter.charge(output.text().map_or(0, str::len) / COPY_BYTES_PER_UNIT);
        let mut loaded = self.instance_of(task, meter);
        let decided = self.decide_done(context, &loaded, task, &output, meter)?;
        let attempts = self.recent_attempts(task, meter);
        self.end_task(context, &mut loaded, task, attempts, decided, meter);
        Ok(())
    }

    pub(super) fn update_queue(
        &mut self,
        context: &Context,
        target: Target<'_>,
        task: &str,
        paused: Option<bool>,
        overrides: Option<FlowLimits>,
    ) -> Result<TaskReply, Reason> {
        let id = self.head.tasks.find(target.machine, task)?;
        self.view.head.tasks.configure(id, |queue| {
            queue.overrides = overrides.unwrap_or(queue.overrides);
            if let Some(is_paused) = paused {
                queue.is_paused = is_paused;
                queue.cluster = target.cluster;
            }
        });
        self.catch_up(context, [id], &Meter::new(self.limits.task_budget));
        Ok(TaskReply::Done)
    }
}
