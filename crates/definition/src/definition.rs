//! A checked definition of a machine: its states, its events, and the transitions.
//!
//! States and events are stored as numbers: their positions in the byte order of the names. The numbers are the same on every node, because a version of a
//! machine never changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::canonical::{canonical, hash_of};
use crate::data::Data;
use crate::diagnostic::Report;
use crate::draft::{Draft, DraftHandler, DraftTransition, Handlers, Limit, Migration, TimeoutDuration};
use crate::expression::Expression;
use crate::fields::Field;
use crate::format::Format;
use crate::hash::Hash;
use crate::json;
use crate::validate;

/// The name of the built-in machine.
pub const BUILT_IN: &str = "lifecycle";

/// Identifies a state by its position in the definition's list of states, which is sorted by name.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct StateId(pub(crate) u16);

/// The effect of an event in a state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Handler {
    /// The event causes a transition: the first in this list whose conditions hold. Invariant: the list is never empty.
    Transitions(Vec<Transition>),
    /// The state ignores the event: nothing changes.
    Ignore,
}

/// A transition: its target state, its conditions and its assignments.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Transition {
    pub(crate) target: StateId,
    pub(crate) guard: Option<Arc<Expression>>,
    /// The context updates of the transition. Each pair is (position of the context field, expression for its new value).
    pub(crate) assign: Vec<(usize, Arc<Expression>)>,
    /// The caller needs one of these roles. If the list is empty, no role is needed.
    pub(crate) roles: Vec<String>,
    /// Whether a transition from a state to itself restarts the timeout of that state.
    pub(crate) reenter: bool,
}

/// The text is not a definition in canonical form.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{detail}")]
pub struct InvalidDefinition {
    /// Describes the first error that was found in the JSON text of the definition.
    pub detail: String,
}

