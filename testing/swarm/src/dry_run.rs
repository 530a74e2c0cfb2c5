//! Compares deployments and bulk jobs with their dry runs, and checks that a refusal leaves no trace.

use std::collections::BTreeMap;

use quorate_api::bulk::BulkKind;
use quorate_api::deployment::{Deployment, DeploymentResult};
use quorate_api::history::HistoryKind;
use quorate_api::instance::Instance;
use quorate_api::relations::InvocationStatus;
use quorate_machine::{
    BulkJob, Command, DefineOutcome, Defined, Registry, RejectionCode, Reply, View,
};
use quorate_replica::state_machine::{Context, StateMachine};
use quorate_sim::check::Violation;

use crate::abstentions::{Excuse, Subject, Tally};
use crate::definitions::MACHINES;
use crate::definitions::data::MAX_FAN_OUT;
use crate::ledger::{Case, Ledger};
use crate::twin::instances;

const EXACT: &str = "a dry run equals what then happens";
const NO_TRACE: &str = "a refusal changes nothing";

/// A command that has been applied, with the states around it.
pub(crate) struct Applied<'a> {
    pub(crate) before: Registry,
    pub(crate) after: &'a View,
    pub(crate) entry: &'a Context,
    pub(crate) command: &'a Command,
    pub(crate) reply: &'a Reply,
}

/// Removes the stored size from the failures of a job. It depends on the log's indexes and terms,
/// which a dry run does not know.
fn without_sizes(job: &BulkJob) -> (BulkJob, Vec<(&str, &str)>) {
    let mut job_without = job.clone();
    job_without.failures.retain(|(_, it)| it.code() != RejectionCode::QuotaExceeded.as_str());
    (job_without, job.failures.iter().map(|(id, it)| (id.as_str(), it.code())).collect())
}

impl Applied<'_> {
    pub(crate) fn check(self, ledger: &mut Ledger) -> Result<(), Violation> {
        // Otherwise a job also does the overdue work of the instances that it looks at.
        let is_at_rest =
            self.before.wake_at_ms().is_none_or(|at_ms| at_ms > self.entry.timestamp_ms)
                && !self.before.is_paused()
                && self.before.suspended_machines().is_empty();
        let may_change = match (self.command, self.reply) {
            (Command::Define(define), Reply::Defined(defined)) => {
                let (planned, plan) =
                    self.before.plan_deployment(define, self.entry.actor.as_deref(), &|_| true);
                let planned = Defined { index: defined.index, term: defined.term, ..planned };
                ensure!(
                    planned == *defined,
                    EXACT,
                    "the plan differs: {planned:?}, not {defined:?}"
                );
                if defined.outcome == DefineOutcome::New {
                    self.check_plan(&plan)?;
                }
                ledger.note_deployment(defined, &plan);
                defined.outcome == DefineOutcome::New
            }
            (_, Reply::Job(job)) => {
                let planned = BulkJob { id: job.id, ..self.plan_first_step(job.started_ms)? };
                let is_equal = without_sizes(&planned) == without_sizes(job);
                ensure!(is_equal, EXACT, "the job differs: {job:?}, not {planned:?}");
                if !job.groups.is_empty() {
                    self.check_open_items(job, &mut ledger.tally)?;
                    ledger.count_case(Case::DryRunCompared);
                }
                job.counts.changed + job.counts.deferred > 0
                    || !is_at_rest
                    || job.kind == BulkKind::Repair
            }
            _ => false,
        };
        if may_change { Ok(()) } else { self.check_unchanged() }
    }

    /// Compares an accepted plan with the versions and the instances that clients see.
    fn check_plan(&self, plan: &Deployment) -> Result<(), Violation> {
        for planned in &plan.machines {
            let exists =
                |view: &View| view.definition(&planned.machine, Some(planned.version)).is_ok();
            let is_added =
                matches!(planned.result, DeploymentResult::New | DeploymentResult::Changed);
            ensure!(
                exists(self.after) && exists(&self.before) != is_added,
                EXACT,
                "a version is not as planned: {planned:?}"
            );
            let mut found = BTreeMap::new();
            for instance in instances(&self.before, &planned.machine).filter(|it| !it.is_final) {
                *found.entry(instance.version).or_default() += 1;
            }
            let occupied = planned.in_use.iter().filter(|it| it.instances > 0);
            ensure!(
                !is_added || found == occupied.map(|it| (it.version, it.instances)).collect(),
                EXACT,
                "the plan miscounts instances: {planned:?}, not {found:?}"
            );
        }
        Ok(())
    }

    /// The command takes the first step of its job. Other entries can come before the later ones.
    fn plan_first_step(&self, now_ms: u64) -> Result<BulkJob, Violation> {
        match self.before.dry_run(self.command, self.entry.actor.as_deref(), now_ms, None) {
            Ok(Reply::Job(job)) => Ok(*job),
            other => Err(Violation::safety(EXACT, format!("it is refused: {other:?}"))),
        }
    }

    /// Compares the items that a migration has kept and started with those that its instances list.
    fn check_open_items(&self, job: &BulkJob, tally: &mut Tally) -> Result<(), Violation> {
        let has_migrated = |it: &Instance| {
            self.before.instance(&it.machine, &it.id).is_ok_and(|old| old.version != it.version)
        };
        let migrated: Vec<_> = instances(self.after, &job.machine).filter(has_migrated).collect();
        tally.offer(Subject::MigrationCounts, job.counts.changed);
        let has_moved_on = |it: &Instance| {
            let page = self.after.history(&it.machine, &it.id, Some(it.revision), 1);
            let records = page.expect("a history keeps its last revision").records;
            !records.iter().any(|it| matches!(it.kind, HistoryKind::Migrated { .. }))
        };
        let runs: Vec<_> = migrated
            .iter()
            .flat_map(|it| &it.invocations)
            .filter(|it| it.status == InvocationStatus::Running && !it.spawned)
            .collect();
        let open: u64 = runs.iter().map(|it| u64::from(it.total - it.completed - it.failed)).sum();
        // A run lists no items until a wake entry has evaluated its `forEach`.
        let unlisted = MAX_FAN_OUT * runs.iter().filter(|it| it.total == 0).count() as u64;
        let counted = job.groups.iter().map(|it| it.items.kept + it.items.started).sum();
        ensure!(
            (open..=open + unlisted).contains(&counted)
                || tally.excuses(Excuse::MovedOn, migrated.iter().any(has_moved_on)),
            "a migration counts the items that are open",
            "it has counted others: {job:?} for {runs:?}"
        );
        Ok(())
    }

    fn check_unchanged(mut self) -> Result<(), Violation> {
        // Some cleaning follows every command, so compare with one that is invalid.
        self.before.apply(self.entry, Command::Transact(Vec::new()));
        let observe = |view: &View| {
            let machines = MACHINES.map(|machine| {
                let latest = view.definition(machine, None).ok().map(|it| it.hash());
                (latest, view.count(machine).ok(), view.task_queues(machine).ok())
            });
            (
                machines,
                view.queued_jobs(),
                view.blocked_counts(),
                view.feed_end(),
                view.storage_usage(),
            )
        };
        let expected = observe(&self.before);
        let found = observe(self.after);
        ensure!(found == expected, NO_TRACE, "it has left a trace: {found:?}, not {expected:?}");
        Ok(())
    }
}
