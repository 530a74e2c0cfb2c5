//! What a worker learns from the canonical form of its machine's definitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_api::definition::MachineDefinition;
use serde_json::Value;
use tokio::sync::{Mutex, OnceCell};

use super::builder::Settings;
use crate::ClientError;

const DEFAULT_HEARTBEAT: &str = "heartbeat";
const MAX_CACHED_VERSIONS: usize = 1_000;

/// Remembers which versions of the machine have the default heartbeat.
pub(super) struct Heartbeats(Mutex<BTreeMap<u64, Arc<OnceCell<bool>>>>);

impl Heartbeats {
    pub(super) fn new(machine: &MachineDefinition) -> Heartbeats {
        let known = Arc::new(OnceCell::from(has_heartbeat(machine)));
        Heartbeats(Mutex::new(BTreeMap::from([(machine.version, known)])))
    }

    /// Returns the heartbeat event for the jobs of a version.
    pub(super) async fn event<'a>(
        &self,
        settings: &'a Settings,
        version: u64,
    ) -> Result<Option<&'a str>, ClientError> {
        let Settings { draft, heartbeat: None, .. } = settings else {
            return Ok(settings.heartbeat.as_deref());
        };
        let cell = {
            let mut versions = self.0.lock().await;
            if versions.len() > MAX_CACHED_VERSIONS {
                versions.pop_first();
            }
            Arc::clone(versions.entry(version).or_default())
        };
        let read = || async {
            let machine = draft.client.machine(&draft.machine).version(version).await;
            machine.map(|machine| has_heartbeat(&machine))
        };
        Ok(cell.get_or_try_init(read).await?.then_some(DEFAULT_HEARTBEAT))
    }
}

fn has_heartbeat(machine: &MachineDefinition) -> bool {
    let mut known = BTreeSet::new();
    collect_events(&machine.definition, &mut known);
    known.contains(DEFAULT_HEARTBEAT)
}

/// Checks the settings. A misspelled `done` would otherwise show only after the work of a job.
pub(super) fn check(settings: &Settings, definition: &Value) -> Result<(), ClientError> {
    let Settings { draft, take, done, error, heartbeat, release, .. } = settings;
    let missing = |what: String| {
        ClientError::InvalidArgument(format!("the machine {:?} has no {what}", draft.machine))
    };
    let mut path = take.state.split('.');
    if path.try_fold(definition, |state, name| state["states"].get(name)).is_none() {
        return Err(missing(format!("state {:?}", take.state)));
    }
    let mut known = BTreeSet::new();
    collect_events(definition, &mut known);
    let events = [&take.event, done].into_iter().chain(error).chain(heartbeat).chain(release);
    let unknown = { events }.find(|event| !known.iter().any(|key| matches(key, event)));
    if let Some(event) = unknown {
        let known = Vec::from_iter(known).join(", ");
        return Err(missing(format!("event {event:?}; its events are {known}")));
    }
    Ok(())
}

fn collect_events<'a>(state: &'a Value, events: &mut BTreeSet<&'a str>) {
    let entries = |key: &str| state[key].as_object().into_iter().flatten();
    events.extend(entries("on").map(|(event, _)| event.as_str()));
    entries("states").for_each(|(_, child)| collect_events(child, events));
}

/// Whether a key of `on`, which may be a wildcard, handles an event.
fn matches(key: &str, event: &str) -> bool {
    let below = |prefix| event.strip_prefix(prefix);
    key == event
        || key == "*"
        || (key.strip_suffix(".*").and_then(below))
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

#[cfg(test)]
mod tests {
    use super::matches;

    #[test]
    fn a_wildcard_matches_whole_segments() {
        let events = ["invoice", "invoice.paid", "invoices", "other"];
        assert_eq!(events.map(|event| matches("invoice.*", event)), [true, true, false, false]);
        assert_eq!(events.map(|event| matches("invoice", event)), [true, false, false, false]);
        assert_eq!(events.map(|event| matches("*", event)), [true; 4]);
    }
}
