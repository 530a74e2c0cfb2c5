//! The effect of a transition on an instance, and the cause of the transition.

use std::borrow::Cow;
use std::sync::Arc;

use quorate_definition::expr::Data;
use quorate_definition::invocation::{COMPENSATED_EVENT, InvocationId, UNDONE_EVENT};
use quorate_definition::message::SEND_REJECTED_EVENT;
use quorate_definition::{Configuration, Definition, StateId, TimerId};
use serde::{Deserialize, Serialize};

use super::exits::Exits;
use super::limit::AwaitedLimits;
use super::running::Timers;
use crate::chart::timers;

/// The name under which [`Cause::Always`] is recorded. No declared event can have this name.
pub(crate) const ALWAYS: &str = "(always)";

/// The new state, context and timers that a transition gives an instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StateChange {
    /// The active states at the end of the macrostep.
    pub to: Configuration,
    /// The context after the transition; `None` if it is unchanged.
    pub(crate) context: Option<Vec<Data>>,
    pub(crate) exits: Exits,
    /// The regions that have taken a transition of their own.
    pub(crate) moved_regions: Vec<StateId>,
    /// Whether a state with `commit` was entered, even if it was exited again.
    pub(crate) commits: bool,
    /// The timers of the states that the macrostep enters, and the repeating timers it restarts.
    pub(crate) started: Timers,
    /// The name of the event, if a wildcard has matched it or the cause is [`Cause::Recorded`].
    pub(crate) event_name: Option<Box<str>>,
    pub(crate) effects: Effects,
    /// The state limits for which the instance waits for a slot after the macrostep.
    pub(crate) awaited: AwaitedLimits,
}

/// What the actions of a macrostep do outside the record of the instance. Each list is in order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Effects {
    pub(crate) appends: Vec<Appended>,
    pub(crate) messages: Vec<Outgoing>,
    pub(crate) spawns: Vec<Spawned>,
}

/// A `spawn` action that has run, with the variables that its arguments read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Spawned {
    pub(crate) id: InvocationId,
    pub(crate) state: Arc<str>,
    pub(crate) context: Vec<Data>,
    pub(crate) event: Vec<Data>,
    pub(crate) streams: Vec<u64>,
}

/// A stream item that an `append` action has produced.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Appended {
    pub(crate) stream: Arc<str>,
    /// The item as JSON, validated against the declaration of the stream.
    pub(crate) item: String,
}

/// A message to another instance that a `send` action has produced.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Outgoing {
    /// The machine of the receiving instance.
    pub(crate) machine: Arc<str>,
    pub(crate) id: String,
    pub(crate) event: Arc<str>,
    /// The payload of the event, as a JSON object.
    pub(crate) data: Option<String>,
    /// If set, a missing receiver is created with this context.
    pub(crate) create: Option<String>,
}

impl StateChange {
    /// Returns a change without any effect, for an instance in `configuration`.
    pub(crate) fn none(configuration: &Configuration) -> StateChange {
        StateChange {
            to: configuration.clone(),
            context: None,
            exits: Exits::default(),
            moved_regions: Vec::new(),
            commits: false,
            started: Timers::default(),
            event_name: None,
            effects: Effects::default(),
            awaited: AwaitedLimits::default(),
        }
    }

    /// Whether the instance leaves a state or runs an action.
    pub(crate) fn has_effect(&self) -> bool {
        !self.exits.is_empty() || self.context.is_some() || self.effects != Effects::default()
    }

    /// Whether the instance ends with this change, or has ended before.
    pub(crate) fn is_final(&self, definition: &Definition) -> bool {
        definition.is_final(self.to.state())
    }

    /// Whether the change takes a transition in `region`, or exits it.
    pub(crate) fn affects(&self, definition: &Definition, region: StateId) -> bool {
        self.moved_regions.contains(&region) || !self.exits.keeps(definition, region)
    }

    /// Returns the name of the event with index `event`; for a wildcard, the name that it matched.
    pub(crate) fn event_name<'a>(&'a self, definition: &'a Definition, event: u16) -> &'a str {
        self.event_name.as_deref().unwrap_or_else(|| definition.event_name(event))
    }

    /// Updates an instance's `timers`: stops those of exited states, and adds the started ones.
    pub(crate) fn update_timers(&self, definition: &Definition, timers: &mut Timers) {
        if !self.exits.is_empty() {
            if self.is_final(definition) {
                *timers = Timers::default();
            }
            timers.stop_exited(definition, &self.exits);
        }
        timers.extend(self.started.iter().copied());
    }
}

/// The cause of a transition.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Cause {
    /// A proposed event, identified by its index in the definition, or by that of the matching
    /// wildcard. An index, unlike the proposed name, keeps the number of metric labels bounded.
    Event(u16),
    /// This timer has expired.
    Timer(TimerId),
    /// An operator has forced the instance into the state.
    Force,
    /// All items of this invocation have ended, without failing it.
    Done(InvocationId),
    /// This invocation has failed.
    Error(InvocationId),
    /// The undo tasks for one run of an invocation have completed. The instance stays in its state.
    Undone,
    /// Spawned work has ended, and no transition handles its outcome. The instance stays in its state.
    Recorded,
    /// A `compensate` state has nothing left to wait for or to undo.
    Compensated,
    /// A message that the instance sent has been rejected.
    SendRejected,
    /// An `always` transition that was waiting for a slot in a limited state has received one.
    Always,
}

impl Cause {
    /// The name under which statistics and metrics count the transition.
    pub(crate) fn label(self, definition: &Definition) -> Cow<'_, str> {
        match self {
            Cause::Event(event) => definition.event_name(event).into(),
            Cause::Timer(id) => timers::label(definition.timer(id)).into(),
            Cause::Force => "(force)".into(),
            Cause::Done(id) => definition.invocation(id).done_name().into(),
            Cause::Error(id) => definition.invocation(id).error_name().into(),
            Cause::SendRejected => SEND_REJECTED_EVENT.into(),
            Cause::Compensated => COMPENSATED_EVENT.into(),
            Cause::Always => ALWAYS.into(),
            Cause::Undone => UNDONE_EVENT.into(),
            Cause::Recorded => "(spawned)".into(),
        }
    }
}

/// The names of the tasks and child machines that a transition out of `from` starts.
pub(crate) fn started_by(
    definition: &Definition,
    from: StateId,
    change: &StateChange,
) -> Vec<String> {
    let active =
        definition.active_invocations(&change.to).into_iter().map(|id| definition.invocation(id));
    let started = active.filter(|it| {
        it.state.map_or(definition.is_final(from), |state| !change.exits.keeps(definition, state))
    });
    started.map(|it| it.work.name().to_owned()).collect()
}
