//! Migrations move instances from older versions of a machine to the newest version. An instance
//! may pass through several versions, along their `migrate` tables, but its history
//! records a single migration.
//!
//! `chain` computes what becomes of one instance, and `guard` refuses it if that would repeat or drop
//! work. This file walks through the instances. A dry run does all the same on a copy of the database,
//! so it cannot differ from the migration (ADR 101).

mod chain;
mod command;
mod guard;

use quorate_api::migration::MigrationCounts;
use quorate_definition::meter::ITEMS_PER_UNIT;

use self::chain::Plan;
use self::command::{Cohort, Cursor};
pub use self::command::{MigrateCommand, Migrated, MigratedGroup};
use self::guard::Guard;
use crate::catalog::{Machine, Route, Routes};
use crate::cost::{LOOKUP_COST, VERSION_COST};
use crate::error::{Applied, Reason, Rejected};
use crate::events::EventId;
use crate::instance::{Apply, Condition, Instance};

/// A step ends when its reply has this many groups, because the reply is cached and must stay small.
const MAX_GROUPS: usize = 32;
/// A reply lists at most this many versions for a group, for the same reason.
const MAX_LISTED_RULES: usize = 16;
/// A busy instance catches up within a few entries. After this many steps it is refused, so that the
/// migration goes on.
const MAX_BUSY_RETRIES: u64 = 16;

