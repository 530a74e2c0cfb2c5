//! Bulk jobs (ADR 19). The registry chooses how far each step gets, and the model says what it
//! does.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_api::bulk::{BulkCounts, BulkStatus};
use quorate_machine::{BulkAction, BulkCommand, Command, RejectionCode, Reply, Trigger};

use super::coverage::{JOB_CANCELLED, JOB_CONTINUED, JOB_FAILED, JOBS_OVERLAPPED};
use super::scheduler::{Chore, ONLY_ACCEPTED_WORK};
use super::text::{self, MigrationGroup};
use super::{Instance, Model, Outcome, Selected, Source};
use crate::definitions::IDS;
use crate::definitions::chart::Chart;
use crate::definitions::data::Guard;
use crate::model::Key;
use crate::model::observe::{JobPosition, Step};

const MAX_RUNNING_PER_MACHINE: usize = 8;

#[derive(Clone, Debug)]
pub(super) struct Job {
    machine: &'static str,
    command: Command,
    pub(super) status: BulkStatus,
    started_ms: u64,
    /// The newest version at its start.
    pub(super) version: u64,
    /// The value of `Model::changes` at its start.
    changes: u64,
    /// The incidents or tasks that existed at its start.
    pub(super) numbers: BTreeSet<u64>,
    pub(super) position: JobPosition,
    pub(super) counts: BulkCounts,
    pub(super) groups: Vec<MigrationGroup>,
}

impl Job {
    fn text(&self) -> String {
        text::job(self.status, self.counts, &self.groups)
    }

    /// The keys that a step passes if it pauses at `pause`, or ends.
    pub(super) fn keys(&self, pause: Option<JobPosition>) -> Vec<Key> {
        let is_passed = |id: &&str| {
            Some(*id) > self.position.after && pause.is_none_or(|pause| Some(*id) <= pause.after)
        };
        IDS.into_iter().filter(is_passed).map(|id| Key { machine: self.machine, id }).collect()
    }

    /// Whether a step passes the incident or the task with this number.
    pub(super) fn passes(&self, number: u64, pause: Option<JobPosition>) -> bool {
        number >= self.position.next && pause.is_none_or(|pause| number < pause.next)
    }
}

/// Tells the five kinds of jobs apart.
fn kind(command: &Command) -> impl PartialEq {
    let proposes =
        matches!(command, Command::Bulk(BulkCommand { action: BulkAction::Propose { .. }, .. }));
    (std::mem::discriminant(command), proposes)
}

impl Model {
    /// The id and the machine of each running job.
    pub(super) fn running_jobs(&self) -> impl Iterator<Item = (u64, &'static str)> {
        let running = self.jobs.iter().filter(|(_, job)| job.status == BulkStatus::Running);
        running.map(|(id, job)| (*id, job.machine))
    }

    /// The jobs that have taken a step in the current entry.
    pub(super) fn job_summaries(&self) -> Vec<(u64, String)> {
        self.advanced_jobs.iter().map(|id| (*id, self.jobs[id].text())).collect()
    }

    pub(super) fn start_job(&mut self, machine: &str, command: &Command, reply: &Reply) -> Outcome {
        let (machine, version) = self.newest(machine).map(|it| (it.machine, it.version))?;
        let is_alike = |(id, other): &(u64, &str)| {
            *other == machine && kind(&self.jobs[id].command) == kind(command)
        };
        let running = self.running_jobs().filter(is_alike).count();
        if running == MAX_RUNNING_PER_MACHINE {
            return Err(RejectionCode::Conflict);
        }
        let mut numbers = BTreeSet::new();
        if let Command::Bulk(bulk) = command {
            self.check_names(bulk, reply)?;
        } else if let Command::Migrate(migrate) = command {
            if migrate.version.is_some_and(|it| it != version) {
                return Err(RejectionCode::Conflict);
            }
        } else if let Command::RetryTasks { task, .. } = command {
            task.iter().try_for_each(|task| self.tasks.find_queue(machine, task).map(drop))?;
            numbers.extend(self.tasks.open_ids().map(|id| id.number));
        } else {
            numbers.extend(self.incident_ids.values());
        }
        let id = if let Reply::Job(job) = reply { job.id } else { 0 };
        let job = Job {
            machine,
            command: command.clone(),
            status: BulkStatus::Running,
            started_ms: self.now_ms,
            version,
            changes: self.changes,
            numbers,
            position: JobPosition::default(),
            counts: BulkCounts::default(),
            groups: Vec::new(),
        };
        self.jobs.insert(id, job);
        self.count(JOBS_OVERLAPPED, running > 0);
        self.follow_remaining_steps();
        Ok(self.jobs[&id].text())
    }

    pub(super) fn cancel_job(&mut self, machine: &str, id: u64) -> Outcome {
        let job = self.jobs.get_mut(&id).filter(|job| job.machine == machine);
        let job = job.ok_or(RejectionCode::Conflict)?;
        if job.status == BulkStatus::Running {
            job.status = BulkStatus::Cancelled;
            self.count(JOB_CANCELLED, true);
        }
        Ok(self.jobs[&id].text())
    }

