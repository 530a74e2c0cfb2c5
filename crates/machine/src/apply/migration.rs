//! Migrations move instances from older versions of a machine to the newest version. An instance
//! may pass through several versions, following the `migrate` rules of each, but its history
//! records a single migration.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::migration::{MigrationPlan, MigrationRow};
use quorate_definition::expr::Scope;
use quorate_definition::field::Field;
use quorate_definition::meter::{ITEMS_PER_UNIT, Meter};
use quorate_definition::{Definition, Migration, StateId};
use quorate_replica::state_machine::Context;

use crate::apply::chart::{Macrostep, Mode};
use crate::apply::cost::{LOOKUP_COST, VERSION_COST};
use crate::apply::fields::{migrated_context, predecessor};
use crate::apply::fire::EvalContext;
use crate::apply::timers::{self, Migrating};
use crate::apply::{machine_not_found, reject, state_of};
use crate::command::reason::Reason;
use crate::command::reply::{InstanceState, Migrated, Rejected, Reply};
use crate::query::{QueryError, reading};
use crate::registry::Registry;
use crate::store::View;
use crate::store::instance::{Instance, Loaded, MigratingInstance};
use crate::store::log::EventId;
use crate::store::machine::Machine;
use crate::task::TaskForecast;
use crate::time_zone::TimeZones;

/// The targets of `migrate.from`: for a version, the newest version that names it.
type Shortcuts = BTreeMap<u64, u64>;

/// A problem that blocks the migration of all instances with some version and state.
#[derive(Debug, thiserror::Error)]
enum Blocker {
    #[error("version {version} has no state {state:?}")]
    NoState { version: u64, state: String },
    #[error("version {version} adds the field {field:?} without a default or an assignment")]
    NoValue { version: u64, field: String },
    #[error("the chain of versions is too long; add a version whose `migrate.from` skips them")]
    TooLong,
}

impl Machine {
    fn shortcuts(&self) -> Shortcuts {
        let all = self
            .versions
            .iter()
            .filter_map(|(version, it)| Some((it.definition.migration()?.from, *version)));
        let mut shortcuts = Shortcuts::new();
        shortcuts.extend(all.filter(|(from, to)| from < to));
        shortcuts
    }

    /// Returns the chain of definitions through which an instance migrates from `version` to the
    /// newest version. From a version `v`, the chain jumps to the newest definition with
    /// `migrate.from = v`. If there is none, it continues with the next higher version.
    fn migration_path<'a>(
        &'a self,
        shortcuts: &'a Shortcuts,
        mut version: u64,
    ) -> impl Iterator<Item = &'a Arc<Definition>> {
        let latest = self.latest().version();
        std::iter::from_fn(move || {
            let lowest = (version < latest)
                .then(|| shortcuts.get(&version).copied().unwrap_or(version + 1))?;
            let next = &self.versions.range(lowest..).next()?.1.definition;
            version = next.version();
            Some(next)
        })
    }

    /// Returns the state that a migration gives to the instances with this version and state, or
    /// why none of them can migrate.
    fn migration_target(
        &self,
        shortcuts: &Shortcuts,
        (version, mut state): (u64, StateId),
        meter: &Meter,
    ) -> Result<StateId, Blocker> {
        let mut old = self.definition(version);
        // A step costs less here than in a migration, so a chain that is too long here fails there.
        let own = Meter::default();
        for new in self.migration_path(shortcuts, version) {
            if own.is_exhausted() {
                return Err(Blocker::TooLong);
            }
            let cost = LOOKUP_COST + new.context().len();
            own.charge(cost);
            meter.charge(cost);
            state = new_leaf(old, new, state).map_err(|state| Blocker::NoState {
                version: new.version(),
                state: state.into(),
            })?;
            check_fields(old, new)?;
            old = new;
        }
        Ok(state)
    }

    /// The (version, state) pairs that have instances, except those of the newest version.
    fn occupied_in_old_versions(&self) -> Vec<(u64, StateId)> {
        let latest = self.latest().version();
        self.all_occupied().into_iter().filter(|(version, _)| *version < latest).collect()
    }
}

