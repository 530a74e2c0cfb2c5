//! Lists incidents and waiting work, and repairs incidents.

use futures_util::stream;
use quorate_api::header::QUORATE_ACTOR;
use quorate_api::incident::{
    IncidentFilter, IncidentList, RepairAction, RepairIncidents, Repaired, WaitingList,
};
use serde::Serialize;

use super::tasks::accepted;
use crate::http::Operation;
use crate::operations::draft::{Draft, ResponseFuture};
use crate::operations::reads::list::List;
use crate::{Client, ClientError, Items, Machine};

/// The incidents that [`Client::repair_incidents`] acts on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum IncidentSelection {
    /// These incidents, 1 to 1,000.
    Ids(Vec<u64>),
    /// Those that match, and exist when the operation begins. The default filter matches all.
    Matching(IncidentFilter),
}

/// Incidents and waiting work.
impl Client {
    /// Lists the incidents of a machine that match a filter, oldest first. The first page also
    /// counts all incidents of the machine by their cause.
    ///
    /// # Errors
    ///
    /// Reading the list is refused with `machine_not_found`. See also [`List::page`].
    pub fn list_incidents(
        &self,
        machine: impl Machine,
        filter: &IncidentFilter,
    ) -> List<IncidentList> {
        let IncidentFilter { instance, kind, state, name, code } = filter;
        let operation = Operation::get(&["v1", "machines", machine.name(), "incidents"])
            .query("instance", instance.as_ref())
            .query("kind", kind.map(|kind| kind.as_str()))
            .query("state", state.as_ref())
            .query("name", name.as_ref())
            .query("code", code.as_ref());
        List::new(Draft::new(self, machine.name()), operation)
    }

    /// Lists the work of a machine that goes on by itself once its cause has passed, oldest first.
    ///
    /// # Errors
    ///
    /// Reading the list is refused with `machine_not_found`. See also [`List::page`].
    pub fn list_waiting(&self, machine: impl Machine) -> List<WaitingList> {
        let operation = Operation::get(&["v1", "machines", machine.name(), "waiting"]);
        List::new(Draft::new(self, machine.name()), operation)
    }

    /// Retries, resolves or discards incidents.
    ///
    /// # Errors
    ///
    /// Rejected with `machine_not_found`. Refused with `invalid_argument` if there are no ids or too
    /// many, or if an option does not belong to the action. See also the
    /// [common errors](Client#errors); it needs the role `operator`. An incident that cannot be
    /// repaired is not an error, but is listed as `failed`.
    ///
    /// # Examples
    ///
    /// ```
    #[doc = connect!()]
    /// use quorate_client::IncidentSelection;
    /// use quorate_client::api::incident::{IncidentFilter, RepairAction};
    ///
    /// let filter = IncidentFilter { code: Some("unauthorized".into()), ..Default::default() };
    /// let selection = IncidentSelection::Matching(filter);
    /// let result = client.repair_incidents("lifecycle", RepairAction::Retry, selection).await?;
    /// println!("retried {}; {} are left", result.repaired, result.failed.len());
    /// # Ok(()) }
    /// ```
    pub fn repair_incidents(
        &self,
        machine: impl Machine,
        action: RepairAction,
        incidents: IncidentSelection,
    ) -> Repair {
        let (ids, filter) = match incidents {
            IncidentSelection::Ids(ids) => (ids, None),
            IncidentSelection::Matching(filter) => (Vec::new(), Some(filter)),
        };
        let body = RepairIncidents {
            action,
            ids,
            filter,
            output: None,
            input: None,
            rerun: false,
            dry_run: false,
            cursor: None,
        };
        Repair { draft: Draft::new(self, machine.name()), body }
    }
}

/// An operation on incidents; [`Client::repair_incidents`] has its errors.
///
/// The cluster works in bounded steps. Awaiting the operation carries out all of them, and returns
/// their sum. After an error, the earlier steps remain applied: a rejection concerns only the last.
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Repair {
    draft: Draft,
    body: RepairIncidents,
}

impl Repair {
    /// Sets the output with which each task or child is resolved. Default: `{}`.
    pub fn output(mut self, output: impl Serialize) -> Self {
        self.body.output = self.draft.encode("output", output);
        self
    }

    /// Retries one task or child with another input, which must serialize to an object.
    pub fn input(mut self, input: impl Serialize) -> Self {
        self.body.input = self.draft.encode("input", input);
        self
    }

    /// Lets a retry repeat work that has been done: run a handler again whose output does not fit,
    /// or replace a deleted child.
    pub fn rerun(mut self) -> Self {
        self.body.rerun = true;
        self
    }

    /// Only finds out what would happen.
    pub fn dry_run(mut self) -> Self {
        self.body.dry_run = true;
        self
    }

    /// Sets the user on whose behalf the operation is made, for the histories.
    pub fn actor(mut self, actor: impl Into<String>) -> Self {
        self.draft.headers.insert(QUORATE_ACTOR, actor.into());
        self
    }

    /// Returns all steps, and carries out each one when it is read.
    pub fn stream(self) -> Items<Repaired> {
        Items::new(stream::try_unfold(Some(self), |request| async move {
            let Some(mut request) = request else { return Ok(None) };
            let step = request.next_step().await?;
            let rest = step.cursor.is_some().then_some(request);
            Ok(Some((step, rest)))
        }))
    }

    async fn next_step(&mut self) -> Result<Repaired, ClientError> {
        let path = ["v1", "machines", &self.draft.machine, "incidents", "repair"];
        let operation = Operation::post(&path).json(&self.body)?;
        let step: Repaired = accepted(self.draft.send(operation).await?)?;
        self.body.cursor.clone_from(&step.cursor);
        Ok(step)
    }
}

impl IntoFuture for Repair {
    type Output = Result<Repaired, ClientError>;
    type IntoFuture = ResponseFuture<Repaired>;

    fn into_future(mut self) -> Self::IntoFuture {
        Box::pin(async move {
            let mut sum = self.next_step().await?;
            while sum.cursor.is_some() {
                let step = self.next_step().await;
                let step = step.map_err(|error| error.after_earlier_steps(self.body.dry_run))?;
                sum.repaired += step.repaired;
                sum.failed.extend(step.failed);
                sum.cursor = step.cursor;
            }
            Ok(sum)
        })
    }
}
