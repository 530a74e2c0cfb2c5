//! Migrations move instances from older versions of a machine to the newest version. An instance may pass through several versions, following the
//! `migrate` rules of each, but its history records a single migration.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::migration::{MigrationPlan, MigrationRow};
use quorate_replica::state_machine::Context;

use crate::agenda::AgeKey;
use crate::data::Data;
use crate::definition::{Definition, StateId};
use crate::draft::{Migration, TimeoutDuration};
use crate::expression::Scope;
use crate::fields::{self, Field, FieldErrorKind, check_size};
use crate::fire::{EvalContext, deadline, deadline_or_now};
use crate::instance::{Instance, MigratingInstance, RecordMeta, RequestDetails};
use crate::keys::{MIGRATION_KEYS, check_keys};
use crate::machine::Machine;
use crate::members::{find, object, string};
use crate::meter::{FIELD_COST, ITEMS_PER_UNIT, LOOKUP_COST, Meter, VERSION_COST};
use crate::parse_expression::Declarations;
use crate::query::{QueryError, format_age_cursor, parse_age_cursor};
use crate::reason::{FieldSource, Reason};
use crate::registry::{Registry, state_of};
use crate::reply::{Migrated, Rejected, Reply};
use crate::validate::StateReader;
use crate::value::{Member, Value};
use crate::wording::join;

/// The maximum number of instances that one command migrates. It bounds the time that other commands wait.
const MAX_MIGRATION_BATCH: usize = 1_000;

impl StateReader<'_, '_> {
    /// Reads the `migrate` section: the rules for moving instances of an older version to this version.
    pub(crate) fn migration(&mut self, found: &Member) -> Option<Migration> {
        let members = object(&found.item, "migrate", self.report)?;
        check_keys(members, "migrate", &MIGRATION_KEYS, self.report);
        let from = match find(members, "from").map(|from| &from.item.value) {
            Some(Value::Int(from @ 1..)) => from.unsigned_abs(),
            _ => {
                let hint = Some("write the number of the older version, as in `from = 1`".to_owned());
                self.report.error(found.key_span, "migrate", "a migration needs `from`", hint);
                return None;
            }
        };
        let mut states = BTreeMap::new();
        let renamed =
            find(members, "states").and_then(|states| object(&states.item, "migrate.states", self.report));
        for member in renamed.unwrap_or_default() {
            let path = join("migrate.states", &member.key);
            let Some(target) = string(&member.item, &path, self.report) else { continue };
            if self.is_target(target, member.item.span, &path) && target != member.key {
                states.insert(member.key.clone(), target.to_owned());
            }
        }
        let context = find(members, "context")
            .map_or_else(Vec::new, |context| fields::read(context, "migrate.context", self.report));
        let is_own = |field: &&Field| context.iter().all(|old| old.name != field.name);
        let mut readable: Vec<Field> =
            context.iter().chain(self.context.iter().filter(is_own)).cloned().collect();
        readable.sort_by(|a, b| a.name.cmp(&b.name));
        let names = Declarations { context: &readable, event: None };
        let assign =
            find(members, "assign").map_or_else(Vec::new, |found| self.assignments(found, "migrate", names));
        Some(Migration { from, states, context, readable, assign })
    }
}

/// The targets of `migrate.from`: for a version, the newest version that names it.
type Shortcuts = BTreeMap<u64, u64>;

impl Machine {
    fn shortcuts(&self) -> Shortcuts {
        let all = self
            .versions
            .iter()
            .filter_map(|(version, definition)| Some((definition.migration()?.from, *version)));
        let mut shortcuts = Shortcuts::new();
        shortcuts.extend(all.filter(|(from, to)| from < to));
        shortcuts
    }

    /// Returns the chain of definitions through which an instance migrates from `version` to the newest version. From a version `v`, the chain jumps
    /// to the newest definition with `migrate.from = v`. If there is none, it continues with the next higher version.
    fn migration_path<'a>(
        &'a self,
        shortcuts: &'a Shortcuts,
        mut version: u64,
    ) -> impl Iterator<Item = &'a Arc<Definition>> {
        let latest = self.latest().version();
        std::iter::from_fn(move || {
            let lowest =
                (version < latest).then(|| shortcuts.get(&version).copied().unwrap_or(version + 1))?;
            let (_, next) = self.versions.range(lowest..).next()?;
            version = next.version();
            Some(next)
        })
    }

    /// The (version, state) pairs that have instances, except those of the newest version.
    fn occupied_in_old_versions(&self) -> Vec<(u64, StateId)> {
        let latest = self.latest().version();
        self.all_occupied().into_iter().filter(|(version, _)| *version < latest).collect()
    }
}