impl View {
    /// A dry run of a migration: the target state for each older version and state. It also
    /// computes the new context of the oldest instances, and reports the first instance that cannot
    /// migrate.
    ///
    /// If the plan is too expensive for one call, it has a cursor. Pass that as `from` to get more
    /// rows.
    ///
    /// # Errors
    /// If the machine does not exist, or the store fails.
    pub fn migration(
        &self,
        machine: &str,
        now_ms: u64,
        from: Option<&str>,
    ) -> Result<MigrationPlan, QueryError> {
        let found = self.machine(machine)?;
        // Trying instances is only a sample, so it does not shorten the page.
        let (shortcuts, page_meter, sample_meter) =
            (found.shortcuts(), Meter::default(), Meter::default());
        let from = from.and_then(read_plan_cursor);
        let (mut rows, mut cursor) = (Vec::new(), None);
        for slot in found.occupied_in_old_versions().into_iter().filter(|slot| Some(*slot) >= from)
        {
            let (version, state) = slot;
            if page_meter.is_exhausted() {
                cursor = Some(format!("{version} {}", state.0));
                break;
            }
            let mut row = MigrationRow {
                version,
                state: found.path(slot).to_owned(),
                to: None,
                instances: found.occupants(slot).count,
                tasks_cancelled: 0,
                tasks_started: 0,
                error: None,
            };
            match found.migration_target(&shortcuts, slot, &page_meter) {
                Ok(to) => {
                    let sample = reading(|| {
                        Ok(self.dry_run(found, &shortcuts, slot, now_ms, &sample_meter))
                    })?;
                    let each = TaskForecast::by_states(
                        found.definition(version),
                        state,
                        found.latest(),
                        to,
                    );
                    let others = row.instances - sample.tried;
                    row.to = Some(found.latest().state_name(to).to_owned());
                    row.tasks_cancelled = sample.tasks_cancelled + others * each.cancelled;
                    row.tasks_started = sample.tasks_started + others * each.started;
                    row.error = sample.error;
                }
                Err(blocker) => row.error = Some(blocker.to_string()),
            }
            rows.push(row);
        }
        let version = found.latest().version();
        Ok(MigrationPlan { machine: machine.to_owned(), version, rows, cursor })
    }

    /// Dry run: tries to migrate the instances with the given version and state, until the budget
    /// is spent or one of them fails.
    fn dry_run(
        &self,
        machine: &Machine,
        shortcuts: &Shortcuts,
        slot: (u64, StateId),
        now_ms: u64,
        meter: &Meter,
    ) -> Sample {
        let zones = &self.head.time_zones;
        let mut sample = Sample::default();
        let mut instances = self.by_age(machine, &[slot], None, meter);
        while !meter.is_exhausted() && sample.error.is_none() {
            let Some((_, id)) = instances.next() else { break };
            let loaded = self.load_indexed(machine, &id, meter);
            sample.tried += 1;
            match migrate_to_latest(machine, shortcuts, &loaded, zones, now_ms, meter) {
                Ok(migrated) => {
                    let tasks = TaskForecast::exact(&loaded, machine.latest(), &migrated);
                    sample.tasks_cancelled += tasks.cancelled;
                    sample.tasks_started += tasks.started;
                }
                Err(reason) => sample.error = Some(format!("{id}: {reason}")),
            }
        }
        sample
    }
}

/// What a dry run has found out about the oldest instances with one version and state.
#[derive(Default)]
struct Sample {
    tried: u64,
    tasks_cancelled: u64,
    tasks_started: u64,
    error: Option<String>,
}

