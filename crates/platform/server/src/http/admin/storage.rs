//! `/v1/storage`: the storage quota, the retention of the feed, and maintenance.

use axum::extract::State;
use quorate_api::storage::{MaintenanceStarted, StorageChange, StorageUsage};

use crate::error::Result;
use crate::http::extract::Json;
use crate::http::extract::common::{ReadParams, Timeout, WriteHeaders};
use crate::http::openapi::resource;
use crate::service::{Read, RequestContext, Service};

resource![get_storage, set_storage, verify_storage, compact_storage];

/// Get the storage settings and usage
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/storage", tag = "cluster", params(ReadParams),
    responses((status = 200, description = "The settings and the usage.", body = StorageUsage)),
    extensions(("x-role" = json!("reader")), ("x-method" = json!("cluster.storage"))),
))]
async fn get_storage(
    State(service): State<Service>,
    context: RequestContext,
) -> Result<Read<StorageUsage>> {
    service.get_storage(&context).await
}

/// Change the storage quota or the retention of the feed
///
/// Fails with `invalid_argument` if a setting is 0.
#[cfg_attr(feature = "schemas", utoipa::path(
    put, path = "/v1/storage", tag = "cluster", params(Timeout, WriteHeaders), request_body = StorageChange,
    responses((status = 200, description = "The new settings and the usage.", body = StorageUsage)),
    extensions(("x-role" = json!("operator")), ("x-method" = json!("cluster.setStorage"))),
))]
async fn set_storage(
    State(service): State<Service>,
    context: RequestContext,
    Json(request): Json<StorageChange>,
) -> Result<Json<StorageUsage>> {
    service.set_storage(&context, request).await.map(Json)
}

/// Start verifying the files of all nodes
///
/// Each node reads its whole state at one log index, and repairs any damage from its peers. It is
/// done when `storage.verification.index` in its entry of `GET /v1/cluster` has reached `index`.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/storage/verify", tag = "cluster", params(Timeout),
    responses((status = 200, description = "The verification has started.", body = MaintenanceStarted)),
    extensions(
        ("x-role" = json!("operator")), ("x-method" = json!("cluster.verifyStorage")),
        ("x-idempotent" = json!(true)),
    ),
))]
async fn verify_storage(
    State(service): State<Service>,
    context: RequestContext,
) -> Result<Json<MaintenanceStarted>> {
    service.verify_storage(&context).await.map(Json)
}

/// Start removing deleted and purged data from the files of all nodes
///
/// In `GET /v1/cluster`, `storage.compacting` is true at first. After that, a node is done when its
/// `storage.compacted_index` has reached the cluster's `storage.compaction_index`.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/storage/compact", tag = "cluster", params(Timeout, WriteHeaders),
    responses((status = 200, description = "The compaction has started.", body = MaintenanceStarted)),
    extensions(("x-role" = json!("operator")), ("x-method" = json!("cluster.compactStorage"))),
))]
async fn compact_storage(
    State(service): State<Service>,
    context: RequestContext,
) -> Result<Json<MaintenanceStarted>> {
    service.compact_storage(&context).await.map(Json)
}
