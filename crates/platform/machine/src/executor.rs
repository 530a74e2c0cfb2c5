//! Runs one job, by calling the feature that it belongs to.
//!
//! Jobs with the same sender and receiver run in order: while one waits, the later ones are held.

use std::sync::Arc;

use crate::blocked::{BlockHandle, Blocked, Status};
use crate::instance::Apply;
use crate::invocation::{RepairAction, cancel_spawned, drop_logged_runs};
use crate::job::{Channel, Job};
use crate::messaging::{deliver_message, return_message};
use crate::transition::{
    CaughtUp, advance_run, cancel_child, continue_retry, drop_deferred, repair_item, repair_run,
    report_child, retry_step, serve_queue,
};

/// Runs a job, or holds it back if an earlier job with the same sender and receiver is waiting.
/// `block` is `Some` if the job is a retry of blocked work.
pub(crate) fn run_job(
    apply: &mut Apply<'_>,
    machine: &Arc<str>,
    job: Job,
    block: Option<BlockHandle>,
) {
    let Some(channel) = job.channel() else {
        attempt_job(apply, machine, job, block);
        return;
    };
    if block.is_some_and(BlockHandle::is_waiting) {
        if !attempt_job(apply, machine, job, block) {
            apply.jobs_mut().push(machine, &Job::Drain(channel));
        }
    } else if apply.jobs_mut().hold_if_blocked(&channel, &job) {
        apply.blocked_mut().unblock(machine, block);
    } else if attempt_job(apply, machine, job, block) {
        apply.jobs_mut().block(&channel);
    }
}

/// Runs a job. Returns true if it must wait, and so blocks later jobs to the same receiver.
fn attempt_job(
    apply: &mut Apply<'_>,
    machine: &Arc<str>,
    job: Job,
    block: Option<BlockHandle>,
) -> bool {
    match job {
        Job::Deliver(message) => return deliver_message(apply, message, block),
        Job::ReportChild(report) => return report_child(apply, report, block),
        Job::Return(message, reason) => {
            return_message(apply, message, reason, block);
        }
        Job::AdvanceRun(key) => advance_run(apply, key, block),
        Job::CancelChild(key) => cancel_child(apply, key),
        Job::RepairItem(key) => continue_retry(apply, key),
        Job::RetryStep(address) => retry_step(apply, &address, block.expect("it is never queued")),
        Job::DropDeferred(address) => drop_deferred(apply, &address),
        Job::DropUndoLog(key) => drop_logged_runs(apply, key),
        Job::ServeQueue(limit) => serve_queue(apply, machine, limit),
        Job::CancelSpawned(first) => cancel_spawned(apply, machine, first),
        Job::Drain(channel) => drain_channel(apply, machine, channel),
        Job::EraseIncidents { id, last } => erase_incidents(apply, machine, id, last),
    }
    false
}

fn erase_incidents(apply: &mut Apply<'_>, machine: &Arc<str>, id: Option<Arc<str>>, last: u64) {
    let numbers = Blocked::numbers(&apply.db.storage, machine, id.as_deref(), Status::Incident, 0);
    let numbers: Vec<u64> = numbers
        .take_while(|number| *number <= last)
        .take(apply.db.limits().max_items_per_step)
        .collect();
    if numbers.is_empty() {
        return;
    }
    for number in numbers {
        let Some(Blocked { job, block, subject, .. }) =
            Blocked::read(&apply.db.storage, machine, Status::Incident, number, apply.meter)
        else {
            continue;
        };
        if let Job::RepairItem(key) = job {
            repair_item(apply, CaughtUp::DELETED.with(key), &RepairAction::Discard)
                .expect("the run is closed");
        } else if let Job::AdvanceRun(key) = job {
            repair_run(apply, CaughtUp::DELETED.with(key), &RepairAction::Discard)
                .expect("the run is closed");
        } else {
            apply.blocked_mut().unblock(machine, Some(block));
        }
        apply.compact_if_purged(&subject.instance);
        if apply.meter.is_exhausted() {
            break;
        }
    }
    apply.jobs_mut().push(machine, &Job::EraseIncidents { id, last });
}

fn drain_channel(apply: &mut Apply<'_>, machine: &Arc<str>, channel: Channel) {
    while let Some(job) = apply.jobs_mut().pop_held(&channel) {
        if attempt_job(apply, machine, job, None) {
            return;
        }
        if apply.meter.is_exhausted() {
            return apply.jobs_mut().push(machine, &Job::Drain(channel));
        }
    }
}
