//! A validated definition that still refers to states by name, and its conversion to canonical
//! form.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::check::fields;
use crate::definition::{Migration, SortKey, TimeoutDuration};
use crate::expr::eval::Expression;
use crate::field::Field;
use crate::syntax::tree::{Item, Member, Value, member};

/// The events that a state handles: pairs of an event name and its effect.
pub(crate) type Handlers = Vec<(String, DraftHandler)>;

/// A parsed and normalized definition, from which a `Definition` is built.
#[derive(Clone, Debug)]
pub(crate) struct Draft {
    pub(crate) machine: String,
    pub(crate) version: u64,
    pub(crate) initial: String,
    pub(crate) description: Option<String>,
    pub(crate) tags: Vec<String>,
    pub(crate) meta: Option<Value>,
    /// How many transitions the history of an instance keeps; `None` keeps all.
    pub(crate) history: Option<u64>,
    /// The declared context fields, which hold the data of each instance.
    pub(crate) context: Vec<Field>,
    /// The positions of the indexed context fields, in ascending order.
    pub(crate) indexes: Vec<usize>,
    pub(crate) sequence: Option<DraftSequence>,
    /// The declared payload fields of each event, by event name.
    pub(crate) payloads: BTreeMap<String, Vec<Field>>,
    /// The global transitions, for states that do not handle the event themselves.
    pub(crate) on: Handlers,
    pub(crate) states: Vec<DraftState>,
    pub(crate) migration: Option<Migration>,
}

/// A parsed `sequence`. Its states are sorted by name.
#[derive(Clone, Debug)]
pub(crate) struct DraftSequence {
    pub(crate) per: usize,
    pub(crate) states: Vec<String>,
}

/// A parsed state with its transitions, its timeout, and the limit on its number of instances.
#[derive(Clone, Debug)]
pub(crate) struct DraftState {
    pub(crate) name: String,
    pub(crate) is_final: bool,
    pub(crate) description: Option<String>,
    pub(crate) tags: Vec<String>,
    pub(crate) meta: Option<Value>,
    pub(crate) on: Handlers,
    pub(crate) limit: Option<Limit>,
    pub(crate) order: Vec<SortKey>,
    /// The timeout of the state. In a final state, the instance is deleted after this time.
    pub(crate) timeout: Option<Timeout>,
    /// The transitions that are tried in order when the timeout expires; empty if the state has no
    /// timeout. Invariant: the last transition has no guard.
    pub(crate) on_timeout: Vec<DraftTransition>,
}

/// The effect of an event in a state.
#[derive(Clone, Debug)]
pub(crate) enum DraftHandler {
    Ignore,
    /// The event causes a transition: the first in this list whose conditions hold. Invariant: the
    /// list is never empty.
    Transitions(Vec<DraftTransition>),
}

/// A parsed transition. It refers to its target state by name, not yet by `StateId`.
#[derive(Clone, Debug)]
pub(crate) struct DraftTransition {
    pub(crate) target: String,
    pub(crate) guard: Option<Arc<Expression>>,
    /// The context updates of the transition. Each pair is (position of the context field,
    /// expression for its new value).
    pub(crate) assign: Vec<(usize, Arc<Expression>)>,
    pub(crate) roles: Vec<String>,
    pub(crate) reenter: bool,
    pub(crate) description: Option<String>,
    pub(crate) meta: Option<Value>,
}

/// A limit on the number of instances that may be in one state at the same time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Limit {
    pub(crate) max: u64,
    /// The index of a context field. If set, `max` applies to each of its values separately.
    pub(crate) per: Option<usize>,
}

/// The longest time that an instance stays in a state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Timeout {
    pub(crate) text: String,
    pub(crate) limit: TimeoutDuration,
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
        members.extend(assignments(&self.assign, name));
        Value::Object(members)
    }
}

impl DraftState {
    /// Creates a state with the given name and no transitions.
    pub(crate) fn named(name: &str) -> DraftState {
        DraftState {
            name: name.to_owned(),
            is_final: false,
            description: None,
            tags: Vec::new(),
            meta: None,
            on: Vec::new(),
            limit: None,
            order: Vec::new(),
            timeout: None,
            on_timeout: Vec::new(),
        }
    }
}

impl DraftTransition {
    /// Creates a transition to `target` without a guard, roles or assignments.
    pub(crate) fn to(target: &str) -> DraftTransition {
        DraftTransition {
            target: target.to_owned(),
            guard: None,
            assign: Vec::new(),
            roles: Vec::new(),
            reenter: false,
            description: None,
            meta: None,
        }
    }

