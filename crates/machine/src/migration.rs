//! Migrations: instances of older versions become instances of the newest one. An instance goes from version to version, as each definition says, and counts
//! as moved once.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::migration::{MigrationPlan, MigrationRow};
use quorate_replica::planted::{self, Bug};
use quorate_replica::state_machine::Context;

use crate::data::Data;
use crate::definition::{Definition, StateId};
use crate::draft::Migration;
use crate::expression::{COMMAND_COST_MAX, Meter, Scope};
use crate::fields::{self, Field, FieldFault, check_size};
use crate::fire::{Subject, deadline_or_now};
use crate::instance::{Extra, Instance, Stamp};
use crate::keys::{MIGRATION_KEYS, check_keys};
use crate::machine::Machine;
use crate::members::{find, object, string};
use crate::parse_expression::Names;
use crate::query::{QueryError, read_aged, write_aged};
use crate::reason::{Reason, ValueOf};
use crate::registry::{Registry, state_of};
use crate::reply::{Migrated, Rejected, Reply};
use crate::validate::States;
use crate::value::{Member, Value};
use crate::wording::join;

/// The number of instances that one command moves, so that other commands do not wait for more.
const MOVES_MAX: usize = 1_000;

impl States<'_, '_> {
    /// `migrate`: how the instances of an older version become instances of this one.
    pub(crate) fn migration(&mut self, found: &Member) -> Option<Migration> {
        let members = object(&found.item, "migrate", self.report)?;
        check_keys(members, "migrate", &MIGRATION_KEYS, self.report);
        let from = match find(members, "from").map(|from| &from.item.value) {
            Some(Value::Int(from @ 1..)) => from.unsigned_abs(),
            _ => {
                let hint = Some("write the number of the older version, as in `from = 1`".to_owned());
                self.report.fault(found.key_span, "migrate", "a migration needs `from`", hint);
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
        let names = Names { context: &readable, event: None };
        let assign =
            find(members, "assign").map_or_else(Vec::new, |found| self.assignments(found, "migrate", names));
        Some(Migration { from, states, context, readable, assign })
    }
}

/// An instance on its way: state, context and deadline.
type Traveller = (StateId, Box<[Data]>, Option<u64>);

impl Machine {
    /// The definitions through which an instance of this version gets to the newest one: the one whose `migrate` names the version, or else the next one.
    fn way(&self, mut version: u64) -> Vec<&Arc<Definition>> {
        let latest = self.latest().version();
        let mut way = Vec::new();
        while version < latest {
            let mut later = self.versions.range(version + 1..).map(|(_, definition)| definition);
            let names = |definition: &&Arc<Definition>| {
                definition.migration().is_some_and(|migration| migration.from == version)
            };
            let next = later.clone().rfind(names).or_else(|| later.next()).expect("there is a newer version");
            version = next.version();
            way.push(next);
        }
        way
    }

    /// The places with instances of older versions.
    fn old_places(&self) -> Vec<(u64, StateId)> {
        let latest = self.latest().version();
        self.all_places().into_iter().filter(|(version, _)| *version < latest).collect()
    }
}

impl Registry {
    /// Where the instances of older versions would go, by version and state. Nothing changes. This also computes the new data of the oldest instances, and
    /// reports the first instance that cannot move.
    ///
    /// # Errors
    /// If the machine does not exist.
    pub fn migration(&self, machine: &str, now_ms: u64) -> Result<MigrationPlan, QueryError> {
        let found = self.machine(machine)?;
        let work = Meter::new(COMMAND_COST_MAX);
        let row = |(version, state): (u64, StateId)| {
            let old = &found.versions[&version];
            let (mut name, mut fault, mut before) = (old.state_name(state), None, old);
            for next in found.way(version) {
                name = next.counterpart(before, name);
                fault = fault.or_else(|| next.obstacle(before, name));
                before = next;
            }
            let to = fault.is_none().then(|| name.to_owned());
            let fault = fault.or_else(|| self.try_to_move(found, (version, state), now_ms, &work));
            MigrationRow {
                version,
                state: old.state_name(state).to_owned(),
                to,
                instances: found.counts[&version][usize::from(state.0)],
                fault,
            }
        };
        let rows = found.old_places().into_iter().map(row).collect();
        Ok(MigrationPlan { machine: machine.to_owned(), version: found.latest().version(), rows })
    }

    /// The first failure among the oldest instances of a place.
    fn try_to_move(
        &self,
        machine: &Machine,
        place: (u64, StateId),
        now_ms: u64,
        work: &Meter,
    ) -> Option<String> {
        let (name, mut last) = (machine.latest().shared_name(), None);
        while work.pay(1) {
            let (_, id) = last.insert(self.agenda.oldest(&name, &[place], last.as_ref())?.clone());
            let (instance, meter) = (machine.instances.get(id)?, Meter::default());
            let travelled = travel(machine, id, instance, now_ms, &meter);
            work.pay_for(&meter);
            if let Err(reason) = travelled {
                return Some(format!("{id}: {}", reason.detail()));
            }
        }
        None
    }

    /// The first state in `migrate` that the older version does not have, and that version.
    pub fn unknown_old_state(&self, definition: &Definition) -> Option<(String, u64)> {
        let migration = definition.migration()?;
        let old = self.machines.get(definition.name())?.versions.get(&migration.from)?;
        let unknown = migration.states.keys().find(|state| old.state(state).is_none())?;
        Some((unknown.clone(), migration.from))
    }

    /// Moves a limited number of instances to the newest version, those first that have been in their state the longest. `after`: the end of the previous call.
    pub(crate) fn migrate(&mut self, context: &Context, name: &str, after: Option<&str>) -> Reply {
        let Some(machine) = self.machines.get(name) else { return self.unknown_machine(context, name) };
        let (name, version, places) =
            (machine.latest().shared_name(), machine.latest().version(), machine.old_places());
        let (index, term) = (context.entry.index.0, context.entry.term.0);
        let mut reply = Migrated { version, moved: 0, failed: 0, failure: None, next: None, index, term };
        let (mut last, work) = (after.and_then(read_aged), Meter::new(COMMAND_COST_MAX));
        for looked_at in 0.. {
            let Some(oldest) = self.agenda.oldest(&name, &places, last.as_ref()).cloned() else { break };
            if looked_at == MOVES_MAX || work.is_empty() {
                reply.next = last.as_ref().map(write_aged);
                break;
            }
            let (_, id) = last.insert(oldest);
            work.pay_for(&self.time_out(context, &name, id));
            let machine = &self.machines[&name];
            // A final state may have deleted it.
            let Some(instance) = machine.instances.get(id) else { continue };
            let meter = Meter::default();
            let travelled = travel(machine, id, instance, context.timestamp_ms, &meter);
            work.pay_for(&meter);
            match travelled {
                Ok(traveller) => {
                    let stamp = Stamp::with(context, Extra::default());
                    self.change(&name, id, |instance, limits| {
                        instance.migrate(version, traveller, stamp, limits);
                    });
                    reply.moved += 1;
                }
                Err(reason) => {
                    reply.failed += 1;
                    let instance = Some(state_of(machine.definition_of(instance), instance));
                    let rejected = Rejected { reason, instance, index, term };
                    reply.failure.get_or_insert_with(|| (id.to_string(), rejected));
                }
            }
        }
        Reply::Migrated(reply)
    }
}

/// The instance as it would be in the newest version.
fn travel(
    machine: &Machine,
    id: &str,
    instance: &Instance,
    now_ms: u64,
    meter: &Meter,
) -> Result<Traveller, Reason> {
    let mut traveller = (instance.state, instance.context.clone(), instance.deadline_ms);
    let mut before = machine.definition_of(instance);
    for next in machine.way(instance.version) {
        traveller = next.take_over(before, traveller, id, now_ms, meter)?;
        before = next;
    }
    Ok(traveller)
}

impl Definition {
    /// The rules for instances of this older version.
    fn migration_of(&self, old: &Definition) -> Option<&Migration> {
        self.migration().filter(|migration| migration.from == old.version())
    }

    /// The name of an older version's state in this one.
    fn counterpart<'a>(&'a self, old: &Definition, name: &'a str) -> &'a str {
        let renamed = self.migration_of(old).and_then(|migration| migration.states.get(name));
        renamed.map_or(name, String::as_str)
    }

    /// The reason why no instance can come from the older version into this state.
    fn obstacle(&self, old: &Definition, state: &str) -> Option<String> {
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

    /// The state, the context and the deadline of an instance that comes from an older version.
    fn take_over(
        &self,
        old: &Definition,
        (state, values, deadline_ms): Traveller,
        id: &str,
        now_ms: u64,
        meter: &Meter,
    ) -> Result<Traveller, Reason> {
        let name = old.state_name(state);
        let target = self.counterpart(old, name);
        let to =
            self.state(target).ok_or_else(|| Reason::UnknownState { to: target.to_owned(), close: None })?;
        let value_of = |field: &Field| {
            let place = old.context().iter().position(|known| known.name == field.name);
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
            let misfit = |fault| Reason::Value { of: ValueOf::Migration, misfit: field.misfit(fault) };
            let Some((_, value)) = assign.iter().find(|(assigned, _)| *assigned == place) else {
                let is_same = |known: &Field| known.name == field.name && known.kind == field.kind;
                let place = old.context().iter().position(is_same);
                if let Some(place) = place.filter(|place| values[*place] != Data::Null) {
                    // The default must not take the place of a value that no longer fits.
                    return field.check(&values[place]).map(|()| values[place].clone()).map_err(misfit);
                }
                return value_of(field).ok_or_else(|| misfit(FieldFault::Missing));
            };
            let value = value.optional_value(&scope).map_err(|fault| Reason::no_value(value, fault))?;
            field.check(&value).map_err(misfit)?;
            Ok(value)
        };
        let context =
            self.context().iter().enumerate().map(value).collect::<Result<Box<[Data]>, Reason>>()?;
        if let Some(misfit) = check_size(self.context(), &context) {
            return Err(Reason::Value { of: ValueOf::Migration, misfit });
        }
        // A time limit that is running goes on.
        let goes_on = old.timeout(state).is_some()
            && self.timeout(to).is_some()
            && old.is_final(state) == self.is_final(to);
        let deadline_ms = if goes_on && !planted::is(Bug::MigrationRestartsTimeouts) {
            deadline_ms
        } else {
            let subject = Subject { id, context: &context, now_ms, ..Subject::at(to, 0, meter) };
            deadline_or_now(self, &subject)
        };
        Ok((to, context, deadline_ms))
    }
}
