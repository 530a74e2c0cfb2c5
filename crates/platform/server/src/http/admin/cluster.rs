//! `/v1/cluster`: initialization, status, monitoring, membership and leadership.

use axum::extract::State;
use quorate_api::cluster::{
    AddMember, BeginUpgrade, ClusterInitialized, ClusterQuiesced, ClusterResumed, ClusterStatus,
    ConfirmTime, LeadershipTransferred, MemberAdded, MemberChanged, NodeId, PauseStatus,
    TimeConfirmed, Transfer, UpgradeBegun,
};
use quorate_api::monitoring::{ElectionList, FindingList, RecentMetrics};
use serde::Deserialize;

use crate::error::Result;
use crate::http::extract::common::{ReadParams, Timeout, WriteHeaders};
use crate::http::extract::{Json, Path, Query};
use crate::http::openapi::resource;
use crate::service::{Read, RequestContext, Service};

resource![
    get_cluster,
    list_elections,
    get_recent_metrics,
    list_findings,
    init_cluster,
    get_pause_status,
    resume_cluster,
    quiesce_cluster,
    begin_upgrade,
    transfer_leadership,
    confirm_time,
    add_member,
    promote_member,
    demote_member,
    remove_member
];

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Path))]
struct NodePath {
    /// The id of the node.
    node: NodeId,
}

/// Get the status of every node
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/cluster", tag = "cluster", params(Timeout),
    responses((status = 200, description = "The status. Nodes that did not respond are in `failed`.", body = ClusterStatus)),
    extensions(("x-role" = json!("reader"))),
))]
async fn get_cluster(
    State(service): State<Service>,
    context: RequestContext,
) -> Result<Json<ClusterStatus>> {
    service.get_cluster(&context, context.timeout).await.map(Json)
}

/// List the recent elections, newest first
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/cluster/elections", tag = "cluster", params(Timeout),
    responses((status = 200, description = "The elections, newest first.", body = ElectionList)),
    extensions(
        ("x-role" = json!("reader")), ("x-method" = json!("cluster.elections")),
        ("x-waits-for" = json!("members")),
    ),
))]
async fn list_elections(
    State(service): State<Service>,
    context: RequestContext,
) -> Result<Json<ElectionList>> {
    service.list_elections(&context, context.timeout).await.map(Json)
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct MetricsParams {
    /// Only samples after this time, in milliseconds since the Unix epoch.
    after_ms: Option<u64>,
}

/// Get the responding node's metrics of the last hour
///
/// Each node has samples of its own: check `node` before you join two responses.
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/cluster/metrics", tag = "cluster", params(MetricsParams),
    responses((status = 200, description = "The samples, oldest first.", body = RecentMetrics)),
    extensions(("x-role" = json!("reader")), ("x-method" = json!("cluster.metrics"))),
))]
async fn get_recent_metrics(
    State(service): State<Service>,
    context: RequestContext,
    Query(query): Query<MetricsParams>,
) -> Result<Json<RecentMetrics>> {
    service.get_recent_metrics(&context, query.after_ms).map(Json)
}

/// List the problems of the cluster, errors first
///
/// Applies the rules of `quorate doctor` to the status that the responding node collects.
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/cluster/findings", tag = "cluster", params(Timeout),
    responses((status = 200, description = "The problems, errors first.", body = FindingList)),
    extensions(
        ("x-role" = json!("reader")), ("x-method" = json!("cluster.findings")),
        ("x-waits-for" = json!("members")),
    ),
))]
async fn list_findings(
    State(service): State<Service>,
    context: RequestContext,
) -> Result<Json<FindingList>> {
    service.list_findings(&context, context.timeout).await.map(Json)
}

/// Initialize a new cluster
///
/// Waits until all initial members are running and empty. With TLS, it needs the certificate of a
/// node, or one that `access.operators` lists.
///
/// Fails with `refused` if the cluster exists, or `timed_out` if an initial member is missing.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/cluster/init", tag = "cluster", params(Timeout),
    responses((status = 200, description = "The cluster was formed.", body = ClusterInitialized)),
    extensions(("x-role" = json!("operator")), ("x-method" = json!("cluster.init"))),
))]
async fn init_cluster(
    State(service): State<Service>,
    context: RequestContext,
) -> Result<Json<ClusterInitialized>> {
    service.init_cluster(&context).await.map(Json)
}

/// Transfer the leadership
///
/// Fails with `refused` if the node is not a voter, is still replaying its log or loses the
/// election, or if no voter can take over.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/cluster/transfer", tag = "cluster", params(Timeout), request_body = Transfer,
    responses((status = 200, description = "The new leader.", body = LeadershipTransferred)),
    extensions(
        ("x-role" = json!("operator")), ("x-method" = json!("cluster.transferLeadership")),
        ("x-idempotent" = json!("to")), ("x-waits-for" = json!("leader")),
    ),
))]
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

/// Confirm the time after a clock jump
///
/// Log time then follows the clocks again, and all timers up to the new time fire. If the clocks
/// have not jumped, nothing changes.
///
/// Fails with `refused` if the clocks of the cluster show another time.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/cluster/confirm-time", tag = "cluster", params(Timeout), request_body = ConfirmTime,
    responses((status = 200, description = "Log time follows the clocks.", body = TimeConfirmed)),
    extensions(
        ("x-role" = json!("operator")), ("x-method" = json!("cluster.confirmTime")),
        ("x-idempotent" = json!(true)), ("x-waits-for" = json!("leader")),
    ),
))]
async fn confirm_time(
    State(service): State<Service>,
    context: RequestContext,
    Json(request): Json<ConfirmTime>,
) -> Result<Json<TimeConfirmed>> {
    service.confirm_time(&context, request).await.map(Json)
}

