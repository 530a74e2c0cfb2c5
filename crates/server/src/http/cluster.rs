//! `/v1/cluster`: initialization, status, monitoring, membership and leadership.

use axum::extract::State;
use quorate_api::cluster::{
    AddMember, ClusterInitialized, ClusterStatus, ConfirmTime, LeadershipTransferred, MemberAdded,
    MemberChanged, NodeId, TimeConfirmed, Transfer,
};
use quorate_api::monitoring::{ElectionList, FindingList, RecentMetrics};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::extract::common::Timeout;
use super::extract::{Json, Path, Query};
use crate::error::Result;
use crate::service::{RequestContext, Service};

pub(super) fn routes() -> OpenApiRouter<Service> {
    OpenApiRouter::default()
        .routes(routes!(get_cluster))
        .routes(routes!(list_elections))
        .routes(routes!(get_recent_metrics))
        .routes(routes!(list_findings))
        .routes(routes!(init_cluster))
        .routes(routes!(transfer_leadership))
        .routes(routes!(confirm_time))
        .routes(routes!(add_member))
        .routes(routes!(promote_member))
        .routes(routes!(remove_member))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct NodePath {
    /// The id of the node.
    node: NodeId,
}

/// Get the status of every node
#[utoipa::path(
    get, path = "/v1/cluster", tag = "cluster", params(Timeout),
    responses((status = 200, description = "The status. Nodes that did not respond are in `failed`.", body = ClusterStatus)),
)]
async fn get_cluster(
    State(service): State<Service>,
    context: RequestContext,
) -> Result<Json<ClusterStatus>> {
    service.get_cluster(&context, context.timeout).await.map(Json)
}

/// List the recent elections
#[utoipa::path(
    get, path = "/v1/cluster/elections", tag = "cluster", params(Timeout),
    responses((status = 200, description = "The elections, newest first.", body = ElectionList)),
)]
async fn list_elections(
    State(service): State<Service>,
    context: RequestContext,
) -> Result<Json<ElectionList>> {
    service.list_elections(&context, context.timeout).await.map(Json)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct MetricsParams {
    /// Only samples with a greater `time_ms`.
    after_ms: Option<u64>,
}

/// Get this node's metrics of the last hour
#[utoipa::path(
    get, path = "/v1/cluster/metrics", tag = "cluster", params(MetricsParams),
    responses((status = 200, description = "The samples, oldest first.", body = RecentMetrics)),
)]
async fn get_recent_metrics(
    State(service): State<Service>,
    context: RequestContext,
    Query(query): Query<MetricsParams>,
) -> Result<Json<RecentMetrics>> {
    service.get_recent_metrics(&context, query.after_ms).map(Json)
}

/// List the problems of the cluster
///
/// Applies the rules of `quorate doctor` to the status that this node collects.
#[utoipa::path(
    get, path = "/v1/cluster/findings", tag = "cluster", params(Timeout),
    responses((status = 200, description = "The problems, errors first.", body = FindingList)),
)]
async fn list_findings(
    State(service): State<Service>,
    context: RequestContext,
) -> Result<Json<FindingList>> {
    service.list_findings(&context, context.timeout).await.map(Json)
}

/// Initialize a new cluster
///
/// Waits until all initial members are running and empty. Fails with 409 if the cluster exists.
#[utoipa::path(
    post, path = "/v1/cluster/init", tag = "cluster", params(Timeout),
    responses((status = 200, description = "The cluster was formed.", body = ClusterInitialized)),
)]
async fn init_cluster(
    State(service): State<Service>,
    context: RequestContext,
) -> Result<Json<ClusterInitialized>> {
    service.init_cluster(&context).await.map(Json)
}

/// Transfer the leadership
#[utoipa::path(
    post, path = "/v1/cluster/transfer", tag = "cluster", params(Timeout), request_body = Transfer,
    responses((status = 200, description = "The new leader.", body = LeadershipTransferred)),
)]
async fn transfer_leadership(
    State(service): State<Service>,
    context: RequestContext,
    request: Option<Json<Transfer>>,
) -> Result<Json<LeadershipTransferred>> {
    service
        .transfer_leadership(&context, request.map(|json| json.0).unwrap_or_default())
        .await
        .map(Json)
}

/// Confirm the time after a leap of the clocks
///
/// Log time then follows the clocks again, and all timers up to the new time fire. If the clocks
/// have not leapt, nothing changes.
#[utoipa::path(
    post, path = "/v1/cluster/confirm-time", tag = "cluster", params(Timeout), request_body = ConfirmTime,
    responses((status = 200, description = "Log time follows the clocks.", body = TimeConfirmed)),
)]
async fn confirm_time(
    State(service): State<Service>,
    context: RequestContext,
    Json(request): Json<ConfirmTime>,
) -> Result<Json<TimeConfirmed>> {
    service.confirm_time(&context, request).await.map(Json)
}

/// Add a node
#[utoipa::path(
    post, path = "/v1/cluster/members", tag = "cluster", params(Timeout), request_body = AddMember,
    responses((status = 200, description = "The identity of the new node.", body = MemberAdded)),
)]
async fn add_member(
    State(service): State<Service>,
    context: RequestContext,
    Json(request): Json<AddMember>,
) -> Result<Json<MemberAdded>> {
    service.add_member(&context, request).await.map(Json)
}

/// Promote a learner to a voter
#[utoipa::path(
    post, path = "/v1/cluster/members/{node}/promote", tag = "cluster", params(NodePath, Timeout),
    responses((status = 200, description = "The node was promoted.", body = MemberChanged)),
)]
async fn promote_member(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<NodePath>,
) -> Result<Json<MemberChanged>> {
    service.promote_member(&context, path.node).await.map(Json)
}

/// Remove a node permanently
#[utoipa::path(
    delete, path = "/v1/cluster/members/{node}", tag = "cluster", params(NodePath, Timeout),
    responses((status = 200, description = "The node was removed.", body = MemberChanged)),
)]
async fn remove_member(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<NodePath>,
) -> Result<Json<MemberChanged>> {
    service.remove_member(&context, path.node).await.map(Json)
}