impl Registry {
    /// A dry run of a migration: the target state for each older version and state. It also computes the new context of the oldest instances, and
    /// reports the first instance that cannot migrate.
    ///
    /// # Errors
    /// If the machine does not exist.
    pub fn migration(&self, machine: &str, now_ms: u64) -> Result<MigrationPlan, QueryError> {
        let found = self.machine(machine)?;
        let (shortcuts, meter) = (found.shortcuts(), Meter::default());
        let row = |(version, state): (u64, StateId)| {
            let old = &found.versions[&version];
            let (mut name, mut error, mut before) = (old.state_name(state), None, old);
            for next in found.migration_path(&shortcuts, version) {
                name = next.renamed_state(before, name);
                error = error.or_else(|| next.blocker(before, name));
                before = next;
            }
            let to = error.is_none().then(|| name.to_owned());
            let error = error.or_else(|| self.dry_run(found, &shortcuts, (version, state), now_ms, &meter));
            MigrationRow {
                version,
                state: old.state_name(state).to_owned(),
                to,
                instances: found.counts[&version][usize::from(state.0)],
                error,
            }
        };
        let rows = found.occupied_in_old_versions().into_iter().map(row).collect();
        Ok(MigrationPlan { machine: machine.to_owned(), version: found.latest().version(), rows })
    }

    /// Dry run: tries to migrate the instances with the given version and state, until the budget is spent. Returns the first failure.
    fn dry_run(
        &self,
        machine: &Machine,
        shortcuts: &Shortcuts,
        place: (u64, StateId),
        now_ms: u64,
        meter: &Meter,
    ) -> Option<String> {
        let (name, mut last) = (machine.latest().shared_name(), None);
        while !meter.is_exhausted() {
            let (_, id) = last.insert(self.indexes.oldest(&name, &[place], last.as_ref())?.clone());
            if let Err(reason) =
                migrate_to_latest(machine, shortcuts, id, machine.instances.get(id)?, now_ms, meter)
            {
                return Some(format!("{id}: {}", reason.detail()));
            }
        }
        None
    }

    /// Checks the state renames in `migrate.states`: each old name must be a state of the old version. Returns the first unknown name and the old
    /// version's number.
    pub(crate) fn unknown_old_state(&self, definition: &Definition) -> Option<(String, u64)> {
        let migration = definition.migration()?;
        let old = self.machines.get(definition.name())?.versions.get(&migration.from)?;
        let unknown = migration.states.keys().find(|state| old.state(state).is_none())?;
        Some((unknown.clone(), migration.from))
    }

