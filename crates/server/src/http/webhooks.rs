//! `/v1/webhooks`: URLs to which the leader posts the events of the feed.

use axum::extract::State;
use quorate_api::webhooks::{SetWebhook, WebhookChanged, WebhookList};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::extract::common::{ReadParams, Timeout, WriteHeaders};
use super::extract::{Json, NamePath, Path};
use crate::error::Result;
use crate::service::{Read, RequestContext, Service};

pub(super) fn routes() -> OpenApiRouter<Service> {
    OpenApiRouter::default()
        .routes(routes!(list_webhooks))
        .routes(routes!(set_webhook, delete_webhook))
}

/// List webhooks with their progress and errors
#[utoipa::path(
    get, path = "/v1/webhooks", tag = "feed", params(ReadParams),
    responses((status = 200, description = "All webhooks.", body = WebhookList)),
)]
async fn list_webhooks(
    State(service): State<Service>,
    context: RequestContext,
) -> Result<Read<WebhookList>> {
    service.list_webhooks(&context).await
}

/// Add, change, pause or resume a webhook
#[utoipa::path(
    put, path = "/v1/webhooks/{name}", tag = "feed", params(NamePath, Timeout, WriteHeaders), request_body = SetWebhook,
    responses((status = 200, description = "The webhook was set.", body = WebhookChanged)),
)]
async fn set_webhook(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<NamePath>,
    Json(request): Json<SetWebhook>,
) -> Result<Json<WebhookChanged>> {
    service.set_webhook(&context, path.name, request).await.map(Json)
}

/// Delete a webhook
#[utoipa::path(
    delete, path = "/v1/webhooks/{name}", tag = "feed", params(NamePath, Timeout, WriteHeaders),
    responses((status = 200, description = "The webhook was deleted.", body = WebhookChanged)),
)]
async fn delete_webhook(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<NamePath>,
) -> Result<Json<WebhookChanged>> {
    service.delete_webhook(&context, path.name).await.map(Json)
}