impl Registry {
    /// Migrates one batch of instances to the newest version: version by version, and within a
    /// version in the order in which the instances entered their states. `after` is the cursor that
    /// the previous batch returned, and `target` the version that the caller takes for the newest.
    pub(crate) fn migrate(
        &mut self,
        context: &Context,
        name: &str,
        after: Option<&str>,
        target: Option<u64>,
        meter: &Meter,
    ) -> Reply {
        let Some(machine) = self.head.machines.get(name) else {
            return machine_not_found(context, name);
        };
        let latest = machine.latest().version();
        if target.is_some_and(|target| target != latest) {
            return reject(context, name, Reason::NotLatestVersion { latest }, None);
        }
        let shortcuts = machine.shortcuts();
        meter.charge(VERSION_COST * machine.versions.len());
        let (index, term) = (context.entry.index.0, context.entry.term.0);
        let mut reply = Migrated {
            version: latest,
            moved: 0,
            failed: 0,
            failure: None,
            next: None,
            index,
            term,
        };
        let (first, resume) = after.and_then(read_cursor).unwrap_or_default();
        let versions: Vec<u64> = machine
            .populations
            .keys()
            .copied()
            .filter(|version| (first..latest).contains(version))
            .collect();
        let max_scanned = self.limits.max_instances_per_migration_step;
        let mut scanned = 0;
        'batch: for version in versions {
            let mut last = resume.filter(|_| version == first);
            if meter.is_exhausted() {
                reply.next = Some(write_cursor(version, last));
                break;
            }
            let machine = &self.head.machines[name];
            meter.charge(machine.definition(version).state_count() / ITEMS_PER_UNIT);
            let occupied = machine.occupied_in_version(version);
            // One more than fit in the batch, to learn whether another batch is needed.
            let oldest = self.by_age(machine, &occupied, last, meter);
            let oldest: Vec<_> = oldest.take(max_scanned + 1 - scanned).collect();
            for (entered, id) in oldest {
                if scanned == max_scanned || meter.is_exhausted() {
                    reply.next = Some(write_cursor(version, last));
                    break 'batch;
                }
                scanned += 1;
                last = Some(entered);
                self.migrate_instance(context, (name, &id), &shortcuts, &mut reply, meter);
            }
        }
        Reply::Migrated(reply)
    }

    /// Migrates one instance, and counts the result in `reply`.
    fn migrate_instance(
        &mut self,
        context: &Context,
        (name, id): (&str, &str),
        shortcuts: &Shortcuts,
        reply: &mut Migrated,
        meter: &Meter,
    ) {
        meter.charge(LOOKUP_COST);
        // The instance is deleted instead if its retention time in a final state has expired.
        let Some(mut loaded) = self.load_current(context, name, id, meter) else { return };
        let machine = &self.head.machines[name];
        match migrate_to_latest(
            machine,
            shortcuts,
            &loaded,
            &self.head.time_zones,
            context.timestamp_ms,
            meter,
        ) {
            Ok(migrating) => {
                self.write_migration(context, &mut loaded, migrating, meter);
                reply.moved += 1;
            }
            Err(reason) => {
                reply.failed += 1;
                reply.failure.get_or_insert_with(|| {
                    // The instance did not reject an event, so its allowed events are of no help.
                    let at = InstanceState { allowed: None, ..state_of(&loaded) };
                    let (machine, index, term) = (name.to_string(), reply.index, reply.term);
                    (id.to_owned(), Rejected { machine, reason, instance: Some(at), index, term })
                });
            }
        }
    }
}

/// A cursor names a version, and the last instance of that version that was tried, if any.
fn write_cursor(version: u64, last: Option<EventId>) -> String {
    format!("{version} {}", last.map(|last| last.0.to_string()).unwrap_or_default())
}

fn read_cursor(cursor: &str) -> Option<(u64, Option<EventId>)> {
    let (version, last) = cursor.split_once(' ')?;
    Some((version.parse().ok()?, last.parse().ok().map(EventId)))
}

/// The cursor of a plan names the version and the state of the next row.
fn read_plan_cursor(cursor: &str) -> Option<(u64, StateId)> {
    let (version, state) = cursor.split_once(' ')?;
    Some((version.parse().ok()?, StateId(state.parse().ok()?)))
}

/// Computes the state, context and timers that the instance would have after a migration to the
/// newest version.
fn migrate_to_latest(
    machine: &Machine,
    shortcuts: &Shortcuts,
    Loaded { id, instance, definition, .. }: &Loaded<'_>,
    zones: &TimeZones,
    now_ms: u64,
    meter: &Meter,
) -> Result<MigratingInstance, Reason> {
    let Instance { state, ended_ms, created_ms, .. } = *instance;
    let (context, timers) = (instance.context.clone(), instance.timers.clone());
    let start = MigratingInstance { state, context, ended_ms, timers, exited: None };
    let mut before = definition;
    // The chain of versions has a budget of its own, so that an instance does not fail because of
    // its position in the batch.
    let own = Meter::default();
    let migrated =
        machine.migration_path(shortcuts, instance.version).try_fold(start, |migrating, next| {
            if own.is_exhausted() {
                return Err(Reason::OverBudget);
            }
            let old = std::mem::replace(&mut before, next);
            migrate_one_version(old, next, migrating, (id, created_ms), zones, now_ms, &own)
        });
    let migrated =
        migrated.and_then(|it| settle(machine.latest(), it, (id, created_ms), zones, now_ms, &own));
    meter.charge(own.spent());
    migrated
}

