//! Checks a worker's settings against the canonical form of its machine's definition.

use std::collections::BTreeSet;

use serde_json::Value;

use super::builder::Settings;
use crate::ClientError;

/// Returns the settings with the default heartbeat. A misspelled `done` would otherwise show only
/// after the work of a job.
pub(super) fn check(mut settings: Settings, definition: &Value) -> Result<Settings, ClientError> {
    let Settings { draft, take, done, error, heartbeat, release, .. } = &settings;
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
    if settings.heartbeat.is_none() && known.contains("heartbeat") {
        settings.heartbeat = Some("heartbeat".to_owned());
    }
    Ok(settings)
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
