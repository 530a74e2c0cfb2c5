//! Retries, resolves or discards incidents for operators (`docs/reference/incidents.md`).

use std::ops::Range;

use quorate_api::incident::{self as api, IncidentAction, IncidentFilter, WorkKind};
use serde::{Deserialize, Serialize};

use crate::blocked::{Blocked, Status};
use crate::cost::SEEK_COST;
use crate::error::{CheckError, Failure, Reason, check_json, check_machine, malformed};
use crate::executor::run_job;
use crate::instance::{Apply, publish_notices};
use crate::invocation::{RepairAction, input_of};
use crate::job::Job;
use crate::transition::{catch_up, discard_step, repair_item, repair_run};

/// Starts a bulk job that repairs incidents of one machine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RepairCommand {
    /// The machine's name.
    pub machine: String,
    /// What to do with each incident.
    pub action: RepairAction,
    /// The ids of the incidents to repair, at most [`api::MAX_REPAIR_IDS`]. If the list is empty,
    /// all incidents that match `filter` are repaired.
    pub ids: Vec<u64>,
    /// Only incidents that match this filter are repaired.
    #[serde(with = "FilterDef")]
    pub filter: IncidentFilter,
}

/// The encoding of `IncidentFilter` in the log. The type's own encoding omits unset fields, which
/// postcard does not support.
#[derive(Serialize, Deserialize)]
#[serde(remote = "IncidentFilter")]
struct FilterDef {
    instance: Option<String>,
    kind: Option<WorkKind>,
    state: Option<String>,
    name: Option<String>,
    code: Option<String>,
}

impl RepairCommand {
    /// Builds the command from the body of a request.
    ///
    /// # Errors
    /// If the fields contradict each other.
    pub fn new(machine: String, body: api::RepairIncidents) -> Result<RepairCommand, CheckError> {
        let api::RepairIncidents { action, ids, filter, output, input, rerun, .. } = body;
        if output.is_some() && action != api::RepairAction::Resolve {
            return Err(malformed("output")("needs the action `resolve`"));
        }
        if input.is_some() && action != api::RepairAction::Retry {
            return Err(malformed("input")("needs the action `retry`"));
        }
        if rerun && action != api::RepairAction::Retry {
            return Err(malformed("rerun")("needs the action `retry`"));
        }
        // Require either ids or a filter, so that an empty list cannot select every incident.
        if ids.is_empty() == filter.is_none() {
            return Err(CheckError::Malformed {
                detail: "give either `ids` or `filter`".to_owned(),
            });
        }
        let action = match action {
            api::RepairAction::Retry => {
                input.map_or(RepairAction::Retry { rerun }, |input| RepairAction::RetryWith {
                    input: serde_json::Value::Object(input).to_string(),
                    rerun,
                })
            }
            api::RepairAction::Resolve => RepairAction::Resolve(output.into()),
            api::RepairAction::Discard => RepairAction::Discard,
        };
        Ok(RepairCommand { machine, action, ids, filter: filter.unwrap_or_default() })
    }

    fn selects(&self, incident: &Blocked) -> bool {
        // `Resolve` on a failed transition overwrites a real output, so it applies only if the
        // command names the incident's id or kind.
        let replaces_output = matches!(self.action, RepairAction::Resolve(_))
            && incident.subject.kind == WorkKind::Transition;
        let is_explicit = !self.ids.is_empty() || self.filter.kind.is_some();
        incident.matches(&self.filter) && (is_explicit || !replaces_output)
    }

    pub(crate) fn check(&self) -> Result<(), CheckError> {
        check_machine(&self.machine)?;
        if self.ids.len() > api::MAX_REPAIR_IDS {
            return Err(malformed("ids")(format!("must be at most {}", api::MAX_REPAIR_IDS)));
        }
        match &self.action {
            RepairAction::Resolve(output) => output.check(),
            RepairAction::RetryWith { input, .. } if self.ids.len() == 1 => {
                check_json("input", input)
            }
            RepairAction::RetryWith { .. } => {
                Err(malformed("input")("needs the id of one incident"))
            }
            RepairAction::Retry { .. } | RepairAction::Discard => Ok(()),
        }
    }
}

