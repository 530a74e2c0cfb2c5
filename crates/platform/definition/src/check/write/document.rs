//! The canonical form of the top level, the states and their transitions.

use crate::check::draft::{
    Draft, DraftHandler, DraftInvocation, DraftState, DraftTimer, DraftTransition,
};
use crate::check::schema::keys::{
    EventTable, LimitTable, MachineTable, MigrationTable, StateTable, TimerTable, TransitionTable,
};
use crate::check::write::work;
use crate::check::write::{fields, streams, tasks};
use crate::expr::field::Field;
use crate::model::chart::{Actions, Assignments, Limit, StateId, TimerKind};
use crate::model::definition::Migration;
use crate::model::invocation::InvocationId;
use crate::syntax::members::find;
use crate::syntax::tree::{Item, Member, Value, member};

impl Draft {
    /// Converts the draft to the tree from which its canonical JSON and hash are computed. A
    /// transition always has the long form `{"target": ...}`. Empty parts and the default `type`
    /// are left out, so that optional keys added by later releases do not change existing hashes.
    pub(crate) fn to_value(&self) -> Value {
        let name = |field| self.field_name(field);
        let indexes = self.indexes.iter().map(|parts| match &parts[..] {
            [part] => Value::string(&part.to_string()).into(),
            _ => Value::strings(parts.iter().map(ToString::to_string)).into(),
        });
        let event = |(event, payload): (&String, &Vec<Field>)| {
            member(event, EventTable { payload: Some(fields::to_value(payload)) }.into_value())
        };
        let root = self.state(&self.root);
        MachineTable {
            schema: None,
            format: Some(Value::Int(1)),
            machine: Some(Value::string(&self.machine)),
            version: Some(integer(self.version)),
            initial: root.initial,
            description: root.description,
            tags: root.tags,
            meta: root.meta,
            history: self.history.map(integer),
            context: fields::to_value(&self.context).non_empty(),
            indexes: Value::Array(indexes.collect()).non_empty(),
            events: Value::Object(self.payloads.iter().map(event).collect()).non_empty(),
            streams: streams::to_value(&self.streams),
            tasks: tasks::to_value(&self.tasks),
            send_roles: Value::strings(&self.send_roles).non_empty(),
            on: root.on,
            after: root.after,
            always: root.always,
            entry: root.entry,
            exit: root.exit,
            invoke: root.invoke,
            states: root.states,
            migrate: migrations_value(&self.migrations, self.version, &name),
        }
        .into_value()
    }

    fn field_name(&self, field: usize) -> &str {
        &self.context[field].name
    }

    fn field_path(&self, field: usize) -> String {
        format!("ctx.{}", self.field_name(field))
    }

    fn state(&self, state: &DraftState) -> StateTable {
        let node = self.tree.node(state.id);
        let child = |child: &StateId| {
            let table = self.state(&self.states[usize::from(child.0)]);
            member(self.tree.get(*child).name(), table.into_value())
        };
        let handler = |(event, handler): &(String, DraftHandler)| {
            let word = match handler {
                DraftHandler::Defer => Some("defer"),
                DraftHandler::Ignore | DraftHandler::TransitionsOrIgnore(_) => Some("ignore"),
                DraftHandler::Transitions(_) => None,
            };
            let transitions = handler.transitions().iter().map(|it| self.transition(it));
            Some(member(event, one_or_many(transitions.chain(word.map(Value::string)).collect())?))
        };
        let timers = |kind: TimerKind| state.timers.iter().filter(move |timer| timer.kind == kind);
        let after = timers(TimerKind::After).filter_map(|timer| self.timer(timer));
        let duration = |kind| Some(timers(kind).next()?.written.first()?.item.value.clone());
        StateTable {
            description: state.description.as_deref().map(Value::string),
            tags: Value::strings(&state.tags).non_empty(),
            meta: state.meta.clone(),
            kind: (state.is_final.then_some("final"))
                .or(node.is_parallel.then_some("parallel"))
                .map(Value::string),
            initial: node.initial.map(|initial| Value::string(self.tree.get(initial).name())),
            states: Value::Object(node.children.iter().map(child).collect()).non_empty(),
            on: Value::Object(state.on.iter().filter_map(handler).collect()).non_empty(),
            after: Value::Object(after.collect()).non_empty(),
            always: self.transitions(&state.always),
            on_done: self.transitions(&state.on_done),
            entry: self.state_actions(&state.entry),
            exit: self.state_actions(&state.exit),
            timeout: duration(TimerKind::Timeout),
            on_timeout: timers(TimerKind::Timeout).find_map(|it| self.transitions(&it.transitions)),
            retain: duration(TimerKind::Retain),
            limit: state.limit.as_ref().map(|limit| self.limit(limit)),
            invoke: one_or_many(state.invocations.iter().map(|it| self.invocation(it)).collect()),
            compensate: state.compensate.as_ref().map(work::compensate_value),
            commit: state.commit.then_some(Value::Bool(true)),
            output: state.result.as_ref().and_then(work::output_value),
            error: state.result.as_ref().and_then(work::error_value),
        }
    }

