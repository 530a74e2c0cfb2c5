//! Does the background work of a timer entry (ADR 99).
//!
//! The machines that have due work take turns, and each gets an equal part of the entry's one budget.
//! So a backlog in one machine delays the others by a few entries at most. Within a turn, each kind of
//! due work gets an equal part again, and takes at least one step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_definition::meter::Meter;
use serde::{Deserialize, Serialize};

use crate::blocked::{Blocked, Hold, Status};
use crate::bulk::BulkJobs;
use crate::choice::{Choice, RunChoice};
use crate::instance::{Apply, Database};
use crate::invocation::{Remedy, drop_logged_runs};
use crate::job::{Channel, Job};
use crate::task::QueueId;

/// The most machines that get a turn in one entry. Each has enough budget for a useful step.
const MAX_TURNS: usize = 32;

/// The metadata of the scheduler.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Scheduler {
    /// The machine that had the last turn. The next entry starts with the one after it.
    last_turn: Arc<str>,
    pub(crate) bulk_jobs: BulkJobs,
}

/// Work of one machine that is due.
enum Due {
    Waiting,
    /// This many jobs were queued when the entry began. Later jobs are left to the next entry, so that
    /// other commands come between the steps of a loop of messages.
    Jobs(u64),
    Timers,
    TaskQueues(Vec<QueueId>),
    IndexBuild,
    BulkJobs,
}

impl Scheduler {
    /// The log time at which some machine has work to do.
    pub(crate) fn wake_at_ms(&self, db: &Database) -> Option<u64> {
        let backlogs = db
            .jobs
            .machines()
            .chain(db.index_builds())
            .chain(self.bulk_jobs.machines())
            .map(|machine| (machine, db.now_ms()));
        let running =
            backlogs.chain(retries(db)).filter(|(machine, _)| !db.suspensions.contains(machine));
        // Released events are indexed under the time 0, which a node would report as decades of lag.
        let deadline_ms =
            db.next_deadline_ms().map(|at_ms| if at_ms == 0 { db.now_ms() } else { at_ms });
        running
            .map(|(_, at_ms)| at_ms)
            .chain(deadline_ms)
            .chain(db.tasks.wake_at_ms(&db.suspensions, db.limits()))
            .min()
    }

    /// Gives machines their turns, until the budget of `apply` is spent.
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
            (apply.on_step)(Choice::Turn(&machine));
            let outer = apply.db.suspensions.begin_work(&machine);
            for due in all_due {
                let meter = Meter::new(budget.max(1));
                apply.with_meter(&meter).do_due_work(&machine, due, &mut self.bulk_jobs);
                apply.meter.charge(meter.spent());
            }
            apply.compensate_newly_due();
            apply.publish_notices();
            apply.db.suspensions.end_work(outer);
            self.last_turn = machine;
        }
    }
}

fn retries(db: &Database) -> impl Iterator<Item = (&Arc<str>, u64)> {
    // On a test clock, a pause would last until the test advances it.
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
    // Waiting work comes first, so that it gets a free place before newer work does.
    retries(db)
        .filter(|(_, at_ms)| *at_ms <= db.now_ms())
        .for_each(|(machine, _)| add(machine, Due::Waiting));
    db.jobs.machines().for_each(|machine| add(machine, Due::Jobs(db.jobs.len_of(machine))));
    db.machines_due(db.now_ms()).iter().for_each(|machine| add(machine, Due::Timers));
    queues.into_iter().for_each(|(machine, ids)| add(machine, Due::TaskQueues(ids)));
    db.index_builds().for_each(|machine| add(machine, Due::IndexBuild));
    BTreeSet::from_iter(bulk_jobs.machines())
        .into_iter()
        .for_each(|machine| add(machine, Due::BulkJobs));
    all
}