/// Returns the number of the next incident in the range `rest` that `command` may select. An
/// explicitly listed id beyond the range is returned too, so that it is reported as missing.
pub(crate) fn next_incident(
    apply: &Apply<'_>,
    command: &RepairCommand,
    rest: &Range<u64>,
) -> Option<u64> {
    apply.meter.charge(SEEK_COST);
    let RepairCommand { machine, ids, filter, .. } = command;
    if !ids.is_empty() {
        return ids.iter().copied().filter(|id| *id >= rest.start).min();
    }
    let instance = filter.instance.as_deref();
    let mut numbers =
        Blocked::numbers(&apply.db.storage, machine, instance, Status::Incident, rest.start);
    numbers.next().filter(|number| rest.contains(number))
}

/// Repairs an incident if the command selects it, and returns whether it did.
pub(crate) fn repair_if_selected(
    apply: &mut Apply<'_>,
    command: &RepairCommand,
    number: u64,
    rest: &Range<u64>,
) -> Result<bool, Failure> {
    match read_incident(apply, &command.machine, number).filter(|_| rest.contains(&number)) {
        Some(incident) if command.selects(&incident) => {
            repair_incident(apply, &incident, &command.action).map(|()| true)
        }
        None if !command.ids.is_empty() => Err(Reason::IncidentNotFound.into()),
        Some(_) | None => Ok(false),
    }
}

/// Describes an incident, with the input of its item or the payload of its event.
pub(crate) fn describe_with_input(apply: &mut Apply<'_>, incident: Blocked) -> api::Incident {
    let input = if let Job::RepairItem(key) = &incident.job {
        input_of(apply, *key)
    } else if let Job::Deliver(message) | Job::Return(message, _) = &incident.job {
        message.event.data.clone()
    } else {
        None
    };
    let input = input.and_then(|text| serde_json::from_str(&text).ok());
    api::Incident { input, ..incident.describe_incident() }
}

/// Reads an incident. Returns `None` if its instance was purged, even if the record still exists.
fn read_incident(apply: &Apply<'_>, machine: &str, number: u64) -> Option<Blocked> {
    Blocked::read(&apply.db.storage, machine, Status::Incident, number, apply.meter)
        .filter(|it| !apply.db.events.was_purged(&apply.db.storage, &it.subject.instance))
}

fn repair_incident(
    apply: &mut Apply<'_>,
    selected: &Blocked,
    action: &RepairAction,
) -> Result<(), Failure> {
    let owner = &selected.subject.instance;
    let number = selected.block.number;
    // Catch up the instance first, because an overdue timer may cancel the failed work.
    let caught_up = catch_up(apply, &owner.machine, &owner.id)?;
    let Blocked { job, block, .. } =
        read_incident(apply, &owner.machine, number).ok_or(Reason::IncidentNotFound)?;
    match (job, action) {
        (Job::RepairItem(key), _) => repair_item(apply, caught_up.with(key), action)?,
        (Job::AdvanceRun(key), _) => repair_run(apply, caught_up.with(key), action)?,
        (_, RepairAction::RetryWith { .. }) => return Err(Reason::HasNoInput.into()),
        (_, RepairAction::Resolve(_)) => return Err(Reason::NeedsNoOutput.into()),
        (job, RepairAction::Retry { .. }) => run_job(apply, &owner.machine, job, Some(block)),
        (Job::RetryStep(_), RepairAction::Discard) => discard_step(apply, owner, block)?,
        (_, RepairAction::Discard) => apply.blocked_mut().unblock(&owner.machine, Some(block)),
    }
    if let Some(again) = read_incident(apply, &owner.machine, number) {
        return Err(again.failure);
    }
    let action = match action {
        RepairAction::Retry { .. } | RepairAction::RetryWith { .. } => IncidentAction::Retried,
        RepairAction::Resolve(_) => IncidentAction::Resolved,
        RepairAction::Discard => IncidentAction::Discarded,
    };
    apply.db.blocked.add_notice(selected.notice(action));
    publish_notices(apply);
    Ok(())
}
