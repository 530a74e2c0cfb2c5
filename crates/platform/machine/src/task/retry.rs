//! Lets an operator retry a waiting task immediately.

use std::ops::Range;

use quorate_api::bulk::BulkCounts;
use quorate_api::task::TaskId;

use super::keys::QueueId;
use super::record::{Phase, Task};
use super::reply::RetryStep;
use super::{TaskWriter, keys};
use crate::cost::SEEK_COST;
use crate::storage::key::last_number;

impl Task {
    /// Whether the task waits for a delay, or for a worker that holds no other suspect.
    pub(super) fn awaits_retry(&self) -> bool {
        match self.phase {
            Phase::Scheduled { .. } => true,
            Phase::Ready { .. } => self.is_suspect,
            Phase::Running(_) | Phase::Failed { .. } | Phase::Cancelling(_) => false,
        }
    }
}

impl TaskWriter<'_> {
    /// Retries the tasks with these ids. If `only` is set, tasks in other queues are skipped.
    pub(crate) fn retry_listed(
        &mut self,
        machine: &str,
        only: Option<QueueId>,
        ids: &[TaskId],
    ) -> RetryStep {
        let mut step = RetryStep::default();
        for (index, id) in ids.iter().enumerate() {
            let task = self.read().task_of(machine, id.number);
            match task.filter(|it| it.id() == *id && only.is_none_or(|only| only == it.queue)) {
                Some(task) if task.awaits_retry() => {
                    self.end_wait(&task);
                    step.retried += 1;
                }
                other => step.skipped.push((index, other.map(|task| task.status()))),
            }
        }
        step
    }

    /// Immediately retries one batch of the waiting tasks whose numbers are in `numbers`. Returns
    /// the number at which the next batch starts. Iterating by number visits each task once, even
    /// if it fails again between two batches.
    pub(crate) fn retry_all(
        &mut self,
        machine: &str,
        only: Option<QueueId>,
        numbers: Range<u64>,
        counts: &mut BulkCounts,
    ) -> Option<u64> {
        let max_tasks = self.storage.limits.max_tasks_per_step;
        let prefix = keys::retries(machine);
        let entries = self.storage.scan_from(&prefix, &prefix.clone().number(numbers.start));
        let found =
            entries.map(|(entry, _)| last_number(&entry)).take_while(|it| *it < numbers.end);
        let found: Vec<u64> = found.take(max_tasks + 1).collect();
        self.meter.charge(SEEK_COST + found.len());

        for (index, number) in found.into_iter().enumerate() {
            if index == max_tasks || (index > 0 && self.meter.is_exhausted()) {
                return Some(number);
            }
            counts.scanned += 1;
            let task = self.read().task_of(machine, number);
            if let Some(task) = task.filter(|it| only.is_none_or(|only| only == it.queue)) {
                self.end_wait(&task);
                counts.changed += 1;
            }
        }
        None
    }

    fn end_wait(&mut self, old: &Task) {
        let new = Task { phase: self.tasks.ready_in(0), is_suspect: false, ..old.clone() };
        self.write_task(Some(old), Some(&new));
    }
}
