//! Incidents and waiting work (ADR 19).

use quorate_api::access::Role;
use quorate_api::incident::{
    BlockedCounts, CauseExample, Incident, IncidentCause, IncidentFilter, IncidentList,
    IncidentSummary, MAX_SUMMARY_CAUSES, MachineIncidents, WaitingList, WorkProblems,
};
use quorate_api::task::{TaskError, error_code};
use quorate_machine::{QueryError, View};

use super::request::read::page_len;
use super::{Page, Read, RequestContext, Service};
use crate::error::Result;
use crate::query;

/// The maximum number of causes of one machine that get a finding of their own.
const MAX_REPORTED_CAUSES: usize = 5;
/// The maximum number of searches for an example in one status of the cluster. Each can read
/// thousands of incidents, and the status must be quick.
const MAX_EXAMPLE_SEARCHES: usize = 10;

impl Service {
    /// Counts the blocked work of all machines that the caller may read.
    pub(crate) async fn incident_summary(
        &self,
        context: &RequestContext,
    ) -> Result<Read<IncidentSummary>> {
        self.authorize(context, Role::Reader)?;
        let caller = context.clone();
        let summarize = move |view: &View, _| {
            let mut machines = Vec::new();
            for BlockedCounts { machine, incidents, waiting } in view.blocked_counts() {
                if caller.has_role(Role::Reader, &machine) {
                    let (mut causes, _) = causes_and_oldest(view, &machine)?;
                    causes.truncate(MAX_SUMMARY_CAUSES);
                    machines.push(MachineIncidents { machine, incidents, waiting, causes });
                }
            }
            Ok(IncidentSummary { machines })
        };
        self.scan(context, summarize).await
    }

    pub(crate) async fn list_incidents(
        &self,
        context: &RequestContext,
        machine: String,
        filter: IncidentFilter,
        page: Page,
    ) -> Result<Read<IncidentList>> {
        self.authorize_machine(context, Role::Reader, &machine)?;
        let limit = page_len(page.limit)?;
        let cursors = self.cursors(("incidents", &machine, &filter))?;
        let from = cursors.decode(page.cursor)?;
        let read = self.scan(context, move |view, _| {
            view.incidents(&machine, &filter, limit, from.as_deref())
        });
        Ok(read.await?.map(|list| IncidentList { cursor: cursors.encode(list.cursor), ..list }))
    }

    pub(crate) async fn list_waiting(
        &self,
        context: &RequestContext,
        machine: String,
        page: Page,
    ) -> Result<Read<WaitingList>> {
        self.authorize_machine(context, Role::Reader, &machine)?;
        let limit = page_len(page.limit)?;
        let cursors = self.cursors(("waiting", &machine))?;
        let from = cursors.decode(page.cursor)?;
        let read =
            self.scan(context, move |view, _| view.waiting_work(&machine, limit, from.as_deref()));
        Ok(read.await?.map(|list| WaitingList { cursor: cursors.encode(list.cursor), ..list }))
    }

    /// The problems of the machines that the caller may monitor, as far as this node has applied
    /// the log. Waits are measured up to the Unix time `now_ms`.
    pub(crate) async fn local_work_problems(
        &self,
        context: &RequestContext,
        now_ms: u64,
    ) -> Result<Vec<WorkProblems>> {
        let permit = self.shares.lookups.acquire(context.client.clone()).await;
        let view = query::local_view(&self.node).await?;
        let mut counts = view.blocked_counts();
        counts.retain(|it| context.may_monitor(&it.machine));
        query::run(permit, move || work_problems(&view, counts, view.time_at(now_ms))).await
    }
}

/// Removes the details of the incidents whose machines the caller may not read. The incidents
/// themselves stay, because they explain why an ancestor does not proceed.
pub(super) fn redact(context: &RequestContext, incidents: &mut [Incident]) {
    for incident in incidents.iter_mut().filter(|it| !context.has_role(Role::Reader, &it.machine)) {
        incident.instance.clear();
        incident.name.clear();
        incident.state = None;
        incident.target = None;
        incident.input = None;
        incident.error = TaskError {
            code: error_code::REDACTED.to_owned(),
            message: format!("the details need the role `reader:{}`", incident.machine),
            stack: None,
        };
    }
}

fn work_problems(
    view: &View,
    counts: Vec<BlockedCounts>,
    now_ms: u64,
) -> Result<Vec<WorkProblems>, QueryError> {
    let mut problems = Vec::new();
    let mut searches = 0;
    for BlockedCounts { machine, incidents, waiting } in counts {
        let (all_causes, oldest) = causes_and_oldest(view, &machine)?;
        let mut causes = Vec::new();
        for cause in all_causes.into_iter().take(MAX_REPORTED_CAUSES) {
            let mut example = oldest.clone().filter(|incident| has_cause(incident, &cause));
            if example.is_none() && searches < MAX_EXAMPLE_SEARCHES {
                searches += 1;
                example = view.incidents(&machine, &filter_for(&cause), 1, None)?.incidents.pop();
            }
            causes.push(CauseExample { cause, instance: example.map(|it| it.instance) });
        }
        let first_waiting =
            if waiting > 0 { view.waiting_work(&machine, 1, None)?.waiting.pop() } else { None };
        let long_wait = first_waiting.and_then(|work| work.into_long_wait(now_ms));
        if incidents > 0 || long_wait.is_some() {
            problems.push(WorkProblems { machine, incidents, causes, waiting, long_wait });
        }
    }
    Ok(problems)
}

/// Reads the causes of a machine's incidents, and the oldest incident. A deleted machine can still
/// have blocked work, which must not fail a query about all machines.
fn causes_and_oldest(
    view: &View,
    machine: &str,
) -> Result<(Vec<IncidentCause>, Option<Incident>), QueryError> {
    match view.incidents(machine, &IncidentFilter::default(), 1, None) {
        Ok(mut list) => Ok((list.causes, list.incidents.pop())),
        Err(QueryError::MachineNotFound { .. }) => Ok((Vec::new(), None)),
        Err(error) => Err(error),
    }
}

fn has_cause(incident: &Incident, cause: &IncidentCause) -> bool {
    incident.kind == cause.kind
        && incident.state == cause.state
        && incident.name == cause.name
        && incident.error.code == cause.code
}

fn filter_for(cause: &IncidentCause) -> IncidentFilter {
    IncidentFilter {
        instance: None,
        kind: Some(cause.kind),
        state: cause.state.clone(),
        name: Some(cause.name.clone()),
        code: Some(cause.code.clone()),
    }
}