    /// Follows the choices from `Step::BeginJob` through `Step::LeaveJob`.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other command starts a job")]
    pub(super) fn follow_job(&mut self, id: u64) {
        let Some(mut job) =
            self.jobs.get(&id).filter(|it| it.status == BulkStatus::Running).cloned()
        else {
            return self.require(false, ONLY_ACCEPTED_WORK, id);
        };
        let leave =
            |step: &Step| if let Step::LeaveJob(pause) = step { Some(*pause) } else { None };
        let pause = self.steps.iter().find_map(leave).expect("each step of a job ends");
        self.require(
            pause.is_none_or(|it| it > job.position),
            "each step of a job advances",
            pause,
        );
        self.count(JOB_CONTINUED, job.position != JobPosition::default());
        match &job.command.clone() {
            Command::Bulk(bulk) => self.change_instances(bulk, &mut job, pause),
            Command::Migrate(_) if self.versions(job.machine).len() as u64 != job.version => {
                job.status = BulkStatus::Failed;
                self.count(JOB_FAILED, true);
            }
            Command::Migrate(migrate) => self.migrate(migrate, &mut job, pause),
            Command::Repair(repair) => self.repair(repair, &mut job, pause),
            Command::RetryTasks { machine, task } => {
                let open = self.tasks.open_ids().filter(|id| job.numbers.contains(&id.number));
                let ids: Vec<_> = open.filter(|id| job.passes(id.number, pause)).collect();
                let step = self.retry_now(machine, task.as_deref(), &ids);
                job.counts.changed += step.map_or(0, |it| it.retried);
            }
            other => unreachable!("{other:?} starts no job"),
        }
        while let Some(step) = self.steps.pop_front().filter(|step| leave(step).is_none()) {
            self.follow_background_step(&step);
        }
        match pause {
            Some(position) => job.position = position,
            None if job.status == BulkStatus::Running => job.status = BulkStatus::Completed,
            None => {}
        }
        self.passes.remove(&Chore::Job(id));
        self.advanced_jobs.insert(id);
        self.jobs.insert(id, job);
    }

    /// Returns an instance if a job selects it both before and after its overdue timers have fired.
    pub(super) fn visit(
        &mut self,
        job: &Job,
        key: Key,
        condition: Option<&str>,
        accepts: impl Fn(&Instance) -> bool,
    ) -> Option<Instance> {
        let condition = condition.map(Guard::of_condition);
        let is_selected = |it: &&Instance| {
            it.created <= job.changes
                && accepts(it)
                && condition.is_none_or(|condition| condition.holds(&it.state(), &it.context, None))
        };
        self.instances.get(&key).filter(is_selected)?;
        self.fire_timers(key);
        self.instances.get(&key).filter(is_selected).cloned()
    }

    fn change_instances(&mut self, bulk: &BulkCommand, job: &mut Job, pause: Option<JobPosition>) {
        let started_ms = job.started_ms;
        let since_ms = |it: &Instance| {
            let state = bulk.state.as_deref().filter(|state| it.chart.has_state(state));
            let region = state.and_then(|state| it.chart.region_of(state));
            let leaf = it.regions.iter().find(|(leaf, _)| it.chart.region_of(leaf) == region);
            leaf.map_or(it.since_ms, |(_, since_ms)| *since_ms)
        };
        let accepts = |it: &Instance| {
            bulk.state.as_ref().is_none_or(|state| it.is_in(state))
                && (bulk.min_age_ms == 0 || since_ms(it) + bulk.min_age_ms <= started_ms)
        };
        for key in job.keys(pause) {
            if let Some(instance) = self.visit(job, key, bulk.condition.as_deref(), accepts) {
                job.counts.failed +=
                    u64::from(self.act(&instance, &bulk.action, &mut job.counts).is_err());
            }
        }
    }

    /// The state and the event must be those of some version that is not retired. The registry
    /// chooses when it retires a version, so the model accepts either reply if only an old and
    /// unused version has the name.
    fn check_names(&self, bulk: &BulkCommand, reply: &Reply) -> Result<(), RejectionCode> {
        let versions = self.versions(&bulk.machine);
        let may_be_retired = |chart: &Arc<Chart>| {
            let newer = versions.iter().filter(|it| it.version > chart.version).count();
            let is_used = self.instances.values().any(|it| Arc::ptr_eq(&it.chart, chart));
            chart.version > 1 && newer >= self.limits.kept_versions && !is_used
        };
        let check = |code, has: &dyn Fn(&Chart) -> bool| {
            let is_rejected = reply.rejection().is_some_and(|it| it.reason.code() == code);
            let is_known =
                versions.iter().any(|it| has(it) && !(is_rejected && may_be_retired(it)));
            is_known.then_some(()).ok_or(code)
        };
        if let Some(state) = &bulk.state {
            check(RejectionCode::NoTransition, &|chart| chart.has_state(state))?;
        }
        if let BulkAction::Propose { trigger: Trigger::Event(event), .. } = &bulk.action {
            check(RejectionCode::UnknownEvent, &|chart| chart.knows(event))?;
        }
        Ok(())
    }

    fn act(
        &mut self,
        instance: &Instance,
        action: &BulkAction,
        counts: &mut BulkCounts,
    ) -> Result<(), RejectionCode> {
        match action {
            BulkAction::Delete { force, skip_undo } => {
                self.check_deletion(instance.key, *force, *skip_undo)?;
                self.remove(instance.key);
            }
            BulkAction::Purge { force, skip_undo } => {
                self.check_deletion(instance.key, *force, *skip_undo)?;
                self.erase(instance.key);
            }
            BulkAction::Propose { trigger: Trigger::Event(event), .. } => {
                self.check_not_timed_out(instance)?;
                match self.select(instance, event, None)? {
                    Selected::Take(step) => _ = self.commit(self.check_step(instance, *step)?),
                    Selected::Ignore => {
                        counts.ignored += 1;
                        return Ok(());
                    }
                    Selected::Defer => {
                        self.defer(instance.key, event, None, Source::Caller)?;
                        counts.deferred += 1;
                        return Ok(());
                    }
                }
            }
            BulkAction::Propose { .. } => unreachable!("clients send only events"),
        }
        counts.changed += 1;
        Ok(())
    }
}