    /// Migrates one batch of instances to the newest version: version by version, and within a version in the order in which the instances entered
    /// their states. `after` is the cursor that the previous batch returned.
    pub(crate) fn migrate(
        &mut self,
        context: &Context,
        name: &str,
        after: Option<&str>,
        meter: &Meter,
    ) -> Reply {
        let Some(machine) = self.machines.get(name) else { return self.machine_not_found(context, name) };
        let (name, latest, shortcuts) =
            (machine.latest().shared_name(), machine.latest().version(), machine.shortcuts());
        meter.charge(VERSION_COST * machine.versions.len());
        let (index, term) = (context.entry.index.0, context.entry.term.0);
        let mut reply =
            Migrated { version: latest, moved: 0, failed: 0, failure: None, next: None, index, term };
        let (first, resume) = after.and_then(read_cursor).unwrap_or_default();
        let versions: Vec<u64> =
            machine.versions.keys().copied().filter(|version| (first..latest).contains(version)).collect();
        let mut scanned = 0;
        'batch: for version in versions {
            let mut last = resume.clone().filter(|_| version == first);
            if meter.is_exhausted() {
                reply.next = Some(write_cursor(version, last.as_ref()));
                break;
            }
            let machine = &self.machines[&name];
            meter.charge(machine.versions[&version].state_count() / ITEMS_PER_UNIT);
            let occupied = machine.occupied_in_version(version);
            while let Some(oldest) = self.indexes.oldest(&name, &occupied, last.as_ref()).cloned() {
                if scanned == MAX_MIGRATION_BATCH || meter.is_exhausted() {
                    reply.next = Some(write_cursor(version, last.as_ref()));
                    break 'batch;
                }
                scanned += 1;
                meter.charge(occupied.len());
                let (_, id) = last.insert(oldest);
                self.migrate_instance(context, (&name, id), &shortcuts, &mut reply, meter);
            }
        }
        Reply::Migrated(reply)
    }

    /// Migrates one instance, and counts the result in `reply`.
    fn migrate_instance(
        &mut self,
        context: &Context,
        (name, id): (&Arc<str>, &str),
        shortcuts: &Shortcuts,
        reply: &mut Migrated,
        meter: &Meter,
    ) {
        self.time_out(context, name, id, meter);
        let machine = &self.machines[name];
        // The instance may be gone: `time_out` above deletes an instance whose retention time in a final state has expired.
        let Some(instance) = machine.instances.get(id) else { return };
        match migrate_to_latest(machine, shortcuts, id, instance, context.timestamp_ms, meter) {
            Ok(migrating) => {
                let meta = RecordMeta::with(context, RequestDetails::default());
                self.change(name, id, meter, |instance, limits| {
                    instance.migrate(reply.version, migrating, meta, limits);
                });
                reply.moved += 1;
            }
            Err(reason) => {
                reply.failed += 1;
                let instance = Some(state_of(machine.definition_of(instance), instance));
                let rejected = Rejected { reason, instance, index: reply.index, term: reply.term };
                reply.failure.get_or_insert_with(|| (id.to_owned(), rejected));
            }
        }
    }
}

/// A cursor names a version, and the last instance of that version that was tried, if any.
fn write_cursor(version: u64, last: Option<&AgeKey>) -> String {
    format!("{version} {}", last.map(format_age_cursor).unwrap_or_default())
}

fn read_cursor(cursor: &str) -> Option<(u64, Option<AgeKey>)> {
    let (version, last) = cursor.split_once(' ')?;
    Some((version.parse().ok()?, parse_age_cursor(last)))
}

/// Computes the state, context and deadline that the instance would have after a migration to the newest version.
fn migrate_to_latest(
    machine: &Machine,
    shortcuts: &Shortcuts,
    id: &str,
    instance: &Instance,
    now_ms: u64,
    meter: &Meter,
) -> Result<MigratingInstance, Reason> {
    let Instance { state, timer_ms, deadline_ms, .. } = *instance;
    let start = MigratingInstance { state, context: instance.context.clone(), timer_ms, deadline_ms };
    let mut before = machine.definition_of(instance);
    // The chain of versions has a budget of its own, so that an instance does not fail because of its position in the batch.
    let own = Meter::default();
    let migrated = machine.migration_path(shortcuts, instance.version).try_fold(start, |migrating, next| {
        if own.is_exhausted() {
            return Err(Reason::OverBudget);
        }
        let old = std::mem::replace(&mut before, next);
        next.migrate_one_version(old, migrating, id, now_ms, &own)
    });
    meter.charge(own.spent());
    migrated
}

impl Definition {
    /// The `migrate` rules of this definition, if they apply to the version `old`.
    fn migration_of(&self, old: &Definition) -> Option<&Migration> {
        self.migration().filter(|migration| migration.from == old.version())
    }

    /// Translates a state name of the definition `old` to its name in this definition, following the renames in `migrate.states`.
    fn renamed_state<'a>(&'a self, old: &Definition, name: &'a str) -> &'a str {
        let renamed = self.migration_of(old).and_then(|migration| migration.states.get(name));
        renamed.map_or(name, String::as_str)
    }

