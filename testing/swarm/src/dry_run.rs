//! Compares `apply` and `migrate` with their dry runs, and checks that a refusal leaves no trace.

use std::collections::BTreeMap;

use quorate_api::deployment::{Deployment, DeploymentResult};
use quorate_api::migration::MigrationCounts;
use quorate_machine::{Command, DefineOutcome, Defined, MigrateCommand, Registry, Reply, View};
use quorate_replica::state_machine::{Context, StateMachine};
use quorate_sim::check::Violation;

use crate::definitions::MACHINES;
use crate::ledger::{Case, Ledger};
use crate::twin::instances;

pub(crate) const EXACT: &str = "a dry run equals what then happens";
const NO_TRACE: &str = "a dry run or a refusal changes nothing";

/// A command that has been applied, with the states around it.
pub(crate) struct Applied<'a> {
    pub(crate) before: Registry,
    pub(crate) after: &'a View,
    pub(crate) entry: &'a Context,
    pub(crate) command: &'a Command,
    pub(crate) reply: &'a Reply,
}

/// The instances and their items for each old version, old state and new state. Refused ones have no new
/// state.
type Totals = BTreeMap<(u64, String, Option<String>), (u64, MigrationCounts)>;

impl Applied<'_> {
    pub(crate) fn check(self, ledger: &mut Ledger) -> Result<(), Violation> {
        // Otherwise a migration also does the overdue work of the instances that it looks at.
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
            (Command::Migrate(migrate), Reply::Migrated(migrated)) => {
                if is_at_rest && migrate.after.is_none() && !migrated.groups.is_empty() {
                    let planned =
                        self.migrate_copy(MigrateCommand { dry_run: true, ..migrate.clone() });
                    let done =
                        self.migrate_copy(MigrateCommand { dry_run: false, ..migrate.clone() });
                    ensure!(
                        planned == done,
                        EXACT,
                        "the migration differs: {done:?}, not {planned:?}"
                    );
                    ledger.count_case(Case::DryRunCompared);
                }
                !migrate.dry_run && (migrated.moved > 0 || !is_at_rest)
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

    /// Takes all steps of a migration on a copy of the earlier state.
    fn migrate_copy(&self, mut command: MigrateCommand) -> Totals {
        let mut registry = self.before.clone();
        let mut totals = Totals::new();
        while let Reply::Migrated(step) =
            registry.apply(self.entry, Command::Migrate(command.clone()))
        {
            for group in step.groups {
                let (instances, items) =
                    totals.entry((group.version, group.state, group.outcome.ok())).or_default();
                *instances += group.instances;
                *items += group.items;
            }
            command.limit = command.limit.map(|limit| limit - step.moved);
            command.after = step.next;
            if command.after.is_none() || command.limit == Some(0) {
                break;
            }
        }
        totals
    }

    fn check_unchanged(mut self) -> Result<(), Violation> {
        // Some cleaning follows every command, so compare with one that is invalid.
        self.before.apply(self.entry, Command::Transact(Vec::new()));
        let observe = |view: &View| {
            let machines = MACHINES.map(|machine| {
                let latest = view.definition(machine, None).ok().map(|it| it.hash());
                (
                    latest,
                    view.count(machine).ok(),
                    view.task_changes(machine),
                    view.task_queues(machine).ok(),
                )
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
