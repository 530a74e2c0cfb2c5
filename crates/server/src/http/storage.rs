//! `/v1/storage`: the storage quota and the retention of the feed.

use axum::extract::State;
use quorate_api::storage::{StorageChange, StorageUsage};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::extract::Json;
use super::extract::common::{ReadParams, Timeout, WriteHeaders};
use crate::error::Result;
use crate::service::{Read, RequestContext, Service};

pub(super) fn routes() -> OpenApiRouter<Service> {
    OpenApiRouter::default().routes(routes!(get_storage, set_storage))
}

/// Get the storage settings and usage
#[utoipa::path(
    get, path = "/v1/storage", tag = "cluster", params(ReadParams),
    responses((status = 200, description = "The settings and the usage.", body = StorageUsage)),
)]
async fn get_storage(
    State(service): State<Service>,
    context: RequestContext,
) -> Result<Read<StorageUsage>> {
    service.get_storage(&context).await
}

/// Change the storage quota or the retention of the feed
#[utoipa::path(
    put, path = "/v1/storage", tag = "cluster", params(Timeout, WriteHeaders), request_body = StorageChange,
    responses((status = 200, description = "The new settings and the usage.", body = StorageUsage)),
)]
async fn set_storage(
    State(service): State<Service>,
    context: RequestContext,
    Json(request): Json<StorageChange>,
) -> Result<Json<StorageUsage>> {
    service.set_storage(&context, request).await.map(Json)
}