impl Apply<'_> {
    pub(crate) fn migrate(&mut self, command: &MigrateCommand) -> Applied<Migrated> {
        let Apply { entry, meter, .. } = *self;
        let name = command.machine.as_str();
        let Some(machine) = self.db.catalog.get(name).cloned() else {
            return Err(Rejected::machine_not_found(entry, name));
        };
        let latest = machine.latest().version();
        if command.version.is_some_and(|version| version != latest) {
            return Err(Rejected::new(entry, name, Reason::NotLatestVersion { latest }));
        }
        meter.charge(VERSION_COST * machine.versions().len());
        let text = command.condition.as_deref();
        let population = self.db.population(&machine);
        let condition = match Condition::new(text, population, entry.timestamp_ms, meter) {
            Ok(condition) => condition,
            // Earlier steps have emptied the only versions that have its fields or states.
            Err(_) if command.after.is_some() => Condition::unchecked(text, entry.timestamp_ms),
            Err(_) => {
                let condition = text.unwrap_or_default().to_owned();
                return Err(Rejected::new(entry, name, Reason::InvalidCondition { condition }));
            }
        };
        if command.dry_run {
            return Ok(self.on_copy(|apply| apply.migrate_step(&machine, command, condition)));
        }
        Ok(self.migrate_step(&machine, command, condition))
    }

    /// Migrates cohort by cohort, and within each in the order in which the instances entered their
    /// states.
    fn migrate_step(
        &mut self,
        machine: &Machine,
        command: &MigrateCommand,
        mut condition: Condition<'_>,
    ) -> Migrated {
        let Apply { entry, meter, .. } = *self;
        let routes = Routes::new(machine);
        let mut guard = Guard::new(machine, command);
        let mut reply = Migrated {
            version: machine.latest().version(),
            moved: 0,
            failed: 0,
            groups: Vec::new(),
            next: None,
            index: entry.entry.index.0,
            term: entry.entry.term.0,
        };
        let start = command.after.as_deref().and_then(Cursor::parse).unwrap_or_default();
        let mut room = self.db.limits().max_instances_per_migration_step;
        for cohort in self.cohorts(machine).into_iter().filter(|it| *it >= start.cohort) {
            let route = routes.from(cohort.version);
            meter.charge(LOOKUP_COST * route.as_ref().map_or(0, |route| route.0.len()));
            let position = if cohort == start.cohort { start } else { Cursor::default() };
            let mut cursor = Cursor { dry_run: command.dry_run, cohort, ..position };
            if meter.is_exhausted() {
                reply.next = Some(cursor.to_string());
                break;
            }
            // One more than fit in the step, to learn whether another step is needed.
            for (entered, id) in self.members(machine, cursor, room + 1) {
                if room == 0
                    || meter.is_exhausted()
                    || reply.groups.len() == MAX_GROUPS
                    || command.limit == Some(reply.moved)
                {
                    reply.next = Some(cursor.to_string());
                    return reply;
                }
                room -= 1;
                cursor.next = EventId(entered.0 + 1);
                let retries = std::mem::take(&mut cursor.retries);
                meter.charge(LOOKUP_COST);
                // The instance is deleted instead if its retention time in a final state has expired.
                let Some(instance) = self.load_current(machine.name(), &id) else { continue };
                meter.start_instance();
                if !condition.holds(&instance, meter) {
                    continue;
                }
                if retries < MAX_BUSY_RETRIES
                    && instance.check_caught_up(entry.timestamp_ms).is_err()
                {
                    let again = Cursor { next: entered, retries: retries + 1, ..cursor };
                    reply.next = Some(again.to_string());
                    return reply;
                }
                let group = self.migrate_instance(command, &route, &mut guard, instance);
                reply.add(group, || route.as_ref().map(versions_with_rules).unwrap_or_default());
            }
        }
        reply
    }

    fn cohorts(&self, machine: &Machine) -> Vec<Cohort> {
        let cohorts = |is_finished| {
            let versions = self.db.population(machine).versions_in_use().map(|it| it.version());
            versions
                .filter(|version| *version < machine.latest().version())
                .map(move |version| Cohort { is_finished, version })
        };
        cohorts(false).chain(cohorts(true)).collect()
    }

    /// Returns up to `max` instances of the cursor's cohort, from its position on.
    fn members(&self, machine: &Machine, cursor: Cursor, max: usize) -> Vec<(EventId, String)> {
        let Cohort { is_finished, version } = cursor.cohort;
        let definition = machine.definition(version);
        self.meter.charge(definition.state_count() / ITEMS_PER_UNIT);
        let population = self.db.population(machine);
        let mut leaves = population.occupied_in_version(version);
        leaves.retain(|leaf| definition.is_final(leaf.state) == is_finished);
        let after = cursor.next.0.checked_sub(1).map(EventId);
        self.db.by_age(population, &leaves, after, self.meter).take(max).collect()
    }

    fn migrate_instance(
        &mut self,
        command: &MigrateCommand,
        route: &Result<Route<'_>, Reason>,
        guard: &mut Guard<'_>,
        mut instance: Instance<'_>,
    ) -> MigratedGroup {
        let version = instance.record.version;
        let state = instance.state_name().to_owned();
        let plan = instance.check_caught_up(self.entry.timestamp_ms).and_then(|()| {
            let route = route.as_ref().map_err(Reason::clone)?;
            let plan = chain::plan(self, &instance, route, command)?;
            guard.check(self, &instance, route, &plan).map(|()| plan)
        });
        let mut items = MigrationCounts::default();
        let outcome = match plan {
            Ok(Plan { to, successors, runs, changed_timers, .. }) => {
                items = self.count_old_items(&instance, &runs);
                self.write_migration(&mut instance, to, &successors);
                items.started = self.count_new_items(&instance, &runs);
                items.timers = changed_timers;
                Ok(instance.state_name().to_owned())
            }
            Err(reason) => Err((instance.id.to_owned(), reason.without_context())),
        };
        MigratedGroup { version, rules: Vec::new(), state, outcome, instances: 1, items }
    }
}

/// Returns the last versions on a route whose rules change the instances.
fn versions_with_rules(route: &Route<'_>) -> Vec<u64> {
    let edges = route.0.iter().filter(|edge| edge.rules.has_effect());
    let versions: Vec<_> = edges.map(|edge| edge.new.version()).collect();
    versions[versions.len().saturating_sub(MAX_LISTED_RULES)..].to_vec()
}
