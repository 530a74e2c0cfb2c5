//! A validated definition as it was written, and its conversion to canonical form.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::chart::{Assignments, Limit, Schedule, StateId, TimerKind, Transition, Tree};
use crate::check::{fan_out, fields, send, tasks};
use crate::definition::Migration;
use crate::diagnostic::Span;
use crate::fan_out::{FanOut, FinalResult};
use crate::field::Field;
use crate::syntax::tree::{Item, Member, Value, member};
use crate::task::{Input, Task};

/// The events that a state handles: pairs of an event name and its effect.
pub(crate) type Handlers = Vec<(String, DraftHandler)>;

/// A parsed and normalized definition, from which a `Definition` is built.
#[derive(Clone, Debug)]
pub(crate) struct Draft {
    pub(crate) machine: String,
    pub(crate) version: u64,
    /// How many transitions the history of an instance keeps; `None` keeps all.
    pub(crate) history: Option<u64>,
    /// The declared context fields, which hold the data of each instance.
    pub(crate) context: Vec<Field>,
    /// The positions of the indexed context fields, in ascending order.
    pub(crate) indexes: Vec<usize>,
    /// Sorted by name.
    pub(crate) tasks: Vec<Arc<Task>>,
    pub(crate) send_roles: Vec<String>,
    /// The declared payload fields of each event, by event name.
    pub(crate) payloads: BTreeMap<String, Vec<Field>>,
    /// How the states are nested. Their other properties are not filled in.
    pub(crate) tree: Tree,
    pub(crate) root: DraftState,
    /// Indexed by [`StateId`].
    pub(crate) states: Vec<DraftState>,
    pub(crate) migration: Option<Migration>,
}

/// A parsed `invoke`.
#[derive(Clone, Debug)]
pub(crate) struct DraftInvoke {
    pub(crate) key_span: Span,
    pub(crate) task: Arc<Task>,
    pub(crate) input: Option<Input>,
    pub(crate) on_done: Vec<DraftTransition>,
    pub(crate) on_error: Vec<DraftTransition>,
}

/// A parsed fan-out.
#[derive(Clone, Debug)]
pub(crate) struct DraftFanOut {
    pub(crate) key_span: Span,
    pub(crate) key_path: String,
    /// Tells its done event from those of other fan-outs with the same work.
    pub(crate) done_cause: String,
    /// Without its transitions.
    pub(crate) fan_out: FanOut,
    pub(crate) on_done: Vec<DraftTransition>,
    pub(crate) on_error: Vec<DraftTransition>,
}

/// A parsed state, or the top level.
#[derive(Clone, Debug, Default)]
pub(crate) struct DraftState {
    /// `None` for the top level.
    pub(crate) id: Option<StateId>,
    /// The full path of the state.
    pub(crate) name: String,
    /// Where the state is declared, for diagnostics.
    pub(crate) key_path: String,
    pub(crate) key_span: Span,
    pub(crate) is_final: bool,
    pub(crate) description: Option<String>,
    pub(crate) tags: Vec<String>,
    pub(crate) meta: Option<Value>,
    pub(crate) on: Handlers,
    pub(crate) always: Vec<DraftTransition>,
    pub(crate) on_done: Vec<DraftTransition>,
    pub(crate) entry: Vec<Assignments>,
    pub(crate) entry_event: Vec<Field>,
    pub(crate) exit: Vec<Assignments>,
    pub(crate) limit: Option<Limit>,
    pub(crate) invoke: Option<DraftInvoke>,
    pub(crate) fan_outs: Vec<DraftFanOut>,
    pub(crate) result: Option<FinalResult>,
    /// Those under `after` by key, and then `timeout` or `retain`.
    pub(crate) timers: Vec<DraftTimer>,
}

/// The effect of an event in a state.
#[derive(Clone, Debug)]
pub(crate) enum DraftHandler {
    Ignore,
    Defer,
    /// The event causes a transition: the first in this list whose conditions hold. Invariant: the
    /// list is never empty.
    Transitions(Vec<DraftTransition>),
}

/// A parsed transition.
#[derive(Clone, Debug, Default)]
pub(crate) struct DraftTransition {
    /// Its source is the state in which it is written.
    pub(crate) transition: Transition,
    /// The states in `from`, in ascending order.
    pub(crate) from: Vec<StateId>,
    pub(crate) meta: Option<Value>,
}

/// A parsed timer.
#[derive(Clone, Debug)]
pub(crate) struct DraftTimer {
    pub(crate) kind: TimerKind,
    pub(crate) name: String,
    pub(crate) schedule: Schedule,
    /// The keys of the schedule as they were written. Empty if the name is the duration.
    pub(crate) written: Vec<Member>,
    pub(crate) transitions: Vec<DraftTransition>,
}

