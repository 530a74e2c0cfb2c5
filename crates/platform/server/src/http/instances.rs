//! `/v1/machines/{machine}/instances`: creating, reading, listing and deleting instances.

use axum::extract::State;
use axum::response::Response;
use quorate_api::deletion::{Deleted, Deletion};
use quorate_api::history::{HistoryList, HistoryPage};
use quorate_api::instance::{Count, CreateInstance, Instance, ListPage};
use quorate_api::outcome::Outcome;
use quorate_api::relations::{Abandonment, ChildList};
use quorate_api::token::Etag;
use quorate_api::wait::{InstanceWait, WaitOutcome};
use serde::Deserialize;

#[cfg(feature = "schemas")]
use super::annotations::Rejections;
use super::extract::common::{ReadParams, Timeout, WriteHeaders};
use super::extract::{InstancePath, Json, MachinePath, PageParams, Path, Query, WhereParams};
use super::openapi::resource;
use super::response;
use crate::error::Result;
use crate::service::{DeleteOptions, InstanceFilter, Read, RequestContext, Service, flag};

resource![
    create_instance,
    list_instances,
    get_instance,
    delete_instance,
    get_history,
    list_histories,
    list_children,
    abandon,
    wait,
    count_instances
];

/// Create an instance
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/machines/{machine}/instances", tag = "instances", params(MachinePath, Timeout, WriteHeaders),
    request_body = CreateInstance,
    responses((status = 201, description = "The outcome is `created`.", body = Outcome), Rejections),
    extensions(("x-role" = json!("proposer"))),
))]
async fn create_instance(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
    Json(request): Json<CreateInstance>,
) -> Result<Response> {
    let outcome = service.create_instance(&context, path.machine, request).await?;
    Ok(response::outcome(outcome.status_codes(), &outcome))
}

/// List instances
///
/// Fails with `invalid_argument` if no index serves `order_by`, or if `cursor` is from another query.
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/machines/{machine}/instances", tag = "instances",
    params(MachinePath, InstanceFilter, WhereParams, PageParams, ReadParams),
    responses((status = 200, description = "One page of instances.", body = ListPage)),
    extensions(("x-role" = json!("reader"))),
))]
async fn list_instances(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
    Query(filter): Query<InstanceFilter>,
    Query(condition): Query<WhereParams>,
    Query(page): Query<PageParams>,
) -> Result<Read<ListPage>> {
    service.list_instances(&context, path.machine, filter, condition.bind()?, page.into()).await
}

/// Count instances by state
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/machines/{machine}/count", tag = "instances",
    params(MachinePath, WhereParams, ReadParams),
    responses((status = 200, description = "The counts.", body = Count)),
    extensions(("x-role" = json!("reader"))),
))]
async fn count_instances(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
    Query(query): Query<WhereParams>,
) -> Result<Read<Count>> {
    service.count_instances(&context, path.machine, query.bind()?).await
}