    /// Whether the transition has no guard and needs no role.
    pub(crate) fn is_unconditional(&self) -> bool {
        self.guard.is_none() && self.roles.is_empty()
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
            member("initial", Value::string(&self.initial)),
            member("states", {
                let state = |state: &DraftState| member(&state.name, state.to_value(&name));
                Value::Object(self.states.iter().map(state).collect())
            }),
        ];
        members.extend(annotations(self.description.as_ref(), &self.tags, self.meta.as_ref()));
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
        if let Some(DraftSequence { per, states }) = &self.sequence {
            let states = states.iter().map(|state| Value::string(state).into()).collect();
            let parts = vec![member("per", path(*per)), member("states", Value::Array(states))];
            members.push(member("sequence", Value::Object(parts)));
        }
        if !self.payloads.is_empty() {
            let event = |(event, payload): (&String, &Vec<Field>)| {
                member(event, Value::Object(vec![member("payload", fields::to_value(payload))]))
            };
            members
                .push(member("events", Value::Object(self.payloads.iter().map(event).collect())));
        }
        if !self.on.is_empty() {
            members.push(member("on", handlers(&self.on, &name)));
        }
        members.extend(
            self.migration.as_ref().map(|migration| member("migrate", migration.to_value(&name))),
        );
        Value::Object(members)
    }
}

pub(crate) fn assignments<'a>(
    assign: &[(usize, Arc<Expression>)],
    name: &impl Fn(usize) -> &'a str,
) -> Option<Member> {
    let value = |(field, value): &(usize, Arc<Expression>)| {
        member(name(*field), Value::string(&value.text))
    };
    (!assign.is_empty())
        .then(|| member("assign", Value::Object(assign.iter().map(value).collect())))
}

fn handlers<'a>(on: &Handlers, name: &impl Fn(usize) -> &'a str) -> Value {
    Value::Object(on.iter().map(|(event, what)| member(event, what.to_value(name))).collect())
}

/// Converts transitions to a `Value`: a single transition becomes an object, several become an
/// array.
fn transitions<'a>(all: &[DraftTransition], name: &impl Fn(usize) -> &'a str) -> Value {
    match all {
        [only] => only.to_value(name),
        all => {
            Value::Array(all.iter().map(|transition| transition.to_value(name).into()).collect())
        }
    }
}

impl DraftState {
    fn to_value<'a>(&self, name: &impl Fn(usize) -> &'a str) -> Value {
        let mut members: Vec<_> =
            annotations(self.description.as_ref(), &self.tags, self.meta.as_ref()).collect();
        if self.is_final {
            members.push(member("type", Value::string("final")));
        }
        if !self.on.is_empty() {
            members.push(member("on", handlers(&self.on, name)));
        }
        if let Some(limit) = &self.limit {
            let max =
                i64::try_from(limit.max).expect("the limit comes from a 64-bit signed integer");
            let per =
                limit.per.map(|field| member("per", Value::String(format!("ctx.{}", name(field)))));
            let limit = [member("max", Value::Int(max))].into_iter().chain(per).collect();
            members.push(member("limit", Value::Object(limit)));
        }
        if !self.order.is_empty() {
            let key = |key: &SortKey| {
                let sign = if key.is_descending { "-" } else { "" };
                Value::String(format!("{sign}ctx.{}", name(key.field))).into()
            };
            members.push(member("order", Value::Array(self.order.iter().map(key).collect())));
        }
        if let Some(retain) = self.timeout.as_ref().filter(|_| self.is_final) {
            members.push(member("retain", Value::string(&retain.text)));
        } else if let Some(timeout) = &self.timeout {
            members.push(member("timeout", Value::string(&timeout.text)));
            members.push(member("onTimeout", transitions(&self.on_timeout, name)));
        }
        Value::Object(members)
    }
}

impl DraftHandler {
    fn to_value<'a>(&self, name: &impl Fn(usize) -> &'a str) -> Value {
        match self {
            DraftHandler::Ignore => Value::string("ignore"),
            DraftHandler::Transitions(all) => transitions(all, name),
        }
    }
}

impl DraftTransition {
    fn to_value<'a>(&self, name: &impl Fn(usize) -> &'a str) -> Value {
        let mut members = vec![member("target", Value::string(&self.target))];
        members.extend(annotations(self.description.as_ref(), &[], self.meta.as_ref()));
        if let Some(guard) = &self.guard {
            members.push(member("guard", Value::string(&guard.text)));
        }
        members.extend(assignments(&self.assign, name));
        if !self.roles.is_empty() {
            let roles = self.roles.iter().map(|role| Value::string(role).into()).collect();
            members.push(member("roles", Value::Array(roles)));
        }
        if self.reenter {
            members.push(member("reenter", Value::Bool(true)));
        }
        Value::Object(members)
    }
}

fn annotations<'a>(
    description: Option<&'a String>,
    tags: &'a [String],
    meta: Option<&'a Value>,
) -> impl Iterator<Item = Member> + use<'a> {
    let tag_items = tags.iter().map(|tag| Item::from(Value::string(tag))).collect();
    let tags = (!tags.is_empty()).then_some(Value::Array(tag_items));
    let description = description.map(|text| Value::string(text));
    [("description", description), ("tags", tags), ("meta", meta.cloned())]
        .into_iter()
        .filter_map(|(key, value)| Some(member(key, value?)))
}
