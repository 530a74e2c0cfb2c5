//! Bulk jobs: operations on many instances, incidents or tasks, which the scheduler runs (ADR 50).
//!
//! A job visits what existed at its start, in id order. Its position is replicated state, and is
//! written in the same entry as its effects. So it visits everything exactly once, whatever happens
//! to its client or to the leader, and a restore rewinds it together with its effects.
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

/// The most running jobs of one kind in one machine. The limit is per machine and kind, so that
/// other jobs cannot keep an operator from repairing incidents.
const MAX_RUNNING_PER_MACHINE: usize = 8;
/// The most jobs of one kind that run in all machines. Their requests stay in memory.
const MAX_RUNNING: usize = 64;
/// How many jobs are kept after they have ended.
const MAX_ENDED: usize = 256;

/// All bulk jobs. A clone is cheap.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct BulkJobs {
    last_id: u64,
    /// The running jobs, sorted by id.
    running: Arc<Vec<Running>>,
    /// The ended jobs, oldest first. Their requests are dropped, because those can hold data that
    /// must be purged.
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

    /// The machine of each running job.
    pub(crate) fn machines(&self) -> impl Iterator<Item = &Arc<str>> {
        self.running.iter().map(|it| &it.job.machine)
    }

    /// Starts a job, and runs its first step.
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
        step_job(apply, &operation, &mut job);
        self.store(Running { operation: Arc::new(operation), job: Arc::new(job.clone()) });
        Ok(job)
    }

    /// Runs one step of each running job of a machine. They share the budget of `apply` equally.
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

    /// Stops a job if it is running. Returns `None` if the machine has no such job.
    pub(crate) fn cancel(&mut self, machine: &str, id: u64, now_ms: u64) -> Option<BulkJob> {
        let is_meant = |job: &BulkJob| job.id == id && *job.machine == *machine;
        if let Some(mut running) = self.running.iter().find(|it| is_meant(&it.job)).cloned() {
            Arc::make_mut(&mut running.job).end(BulkStatus::Cancelled, now_ms);
            self.store(running);
        }
        self.all().find(|job| is_meant(job)).cloned()
    }

    /// Removes the jobs of a deleted machine.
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
