//! One-line descriptions of incidents and waiting work.

use quorate_api::incident::{Incident, WaitingWork, WorkKind};
use quorate_api::text::escape;

use crate::commands::task::show::describe_error;
use crate::output::{pluralize, timestamp};

/// Describes an incident, as in `7 of order/1: task charge: declined: no funds`.
pub(crate) fn describe_incident(incident: &Incident) -> String {
    let Incident { id, machine, instance, kind, name, target, .. } = incident;
    if instance.is_empty() {
        return format!("{id} in {machine}, which you may not read");
    }
    let work = describe_work(*kind, name, target.as_deref());
    format!("{id} of {machine}/{instance}: {work}: {}", escape(&describe_failure(incident)))
}

/// The latest error. The count matters most for a repeating timer, which a retry fires only once.
pub(super) fn describe_failure(incident: &Incident) -> String {
    let error = describe_error(&incident.error);
    if incident.failures > 1 {
        format!("{error} (failed {} times)", incident.failures)
    } else {
        error
    }
}

/// Describes waiting work, as in `message pay to order/1 since TIME: REASON`.
pub(crate) fn describe_waiting(waiting: &WaitingWork) -> String {
    let work = describe_work(waiting.kind, &waiting.name, waiting.target.as_deref());
    format!("{work} since {}: {}", timestamp(waiting.since_ms), describe_reason(waiting))
}

pub(super) fn describe_reason(waiting: &WaitingWork) -> String {
    let reason = format!("{}: {}", waiting.reason.as_str(), escape(&waiting.message));
    match waiting.held {
        0 => reason,
        held => format!("{reason}; it blocks {}", pluralize(held, "message", "messages")),
    }
}

/// Names a piece of work. The id of a task is left out, because it is long and no repair needs it.
pub(crate) fn describe_work(kind: WorkKind, name: &str, target: Option<&str>) -> String {
    match (kind, target) {
        (WorkKind::Message, Some(receiver)) => format!("message {name} to {receiver}"),
        (WorkKind::Child, Some(child)) => format!("child {child}"),
        (WorkKind::DeferredEvent, _) => format!("deferred event {name}"),
        _ => format!("{} {name}", kind.as_str()),
    }
}