    /// Checks for a problem that blocks every migration from `old` into `state`: the state does not exist, or a new required field gets no value.
    /// Returns the error message.
    fn blocker(&self, old: &Definition, state: &str) -> Option<String> {
        if self.state(state).is_none() {
            return Some(format!("version {} has no state {state:?}", self.version()));
        }
        let assigned = |place| {
            self.migration_of(old)
                .is_some_and(|migration| migration.assign.iter().any(|(field, _)| *field == place))
        };
        let is_missing = |(place, field): &(usize, &Field)| {
            let has_value =
                old.context().iter().any(|known| known.name == field.name && known.kind == field.kind);
            field.default.is_none() && !has_value && !assigned(*place)
        };
        let (_, field) = self.context().iter().enumerate().find(is_missing)?;
        Some(format!("version {} has the new field {:?} without a value", self.version(), field.name))
    }

    /// Migrates the state, context and deadline of an instance from the definition `old` to this definition.
    fn migrate_one_version(
        &self,
        old: &Definition,
        migrating: MigratingInstance,
        id: &str,
        now_ms: u64,
        meter: &Meter,
    ) -> Result<MigratingInstance, Reason> {
        let MigratingInstance { state, context: values, timer_ms, deadline_ms } = migrating;
        meter.charge(LOOKUP_COST);
        let name = old.state_name(state);
        let target = self.renamed_state(old, name);
        let to =
            self.state(target).ok_or_else(|| Reason::UnknownState { to: target.to_owned(), close: None })?;
        let value_of = |field: &Field| {
            let place = fields::position(old.context(), &field.name);
            meter.charge(FIELD_COST + place.map_or(0, |place| values[place].check_cost()));
            let value = place.map(|place| &values[place]).filter(|value| field.check(value).is_ok());
            value.or(field.default.as_ref()).cloned()
        };
        let (readable, assign) = self
            .migration_of(old)
            .map_or((&[][..], &[][..]), |migration| (&migration.readable, &migration.assign));
        let readable: Vec<Data> =
            readable.iter().map(|field| value_of(field).unwrap_or(Data::Null)).collect();
        let scope = Scope { context: &readable, event: &[], state: name, id, actor: None, now_ms, meter };
        let value = |(place, field): (usize, &Field)| {
            let misfit =
                |error| Reason::InvalidField { of: FieldSource::Migration, misfit: field.misfit(error) };
            let Some((_, value)) = assign.iter().find(|(assigned, _)| *assigned == place) else {
                let place = fields::position(old.context(), &field.name);
                let place = place.filter(|place| old.context()[*place].kind == field.kind);
                if let Some(place) = place.filter(|place| values[*place] != Data::Null) {
                    meter.charge(FIELD_COST + values[place].check_cost());
                    // If the old value is invalid in the new version, fail instead of silently using the default.
                    return field.check(&values[place]).map(|()| values[place].clone()).map_err(misfit);
                }
                return value_of(field).ok_or_else(|| misfit(FieldErrorKind::Missing));
            };
            let value = value.optional_value(&scope).map_err(|error| Reason::eval_failed(value, error))?;
            meter.charge(value.check_cost());
            field.check(&value).map_err(misfit)?;
            Ok(value)
        };
        let context =
            self.context().iter().enumerate().map(value).collect::<Result<Box<[Data]>, Reason>>()?;
        meter.charge(fields::size_cost(&context));
        if let Some(misfit) = check_size(self.context(), &context) {
            return Err(Reason::InvalidField { of: FieldSource::Migration, misfit });
        }
        // A migration does not restart a running timer, but the new version decides how long it lasts.
        let was_running = old.is_final(state) || old.timeout(state).is_some();
        let continues = was_running && old.is_final(state) == self.is_final(to);
        let timer_ms = if continues { timer_ms } else { now_ms };
        let eval = EvalContext { id, context: &context, now_ms: timer_ms, ..EvalContext::at(to, 0, meter) };
        let deadline_ms = match (old.timeout(state), self.timeout(to)) {
            _ if !continues => deadline_or_now(self, &eval),
            // The context may have changed since the timer started, so evaluating the same expression again could move the deadline.
            (Some((TimeoutDuration::Computed(before), _)), Some((TimeoutDuration::Computed(after), _)))
                if before.text == after.text && assign.is_empty() =>
            {
                deadline_ms
            }
            _ => deadline(self, &eval).map_or(deadline_ms, |at_ms| at_ms.map(|at_ms| at_ms.max(now_ms))),
        };
        Ok(MigratingInstance { state: to, context, timer_ms, deadline_ms })
    }
}
