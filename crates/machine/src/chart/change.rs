//! What a transition does to an instance, and why it is taken.

use std::borrow::Cow;

use quorate_definition::expr::Data;
use quorate_definition::task::{Invoke, STOPPED_EVENT};
use quorate_definition::{Definition, StateId, TimerId};

use super::running::Timers;
use crate::chart::timers;

/// The new state, context and timers that a transition gives an instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StateChange {
    /// The leaf in which the instance comes to rest.
    pub to: StateId,
    /// The context after the transition; `None` if it is unchanged.
    pub(crate) context: Option<Vec<Data>>,
    /// The outermost of the instance's states that was exited, even if it was entered again. `None`
    /// if it has stayed in its leaf.
    pub(crate) exited: Option<StateId>,
    /// The timers of the states that were entered, and the repeating ones that start again.
    pub(crate) started: Timers,
    /// The name of the event, if a wildcard has matched it.
    pub(crate) event_name: Option<Box<str>>,
}

impl StateChange {
    /// The name of the event with this number, or of the one that it has matched.
    pub(crate) fn event_name<'a>(&'a self, definition: &'a Definition, event: u16) -> &'a str {
        self.event_name.as_deref().unwrap_or_else(|| definition.event_name(event))
    }

    /// Stops the timers of the states that were exited, and adds the new ones.
    pub(crate) fn update_timers(&self, definition: &Definition, timers: &mut Timers) {
        if let Some(exited) = self.exited {
            if definition.is_final(self.to) {
                *timers = Timers::default();
            }
            timers.stop_within(definition, exited);
        }
        timers.extend(self.started.iter().copied());
    }
}

/// The cause of a transition.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Cause {
    /// A proposed event, given by its number or by that of a wildcard, which bounds the metrics.
    Event(u16),
    /// This timer has expired.
    Timer(TimerId),
    /// An operator has forced the instance into the state.
    Force,
    /// The task that this state invokes has completed.
    TaskDone(StateId),
    /// The task that this state invokes has failed its last attempt.
    TaskError(StateId),
    /// No cancelled task of the instance is running any more.
    Stopped,
}

impl Cause {
    /// The name under which statistics and metrics count the transition.
    pub(crate) fn label(self, definition: &Definition) -> Cow<'_, str> {
        match self {
            Cause::Event(event) => definition.event_name(event).into(),
            Cause::Timer(id) => timers::label(definition.timer(id)).into(),
            Cause::Force => "(force)".into(),
            Cause::TaskDone(state) => invocation(definition, state).task.done_name().into(),
            Cause::TaskError(state) => invocation(definition, state).task.error_name().into(),
            Cause::Stopped => STOPPED_EVENT.into(),
        }
    }
}

/// The `invoke` of a state that is known to have one.
pub(crate) fn invocation(definition: &Definition, state: StateId) -> &Invoke {
    definition.invoke(state).expect("a task has an invoking state")
}

/// Whether `state` stays active when `exited` and its descendants are left.
pub(crate) fn is_above(definition: &Definition, state: StateId, exited: Option<StateId>) -> bool {
    exited.is_none_or(|exited| exited != state && definition.is_within(exited, state))
}

/// The active states that invoke a task, outermost first.
pub(crate) fn invoking_states(definition: &Definition, leaf: StateId) -> Vec<StateId> {
    let invokes = |state: &StateId| definition.invoke(*state).is_some();
    let mut states: Vec<StateId> = definition.ancestors(leaf).filter(invokes).collect();
    states.reverse();
    states
}

/// The names of the tasks that a transition starts.
pub(crate) fn started_by(definition: &Definition, change: &StateChange) -> Vec<String> {
    let states = invoking_states(definition, change.to).into_iter();
    let entered = states.filter(|state| !is_above(definition, *state, change.exited));
    entered.map(|state| invocation(definition, state).task.name.to_string()).collect()
}
