//! Migrations move instances from older versions of a machine to the newest version. An instance
//! may pass through several versions, along their `migrate` tables, but its history
//! records a single migration.
//!
//! `chain` computes the result for one instance, and `guard` refuses it if that would repeat or
//! drop work. A bulk job selects the instances (ADR 20).

mod chain;
mod command;
mod guard;

use quorate_api::migration::MigrationCounts;

use self::chain::Plan;
pub use self::command::{MigrateCommand, MigratedGroup};
use self::guard::Guard;
use crate::catalog::{Machine, Route, Routes};
use crate::instance::{Apply, Instance};
use crate::invocation::count_migrated_items;
use crate::transition::{check_caught_up, write_migration};

/// The maximum length of `MigratedGroup::rules`. Replies are cached, so they must stay small.
const MAX_LISTED_RULES: usize = 16;

/// Migrates instances of one machine within one log entry.
pub(crate) struct Migration<'a> {
    command: &'a MigrateCommand,
    routes: Routes<'a>,
    guard: Guard<'a>,
}

impl<'a> Migration<'a> {
    pub(crate) fn new(machine: &'a Machine, command: &'a MigrateCommand) -> Migration<'a> {
        Migration { command, routes: Routes::new(machine), guard: Guard::new(machine, command) }
    }

    /// Migrates one instance to the newest version, unless that is unsafe, and returns the result.
    pub(crate) fn migrate(
        &mut self,
        apply: &mut Apply<'_>,
        mut instance: Instance<'_>,
    ) -> MigratedGroup {
        let version = instance.record.version;
        let state = instance.state_name().to_owned();
        let route = self.routes.from(version);
        let plan = check_caught_up(&instance, apply.entry.timestamp_ms).and_then(|()| {
            let route = route.as_ref().map_err(Clone::clone)?;
            let plan = chain::plan(apply, &instance, route, self.command)?;
            self.guard.check(apply, &instance, route, &plan).map(|()| plan)
        });
        let mut items = MigrationCounts::default();
        let outcome = match plan {
            Ok(Plan { to, change, successors, runs, changed_timers, .. }) => {
                items = count_migrated_items(apply, &mut instance, &runs, |apply, instance| {
                    write_migration(apply, instance, to, change, &successors);
                });
                items.timers = changed_timers;
                Ok(instance.state_name().to_owned())
            }
            Err(reason) => Err((instance.id.to_owned(), reason.without_context())),
        };
        let rules = route.as_ref().map(versions_with_rules).unwrap_or_default();
        MigratedGroup { version, rules, state, outcome, instances: 1, items }
    }
}

/// Returns the last `MAX_LISTED_RULES` versions on `route` whose `migrate` rules have an effect.
fn versions_with_rules(route: &Route<'_>) -> Vec<u64> {
    let edges = route.0.iter().filter(|edge| edge.rules.has_effect());
    let versions: Vec<_> = edges.map(|edge| edge.new.version()).collect();
    versions[versions.len().saturating_sub(MAX_LISTED_RULES)..].to_vec()
}
