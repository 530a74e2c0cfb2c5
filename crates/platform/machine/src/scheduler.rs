//! Does the background work of a wake entry (ADR 19).
//!
//! The machines that have due work are served round-robin, and each receives an equal share of the
//! entry's budget. So a backlog in one machine delays the others by a few entries at most. Within a
//! machine's turn, each kind of due work receives an equal share, and runs at least one step.
//!
//! While callers send commands, a wake entry receives only a part of the budget, so that a command
//! never waits for long. The part grows with the work of the commands, so that they cannot starve
//! background work. The leader leaves the gaps between wake entries (ADR 7).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_definition::meter::Meter;
use serde::{Deserialize, Serialize};

use crate::blocked::{Blocked, Status};
use crate::bulk::BulkJobs;
use crate::executor::run_job;
use crate::instance::{Apply, Database, publish_notices};
use crate::job::JobLane;
use crate::task::QueueId;
use crate::transition::{compensate_newly_due, fire_due_timers};
use crate::worker::catch_up_queues;

/// The maximum number of machines served in one wake entry, so that each has a useful budget.
const MAX_TURNS: usize = 32;
/// Beside callers, a wake entry receives at least one part in this many of the budget.
const BUDGET_PARTS: usize = 8;
/// Background work yields for this long after a command.
const YIELD_MS: u64 = 1_000;
/// While a machine has other jobs, deeply nested creations may use one part in this many of its
/// budget before the others. So cancellations, which cost several times as much, catch up with a
/// recursion, and children still start.
const CREATION_PARTS: usize = 32;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Scheduler {
    /// The machine that was served last. The next wake entry starts with the machine after it.
    last_turn: Arc<str>,
    pub(crate) bulk_jobs: BulkJobs,
    /// The work of accepted commands since the last wake entry, in the units of a [`Meter`].
    command_units: usize,
    /// The log time of the last command.
    pub(crate) last_command_ms: Option<u64>,
}

/// A kind of background work that is due in one machine.
enum Due {
    Waiting,
    /// Queued jobs, with their number in each lane when the wake entry began. Jobs that are added
    /// later run in the next entry, so that a loop of messages cannot starve other commands.
    Jobs {
        creations: u64,
        others: u64,
    },
    Timers,
    TaskQueues(Vec<QueueId>),
    IndexBuild,
    BulkJobs,
}

impl Scheduler {
    /// Returns the log time at which background work is next due in any machine.
    pub(crate) fn wake_at_ms(&self, db: &Database) -> Option<u64> {
        let backlogs = db
            .jobs
            .machines()
            .chain(db.index_builds())
            .chain(self.bulk_jobs.machines())
            .map(|machine| (machine, db.now_ms()));
        let running =
            backlogs.chain(retries(db)).filter(|(machine, _)| !db.suspensions.contains(machine));
        // Map a deadline of 0, which marks deferred events as due, to now. It would look like lag.
        let deadline_ms =
            db.next_deadline_ms().map(|at_ms| if at_ms == 0 { db.now_ms() } else { at_ms });
        running
            .map(|(_, at_ms)| at_ms)
            .chain(deadline_ms)
            .chain(db.tasks.wake_at_ms(&db.suspensions, db.limits()))
            .min()
    }

    /// Records a command at the log time `now_ms`, whose work was `units`.
    pub(crate) fn note_command(&mut self, now_ms: u64, units: usize) {
        self.last_command_ms = Some(now_ms);
        self.command_units = self.command_units.saturating_add(units);
    }

    /// Begins a wake entry at the log time `now_ms`, and returns its part of the budget `full`.
    pub(crate) fn take_budget(&mut self, now_ms: u64, full: usize) -> usize {
        let command_units = std::mem::take(&mut self.command_units);
        if self.last_command_ms.is_none_or(|at_ms| now_ms.abs_diff(at_ms) >= YIELD_MS) {
            return full;
        }
        command_units.clamp(full.div_ceil(BUDGET_PARTS), full)
    }

    /// Runs the due work of machines round-robin, until the budget of `apply` is spent.
    pub(crate) fn run(&mut self, apply: &mut Apply<'_>) {
        let mut turns: Vec<_> = due_work(apply.db, &self.bulk_jobs).into_iter().collect();
        let first = turns.partition_point(|(machine, _)| *machine <= self.last_turn);
        turns.rotate_left(first);
        turns.truncate(MAX_TURNS);

        for (turns_left, (machine, all_due)) in (1..=turns.len()).rev().zip(turns) {
            if apply.meter.is_exhausted() {
                return;
            }
            let budget = (apply.meter.budget() - apply.meter.spent()) / turns_left / all_due.len();
            let outer = apply.db.suspensions.begin_work(&machine);
            for due in all_due {
                let meter = Meter::new(budget.max(1));
                do_due_work(&mut apply.with_meter(&meter), &machine, due, &mut self.bulk_jobs);
                apply.meter.charge(meter.spent());
            }
            compensate_newly_due(apply);
            publish_notices(apply);
            apply.db.suspensions.end_work(outer);
            self.last_turn = machine;
        }
    }
}