impl Migration {
    pub(crate) fn to_value<'a>(&self, name: &impl Fn(usize) -> &'a str) -> Value {
        let from = i64::try_from(self.from).expect("versions come from 64-bit signed integers");
        let mut members = vec![member("from", Value::Int(from))];
        if !self.states.is_empty() {
            let state = |(old, new): (&String, &String)| member(old, Value::string(new));
            members.push(member("states", Value::Object(self.states.iter().map(state).collect())));
        }
        if !self.context.is_empty() {
            members.push(member("context", fields::to_value(&self.context)));
        }
        if !self.assign.is_empty() {
            members.push(member("assign", table(&self.assign, name)));
        }
        Value::Object(members)
    }
}

impl DraftHandler {
    pub(crate) fn transitions(&self) -> &[DraftTransition] {
        match self {
            DraftHandler::Transitions(all) => all,
            DraftHandler::Ignore | DraftHandler::Defer => &[],
        }
    }
}

impl DraftTimer {
    /// A timeout bounds the time in its state, so it exits that state whatever its target is.
    pub(crate) fn always_reenters(&self) -> bool {
        self.kind == TimerKind::Timeout
    }
}

impl Draft {
    /// Converts the draft to the tree from which its canonical JSON and hash are computed. A
    /// transition always has the long form `{"target": ...}`. Empty parts and the default `type`
    /// are left out, so that optional keys added by later releases do not change existing hashes.
    pub(crate) fn to_value(&self) -> Value {
        let name = |field: usize| self.context[field].name.as_str();
        let version =
            i64::try_from(self.version).expect("versions come from 64-bit signed integers");
        let mut members = vec![
            member("format", Value::Int(1)),
            member("machine", Value::string(&self.machine)),
            member("version", Value::Int(version)),
        ];
        members.extend(self.state(&self.root));
        if let Some(limit) = self.history {
            let limit = i64::try_from(limit).expect("the limit comes from a 64-bit signed integer");
            members.push(member("history", Value::Int(limit)));
        }
        if !self.context.is_empty() {
            members.push(member("context", fields::to_value(&self.context)));
        }
        let path = |field: usize| Value::String(format!("ctx.{}", name(field)));
        if !self.indexes.is_empty() {
            let fields = self.indexes.iter().map(|field| path(*field).into());
            members.push(member("indexes", Value::Array(fields.collect())));
        }
        members.extend(tasks::to_value(&self.tasks).map(|tasks| member("tasks", tasks)));
        if !self.send_roles.is_empty() {
            let roles = self.send_roles.iter().map(|role| Value::string(role).into()).collect();
            members.push(member("sendRoles", Value::Array(roles)));
        }
        if !self.payloads.is_empty() {
            let event = |(event, payload): (&String, &Vec<Field>)| {
                member(event, Value::Object(vec![member("payload", fields::to_value(payload))]))
            };
            members
                .push(member("events", Value::Object(self.payloads.iter().map(event).collect())));
        }
        members.extend(
            self.migration.as_ref().map(|migration| member("migrate", migration.to_value(&name))),
        );
        Value::Object(members)
    }

    fn field_name(&self, field: usize) -> &str {
        &self.context[field].name
    }

    fn state(&self, state: &DraftState) -> Vec<Member> {
        let mut members: Vec<_> =
            annotations(state.description.as_deref(), &state.tags, state.meta.as_ref()).collect();
        let node = self.tree.node(state.id);
        if let Some(initial) = node.initial {
            let child = |child: &StateId| {
                let members = self.state(&self.states[usize::from(child.0)]);
                member(self.tree.get(*child).name(), Value::Object(members))
            };
            members.push(member("initial", Value::string(self.tree.get(initial).name())));
            members
                .push(member("states", Value::Object(node.children.iter().map(child).collect())));
        }
        if state.is_final {
            members.push(member("type", Value::string("final")));
        }
        if !state.on.is_empty() {
            let handler = |(event, handler): &(String, DraftHandler)| {
                let word = if matches!(handler, DraftHandler::Defer) { "defer" } else { "ignore" };
                self.transitions(event, handler.transitions())
                    .unwrap_or_else(|| member(event, Value::string(word)))
            };
            members.push(member("on", Value::Object(state.on.iter().map(handler).collect())));
        }
        members.extend(self.transitions("always", &state.always));
        members.extend(self.transitions("onDone", &state.on_done));
        members.extend(self.tables("entry", &state.entry));
        members.extend(self.tables("exit", &state.exit));
        if let Some(limit) = &state.limit {
            let max =
                i64::try_from(limit.max).expect("the limit comes from a 64-bit signed integer");
            let per =
                |field| member("per", Value::String(format!("ctx.{}", self.field_name(field))));
            let limit = [member("max", Value::Int(max))].into_iter().chain(limit.per.map(per));
            members.push(member("limit", Value::Object(limit.collect())));
        }
        members.extend(state.invoke.as_ref().map(|invoke| member("invoke", self.invoke(invoke))));
        if !state.fan_outs.is_empty() {
            // Always an array, because a table with only a `task` is not a fan-out.
            let fan_outs = state.fan_outs.iter().map(|it| self.fan_out(it).into());
            members.push(member("invoke", Value::Array(fan_outs.collect())));
        }
        members.extend(state.result.as_ref().map(fan_out::result_member));
        members.extend(self.timers(&state.timers));
        members
    }