    fn limit(&self, limit: &Limit) -> Value {
        let per = limit.per.map(|field| Value::String(self.field_path(field)));
        LimitTable { max: Some(integer(limit.max)), per }.into_value()
    }

    fn invocation(&self, draft: &DraftInvocation) -> Value {
        let on_done = self.transitions(&draft.on_done);
        let on_error = self.transitions(&draft.on_error);
        work::invocation_value(&draft.invocation, on_done, on_error)
    }

    /// Returns the entry of a timer under `after`.
    fn timer(&self, timer: &DraftTimer) -> Option<Member> {
        let transitions = self.transitions(&timer.transitions);
        if timer.written.is_empty() {
            return Some(member(&timer.name, transitions?));
        }
        let written = |key| find(&timer.written, key).map(|found| found.item.value.clone());
        let table = TimerTable {
            at: written("at"),
            delay: written("delay"),
            every: written("every"),
            cron: written("cron"),
            zone: written("zone"),
            transitions,
        };
        Some(member(&timer.name, table.into_value()))
    }

    fn transitions(&self, all: &[DraftTransition]) -> Option<Value> {
        one_or_many(all.iter().map(|transition| self.transition(transition)).collect())
    }

    fn tables(&self, all: &[Assignments]) -> Vec<Value> {
        let name = |field| self.field_name(field);
        all.iter().map(|assignments| table(assignments, &name)).collect()
    }

    /// `append`, `send` and `spawn` get a table of their own, because context fields can have these names.
    fn state_actions(&self, actions: &Actions) -> Option<Value> {
        let mut tables = self.tables(&actions.assign);
        tables.extend(self.effects(actions).into_value().non_empty());
        one_or_many(tables)
    }

    /// Returns a table with only `append`, `send` and `spawn`.
    fn effects(&self, actions: &Actions) -> TransitionTable {
        let streams = actions.append.chunk_by(|a, b| a.0 == b.0).filter_map(|items| {
            let texts = items.iter().map(|(_, item)| Value::string(item.text()));
            Some(member(&self.streams[items[0].0].name, one_or_many(texts.collect())?))
        });
        let spawn = |id: &InvocationId| self.invocation(&self.spawns[usize::from(id.0)]);
        TransitionTable {
            append: Value::Object(streams.collect()).non_empty(),
            send: one_or_many(actions.send.iter().map(work::send_value).collect()),
            spawn: one_or_many(actions.spawn.iter().map(spawn).collect()),
            ..TransitionTable::default()
        }
    }

    fn transition(&self, DraftTransition { transition, from, meta }: &DraftTransition) -> Value {
        let target = transition.target.map(|target| {
            let path = &self.tree.get(target).path;
            let is_hidden = self.tree.resolve(transition.source, path) != Some(target);
            let prefix = if is_hidden { "#" } else { "" };
            Value::String(format!("{prefix}{path}"))
        });
        let TransitionTable { append, send, spawn, .. } = self.effects(&transition.actions);
        TransitionTable {
            target,
            from: Value::strings(from.iter().map(|state| &self.tree.get(*state).path)).non_empty(),
            description: transition.description.as_deref().map(Value::string),
            meta: meta.clone(),
            guard: transition.guard.as_ref().map(|guard| Value::string(&guard.text)),
            error: transition.error.as_deref().map(work::error_table),
            assign: one_or_many(self.tables(&transition.actions.assign)),
            append,
            send,
            spawn,
            roles: Value::strings(transition.roles.iter()).non_empty(),
            reenter: transition.reenter.then_some(Value::Bool(true)),
        }
        .into_value()
    }
}

fn migrations_value<'a>(
    migrations: &[Migration],
    version: u64,
    name: &impl Fn(usize) -> &'a str,
) -> Option<Value> {
    let is_default =
        |it: &Migration| it.from == version - 1 && it.context.is_empty() && !it.has_effect();
    if matches!(migrations, [only] if is_default(only)) {
        return None;
    }
    one_or_many(migrations.iter().map(|it| migration_value(it, name)).collect())
}

fn migration_value<'a>(migration: &Migration, name: &impl Fn(usize) -> &'a str) -> Value {
    let rename = |(old, new): (&String, &String)| member(old, Value::string(new));
    MigrationTable {
        from: Some(integer(migration.from)),
        states: Value::Object(migration.states.iter().map(rename).collect()).non_empty(),
        invocations: Value::Object(migration.invocations.iter().map(rename).collect()).non_empty(),
        context: fields::to_value(&migration.context).non_empty(),
        assign: table(&migration.assign, name).non_empty(),
    }
    .into_value()
}

fn table<'a>(assignments: &Assignments, name: &impl Fn(usize) -> &'a str) -> Value {
    let members =
        assignments.iter().map(|(field, it)| member(name(*field), Value::string(&it.text)));
    Value::Object(members.collect())
}

/// Returns the only value, an array if there are several values, or `None` if there are none.
fn one_or_many(mut values: Vec<Value>) -> Option<Value> {
    match values.len() {
        0 | 1 => values.pop(),
        _ => Some(Value::Array(values.into_iter().map(Item::from).collect())),
    }
}

fn integer(number: u64) -> Value {
    Value::Int(i64::try_from(number).expect("it was read from a 64-bit signed integer"))
}
