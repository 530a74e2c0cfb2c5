//! Bulk jobs.

use axum::extract::State;
use axum::response::Response;
use quorate_api::bulk::{Bulk, BulkJob, BulkJobList, BulkOutcome};
use quorate_api::incident::RepairIncidents;
use quorate_api::migration::Migrate;
use quorate_api::task::RetryAllTasks;
use serde::Deserialize;

#[cfg(feature = "schemas")]
use super::annotations::Rejections;
use super::extract::common::{ReadParams, Timeout, WriteHeaders};
use super::extract::{Json, MachinePath, Path, Query};
use super::openapi::resource;
use super::response;
use super::tasks::MachineFilter;
use crate::error::Result;
use crate::service::{Read, RequestContext, Service};

resource![
    bulk,
    migrate,
    repair_incidents,
    retry_all_tasks,
    list_bulk_jobs,
    get_bulk_job,
    cancel_bulk_job
];

/// Propose an event to, or delete, all instances that match a filter
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/machines/{machine}/bulk", tag = "bulk jobs",
    params(MachinePath, Timeout, WriteHeaders), request_body = Bulk,
    responses((status = 200, description = "The job, or its dry run.", body = BulkOutcome), Rejections),
    extensions(("x-role" = json!("proposer"))),
))]
async fn bulk(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
    Json(request): Json<Bulk>,
) -> Result<Response> {
    let outcome = service.bulk(&context, path.machine, request).await?;
    Ok(response::outcome(outcome.status_codes(), &outcome))
}

/// Migrate instances to the latest version
///
/// An instance whose work would be repeated or dropped is refused, and the others migrate. To find such
/// instances beforehand, make a dry run.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/machines/{machine}/migration", tag = "bulk jobs",
    params(MachinePath, Timeout, WriteHeaders), request_body = Migrate,
    responses((status = 200, description = "The job, or its dry run.", body = BulkOutcome), Rejections),
    extensions(("x-role" = json!("definer"))),
))]
async fn migrate(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
    Json(request): Json<Migrate>,
) -> Result<Response> {
    let outcome = service.migrate(&context, path.machine, request).await?;
    Ok(response::outcome(outcome.status_codes(), &outcome))
}

/// Retry, resolve or discard incidents
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/machines/{machine}/incidents/repair", tag = "bulk jobs",
    params(MachinePath, Timeout, WriteHeaders), request_body = RepairIncidents,
    responses((status = 200, description = "The job, or its dry run.", body = BulkOutcome), Rejections),
    extensions(("x-role" = json!("operator"))),
))]
async fn repair_incidents(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
    Json(request): Json<RepairIncidents>,
) -> Result<Response> {
    let outcome = service.repair_incidents(&context, path.machine, request).await?;
    Ok(response::outcome(outcome.status_codes(), &outcome))
}

/// Immediately retry all tasks that are in backoff
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/machines/{machine}/tasks/retry-all", tag = "bulk jobs",
    params(MachinePath, Timeout, WriteHeaders), request_body = RetryAllTasks,
    responses((status = 200, description = "The job, or its dry run.", body = BulkOutcome), Rejections),
    extensions(("x-role" = json!("operator"))),
))]
async fn retry_all_tasks(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
    Json(request): Json<RetryAllTasks>,
) -> Result<Response> {
    let outcome = service.retry_all_tasks(&context, path.machine, request).await?;
    Ok(response::outcome(outcome.status_codes(), &outcome))
}

/// List bulk jobs
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/bulk-jobs", tag = "bulk jobs", params(MachineFilter, ReadParams),
    responses((status = 200, description = "The jobs.", body = BulkJobList)),
    extensions(("x-role" = json!("reader")), ("x-method" = json!("jobs.list"))),
))]
async fn list_bulk_jobs(
    State(service): State<Service>,
    context: RequestContext,
    Query(filter): Query<MachineFilter>,
) -> Result<Read<BulkJobList>> {
    service.list_bulk_jobs(&context, filter.machine).await
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Path))]
struct JobPath {
    /// The id of the job.
    id: u64,
}

/// Get a bulk job
///
/// Fails with `job_not_found` if there is no such job, or if it ended long ago.
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/bulk-jobs/{id}", tag = "bulk jobs", params(JobPath, ReadParams),
    responses((status = 200, description = "The job.", body = BulkJob)),
    extensions(("x-role" = json!("reader")), ("x-method" = json!("jobs.get"))),
))]
async fn get_bulk_job(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<JobPath>,
) -> Result<Read<BulkJob>> {
    service.get_bulk_job(&context, path.id).await
}

/// Cancel a bulk job
///
/// Its changes remain. This has no effect on a job that has ended, and needs the role that starts a job
/// of its kind.
///
/// Fails with `job_not_found` if there is no such job, or if it ended long ago.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/bulk-jobs/{id}/cancel", tag = "bulk jobs", params(JobPath, Timeout, WriteHeaders),
    responses((status = 200, description = "The job, which has ended.", body = BulkJob)),
    extensions(("x-role" = json!("proposer")), ("x-method" = json!("jobs.cancel"))),
))]
async fn cancel_bulk_job(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<JobPath>,
) -> Result<Json<BulkJob>> {
    service.cancel_bulk_job(&context, path.id).await.map(Json)
}
