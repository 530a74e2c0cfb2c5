//! The inputs of the statechart interpreter, and the variables that expressions can read.

use quorate_definition::expr::{Data, Scope};
use quorate_definition::meter::Meter;
use quorate_definition::{Configuration, Definition, check_event, check_path};
use serde::{Deserialize, Serialize};

use super::limit::Occupancy;
use crate::error::{CheckError, malformed};
use crate::time_zone::TimeZones;

/// The event or the target state of a proposal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Trigger {
    /// The name of the proposed event.
    Event(String),
    /// A target state. The events that lead there are tried in name order, and the first that
    /// succeeds is used.
    State(String),
    /// A target state that is set even if no transition leads there.
    Force {
        /// The path of the state, or the paths for several regions with commas between them.
        state: String,
        /// Whether to skip the check for [`Reason::UndoUnproven`](crate::Reason::UndoUnproven).
        skip_undo: bool,
    },
}

impl Trigger {
    /// Returns the proposed event's name or, for a target state, that of the event index `chosen`.
    pub(crate) fn event_name<'a>(&'a self, definition: &'a Definition, chosen: u16) -> &'a str {
        match self {
            Trigger::Event(name) => name,
            Trigger::State(_) | Trigger::Force { .. } => definition.event_name(chosen),
        }
    }

    pub(crate) fn check(&self) -> Result<(), CheckError> {
        match self {
            Trigger::Event(name) => check_event(name).map_err(malformed("event")),
            Trigger::State(name) | Trigger::Force { state: name, .. } => {
                check_path(name).map_err(malformed("to"))
            }
        }
    }
}

/// The inputs for deciding a proposal: the instance, the caller and the time.
#[derive(Copy, Clone, Debug)]
pub struct EvalContext<'a> {
    pub(crate) id: &'a str,
    pub(crate) configuration: &'a Configuration,
    pub(crate) revision: u64,
    pub(crate) context: &'a [Data],
    /// The length of each stream that the definition declares. A stream beyond the slice is empty.
    pub(crate) streams: &'a [u64],
    pub(crate) actor: Option<&'a str>,
    /// The roles of the caller. `None`: every role.
    pub(crate) roles: Option<&'a [String]>,
    pub(crate) now_ms: u64,
    pub(crate) created_ms: u64,
    pub(crate) meter: &'a Meter,
    pub(crate) zones: &'a TimeZones,
    /// The other instances of the machine, needed to check a state's limit on its number of
    /// instances.
    pub(crate) occupancy: Option<&'a dyn Occupancy>,
    /// The instance's position in the wait queues of state limits, if it is waiting for a slot.
    pub(crate) ticket: Option<u64>,
}

impl<'a> EvalContext<'a> {
    /// Returns the context of an instance with no id and no fields, at time 0, for a caller that
    /// has every role. It lets you try a definition without a registry.
    pub fn at(
        configuration: &'a Configuration,
        revision: u64,
        meter: &'a Meter,
    ) -> EvalContext<'a> {
        EvalContext {
            id: "",
            configuration,
            revision,
            context: &[],
            streams: &[],
            actor: None,
            roles: None,
            now_ms: 0,
            created_ms: 0,
            meter,
            zones: TimeZones::none(),
            occupancy: None,
            ticket: None,
        }
    }
}

/// Builds the variables that an expression can read. `event` holds the payload's values.
pub(crate) fn scope<'a>(eval: &EvalContext<'a>, event: &'a [Data]) -> Scope<'a> {
    let EvalContext { id, context, actor, now_ms, created_ms, meter, .. } = *eval;
    Scope {
        context,
        event,
        state: eval.configuration.name(),
        id,
        actor,
        now_ms,
        created_ms,
        streams: eval.streams,
        zones: eval.zones,
        meter,
    }
}