/// Add a node
///
/// Adding a member again succeeds only with the same id, address and role.
///
/// Fails with `invalid_argument` if the address is malformed. Fails with `refused` if the id or the
/// address is in use, the cluster is full, or an earlier change is not complete.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/cluster/members", tag = "cluster", params(Timeout), request_body = AddMember,
    responses((status = 200, description = "The identity of the new node.", body = MemberAdded)),
    extensions(
        ("x-role" = json!("operator")), ("x-method" = json!("cluster.addMember")),
        ("x-idempotent" = json!("id")), ("x-waits-for" = json!("leader")),
    ),
))]
async fn add_member(
    State(service): State<Service>,
    context: RequestContext,
    Json(request): Json<AddMember>,
) -> Result<Json<MemberAdded>> {
    service.add_member(&context, request).await.map(Json)
}

/// Promote a learner to a voter as soon as it has caught up
///
/// Fails with `refused` if the node is not a member, or the change is not safe now.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/cluster/members/{node}/promote", tag = "cluster", params(NodePath, Timeout),
    responses((status = 200, description = "The node was promoted.", body = MemberChanged)),
    extensions(
        ("x-role" = json!("operator")), ("x-method" = json!("cluster.promoteMember")),
        ("x-idempotent" = json!(true)), ("x-waits-for" = json!("leader")),
    ),
))]
async fn promote_member(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<NodePath>,
) -> Result<Json<MemberChanged>> {
    service.promote_member(&context, path.node).await.map(Json)
}

/// Demote a voter to a learner
///
/// For a learner, this only cancels a pending promotion.
///
/// Fails with `refused` if the node is not a member or is the last voter, or if the remaining
/// voters would have no quorum.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/cluster/members/{node}/demote", tag = "cluster", params(NodePath, Timeout),
    responses((status = 200, description = "The node was demoted.", body = MemberChanged)),
    extensions(
        ("x-role" = json!("operator")), ("x-method" = json!("cluster.demoteMember")),
        ("x-idempotent" = json!(true)), ("x-waits-for" = json!("leader")),
    ),
))]
async fn demote_member(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<NodePath>,
) -> Result<Json<MemberChanged>> {
    service.demote_member(&context, path.node).await.map(Json)
}

/// Remove a node permanently
///
/// Fails with `refused` if the node is not a member or is the last voter, or if the remaining
/// voters would have no quorum.
#[cfg_attr(feature = "schemas", utoipa::path(
    delete, path = "/v1/cluster/members/{node}", tag = "cluster", params(NodePath, Timeout),
    responses((status = 200, description = "The node was removed.", body = MemberChanged)),
    extensions(
        ("x-role" = json!("operator")), ("x-method" = json!("cluster.removeMember")),
        ("x-waits-for" = json!("leader")),
    ),
))]
async fn remove_member(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<NodePath>,
) -> Result<Json<MemberChanged>> {
    service.remove_member(&context, path.node).await.map(Json)
}

/// Get whether the cluster is paused after a restore
///
/// Unlike the status of the cluster, this is a linearizable read by default.
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/cluster/pause", tag = "cluster", params(ReadParams),
    responses((status = 200, description = "Whether it is paused.", body = PauseStatus)),
    extensions(("x-role" = json!("reader")), ("x-method" = json!("cluster.pauseStatus"))),
))]
async fn get_pause_status(
    State(service): State<Service>,
    context: RequestContext,
) -> Result<Read<PauseStatus>> {
    service.get_pause_status(&context).await
}

/// Resume a cluster that is paused after a restore, or quiesced
///
/// Overdue timers then fire, and tasks start, even those that the old cluster
/// has run since the backup. Queues that an operator has paused stay paused.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/cluster/resume", tag = "cluster", params(Timeout, WriteHeaders),
    responses((status = 200, description = "The cluster is no longer paused.", body = ClusterResumed)),
    extensions(("x-role" = json!("operator")), ("x-method" = json!("cluster.resume"))),
))]
async fn resume_cluster(
    State(service): State<Service>,
    context: RequestContext,
) -> Result<Json<ClusterResumed>> {
    service.resume_cluster(&context).await.map(Json)
}

/// Bring all nodes to one checkpoint before an upgrade
///
/// Writes and timers then wait until the nodes are restarted, or the cluster is resumed. Reads continue.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/cluster/quiesce", tag = "cluster", params(Timeout),
    responses((status = 200, description = "All members that respond have the checkpoint.", body = ClusterQuiesced)),
    extensions(
        ("x-role" = json!("operator")), ("x-method" = json!("cluster.quiesce")),
        ("x-idempotent" = json!(true)), ("x-waits-for" = json!("leader")),
    ),
))]
async fn quiesce_cluster(
    State(service): State<Service>,
    context: RequestContext,
) -> Result<Json<ClusterQuiesced>> {
    service.quiesce_cluster(&context).await.map(Json)
}

/// Let an upgrade begin that is not exact
///
/// Send it to any node that waits for one. With TLS, it needs the certificate of a node, or one that
/// `access.operators` lists.
///
/// Fails with `refused` if the nodes wait for more than the request allows.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/cluster/upgrade", tag = "cluster", params(Timeout), request_body = BeginUpgrade,
    responses((status = 200, description = "The node has begun its upgrade.", body = UpgradeBegun)),
    extensions(
        ("x-role" = json!("operator")), ("x-method" = json!("cluster.beginUpgrade")),
        ("x-idempotent" = json!(true)), ("x-waits-for" = json!("leader")),
    ),
))]
async fn begin_upgrade(
    State(service): State<Service>,
    context: RequestContext,
    Json(request): Json<BeginUpgrade>,
) -> Result<Json<UpgradeBegun>> {
    service.begin_upgrade(&context, request).await.map(Json)
}