fn retries(db: &Database) -> impl Iterator<Item = (&Arc<str>, u64)> {
    // Skip the retry pause under a test clock, where it would last until the test moves the clock.
    let pause_ms = if db.test_clock.is_some() { 0 } else { db.limits().retry_pause_ms };
    db.blocked.retries(db.now_ms(), pause_ms)
}

fn due_work(db: &Database, bulk_jobs: &BulkJobs) -> BTreeMap<Arc<str>, Vec<Due>> {
    let mut queues: BTreeMap<&Arc<str>, Vec<QueueId>> = BTreeMap::new();
    for id in db.tasks.due_queues() {
        queues.entry(db.tasks.machine_of_queue(id)).or_default().push(id);
    }
    let mut all: BTreeMap<Arc<str>, Vec<Due>> = BTreeMap::new();
    let mut add = |machine: &Arc<str>, due| {
        if !db.suspensions.contains(machine) {
            all.entry(Arc::clone(machine)).or_default().push(due);
        }
    };
    // Waiting work comes first, so that newer work cannot overtake it.
    retries(db)
        .filter(|(_, at_ms)| *at_ms <= db.now_ms())
        .for_each(|(machine, _)| add(machine, Due::Waiting));
    for machine in db.jobs.machines() {
        let len = |lane| db.jobs.len_in(machine, lane);
        add(
            machine,
            Due::Jobs { creations: len(JobLane::Creations), others: len(JobLane::Others) },
        );
    }
    db.machines_due(db.now_ms()).iter().for_each(|machine| add(machine, Due::Timers));
    queues.into_iter().for_each(|(machine, ids)| add(machine, Due::TaskQueues(ids)));
    db.index_builds().for_each(|machine| add(machine, Due::IndexBuild));
    BTreeSet::from_iter(bulk_jobs.machines())
        .into_iter()
        .for_each(|machine| add(machine, Due::BulkJobs));
    all
}

fn do_due_work(apply: &mut Apply<'_>, machine: &Arc<str>, due: Due, bulk_jobs: &mut BulkJobs) {
    match due {
        Due::Waiting => return retry_waiting(apply, machine),
        Due::Jobs { creations, others } => {
            // Creations come first, so that a child usually exists when a message for it is due.
            let first = Meter::new(apply.meter.budget().div_ceil(CREATION_PARTS));
            let rest = if others == 0 {
                creations
            } else {
                run_jobs(&mut apply.with_meter(&first), machine, JobLane::Creations, creations)
            };
            apply.meter.charge(first.spent());
            run_jobs(apply, machine, JobLane::Others, others);
            if !apply.meter.is_exhausted() {
                run_jobs(apply, machine, JobLane::Creations, rest);
            }
        }
        Due::Timers => fire_due_timers(apply, machine),
        Due::TaskQueues(ids) => catch_up_queues(apply, ids),
        Due::BulkJobs => bulk_jobs.run(apply, machine),
        Due::IndexBuild => apply.db.build_indexes(machine, apply.meter),
    }
    apply.db.blocked.note_change();
}

/// Runs up to `len` jobs of a lane until the budget is spent, but at least one. Returns how many of
/// them are left.
fn run_jobs(apply: &mut Apply<'_>, machine: &Arc<str>, lane: JobLane, len: u64) -> u64 {
    apply.db.jobs.allow(lane, len);
    while let Some(job) = apply.jobs_mut().pop(machine) {
        run_job(apply, machine, job, None);
        if apply.meter.is_exhausted() {
            break;
        }
    }
    apply.db.jobs.allow(lane, 0)
}

/// Retries one batch of a machine's waiting work, and backs off if none of it made progress.
fn retry_waiting(apply: &mut Apply<'_>, machine: &Arc<str>) {
    let waiting = apply.db.blocked.len_of(machine, Status::Waiting);
    let next_event = apply.db.events.next_id();
    for _ in 0..apply.db.limits().max_retries_per_step {
        let Some(Blocked { job, block, .. }) = apply.blocked_mut().next_waiting(machine) else {
            break;
        };
        run_job(apply, machine, job, Some(block));
        if apply.meter.is_exhausted() {
            break;
        }
    }
    // Progress means new events or a changed number of waiting jobs. Events count because a run can
    // create some children and then block again.
    if apply.db.events.next_id() != next_event
        || apply.db.blocked.len_of(machine, Status::Waiting) != waiting
    {
        apply.db.blocked.note_change();
    } else {
        apply.blocked_mut().pause(machine);
    }
}