/// Get an instance
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/machines/{machine}/instances/{id}", tag = "instances", params(InstancePath, ReadParams),
    responses((status = 200, description = "The instance.", body = Instance)),
    extensions(("x-role" = json!("reader"))),
))]
async fn get_instance(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<InstancePath>,
) -> Result<Read<Instance>> {
    service.get_instance(&context, path.machine, path.id).await
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct DeleteParams {
    /// Delete the instance even if its state is not final, or if it has spawned work.
    /// Requires the operator role and a
    /// `reason`.
    #[serde(default, deserialize_with = "flag")]
    force: bool,
    /// Why the deletion is forced. It is recorded in the audit log.
    reason: Option<String>,
    /// Delete the instance even if its undo log has entries, which are then never undone. Requires
    /// the operator role.
    #[serde(default, deserialize_with = "flag")]
    skip_undo: bool,
    /// Reject the deletion with `conflict` unless the instance still has this etag.
    #[cfg_attr(feature = "schemas", param(value_type = Option<String>))]
    etag: Option<Etag>,
    /// Also erase its events from the feed, and all its data from the disks at the next compaction.
    /// This works for an instance that was deleted earlier, too. Requires the operator role.
    #[serde(default, deserialize_with = "flag")]
    purge: bool,
}

/// Delete an instance and its history
#[cfg_attr(feature = "schemas", utoipa::path(
    delete, path = "/v1/machines/{machine}/instances/{id}", tag = "instances",
    params(InstancePath, DeleteParams, Timeout, WriteHeaders),
    responses((status = 200, description = "The instance was deleted.", body = Deletion<Deleted>), Rejections),
    extensions(("x-role" = json!("proposer"))),
))]
async fn delete_instance(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<InstancePath>,
    Query(query): Query<DeleteParams>,
) -> Result<Response> {
    let DeleteParams { force, reason, skip_undo, etag, purge } = query;
    let force_reason = force.then(|| reason.unwrap_or_default());
    let options = DeleteOptions { force_reason, skip_undo, etag, purge };
    let deletion = service.delete_instance(&context, path.machine, path.id, options).await?;
    Ok(response::outcome(deletion.status_codes(), &deletion))
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct HistoryParams {
    /// The revision at which the page starts. Defaults to the oldest retained revision.
    from: Option<u64>,
    /// The maximum number of records on the page.
    #[cfg_attr(feature = "schemas", param(minimum = 1, maximum = 1000, default = 100))]
    limit: Option<i64>,
}

/// Get the history of an instance
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/machines/{machine}/instances/{id}/history", tag = "instances",
    params(InstancePath, HistoryParams, ReadParams),
    responses((status = 200, description = "One page of the history, oldest first.", body = HistoryPage)),
    extensions(("x-role" = json!("reader"))),
))]
async fn get_history(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<InstancePath>,
    Query(query): Query<HistoryParams>,
) -> Result<Read<HistoryPage>> {
    service.get_history(&context, path.machine, path.id, query.from, query.limit).await
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct HistoriesParams {
    /// Only instances whose id starts with this text.
    prefix: Option<String>,
    /// Only instances that are in this state now.
    state: Option<String>,
}

/// List the histories of many instances
///
/// A page ends with the instance that brings it to `limit` records.
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/machines/{machine}/histories", tag = "instances",
    params(MachinePath, HistoriesParams, WhereParams, PageParams, ReadParams),
    responses((status = 200, description = "The histories of some instances.", body = HistoryList)),
    extensions(("x-role" = json!("reader"))),
))]
async fn list_histories(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
    Query(filter): Query<HistoriesParams>,
    Query(condition): Query<WhereParams>,
    Query(page): Query<PageParams>,
) -> Result<Read<HistoryList>> {
    let HistoriesParams { prefix, state } = filter;
    let condition = condition.bind()?;
    service.list_histories(&context, path.machine, prefix, state, condition, page.into()).await
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct ChildrenParams {
    /// Only the items of the invocation with this `number`.
    invocation: Option<u64>,
}

/// List the children of an instance
///
/// Lists the children and tasks that its invocations have started, with their outcomes.
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/machines/{machine}/instances/{id}/children", tag = "instances",
    params(InstancePath, ChildrenParams, PageParams, ReadParams),
    responses((status = 200, description = "One page of children and tasks.", body = ChildList)),
    extensions(("x-role" = json!("reader"))),
))]
async fn list_children(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<InstancePath>,
    Query(filter): Query<ChildrenParams>,
    Query(page): Query<PageParams>,
) -> Result<Read<ChildList>> {
    service.list_children(&context, path.machine, path.id, filter.invocation, page.into()).await
}

/// Abandon a child
///
/// The child keeps running, and its parent treats it as failed with the code `abandoned`.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/machines/{machine}/instances/{id}/abandon", tag = "instances",
    params(InstancePath, Timeout, WriteHeaders),
    responses((status = 200, description = "The outcome is `abandoned`.", body = Abandonment), Rejections),
    extensions(("x-role" = json!("operator"))),
))]
async fn abandon(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<InstancePath>,
) -> Result<Response> {
    let abandonment = service.abandon(&context, path.machine, path.id).await?;
    Ok(response::outcome(abandonment.status_codes(), &abandonment))
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct WaitParams {
    /// The states to wait for, separated by commas. Defaults to any final state without `error`.
    state: Option<String>,
    /// How long to wait, such as `5m`. Defaults to 30 seconds.
    wait: Option<String>,
    /// Also count the changes since this position in the feed, or since this RFC 3339 time. With
    /// the etag of a write, the wait begins with the state in which that write has left the instance.
    from: Option<String>,
    /// Keep waiting even if the instance or one of its descendants has an incident.
    #[serde(default, deserialize_with = "flag")]
    ignore_incidents: bool,
    /// Ignore the incidents that were raised before this log index, such as the `index` of a write.
    incidents_from: Option<u64>,
    /// Wait for the transition of the deferred event with this `sequence`, instead of for a state.
    deferred: Option<u64>,
}

/// Wait until an instance reaches a state
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/machines/{machine}/instances/{id}/wait", tag = "instances",
    params(InstancePath, WaitParams, Timeout),
    responses((status = 200, description = "The outcome is `reached`, `ended`, `deleted`, `incident` or `timed_out`.", body = WaitOutcome)),
    extensions(("x-role" = json!("reader"))),
))]
async fn wait(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<InstancePath>,
    Query(query): Query<WaitParams>,
) -> Result<Json<WaitOutcome>> {
    let states = query.state.iter().flat_map(|text| text.split(',')).map(str::to_owned).collect();
    let WaitParams { wait, from, ignore_incidents, incidents_from, deferred, .. } = query;
    let InstancePath { machine, id } = path;
    let goal = InstanceWait {
        machine,
        id,
        states,
        from,
        ignore_incidents,
        incidents_from,
        deferred,
        trace: None,
    };
    service.wait(context, goal, wait.as_deref()).await.map(Json)
}
