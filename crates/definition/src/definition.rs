//! A validated, immutable machine definition.
//!
//! States and events are identified by their index in name order. A version never changes, so the
//! indexes are the same on every node.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::check::document;
use crate::check::draft::{Draft, DraftHandler, DraftState, DraftTransition, Handlers, Limit};
use crate::diagnostic::Report;
use crate::expr::data::Data;
use crate::expr::eval::Expression;
use crate::field::Field;
use crate::hash::Hash;
use crate::syntax::canonical::canonical;
use crate::syntax::format::Format;
use crate::syntax::json;

/// The name of the built-in machine.
pub const BUILT_IN: &str = "lifecycle";

/// The index of a state in its definition, where states are sorted by name.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct StateId(pub u16);

/// What a state does with an event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Handler {
    /// Takes the first permitted transition in this list, which is never empty.
    Transitions(Vec<Transition>),
    /// The state ignores the event: nothing changes.
    Ignore,
}

/// A transition: its target state, its conditions and its assignments.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transition {
    /// The state after the transition.
    pub target: StateId,
    /// A boolean expression that must be true.
    pub guard: Option<Arc<Expression>>,
    /// Pairs of a context field index and the expression for its new value.
    pub assign: Vec<(usize, Arc<Expression>)>,
    /// The caller needs one of these roles. If the list is empty, no role is needed.
    pub roles: Vec<String>,
    /// Whether a transition from a state to itself restarts the timeout of that state.
    pub reenter: bool,
}

/// The duration of a state's `timeout` or `retain`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TimeoutDuration {
    /// A constant, in milliseconds.
    Fixed(u64),
    /// An integer expression that yields milliseconds.
    Computed(Arc<Expression>),
}

/// One field of the `order` of a state.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct SortKey {
    /// The index of a context field that is not a list.
    pub field: usize,
    /// Whether greater values come first, as in `"-ctx.priority"`.
    pub is_descending: bool,
}

/// The `sequence` of a machine: among the instances in `states` that have the same value in the
/// field `per`, `take` gives out only the one that came first.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sequence {
    /// The index of a context field that is not a list.
    pub per: usize,
    /// At least one state, in ascending order. None is final.
    pub states: Vec<StateId>,
}

/// The `migrate` section: how instances of an older version move to this one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Migration {
    /// The version to which these rules apply.
    pub from: u64,
    /// Maps old state names to new ones. Other states keep their names.
    pub states: BTreeMap<String, String>,
    /// The fields of the older version that `migrate.context` declares.
    pub(crate) context: Vec<Field>,
    /// The fields that `assign` can read: those in `migrate.context`, plus the context of the new
    /// version.
    pub readable: Vec<Field>,
    /// Pairs of a context field index and the expression for its new value.
    pub assign: Vec<(usize, Arc<Expression>)>,
}

/// The text is not a definition in canonical form.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{detail}")]
pub struct InvalidDefinition {
    /// The first error in the text.
    pub detail: String,
}

/// One version of a state machine: its states, events, transitions and fields.
///
/// Methods that take a [`StateId`] or an event index panic if it does not belong to this
/// definition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Definition {
    name: Arc<str>,
    version: u64,
    hash: Hash,
    canonical_json: Arc<str>,
    description: Option<String>,
    history_limit: Option<u64>,
    initial: StateId,
    /// The states in byte order of their names.
    states: Vec<State>,
    /// The names of the events, sorted by their bytes.
    events: Vec<Arc<str>>,
    /// The declared context fields, which hold the data of each instance, sorted by name.
    context: Vec<Field>,
    indexes: Vec<usize>,
    sequence: Option<Sequence>,
    /// The declared payload fields of each event, by event number.
    payloads: BTreeMap<u16, Vec<Field>>,
    /// The global event handlers, sorted by event number. They apply if a state has no handler of
    /// its own for the event.
    global: Vec<(u16, Handler)>,
    migration: Option<Migration>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct State {
    name: Arc<str>,
    is_final: bool,
    /// The events that the state handles, each with its effect, sorted by event number.
    handlers: Vec<(u16, Handler)>,
    limit: Option<Limit>,
    order: Vec<SortKey>,
    timeout: Option<TimeoutDuration>,
    /// The transitions that are tried when the timeout of the state expires.
    on_timeout: Vec<Transition>,
}