/// A checked definition. It never changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Definition {
    name: Arc<str>,
    version: u64,
    hash: Hash,
    canonical_json: Arc<str>,
    description: Option<String>,
    initial: StateId,
    /// The states in byte order of their names.
    states: Vec<State>,
    /// The names of the events, sorted by their bytes.
    events: Vec<Arc<str>>,
    /// The declared context fields, which hold the data of each instance, sorted by name.
    context: Vec<Field>,
    /// The declared payload fields of each event, by event number.
    payloads: BTreeMap<u16, Vec<Field>>,
    /// The machine-wide event handlers, sorted by event number. They apply if a state has no handler of its own for the event.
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
        let draft = json::read(text, &mut report).and_then(|root| validate::draft(&root, &mut report));
        let definition = match (report.first_fault(), draft) {
            (None, Some(draft)) => Definition::build(&draft),
            (error, _) => {
                let detail = error.unwrap_or_else(|| "not a definition".to_owned());
                return Err(InvalidDefinition { detail });
            }
        };
        if definition.canonical_json() != text {
            return Err(InvalidDefinition { detail: "the text is not in canonical form".to_owned() });
        }
        Ok(definition)
    }

    /// The built-in machine `lifecycle`, version 1: Init -start-> Running -stop-> Stopped -reset-> Init.
    pub fn lifecycle() -> Definition {
        let go = |event: &str, target: &str| {
            (event.to_owned(), DraftHandler::Transitions(vec![DraftTransition::to(target)]))
        };
        let state = |name: &str, on| crate::draft::DraftState { on, ..crate::draft::DraftState::named(name) };
        Definition::build(&Draft {
            machine: BUILT_IN.to_owned(),
            version: 1,
            initial: "Init".to_owned(),
            description: Some(
                "The built-in sample machine: something is started, stopped and reset.".to_owned(),
            ),
            tags: Vec::new(),
            meta: None,
            context: Vec::new(),
            payloads: BTreeMap::new(),
            on: Vec::new(),
            states: vec![
                state("Init", vec![go("start", "Running")]),
                state("Running", vec![go("stop", "Stopped")]),
                state("Stopped", vec![go("reset", "Init")]),
            ],
            migration: None,
        })
    }

    /// Builds the definition from `draft`, its parsed source. The draft must have passed validation.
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
            StateId(index_u16(index.expect("a draft without errors names only its own states")))
        };
        let event_index = |name: &String| {
            index_u16(events.binary_search(name).expect("every event of the draft was collected above"))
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
                DraftHandler::Transitions(all) => Handler::Transitions(all.iter().map(transition).collect()),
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
                timeout: state.timeout.as_ref().map(|timeout| timeout.limit.clone()),
                on_timeout: state.on_timeout.iter().map(transition).collect(),
            })
            .collect();
        let payloads = draft.payloads.iter().map(|(event, fields)| (event_index(event), fields.clone()));
        Definition {
            name: draft.machine.as_str().into(),
            version: draft.version,
            hash: hash_of(&canonical_json),
            canonical_json: canonical_json.into(),
            description: draft.description.clone(),
            initial: state_index(&draft.initial),
            states,
            context: draft.context.clone(),
            payloads: payloads.collect(),
            global: handlers(&draft.on),
            migration: draft.migration.clone(),
            events: events.into_iter().map(Arc::from).collect(),
        }
    }

    /// The declared context fields, which hold the data of each instance.
    pub(crate) fn context(&self) -> &[Field] {
        &self.context
    }

    /// The declared payload of an event.
    pub(crate) fn payload(&self, event: u16) -> Option<&[Field]> {
        self.payloads.get(&event).map(Vec::as_slice)
    }

    /// Returns the maximum number of instances in `state`, if it has a limit.
    /// If the limit applies separately to each value of a context field (`limit.per`), also returns the value of that field in `context`.
    pub(crate) fn limit(&self, state: StateId, context: &[Data]) -> Option<(u64, Option<Data>)> {
        let limit = self.get(state).limit.as_ref()?;
        Some((limit.max, limit.per.map(|field| context[field].clone())))
    }

    /// The rules for migrating instances of an older version to this version.
    pub(crate) fn migration(&self) -> Option<&Migration> {
        self.migration.as_ref()
    }

    /// The timeout of a state, and the transitions that are tried when it expires.
    pub(crate) fn timeout(&self, state: StateId) -> Option<(&TimeoutDuration, &[Transition])> {
        let state = self.get(state);
        Some((state.timeout.as_ref()?, &state.on_timeout))
    }

    /// The machine's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn shared_name(&self) -> Arc<str> {
        Arc::clone(&self.name)
    }

    /// The version of the definition, from 1.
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

    pub(crate) fn shared_state(&self, state: StateId) -> Arc<str> {
        Arc::clone(&self.get(state).name)
    }

    pub(crate) fn shared_event(&self, event: u16) -> Arc<str> {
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

    /// Returns the events that `state` handles, including machine-wide events, each with its effect. They are sorted by name.
    pub(crate) fn handlers(&self, state: StateId) -> impl Iterator<Item = (u16, &Handler)> {
        (0..index_u16(self.events.len())).filter_map(move |event| Some((event, self.handler(state, event)?)))
    }

    /// The events that a state handles itself, with their effects.
    pub(crate) fn state_handlers(&self, state: StateId) -> &[(u16, Handler)] {
        &self.get(state).handlers
    }

    /// The machine-wide events with their effects. They apply in each non-final state that does not handle the event itself.
    pub(crate) fn global_handlers(&self) -> &[(u16, Handler)] {
        &self.global
    }

    /// The events with a transition from this state, in byte order.
    ///
    /// # Panics
    /// If the state does not belong to this definition.
    pub fn allowed(&self, state: StateId) -> impl Iterator<Item = &str> {
        let goes =
            |(event, handler)| matches!(handler, &Handler::Transitions(_)).then(|| self.event_name(event));
        self.handlers(state).filter_map(goes)
    }

    /// The number of the event with this name: its position in the sorted list of events.
    pub(crate) fn event(&self, name: &str) -> Option<u16> {
        self.events.binary_search_by(|event| (**event).cmp(name)).ok().map(index_u16)
    }

    /// The name of an event.
    pub(crate) fn event_name(&self, event: u16) -> &str {
        &self.events[usize::from(event)]
    }

    /// The number of events.
    pub(crate) fn event_count(&self) -> usize {
        self.events.len()
    }

    /// The effect of an event in a state. `None` if the state does not handle the event.
    pub(crate) fn handler(&self, state: StateId, event: u16) -> Option<&Handler> {
        let State { handlers, is_final, .. } = self.get(state);
        let find =
            |handlers: &'_ [(u16, Handler)]| handlers.binary_search_by_key(&event, |(event, _)| *event).ok();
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

/// Converts the position of a state or an event to `u16`. A definition has at most 1,024 states and 1,024 events.
fn index_u16(index: usize) -> u16 {
    u16::try_from(index).expect("validation bounds states and events far below 2^16")
}