impl Apply<'_> {
    fn do_due_work(&mut self, machine: &Arc<str>, due: Due, bulk_jobs: &mut BulkJobs) {
        match due {
            Due::Waiting => return self.retry_waiting(machine),
            Due::Jobs(len) => {
                self.db.jobs.allow(len);
                while let Some(job) = self.jobs_mut().pop(machine) {
                    self.run_job(machine, job, None);
                    if self.meter.is_exhausted() {
                        break;
                    }
                }
                self.db.jobs.allow(0);
            }
            Due::Timers => self.fire_due_timers(machine),
            Due::TaskQueues(ids) => self.catch_up_queues(ids),
            Due::BulkJobs => bulk_jobs.run(self, machine),
            Due::IndexBuild => self.db.build_indexes(machine, self.meter),
        }
        self.db.blocked.note_change();
    }

    /// Tries one batch of a machine's waiting work again, and pauses unless some of it has gone on.
    fn retry_waiting(&mut self, machine: &Arc<str>) {
        let waiting = self.db.blocked.len_of(machine, Status::Waiting);
        let next_event = self.db.events.next_id();
        for _ in 0..self.db.limits().max_retries_per_step {
            let Some(Blocked { job, hold, .. }) = self.blocked_mut().next_waiting(machine) else {
                break;
            };
            self.run_job(machine, job, Some(hold));
            if self.meter.is_exhausted() {
                break;
            }
        }
        // A run can create some children, and then wait again.
        if self.db.events.next_id() != next_event
            || self.db.blocked.len_of(machine, Status::Waiting) != waiting
        {
            self.db.blocked.note_change();
        } else {
            self.blocked_mut().pause(machine);
        }
    }

    /// Does a job, unless it would overtake a waiting job of its channel. `hold` is set if the job was
    /// blocked.
    pub(crate) fn run_job(&mut self, machine: &Arc<str>, job: Job, hold: Option<Hold>) {
        let Some(channel) = job.channel() else {
            self.attempt_job(machine, job, hold);
            return;
        };
        if hold.is_some_and(Hold::is_waiting) {
            if !self.attempt_job(machine, job, hold) {
                self.jobs_mut().push(machine, &Job::Drain(channel));
            }
        } else if self.jobs_mut().hold_if_blocked(&channel, &job) {
            self.blocked_mut().lift(machine, hold);
        } else if self.attempt_job(machine, job, hold) {
            self.jobs_mut().block(&channel);
        }
    }

    /// Returns whether the job now holds up its channel.
    fn attempt_job(&mut self, machine: &Arc<str>, job: Job, hold: Option<Hold>) -> bool {
        match job {
            Job::Deliver(message) => return self.deliver(message, hold),
            Job::ReportChild(report) => return self.report_child(report, hold),
            Job::Return(message, reason) => {
                (self.on_step)(Choice::Return(message.name(hold.is_some())));
                self.return_message(message, reason, hold);
            }
            Job::AdvanceRun(key) => self.advance_run(key, hold),
            Job::CancelChild(key) => self.cancel_child(key),
            Job::RepairItem(key) => self.continue_retry(key),
            Job::RetryStep(address) => self.retry_step(&address, hold.expect("it is never queued")),
            Job::DropDeferred(address) => self.drop_deferred(&address),
            Job::DropUndoLog(key) => drop_logged_runs(self, key),
            Job::Drain(channel) => self.drain(machine, channel),
            Job::EraseIncidents { id, last } => self.erase_incidents(machine, id, last),
        }
        false
    }

    fn erase_incidents(&mut self, machine: &Arc<str>, id: Option<Arc<str>>, last: u64) {
        let numbers =
            Blocked::numbers(&self.db.storage, machine, id.as_deref(), Status::Incident, 0);
        let numbers: Vec<u64> = numbers
            .take_while(|number| *number <= last)
            .take(self.db.limits().max_items_per_step)
            .collect();
        if numbers.is_empty() {
            return;
        }
        for number in numbers {
            let Some(Blocked { job, hold, subject, .. }) =
                Blocked::read(&self.db.storage, machine, Status::Incident, number, self.meter)
            else {
                continue;
            };
            if let Job::RepairItem(key) = job {
                (self.on_step)(Choice::Run(key.run.number, RunChoice::Erase(Some(key.index))));
                self.repair_item(key, &Remedy::Discard).expect("the run is closed");
            } else if let Job::AdvanceRun(key) = job {
                (self.on_step)(Choice::Run(key.number, RunChoice::Erase(None)));
                self.repair_run(key, &Remedy::Discard).expect("the run is closed");
            } else {
                self.blocked_mut().lift(machine, Some(hold));
            }
            self.compact_if_purged(&subject.instance);
            if self.meter.is_exhausted() {
                break;
            }
        }
        self.jobs_mut().push(machine, &Job::EraseIncidents { id, last });
    }

    fn drain(&mut self, machine: &Arc<str>, channel: Channel) {
        while let Some(job) = self.jobs_mut().pop_held(&channel) {
            if self.attempt_job(machine, job, None) {
                return;
            }
            if self.meter.is_exhausted() {
                return self.jobs_mut().push(machine, &Job::Drain(channel));
            }
        }
    }
}