impl Definition {
    /// Parses a definition in canonical form.
    ///
    /// # Errors
    /// If the text is not exactly the canonical form of a definition.
    pub fn from_canonical_json(text: &str) -> Result<Definition, InvalidDefinition> {
        let mut report = Report::new(Format::Json);
        report.suggests = false;
        let draft =
            json::read(text, &mut report).and_then(|root| document::draft(&root, &mut report));
        let definition = match (report.first_error(), draft) {
            (None, Some(draft)) => Definition::build(&draft),
            (error, _) => {
                let detail = error.unwrap_or_else(|| "invalid definition".to_owned());
                return Err(InvalidDefinition { detail });
            }
        };
        if definition.canonical_json() != text {
            return Err(InvalidDefinition {
                detail: "definition is not in canonical form".to_owned(),
            });
        }
        Ok(definition)
    }

    /// The built-in machine `lifecycle`, version 1: Init -start-> Running -stop-> Stopped -reset->
    /// Init.
    pub fn lifecycle() -> Definition {
        let on_event = |event: &str, target: &str| {
            (event.to_owned(), DraftHandler::Transitions(vec![DraftTransition::to(target)]))
        };
        let state = |name: &str, on| DraftState { on, ..DraftState::named(name) };
        Definition::build(&Draft {
            machine: BUILT_IN.to_owned(),
            version: 1,
            initial: "Init".to_owned(),
            description: Some(
                "The built-in sample machine: something is started, stopped and reset.".to_owned(),
            ),
            tags: Vec::new(),
            meta: None,
            history: None,
            context: Vec::new(),
            indexes: Vec::new(),
            sequence: None,
            payloads: BTreeMap::new(),
            on: Vec::new(),
            states: vec![
                state("Init", vec![on_event("start", "Running")]),
                state("Running", vec![on_event("stop", "Stopped")]),
                state("Stopped", vec![on_event("reset", "Init")]),
            ],
            migration: None,
        })
    }

    /// Builds the definition from `draft`, its parsed source. The draft must have passed
    /// validation.
    pub(crate) fn build(draft: &Draft) -> Definition {
        let canonical_json = canonical(&draft.to_value());
        let handled = draft.states.iter().flat_map(|state| &state.on).chain(&draft.on);
        let mut events: Vec<String> = handled.map(|(event, _)| event.clone()).collect();
        events.sort_unstable();
        events.dedup();
        let mut drafts: Vec<_> = draft.states.iter().collect();
        drafts.sort_by(|a, b| a.name.cmp(&b.name));
        let state_index = |name: &str| {
            let index = drafts.binary_search_by(|state| state.name.as_str().cmp(name));
            StateId(index_u16(index.expect("validation resolves every target")))
        };
        let event_index = |name: &String| {
            index_u16(
                events.binary_search(name).expect("every event of the draft was collected above"),
            )
        };
        let transition = |draft: &DraftTransition| Transition {
            target: state_index(&draft.target),
            guard: draft.guard.clone(),
            assign: draft.assign.clone(),
            roles: draft.roles.clone(),
            reenter: draft.reenter,
        };
        let handlers = |on: &Handlers| {
            let handler = |handler: &DraftHandler| match handler {
                DraftHandler::Ignore => Handler::Ignore,
                DraftHandler::Transitions(all) => {
                    Handler::Transitions(all.iter().map(transition).collect())
                }
            };
            let mut handlers: Vec<_> =
                on.iter().map(|(event, what)| (event_index(event), handler(what))).collect();
            handlers.sort_by_key(|(event, _)| *event);
            handlers
        };
        let states = drafts
            .iter()
            .map(|state| State {
                name: state.name.as_str().into(),
                is_final: state.is_final,
                handlers: handlers(&state.on),
                limit: state.limit.clone(),
                order: state.order.clone(),
                timeout: state.timeout.as_ref().map(|timeout| timeout.limit.clone()),
                on_timeout: state.on_timeout.iter().map(transition).collect(),
            })
            .collect();
        let payloads =
            draft.payloads.iter().map(|(event, fields)| (event_index(event), fields.clone()));
        Definition {
            name: draft.machine.as_str().into(),
            version: draft.version,
            hash: Hash::of(&[canonical_json.as_bytes()]),
            canonical_json: canonical_json.into(),
            description: draft.description.clone(),
            history_limit: draft.history,
            initial: state_index(&draft.initial),
            states,
            context: draft.context.clone(),
            indexes: draft.indexes.clone(),
            sequence: draft.sequence.as_ref().map(|sequence| Sequence {
                per: sequence.per,
                states: sequence.states.iter().map(|name| state_index(name)).collect(),
            }),
            payloads: payloads.collect(),
            global: handlers(&draft.on),
            migration: draft.migration.clone(),
            events: events.into_iter().map(Arc::from).collect(),
        }
    }

