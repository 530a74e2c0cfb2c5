//! What operators do with incidents: retry, resolve or discard them (`docs/reference/incidents.md`).

use std::ops::Range;

use quorate_api::incident::{self as api, IncidentAction, IncidentFilter, WorkKind};
use serde::{Deserialize, Serialize};

use crate::blocked::{Blocked, Status};
use crate::choice::Choice;
use crate::cost::SEEK_COST;
use crate::error::{CheckError, Failure, Reason, check_json, check_machine, malformed};
use crate::instance::Apply;
use crate::invocation::Remedy;
use crate::job::Job;

/// Starts a bulk job that repairs incidents of one machine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RepairCommand {
    /// The machine's name.
    pub machine: String,
    /// What to do with each incident.
    pub remedy: Remedy,
    /// Only these incidents, at most [`api::MAX_REPAIR_IDS`]. If there are none, all that match the
    /// filter.
    pub ids: Vec<u64>,
    /// Only the incidents that match this.
    #[serde(with = "FilterDef")]
    pub filter: IncidentFilter,
}

/// The stored form of a filter. Its JSON leaves out fields, which a format without names cannot.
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
        // An empty list of ids must not select every incident by accident.
        if ids.is_empty() == filter.is_none() {
            return Err(CheckError::Malformed {
                detail: "give either `ids` or `filter`".to_owned(),
            });
        }
        let remedy = match action {
            api::RepairAction::Retry => input.map_or(Remedy::Retry { rerun }, |input| {
                Remedy::RetryWith { input: serde_json::Value::Object(input).to_string(), rerun }
            }),
            api::RepairAction::Resolve => Remedy::Resolve(output.into()),
            api::RepairAction::Discard => Remedy::Discard,
        };
        Ok(RepairCommand { machine, remedy, ids, filter: filter.unwrap_or_default() })
    }

    fn selects(&self, incident: &Blocked) -> bool {
        // Resolving a failed `onDone` replaces a real output, so a filter must ask for that kind.
        let replaces_output = matches!(self.remedy, Remedy::Resolve(_))
            && incident.subject.kind == WorkKind::Transition;
        let is_explicit = !self.ids.is_empty() || self.filter.kind.is_some();
        incident.matches(&self.filter) && (is_explicit || !replaces_output)
    }

    pub(crate) fn check(&self) -> Result<(), CheckError> {
        check_machine(&self.machine)?;
        if self.ids.len() > api::MAX_REPAIR_IDS {
            return Err(malformed("ids")(format!("must be at most {}", api::MAX_REPAIR_IDS)));
        }
        match &self.remedy {
            Remedy::Resolve(output) => output.check(),
            Remedy::RetryWith { input, .. } if self.ids.len() == 1 => check_json("input", input),
            Remedy::RetryWith { .. } => Err(malformed("input")("needs the id of one incident")),
            Remedy::Retry { .. } | Remedy::Discard => Ok(()),
        }
    }
}

impl Apply<'_> {
    /// Returns the next number that a command may select. An id beyond `rest` is returned too, so that it
    /// is reported as missing.
    pub(crate) fn next_incident(&self, command: &RepairCommand, rest: &Range<u64>) -> Option<u64> {
        self.meter.charge(SEEK_COST);
        let RepairCommand { machine, ids, filter, .. } = command;
        if !ids.is_empty() {
            return ids.iter().copied().filter(|id| *id >= rest.start).min();
        }
        let instance = filter.instance.as_deref();
        let mut numbers =
            Blocked::numbers(&self.db.storage, machine, instance, Status::Incident, rest.start);
        numbers.next().filter(|number| rest.contains(number))
    }

    /// Returns whether the command selects the incident, and has repaired it.
    pub(crate) fn repair_if_selected(
        &mut self,
        command: &RepairCommand,
        number: u64,
        rest: &Range<u64>,
    ) -> Result<bool, Failure> {
        match self.read_incident(&command.machine, number).filter(|_| rest.contains(&number)) {
            Some(incident) if command.selects(&incident) => {
                self.repair_incident(&incident, &command.remedy).map(|()| true)
            }
            None if !command.ids.is_empty() => Err(Reason::IncidentNotFound.into()),
            Some(_) | None => Ok(false),
        }
    }

    /// Describes an incident, with the input of its item or the payload of its event.
    pub(crate) fn describe_with_input(&mut self, incident: Blocked) -> api::Incident {
        let input = if let Job::RepairItem(key) = &incident.job {
            self.input_of(*key)
        } else if let Job::Deliver(message) | Job::Return(message, _) = &incident.job {
            message.event.data.clone()
        } else {
            None
        };
        let input = input.and_then(|text| serde_json::from_str(&text).ok());
        api::Incident { input, ..incident.describe_incident() }
    }

    /// The incidents of a purged instance are gone, even before a job has removed their records.
    fn read_incident(&self, machine: &str, number: u64) -> Option<Blocked> {
        Blocked::read(&self.db.storage, machine, Status::Incident, number, self.meter)
            .filter(|it| !self.db.events.was_purged(&self.db.storage, &it.subject.instance))
    }

    fn repair_incident(&mut self, selected: &Blocked, remedy: &Remedy) -> Result<(), Failure> {
        let owner = &selected.subject.instance;
        let number = selected.hold.number;
        (self.on_step)(Choice::Repair(number));
        // An overdue timer may cancel the work.
        self.catch_up(&owner.machine, &owner.id)?;
        let Blocked { job, hold, .. } =
            self.read_incident(&owner.machine, number).ok_or(Reason::IncidentNotFound)?;
        match (job, remedy) {
            (Job::RepairItem(key), _) => self.repair_item(key, remedy)?,
            (Job::AdvanceRun(key), _) => self.repair_run(key, remedy)?,
            (_, Remedy::RetryWith { .. }) => return Err(Reason::HasNoInput.into()),
            (_, Remedy::Resolve(_)) => return Err(Reason::NeedsNoOutput.into()),
            (job, Remedy::Retry { .. }) => self.run_job(&owner.machine, job, Some(hold)),
            (Job::RetryStep(_), Remedy::Discard) => self.discard_step(owner, hold)?,
            (_, Remedy::Discard) => self.blocked_mut().lift(&owner.machine, Some(hold)),
        }
        if let Some(again) = self.read_incident(&owner.machine, number) {
            return Err(again.failure);
        }
        let action = match remedy {
            Remedy::Retry { .. } | Remedy::RetryWith { .. } => IncidentAction::Retried,
            Remedy::Resolve(_) => IncidentAction::Resolved,
            Remedy::Discard => IncidentAction::Discarded,
        };
        self.db.blocked.add_notice(selected.notice(action));
        self.publish_notices();
        Ok(())
    }
}