/// Takes the `always` and `onDone` transitions that are enabled after a migration. Without them,
/// an instance could be left in a state that only chooses the next one.
fn settle(
    definition: &Definition,
    mut migrated: MigratingInstance,
    (id, created_ms): (&str, u64),
    zones: &TimeZones,
    now_ms: u64,
    meter: &Meter,
) -> Result<MigratingInstance, Reason> {
    if !definition.may_continue(migrated.state) {
        return Ok(migrated);
    }
    meter.start_instance();
    let eval = EvalContext::at(migrated.state, 0, meter);
    let eval = EvalContext { id, context: &migrated.context, now_ms, created_ms, zones, ..eval };
    let change = Macrostep::new(definition, &eval, Mode::Proposed).resume()?;
    change.update_timers(definition, &mut migrated.timers);
    let state = change.to;
    Ok(MigratingInstance {
        state,
        context: change.context.map_or(migrated.context, Into::into),
        ended_ms: if change.exited.is_some() && definition.is_final(state) {
            now_ms
        } else {
            migrated.ended_ms
        },
        timers: migrated.timers,
        exited: change.exited,
    })
}

/// The `migrate` rules of `new`, if they apply to the version `old`.
fn migration_of<'a>(old: &Definition, new: &'a Definition) -> Option<&'a Migration> {
    new.migration().filter(|migration| migration.from == old.version())
}

/// Translates a path of `old`, following the renames in `migrate.states`.
fn renamed_state<'a>(old: &Definition, new: &Definition, path: &'a str) -> Cow<'a, str> {
    migration_of(old, new).map_or(path.into(), |migration| migration.rename(path))
}

/// Returns the leaf of `new` for the instances in a leaf of `old`, or the path that `new` lacks.
fn new_leaf<'a>(
    old: &'a Definition,
    new: &Definition,
    leaf: StateId,
) -> Result<StateId, Cow<'a, str>> {
    let path = renamed_state(old, new, old.state_name(leaf));
    new.successor(&path).map(|state| new.initial_leaf(state)).ok_or(path)
}

/// Checks that each required field of `new` gets a value.
fn check_fields(old: &Definition, new: &Definition) -> Result<(), Blocker> {
    let version = new.version();
    let assigned = |index| {
        migration_of(old, new)
            .is_some_and(|migration| migration.assign.iter().any(|(field, _)| *field == index))
    };
    let is_missing = |(index, field): &(usize, &Field)| {
        let has_default = field.default.is_some() || field.computed_default.is_some();
        !has_default && predecessor(old, field).is_none() && !assigned(*index)
    };
    match new.context().iter().enumerate().find(is_missing) {
        Some((_, field)) => Err(Blocker::NoValue { version, field: field.name.clone() }),
        None => Ok(()),
    }
}

/// Migrates the state, context and timers of an instance from `old` to `new`.
fn migrate_one_version(
    old: &Definition,
    new: &Definition,
    migrating: MigratingInstance,
    (id, created_ms): (&str, u64),
    zones: &TimeZones,
    now_ms: u64,
    meter: &Meter,
) -> Result<MigratingInstance, Reason> {
    let MigratingInstance { state, context: values, ended_ms, timers, .. } = migrating;
    meter.charge(LOOKUP_COST);
    let name = old.state_name(state);
    let to = new_leaf(old, new, state).map_err(|to| Reason::UnknownState { to: to.into() })?;
    let scope =
        Scope { context: &values, state: name, id, now_ms, created_ms, ..Scope::empty(meter) };
    let context = migrated_context((old, new), migration_of(old, new), &scope)?;
    let assign = migration_of(old, new).map_or(&[][..], |migration| &migration.assign);
    let eval = EvalContext {
        id,
        context: &context,
        now_ms,
        created_ms,
        zones,
        ..EvalContext::at(to, 0, meter)
    };
    let assigns = !assign.is_empty();
    let before =
        Migrating { definition: old, state, context: &values, timers: &timers, ended_ms, assigns };
    let timers = timers::migrate(&before, new, &eval, |path| renamed_state(old, new, path))?;
    let ended_ms = match (old.is_final(state), new.is_final(to)) {
        (_, false) => 0,
        (false, true) => now_ms,
        (true, true) => ended_ms,
    };
    Ok(MigratingInstance { state: to, context, ended_ms, timers, exited: None })
}
