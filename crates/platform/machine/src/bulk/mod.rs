//! Bulk jobs: operations on many instances, incidents or tasks, which the scheduler runs (ADR 19).
//!
//! A bulk job visits the items that existed at its start, in id order. Its cursor is replicated,
//! and is written in the same log entry as its effects. So the job visits each item exactly once,
//! even if the client or the leader fails, and a restore rewinds the cursor with the effects.
//!
//! The entry that starts a job also runs its first step, so a small job ends immediately. A dry run
//! runs the same steps on copies of the database.
//!
//! | module | contents |
//! |---|---|
//! | `operation` | what a job is asked to do |
//! | `job` | the record of a job: its status, its counts and its position |
//! | `step` | advances a job within one budget |

mod job;
mod operation;
mod step;

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_api::bulk::BulkStatus;
use quorate_definition::meter::Meter;
use serde::{Deserialize, Serialize};

pub use self::job::{BulkJob, BulkPosition};
pub(crate) use self::operation::BulkOperation;
pub use self::operation::{BulkAction, BulkCommand};
pub(crate) use self::step::{begin_job, step_job};
use crate::error::{Applied, Reason, Rejected};
use crate::instance::Apply;

/// The maximum number of running bulk jobs of one kind in one machine. Each machine and kind has
/// its own limit, so that other bulk jobs cannot keep an operator from repairing incidents.
const MAX_RUNNING_PER_MACHINE: usize = 8;
/// The cluster-wide limit on running bulk jobs of one kind, whose requests stay in memory.
const MAX_RUNNING: usize = 64;
/// How many bulk jobs are kept after they have ended.
const MAX_ENDED: usize = 256;

/// All bulk jobs. A clone is cheap.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct BulkJobs {
    last_id: u64,
    /// The running bulk jobs, sorted by id.
    running: Arc<Vec<Running>>,
    /// The bulk jobs that have ended, oldest first. Their requests are not kept, because a request
    /// can hold user data that a purge must erase.
    ended: Arc<VecDeque<Arc<BulkJob>>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Running {
    operation: Arc<BulkOperation>,
    job: Arc<BulkJob>,
}

impl BulkJobs {
    pub(crate) fn all(&self) -> impl Iterator<Item = &BulkJob> {
        self.running.iter().map(|it| &it.job).chain(self.ended.iter()).map(|job| &**job)
    }

    /// Iterates over the machine names of the running bulk jobs.
    pub(crate) fn machines(&self) -> impl Iterator<Item = &Arc<str>> {
        self.running.iter().map(|it| &it.job.machine)
    }

    /// Starts a bulk job, and runs its first step.
    pub(crate) fn start(
        &mut self,
        apply: &mut Apply<'_>,
        operation: BulkOperation,
    ) -> Applied<BulkJob> {
        let machine = operation.machine();
        let (kind, _) = operation.describe();
        let alike = self.running.iter().filter(|it| it.job.kind == kind);
        let own = alike.clone().filter(|it| *it.job.machine == *machine).count();
        if own >= MAX_RUNNING_PER_MACHINE || alike.count() >= MAX_RUNNING {
            return Err(Rejected::new(apply.entry, machine, Reason::TooManyJobs));
        }
        let mut job = begin_job(apply, self.last_id + 1, &operation)?;
        self.last_id = job.id;
        // Like the later steps, the first one is untraced: a job can start any amount of work.
        step_job(&mut apply.with_trace(None), &operation, &mut job);
        self.store(Running { operation: Arc::new(operation), job: Arc::new(job.clone()) });
        Ok(job)
    }

    /// Runs one step of each running bulk job of `machine`, splitting the budget equally.
    pub(crate) fn run(&mut self, apply: &mut Apply<'_>, machine: &str) {
        let own = self.running.iter().filter(|it| *it.job.machine == *machine);
        let own: Vec<Running> = own.cloned().collect();
        let budget = (apply.meter.budget() / own.len().max(1)).max(1);
        for mut running in own {
            let entry = apply.anonymous_entry().with_actor(running.job.actor.clone());
            let meter = Meter::new(budget);
            let job = Arc::make_mut(&mut running.job);
            step_job(&mut apply.with_entry(&entry).with_meter(&meter), &running.operation, job);
            apply.meter.charge(meter.spent());
            self.store(running);
        }
    }

    /// Cancels the bulk job `id` if it is running, and returns it. `None` if it does not exist.
    pub(crate) fn cancel(&mut self, machine: &str, id: u64, now_ms: u64) -> Option<BulkJob> {
        let is_meant = |job: &BulkJob| job.id == id && *job.machine == *machine;
        if let Some(mut running) = self.running.iter().find(|it| is_meant(&it.job)).cloned() {
            Arc::make_mut(&mut running.job).end(BulkStatus::Cancelled, now_ms);
            self.store(running);
        }
        self.all().find(|job| is_meant(job)).cloned()
    }

    pub(crate) fn drop_machine(&mut self, machine: &str) {
        Arc::make_mut(&mut self.running).retain(|it| *it.job.machine != *machine);
        Arc::make_mut(&mut self.ended).retain(|job| *job.machine != *machine);
    }

    fn store(&mut self, new: Running) {
        let running = Arc::make_mut(&mut self.running);
        running.retain(|it| it.job.id != new.job.id);
        if new.job.is_running() {
            running.insert(running.partition_point(|it| it.job.id < new.job.id), new);
            return;
        }
        let ended = Arc::make_mut(&mut self.ended);
        ended.push_back(new.job);
        ended.drain(..ended.len().saturating_sub(MAX_ENDED));
    }
}
