//! Adds the details to a rejection that are left out when a command is applied, such as hints.

use quorate_api::outcome::Rejection;
use quorate_definition::{Definition, did_you_mean, is_built_in_event, is_wildcard};

use crate::catalog::Machine;
use crate::error::{FieldSource, MAX_SUGGESTION_CANDIDATES, Reason, Rejected};
use crate::instance::Database;
use crate::instance::condition::Condition;

impl Database {
    /// Implements [`View::describe`](crate::View::describe).
    pub(crate) fn describe(&self, rejected: Rejected) -> Rejection {
        let version = rejected.instance.as_ref().map(|instance| instance.version);
        let definition = self.catalog.get(&rejected.machine).and_then(|machine| match version {
            Some(version) => machine.version(version),
            None => Some(machine.latest_version()),
        });
        let definition = definition.map(|version| &*version.definition);
        let detail = self.detail(&rejected.reason, definition);
        let mut rejection = Rejection::from(rejected);
        if let Some(detail) = detail {
            rejection.detail = detail;
        }
        if let (None, Some(definition), Some(state)) =
            (&rejection.allowed, definition, &rejection.state)
        {
            rejection.allowed = definition
                .parse_configuration(state)
                .map(|state| definition.allowed(&state).map(str::to_owned).collect());
        }
        rejection
    }

    fn detail(&self, reason: &Reason, definition: Option<&Definition>) -> Option<String> {
        if let Reason::InvalidCondition { condition } = reason {
            let population = self.population(self.catalog.get(definition?.name())?);
            return Some(Condition::of_query(Some(condition), population, 0).err()?.to_string());
        }
        let name = reason.unknown_name()?;
        let similar = if let Reason::UnknownTimeZone { .. } = reason {
            // Search all time zone names without a limit, because users cannot add to them.
            did_you_mean(name, self.zones.names())
        } else {
            let known = self.known_names(reason, definition)?;
            did_you_mean(name, known.take(MAX_SUGGESTION_CANDIDATES))
        }?;
        // Do not suggest the unknown name itself, which may have been defined since the rejection.
        (similar != name).then(|| format!("{reason}; did you mean {similar:?}?"))
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "most reasons are not about a name")]
    fn known_names<'a>(
        &'a self,
        reason: &Reason,
        definition: Option<&'a Definition>,
    ) -> Option<Box<dyn Iterator<Item = &'a str> + 'a>> {
        if let Reason::MachineNotFound { .. } = reason {
            return Some(Box::new(self.catalog.machines().map(Machine::name)));
        }
        let definition = definition?;
        let fields = match reason {
            Reason::UnknownEvent { .. } => {
                return Some(Box::new(
                    definition
                        .events()
                        .filter(|name| !is_wildcard(name) && !is_built_in_event(name)),
                ));
            }
            Reason::TaskNotFound { .. } => {
                return Some(Box::new(definition.tasks().iter().map(|task| &*task.name)));
            }
            Reason::StreamNotFound { .. } => {
                let machine = self.catalog.get(definition.name())?;
                return Some(Box::new(machine.streams().map(|(name, _)| &**name)));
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
