//! Applies a worker's poll: first its reports of finished attempts, then its request for new tasks.

use std::collections::BTreeMap;

use quorate_api::task::{Lease, ReportStatus};

use super::expiry::catch_up_queues;
use super::report::apply_report;
use super::{current_task, task_meter};
use crate::error::Reason;
use crate::instance::Apply;
use crate::task::{LeaseRequest, QueueId, Report, TaskReply};
use crate::transition::compensate_newly_due;

pub(super) fn apply_poll(
    apply: &mut Apply<'_>,
    machine: &str,
    reports: Vec<Report>,
    request: Option<&LeaseRequest>,
) -> Result<TaskReply, Reason> {
    // Resolve the queues first, because a rejected command must not have applied any report.
    let names = request.map(|request| request.tasks.as_slice()).unwrap_or_default();
    let queues = apply.db.tasks.find_any(machine, names)?;

    // A poll for a single key bypasses the round robin between keys, and if it carries reports it
    // also overtakes waiting polls. To keep those from starving, such a poll must leave them one
    // free slot, plus the slots that its reports free.
    let must_yield = !reports.is_empty() && request.is_some_and(|it| it.key.is_some());
    let allowance = |id: QueueId| {
        let free_slots = apply.db.tasks.free_slots(id);
        if must_yield { free_slots.saturating_sub(1) } else { u64::MAX }
    };
    let allowances = queues.iter().map(|id| (*id, allowance(*id))).collect();

    let mut results = Vec::with_capacity(reports.len());
    for report in reports {
        if apply.meter.is_exhausted() {
            results.push(ReportStatus::Unprocessed.into());
            continue;
        }
        results.push(apply_report(apply, machine, report));
    }
    // Run due queue work and compensations first, so that this poll can start the resulting tasks.
    catch_up_queues(apply, queues);
    compensate_newly_due(apply);

    let leases =
        request.map(|it| start_tasks(&mut apply.with_meter(&task_meter(apply)), &allowances, it));
    let index = apply.entry.entry.index.0;
    Ok(TaskReply::Polled { results, leases: leases.unwrap_or_default(), index })
}

fn start_tasks(
    apply: &mut Apply<'_>,
    allowances: &BTreeMap<QueueId, u64>,
    request: &LeaseRequest,
) -> Vec<Lease> {
    let mut poll = apply.tasks().begin_poll(request, allowances, apply.entry.epoch);
    while let Some((task, location)) = apply.tasks_mut().next_task(&mut poll) {
        match current_task(apply, task) {
            Ok(Some(task)) => apply.tasks_mut().start(&mut poll, &task, location),
            Ok(None) => {}
            // Skip the queue: its first task's instance must catch up, and no task may overtake.
            Err(_) => poll.skip_queue(&location),
        }
        if poll.is_full() || apply.meter.is_exhausted() {
            break;
        }
    }
    poll.into_leases()
}
