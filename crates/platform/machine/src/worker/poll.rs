//! Applies a poll: ends attempts, and then starts new ones.

use std::collections::BTreeMap;

use quorate_api::task::{Lease, ReportStatus};

use crate::choice::Choice;
use crate::error::Reason;
use crate::instance::Apply;
use crate::task::{LeaseRequest, QueueId, Report, TaskReply};

impl Apply<'_> {
    pub(super) fn poll(
        &mut self,
        machine: &str,
        reports: Vec<Report>,
        request: Option<&LeaseRequest>,
    ) -> Result<TaskReply, Reason> {
        // This comes first, because a rejected command must not have applied any report.
        let names = request.map(|request| request.tasks.as_slice()).unwrap_or_default();
        let queues = self.db.tasks.find_any(machine, names)?;

        // A poll for one key bypasses the rotation, and one with reports also bypasses the polls
        // that wait. It must leave them a place, and those that it frees, or their keys would
        // starve.
        let must_yield = !reports.is_empty() && request.is_some_and(|it| it.key.is_some());
        let allowance = |id: QueueId| {
            let free_places = self.db.tasks.free_places(id);
            if must_yield { free_places.saturating_sub(1) } else { u64::MAX }
        };
        let allowances = queues.iter().map(|id| (*id, allowance(*id))).collect();

        let mut results = Vec::with_capacity(reports.len());
        for report in reports {
            if self.meter.is_exhausted() {
                results.push(ReportStatus::Unprocessed.into());
                continue;
            }
            results.push(self.report(machine, report));
        }
        // Both can make tasks ready, which this poll can then start.
        self.catch_up_queues(queues);
        self.compensate_newly_due();

        let leases =
            request.map(|it| self.with_meter(&self.task_meter()).start_tasks(&allowances, it));
        let index = self.entry.entry.index.0;
        Ok(TaskReply::Polled { results, leases: leases.unwrap_or_default(), index })
    }

    fn start_tasks(
        &mut self,
        allowances: &BTreeMap<QueueId, u64>,
        request: &LeaseRequest,
    ) -> Vec<Lease> {
        let mut poll = self.tasks().begin_poll(request, allowances, self.entry.epoch);
        while let Some((task, place)) = self.tasks_mut().next_task(&mut poll) {
            (self.on_step)(Choice::Consider(task.number));
            match self.current_task(task) {
                Ok(Some(task)) => {
                    if let Some(lease) = self.tasks_mut().start(&mut poll, &task, place) {
                        (self.on_step)(Choice::Start(lease));
                    }
                }
                Ok(None) => {}
                // The instance of the first task must catch up, and no other task may overtake it.
                Err(_) => poll.skip_queue(&place),
            }
            if poll.is_full() || self.meter.is_exhausted() {
                break;
            }
        }
        poll.into_leases()
    }
}