    /// Returns the context fields, sorted by name.
    pub fn context(&self) -> &[Field] {
        &self.context
    }

    /// Returns the payload fields of an event, or `None` if it declares no payload.
    pub fn payload(&self, event: u16) -> Option<&[Field]> {
        self.payloads.get(&event).map(Vec::as_slice)
    }

    /// Returns the `limit.max` of `state`, if it has one, and the value of its `limit.per` field in
    /// `context`.
    pub fn limit(&self, state: StateId, context: &[Data]) -> Option<(u64, Option<Data>)> {
        let limit = self.get(state).limit.as_ref()?;
        Some((limit.max, limit.per.map(|field| context[field].clone())))
    }

    /// Returns the `limit.max` of `state`, if it has one, and the index of its `limit.per` field.
    pub fn declared_limit(&self, state: StateId) -> Option<(u64, Option<usize>)> {
        self.get(state).limit.as_ref().map(|limit| (limit.max, limit.per))
    }

    /// Returns the indexes of the context fields in `indexes`, in ascending order.
    pub fn indexes(&self) -> &[usize] {
        &self.indexes
    }

    /// Returns the `order` of a state. It is empty if the state is first in, first out.
    pub fn order(&self, state: StateId) -> &[SortKey] {
        &self.get(state).order
    }

    /// Returns the `sequence` of the machine, if it has one.
    pub fn sequence(&self) -> Option<&Sequence> {
        self.sequence.as_ref()
    }

    /// The rules for migrating instances of an older version to this version.
    pub fn migration(&self) -> Option<&Migration> {
        self.migration.as_ref()
    }

    /// The timeout of a state, and the transitions that are tried when it expires.
    pub fn timeout(&self, state: StateId) -> Option<(&TimeoutDuration, &[Transition])> {
        let state = self.get(state);
        Some((state.timeout.as_ref()?, &state.on_timeout))
    }

    /// The machine's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the name of the machine without copying it.
    pub fn shared_name(&self) -> Arc<str> {
        Arc::clone(&self.name)
    }

    /// Returns the version, which is at least 1.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The SHA-256 of the canonical JSON.
    pub fn hash(&self) -> Hash {
        self.hash
    }

    /// The canonical form (RFC 8785). It is replicated, and the hash is computed from it.
    pub fn canonical_json(&self) -> &str {
        &self.canonical_json
    }

    /// The description of the machine, if there is one.
    pub fn description(&self) -> Option<&str> {
        self.description.as_deref()
    }

    /// Returns how many of its latest transitions an instance keeps in its history (at least 1), or
    /// `None` if it keeps all.
    pub fn history_limit(&self) -> Option<u64> {
        self.history_limit
    }

