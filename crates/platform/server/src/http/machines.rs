//! `/v1/machines`: definitions, simulations and migrations.

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use quorate_api::definition::{
    DefinitionApplied, MachineDefinition, MachineList, MachineResumed, MachineSuspended,
};
use quorate_api::deletion::{DeletedMachine, Deletion};
use quorate_api::deployment::{ApplyDefinitions, Deployment};
use quorate_api::simulation::{Simulate, Simulated};
use quorate_api::statistics::Statistics;
use quorate_machine::Format;
use serde::Deserialize;

#[cfg(feature = "schemas")]
use super::annotations::Rejections;
use super::extract::common::{ReadParams, Timeout, WriteHeaders};
use super::extract::{Json, MachinePath, PageParams, Path, Query, RawBody, require_media_type};
use super::openapi::resource;
use super::response;
use crate::error::Result;
use crate::http::request::media_type;
use crate::service::{Read, RequestContext, Service};

resource![
    list_machines,
    apply_definitions,
    define_machine,
    get_machine,
    delete_machine,
    suspend_machine,
    resume_machine,
    simulate,
    get_statistics,
];

/// List machines
///
/// Lists only the machines that the caller may read.
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/machines", tag = "machines", params(PageParams, ReadParams),
    responses((status = 200, description = "One page of machines.", body = MachineList)),
    extensions(("x-role" = json!("reader"))),
))]
async fn list_machines(
    State(service): State<Service>,
    context: RequestContext,
    Query(page): Query<PageParams>,
) -> Result<Read<MachineList>> {
    service.list_machines(&context, page.into()).await
}

/// Apply definitions
///
/// Adds all the definitions or none, after checking them against every version in use. If they would
/// break one, the request fails with `refused` and a list of `breaks`. A dry run returns these in its
/// plan instead. The caller needs the role for each of the machines.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/deployments", tag = "machines", params(Timeout, WriteHeaders),
    request_body = ApplyDefinitions,
    responses((status = 200, description = "What was done, or would be done.", body = Deployment)),
    extensions(("x-role" = json!("definer"))),
))]
async fn apply_definitions(
    State(service): State<Service>,
    context: RequestContext,
    Json(request): Json<ApplyDefinitions>,
) -> Result<Json<Deployment>> {
    service.apply_definitions(&context, request).await.map(Json)
}

/// Define a machine
///
/// Applies a deployment that has one definition and no options, so that a file can be sent as it
/// is. An invalid definition fails with 422 and a list of `errors`.
#[cfg_attr(feature = "schemas", utoipa::path(
    put, path = "/v1/machines/{machine}", tag = "machines", params(MachinePath, Timeout, WriteHeaders),
    request_body(content((BTreeMap<String, Value> = "application/json"), (String = "application/toml"))),
    responses(
        (status = 200, description = "The same definition already exists.", body = DefinitionApplied),
        (status = 201, description = "The version was added.", body = DefinitionApplied),
    ),
    extensions(("x-role" = json!("definer"))),
))]
async fn define_machine(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
    headers: HeaderMap,
    RawBody(source): RawBody,
) -> Result<(StatusCode, Json<DefinitionApplied>)> {
    let format = match media_type(&headers).as_deref() {
        Some("application/toml" | "text/x-toml") => Format::Toml,
        _ => require_media_type(&headers, "application/json").map(|()| Format::Json)?,
    };
    let applied = service.define_machine(&context, path.machine, source, format).await?;
    Ok((if applied.created { StatusCode::CREATED } else { StatusCode::OK }, Json(applied)))
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct VersionParams {
    /// The version of the definition. Defaults to the latest.
    version: Option<u64>,
}

/// Get a definition
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/machines/{machine}", tag = "machines", params(MachinePath, VersionParams, ReadParams),
    responses((status = 200, description = "The definition in canonical form.", body = MachineDefinition)),
    extensions(("x-role" = json!("reader"))),
))]
async fn get_machine(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
    Query(query): Query<VersionParams>,
) -> Result<Read<MachineDefinition>> {
    service.get_machine(&context, path.machine, query.version).await
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct DeleteParams {
    /// Delete it even if another machine's version in use refers to it, or it has messages in
    /// flight.
    force: Option<bool>,
}

/// Delete a machine that has no instances
#[cfg_attr(feature = "schemas", utoipa::path(
    delete, path = "/v1/machines/{machine}", tag = "machines", params(MachinePath, DeleteParams, Timeout, WriteHeaders),
    responses((status = 200, description = "The machine was deleted.", body = Deletion<DeletedMachine>), Rejections),
    extensions(("x-role" = json!("definer"))),
))]
async fn delete_machine(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
    Query(query): Query<DeleteParams>,
) -> Result<Response> {
    let force = query.force.unwrap_or_default();
    let deletion = service.delete_machine(&context, path.machine, force).await?;
    Ok(response::outcome(deletion.status_codes(), &deletion))
}

/// Suspend a machine
///
/// Until it is resumed, its timers, tasks, messages and children wait, and it rejects proposals.
/// Use it to stop a runaway machine. Reads still work.
///
/// Fails with `machine_not_found` if there is no such machine.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/machines/{machine}/suspend", tag = "machines", params(MachinePath, Timeout, WriteHeaders),
    responses((status = 200, description = "The machine is suspended.", body = MachineSuspended)),
    extensions(("x-role" = json!("operator")), ("x-method" = json!("machines.suspend"))),
))]
async fn suspend_machine(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
) -> Result<Json<MachineSuspended>> {
    service.suspend_machine(&context, path.machine).await.map(Json)
}

/// Resume a suspended machine
///
/// If it was suspended after a panic whose cause is still there, all nodes stop again.
///
/// Fails with `machine_not_found` if the name is neither suspended nor that of a machine.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/machines/{machine}/resume", tag = "machines", params(MachinePath, Timeout, WriteHeaders),
    responses((status = 200, description = "The machine is no longer suspended.", body = MachineResumed)),
    extensions(("x-role" = json!("operator")), ("x-method" = json!("machines.resume"))),
))]
async fn resume_machine(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
) -> Result<Json<MachineResumed>> {
    service.resume_machine(&context, path.machine).await.map(Json)
}

/// Simulate an instance
///
/// Creates an instance in memory, sends it events and advances its clock. Nothing is stored.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/machines/{machine}/simulate", tag = "machines",
    params(MachinePath, VersionParams, ReadParams), request_body = Simulate,
    responses((status = 200, description = "What happened. Steps may have been rejected.", body = Simulated)),
    extensions(("x-role" = json!("reader")), ("x-read-only" = json!(true))),
))]
async fn simulate(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
    Query(query): Query<VersionParams>,
    Json(request): Json<Simulate>,
) -> Result<Read<Simulated>> {
    service.simulate(&context, path.machine, query.version, request).await
}

/// Get the statistics of a machine
///
/// Returns the instances in each state, and how often and after how long each transition was taken.
///
/// Fails with `machine_not_found` if there is no such machine.
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/machines/{machine}/statistics", tag = "machines", params(MachinePath, ReadParams),
    responses((status = 200, description = "The statistics.", body = Statistics)),
    extensions(("x-role" = json!("reader")), ("x-method" = json!("machines.statistics"))),
))]
async fn get_statistics(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
) -> Result<Read<Statistics>> {
    service.get_statistics(&context, path.machine).await
}