    fn invoke(&self, invoke: &DraftInvoke) -> Value {
        let mut members = vec![member("task", Value::string(&invoke.task.name))];
        members.extend(invoke.input.as_ref().map(|input| member("input", input_value(input))));
        members.extend(self.transitions("onDone", &invoke.on_done));
        members.extend(self.transitions("onError", &invoke.on_error));
        Value::Object(members)
    }

    fn fan_out(&self, draft: &DraftFanOut) -> Value {
        let mut members = fan_out::to_members(&draft.fan_out);
        members.extend(self.transitions("onDone", &draft.on_done));
        members.extend(self.transitions("onError", &draft.on_error));
        Value::Object(members)
    }

    fn timers(&self, timers: &[DraftTimer]) -> Vec<Member> {
        let mut members = Vec::new();
        let mut after = Vec::new();
        for DraftTimer { kind, name, written, transitions, .. } in timers {
            match kind {
                _ if written.is_empty() => after.extend(self.transitions(name, transitions)),
                TimerKind::After => {
                    let mut parts = written.clone();
                    parts.extend(self.transitions("transitions", transitions));
                    after.push(member(name, Value::Object(parts)));
                }
                TimerKind::Timeout | TimerKind::Retain => {
                    members.extend(written.iter().cloned());
                    members.extend(self.transitions("onTimeout", transitions));
                }
            }
        }
        if !after.is_empty() {
            members.push(member("after", Value::Object(after)));
        }
        members
    }

    fn transitions(&self, key: &str, all: &[DraftTransition]) -> Option<Member> {
        one_or_many(key, all.iter().map(|transition| self.transition(transition)).collect())
    }

    fn tables(&self, key: &str, all: &[Assignments]) -> Option<Member> {
        let name = |field| self.field_name(field);
        one_or_many(key, all.iter().map(|assignments| table(assignments, &name)).collect())
    }

    fn transition(&self, DraftTransition { transition, from, meta }: &DraftTransition) -> Value {
        let mut members: Vec<_> =
            annotations(transition.description.as_deref(), &[], meta.as_ref()).collect();
        if let Some(target) = transition.target {
            let path = &self.tree.get(target).path;
            let is_hidden = self.tree.resolve(transition.source, path) != Some(target);
            let prefix = if is_hidden { "#" } else { "" };
            members.push(member("target", Value::String(format!("{prefix}{path}"))));
        }
        if !from.is_empty() {
            let paths = from.iter().map(|state| Value::string(&self.tree.get(*state).path).into());
            members.push(member("from", Value::Array(paths.collect())));
        }
        if let Some(guard) = &transition.guard {
            members.push(member("guard", Value::string(&guard.text)));
        }
        members.extend(self.tables("assign", &transition.assign));
        members.extend(one_or_many("send", transition.send.iter().map(send::to_value).collect()));
        if !transition.roles.is_empty() {
            let roles = transition.roles.iter().map(|role| Value::string(role).into()).collect();
            members.push(member("roles", Value::Array(roles)));
        }
        if transition.reenter {
            members.push(member("reenter", Value::Bool(true)));
        }
        Value::Object(members)
    }
}

/// Returns the canonical form of a table of expressions.
pub(crate) fn input_value(input: &Input) -> Value {
    Value::Object(input.iter().map(|(name, it)| member(name, Value::string(it.text()))).collect())
}

fn table<'a>(assignments: &Assignments, name: &impl Fn(usize) -> &'a str) -> Value {
    let members =
        assignments.iter().map(|(field, it)| member(name(*field), Value::string(&it.text)));
    Value::Object(members.collect())
}

/// A single value stands for itself, and several become an array.
fn one_or_many(key: &str, mut values: Vec<Value>) -> Option<Member> {
    let value = match values.len() {
        0 | 1 => values.pop()?,
        _ => Value::Array(values.into_iter().map(Item::from).collect()),
    };
    Some(member(key, value))
}

fn annotations<'a>(
    description: Option<&'a str>,
    tags: &'a [String],
    meta: Option<&'a Value>,
) -> impl Iterator<Item = Member> + use<'a> {
    let tag_items = tags.iter().map(|tag| Item::from(Value::string(tag))).collect();
    let tags = (!tags.is_empty()).then_some(Value::Array(tag_items));
    let description = description.map(Value::string);
    [("description", description), ("tags", tags), ("meta", meta.cloned())]
        .into_iter()
        .filter_map(|(key, value)| Some(member(key, value?)))
}
