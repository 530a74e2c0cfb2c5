//! Incidents and waiting work.

use axum::extract::State;
use quorate_api::incident::{IncidentFilter, IncidentList, IncidentSummary, WaitingList, WorkKind};
use serde::Deserialize;

use super::extract::common::ReadParams;
use super::extract::{MachinePath, PageParams, Path, Query};
use super::openapi::resource;
use crate::error::Result;
use crate::service::{Read, RequestContext, Service};

resource![incident_summary, list_incidents, list_waiting];

/// Count the incidents and the waiting work of all machines
///
/// Covers only the machines that the caller may read.
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/incidents", tag = "incidents", params(ReadParams),
    responses((status = 200, description = "The counts and the most frequent causes.", body = IncidentSummary)),
    extensions(("x-role" = json!("reader")), ("x-method" = json!("incidents.summary"))),
))]
async fn incident_summary(
    State(service): State<Service>,
    context: RequestContext,
) -> Result<Read<IncidentSummary>> {
    service.incident_summary(&context).await
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct IncidentParams {
    /// Only incidents of the instance with this id, without those of its descendants.
    instance: Option<String>,
    /// Only incidents of this kind of work.
    kind: Option<WorkKind>,
    /// Only incidents whose work belongs to this state or one of its descendants.
    state: Option<String>,
    /// Only incidents of the invocation, the timer or the event with this name.
    name: Option<String>,
    /// Only incidents whose error has this code.
    code: Option<String>,
}

/// List the incidents of a machine
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/machines/{machine}/incidents", tag = "incidents",
    params(MachinePath, IncidentParams, PageParams, ReadParams),
    responses((status = 200, description = "One page of incidents.", body = IncidentList)),
    extensions(("x-role" = json!("reader"))),
))]
async fn list_incidents(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
    Query(query): Query<IncidentParams>,
    Query(page): Query<PageParams>,
) -> Result<Read<IncidentList>> {
    let IncidentParams { instance, kind, state, name, code } = query;
    let filter = IncidentFilter { instance, kind, state, name, code };
    service.list_incidents(&context, path.machine, filter, page.into()).await
}

/// List the waiting work of a machine
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/machines/{machine}/waiting", tag = "incidents",
    params(MachinePath, PageParams, ReadParams),
    responses((status = 200, description = "One page of waiting work.", body = WaitingList)),
    extensions(("x-role" = json!("reader"))),
))]
async fn list_waiting(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
    Query(page): Query<PageParams>,
) -> Result<Read<WaitingList>> {
    service.list_waiting(&context, path.machine, page.into()).await
}