    /// The state of new instances.
    pub fn initial(&self) -> StateId {
        self.initial
    }

    /// The number of states.
    pub fn state_count(&self) -> usize {
        self.states.len()
    }

    /// All states in byte order of their names.
    pub fn states(&self) -> impl Iterator<Item = StateId> + use<> {
        (0..index_u16(self.states.len())).map(StateId)
    }

    /// Looks up a state by its name. Returns `None` if the definition has no such state.
    pub fn state(&self, name: &str) -> Option<StateId> {
        let index = self.states.binary_search_by(|state| (*state.name).cmp(name)).ok()?;
        Some(StateId(index_u16(index)))
    }

    /// The name of a state.
    ///
    /// # Panics
    /// If the state does not belong to this definition.
    pub fn state_name(&self, state: StateId) -> &str {
        &self.get(state).name
    }

    /// Returns the name of a state without copying it.
    pub fn shared_state(&self, state: StateId) -> Arc<str> {
        Arc::clone(&self.get(state).name)
    }

    /// Returns the name of an event without copying it.
    pub fn shared_event(&self, event: u16) -> Arc<str> {
        Arc::clone(&self.events[usize::from(event)])
    }

    /// Whether the state is final.
    ///
    /// # Panics
    /// If the state does not belong to this definition.
    pub fn is_final(&self, state: StateId) -> bool {
        self.get(state).is_final
    }

    /// The names of all events, including ignored events. The names are sorted by their bytes.
    pub fn events(&self) -> impl Iterator<Item = &str> {
        self.events.iter().map(AsRef::as_ref)
    }

    /// Returns the events that `state` handles, including global events, each with its effect. They
    /// are sorted by name.
    pub fn handlers(&self, state: StateId) -> impl Iterator<Item = (u16, &Handler)> {
        (0..index_u16(self.events.len()))
            .filter_map(move |event| Some((event, self.handler(state, event)?)))
    }

    /// The events that a state handles itself, with their effects.
    pub(crate) fn state_handlers(&self, state: StateId) -> &[(u16, Handler)] {
        &self.get(state).handlers
    }

    /// The global events with their effects. They apply in each non-final state that does not
    /// handle the event itself.
    pub(crate) fn global_handlers(&self) -> &[(u16, Handler)] {
        &self.global
    }

    /// Returns the events that have a transition from `state`, sorted by name. Guards and roles are
    /// not considered.
    pub fn allowed(&self, state: StateId) -> impl Iterator<Item = &str> {
        let goes = |(event, handler)| {
            matches!(handler, &Handler::Transitions(_)).then(|| self.event_name(event))
        };
        self.handlers(state).filter_map(goes)
    }

    /// Returns the index of the event called `name`.
    pub fn event(&self, name: &str) -> Option<u16> {
        self.events.binary_search_by(|event| (**event).cmp(name)).ok().map(index_u16)
    }

    /// The name of an event.
    pub fn event_name(&self, event: u16) -> &str {
        &self.events[usize::from(event)]
    }

    /// The number of events.
    pub fn event_count(&self) -> usize {
        self.events.len()
    }

    /// The effect of an event in a state. `None` if the state does not handle the event.
    pub fn handler(&self, state: StateId, event: u16) -> Option<&Handler> {
        let State { handlers, is_final, .. } = self.get(state);
        let find = |handlers: &'_ [(u16, Handler)]| {
            handlers.binary_search_by_key(&event, |(event, _)| *event).ok()
        };
        match find(handlers) {
            Some(index) => Some(&handlers[index].1),
            None if *is_final => None,
            None => find(&self.global).map(|index| &self.global[index].1),
        }
    }

    fn get(&self, state: StateId) -> &State {
        &self.states[usize::from(state.0)]
    }
}

/// Converts the position of a state or an event to `u16`. A definition has at most 1,024 states and
/// 1,024 events.
fn index_u16(index: usize) -> u16 {
    u16::try_from(index).expect("validation bounds states and events far below 2^16")
}
