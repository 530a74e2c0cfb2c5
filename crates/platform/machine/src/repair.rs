//! What operators do with incidents: retry, resolve or discard them (`docs/reference/incidents.md`).

use std::ops::Range;
use std::sync::Arc;

use quorate_api::incident::{self as api, IncidentAction, IncidentFilter, WorkKind};
use serde::{Deserialize, Serialize};

use crate::blocked::{Blocked, Status};
use crate::choice::Choice;
use crate::cost::SEEK_COST;
use crate::error::{
    Applied, CheckError, Failure, Reason, Rejected, check_json, check_machine, malformed,
};
use crate::instance::Apply;
use crate::invocation::Remedy;
use crate::job::Job;

/// A step ends after this many incidents that it could not repair, because its reply is cached and
/// must stay small.
const MAX_FAILED: usize = 100;

/// Repairs incidents of one machine, as many as one log entry has room for.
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
    /// Whether only to find out what would happen.
    pub dry_run: bool,
    /// The ids that the previous step has left.
    pub cursor: Option<Range<u64>>,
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

/// The reply to one step of a [`RepairCommand`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Repaired {
    /// The number of incidents that are gone.
    pub repaired: u64,
    /// The id of each incident that could not be repaired, with the reason.
    pub failed: Vec<(u64, Failure)>,
    /// The `cursor` of the next step. `None` after the last step.
    pub cursor: Option<Range<u64>>,
}

impl RepairCommand {
    /// Builds the command from the body of a request.
    ///
    /// # Errors
    /// If the fields contradict each other, or the cursor is not one of a response.
    pub fn new(machine: String, body: api::RepairIncidents) -> Result<RepairCommand, CheckError> {
        let api::RepairIncidents { action, ids, filter, output, input, rerun, dry_run, cursor } =
            body;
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
                Remedy::RetryWith(serde_json::Value::Object(input).to_string())
            }),
            api::RepairAction::Resolve => Remedy::Resolve(output.into()),
            api::RepairAction::Discard => Remedy::Discard,
        };
        let read = |text: String| {
            let range = text
                .split_once('-')
                .and_then(|(start, end)| Some(start.parse().ok()?..end.parse().ok()?));
            range
                .ok_or_else(|| malformed("cursor")("pass that of the previous response, unchanged"))
        };
        Ok(RepairCommand {
            machine,
            remedy,
            ids,
            filter: filter.unwrap_or_default(),
            dry_run,
            cursor: cursor.map(read).transpose()?,
        })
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
            Remedy::RetryWith(input) if self.ids.len() == 1 => check_json("input", input),
            Remedy::RetryWith(_) => Err(malformed("input")("needs the id of one incident")),
            Remedy::Retry { .. } | Remedy::Discard => Ok(()),
        }
    }
}

impl From<Repaired> for api::Repaired {
    fn from(step: Repaired) -> api::Repaired {
        let convert =
            |(id, failure): (u64, Failure)| api::FailedRepair { id, error: failure.into() };
        api::Repaired {
            repaired: step.repaired,
            failed: step.failed.into_iter().map(convert).collect(),
            cursor: step.cursor.map(|rest| format!("{}-{}", rest.start, rest.end)),
        }
    }
}

impl Apply<'_> {
    pub(crate) fn repair(&mut self, command: &RepairCommand) -> Applied<Repaired> {
        let Some(machine) = self.db.catalog.get(&command.machine) else {
            return Err(Rejected::machine_not_found(self.entry, &command.machine));
        };
        let machine = machine.latest().shared_name();
        if command.dry_run {
            return Ok(self.on_copy(|apply| apply.repair_step(&machine, command)));
        }
        Ok(self.repair_step(&machine, command))
    }

    fn repair_step(&mut self, machine: &Arc<str>, command: &RepairCommand) -> Repaired {
        let RepairCommand { ids, filter, remedy, .. } = command;
        // The operation leaves out the incidents that arise meanwhile, so it ends.
        let mut rest = command.cursor.clone().unwrap_or(0..self.db.blocked.last_number() + 1);
        let mut step = Repaired::default();
        for done in 0.. {
            self.meter.charge(SEEK_COST);
            let next = if ids.is_empty() {
                let mut numbers = Blocked::numbers(
                    &self.db.storage,
                    machine,
                    filter.instance.as_deref(),
                    Status::Incident,
                    rest.start,
                );
                numbers.next().filter(|number| *number < rest.end)
            } else {
                ids.iter().copied().filter(|id| *id >= rest.start).min()
            };
            let Some(number) = next else { break };
            if done == self.db.limits().max_tasks_per_step
                || step.failed.len() == MAX_FAILED
                || self.meter.is_exhausted()
            {
                step.cursor = Some(rest);
                break;
            }
            let result = match self.read_incident(machine, number).filter(|_| number < rest.end) {
                Some(incident) if command.selects(&incident) => {
                    Some(self.repair_incident(&incident, remedy))
                }
                Some(_) => None,
                None => (!ids.is_empty()).then(|| Err(Reason::IncidentNotFound.into())),
            };
            match result {
                Some(Ok(())) => step.repaired += 1,
                Some(Err(failure)) => step.failed.push((number, failure.without_text())),
                None => {}
            }
            let Some(next) = number.checked_add(1) else { break };
            rest.start = next;
        }
        step
    }

    /// Describes an incident, with the input of its item or the payload of its event.
    pub(crate) fn describe_with_input(&mut self, incident: Blocked) -> api::Incident {
        let input = match &incident.job {
            Some(Job::RepairItem(key)) => self.input_of(*key),
            Some(Job::Deliver(message) | Job::Return(message, _)) => message.event.data.clone(),
            Some(_) | None => None,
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
            (Some(Job::RepairItem(key)), _) => self.repair_item(key, remedy)?,
            (Some(Job::AdvanceRun(key)), _) => self.repair_run(key, remedy)?,
            (_, Remedy::RetryWith(_)) => return Err(Reason::HasNoInput.into()),
            (_, Remedy::Resolve(_)) => return Err(Reason::NeedsNoOutput.into()),
            (Some(job), Remedy::Retry { .. }) => self.run_job(&owner.machine, job, Some(hold)),
            (None, Remedy::Retry { .. }) => return Err(Reason::CannotRetry.into()),
            (Some(Job::RetryStep(_)), Remedy::Discard) => self.discard_step(owner, hold)?,
            (_, Remedy::Discard) => self.blocked_mut().lift(&owner.machine, Some(hold)),
        }
        if let Some(again) = self.read_incident(&owner.machine, number) {
            return Err(again.failure);
        }
        let action = match remedy {
            Remedy::Retry { .. } | Remedy::RetryWith(_) => IncidentAction::Retried,
            Remedy::Resolve(_) => IncidentAction::Resolved,
            Remedy::Discard => IncidentAction::Discarded,
        };
        self.db.blocked.add_notice(selected.notice(action));
        self.publish_notices();
        Ok(())
    }
}
