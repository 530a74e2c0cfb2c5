//! Completes a rejection with the details that `apply` leaves out.

use quorate_api::outcome::Rejection;
use quorate_definition::meter::Meter;
use quorate_definition::task::STOPPED_EVENT;
use quorate_definition::{Definition, did_you_mean, is_wildcard};

use crate::apply::condition::Condition;
use crate::command::reason::{FieldSource, Reason};
use crate::command::reply::Rejected;
use crate::query::QueryError;
use crate::store::View;

/// The most names that a suggestion considers, because `apply` waits while a query runs.
pub(crate) const MAX_SUGGESTION_CANDIDATES: usize = 100;

impl View {
    /// Converts a rejection for a client, adding a "did you mean" hint, the error in a `where`
    /// expression, and any missing list of allowed events.
    ///
    /// Needed only if [`Rejected::needs_lookup`]. A stale registry will do: what it does not know
    /// is left out.
    pub fn describe(&self, rejected: Rejected) -> Rejection {
        let version = rejected.instance.as_ref().map(|instance| instance.version);
        let definition =
            self.head.machines.get(rejected.machine.as_str()).and_then(|machine| match version {
                Some(version) => machine.find_definition(version),
                None => Some(machine.latest()),
            });
        let definition = definition.map(AsRef::as_ref);
        let detail = self.detail(&rejected.reason, definition);
        let mut rejection = Rejection::from(rejected);
        if let Some(detail) = detail {
            rejection.detail = detail;
        }
        if let (None, Some(definition), Some(state)) =
            (&rejection.allowed, definition, &rejection.state)
        {
            rejection.allowed = definition
                .state(state)
                .map(|state| definition.allowed(state).map(str::to_owned).collect());
        }
        rejection
    }

    fn detail(&self, reason: &Reason, definition: Option<&Definition>) -> Option<String> {
        if let Reason::InvalidCondition { condition } = reason {
            let machine = self.head.machines.get(definition?.name())?;
            let error = Condition::new(Some(condition), machine, 0, &Meter::default()).err()?;
            let what = error.describe(condition, machine);
            return Some(QueryError::Condition { what }.to_string());
        }
        let name = reason.unknown_name()?;
        let similar = if let Reason::UnknownTimeZone { .. } = reason {
            // Users cannot add to this list, so all of it can be searched.
            did_you_mean(name, self.head.time_zones.names())
        } else {
            let known = self.known_names(reason, definition)?;
            did_you_mean(name, known.take(MAX_SUGGESTION_CANDIDATES))
        }?;
        // The name may have been defined since the rejection.
        (similar != name).then(|| format!("{reason}; did you mean {similar:?}?"))
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "most reasons are not about a name")]
    fn known_names<'a>(
        &'a self,
        reason: &Reason,
        definition: Option<&'a Definition>,
    ) -> Option<Box<dyn Iterator<Item = &'a str> + 'a>> {
        if let Reason::MachineNotFound { .. } = reason {
            return Some(Box::new(self.head.machines.keys().map(AsRef::as_ref)));
        }
        let definition = definition?;
        let fields = match reason {
            Reason::UnknownEvent { .. } => {
                return Some(Box::new(
                    definition.events().filter(|name| !is_wildcard(name) && *name != STOPPED_EVENT),
                ));
            }
            Reason::TaskNotFound { .. } => {
                return Some(Box::new(definition.tasks().iter().map(|task| &*task.name)));
            }
            Reason::UnknownState { .. } => {
                return Some(Box::new(
                    definition.states().map(|state| definition.state_name(state)),
                ));
            }
            Reason::InvalidField { source: FieldSource::Payload { event }, .. } => {
                definition.payload(definition.event(event)?)?
            }
            _ => definition.context(),
        };
        Some(Box::new(fields.iter().map(|field| field.name.as_str())))
    }
}
