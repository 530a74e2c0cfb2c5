//! The HTTP API. Any node serves any request, and forwards writes to the leader.

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::{get, post};
use axum::{Json, Router};
use quorate::{Bytes, ClusterError, Node, NodeId, Proposal, ProposeError, RequestId, WasApplied};

use crate::state::{Change, Command, Kv};

type Api = State<Node<Kv>>;
type Error = (StatusCode, String);
/// The value of a key, or `null`. A write returns the previous value.
type Value = Result<Json<Option<String>>, Error>;

pub(crate) fn router(node: Node<Kv>) -> Router {
    Router::new()
        .route("/keys/{key}", get(read).put(put).delete(delete).post(write))
        .route("/readyz", get(ready))
        .route("/status", get(async |node: Api| Json(node.status())))
        .route("/metrics", get(metrics))
        .route("/admin/demote/{id}", post(demote))
        .route("/admin/feature-level/{level}", post(raise_level))
        .with_state(node)
}

/// A linearizable read. It takes a view on the apply thread, and waits for the disk on another.
async fn read(node: Api, Path(key): Path<String>) -> Value {
    let view = node.read(Kv::view).await.map_err(unavailable)?;
    let value = tokio::task::spawn_blocking(move || view.get(&key)).await.map_err(unavailable)?;
    // If the value is damaged, only this read fails, and another node can serve it.
    value.map(Json).map_err(unavailable)
}

async fn put(node: Api, key: Path<String>, headers: HeaderMap, value: String) -> Value {
    write(node, key, headers, Json(Change::Put(value))).await
}

async fn delete(node: Api, key: Path<String>, headers: HeaderMap) -> Value {
    write(node, key, headers, Json(Change::Delete)).await
}

async fn write(node: Api, key: Path<String>, headers: HeaderMap, change: Json<Change>) -> Value {
    let mut proposal = Proposal::new(quorate::Json(Command { key: key.0, change: change.0 }));
    if let Some(id) = headers.get("idempotency-key") {
        proposal = proposal.with_request_id(RequestId::Key(Bytes::copy_from_slice(id.as_bytes())));
    }
    match node.propose_with(proposal).await {
        Ok(proposed) => Ok(Json(proposed.reply.0)),
        Err(error) => Err((write_status(&error), error.to_string())),
    }
}

/// Tells the caller whether to retry: after 503 always, and after 504 with the same idempotency key.
fn write_status(error: &ProposeError) -> StatusCode {
    match (error, error.applied()) {
        (ProposeError::InvalidCommand(_) | ProposeError::IdempotencyConflict, _) => {
            StatusCode::UNPROCESSABLE_ENTITY
        }
        (ProposeError::TooLarge { .. }, _) => StatusCode::PAYLOAD_TOO_LARGE,
        (ProposeError::LevelTooLow { .. }, _) => StatusCode::CONFLICT,
        (ProposeError::RequestIdExpired, _) | (_, WasApplied::Yes) => {
            StatusCode::INTERNAL_SERVER_ERROR
        }
        (_, WasApplied::No) => StatusCode::SERVICE_UNAVAILABLE,
        (_, WasApplied::Unknown) => StatusCode::GATEWAY_TIMEOUT,
    }
}

/// Succeeds if this node has caught up and reaches a quorum.
async fn ready(node: Api) -> Result<(), Error> {
    node.read(|_| ()).await.map_err(unavailable)
}

async fn metrics(node: Api) -> impl IntoResponse {
    let content_type = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    ([(header::CONTENT_TYPE, content_type)], node.metrics_text())
}

async fn demote(node: Api, Path(id): Path<NodeId>) -> Result<(), Error> {
    node.demote_member(id).await.map_err(admin_error)
}

async fn raise_level(node: Api, Path(level): Path<u16>) -> Result<(), Error> {
    node.raise_feature_level(level).await.map_err(admin_error)
}

/// Both admin calls are idempotent, so a retry is safe even if the outcome is unknown.
fn admin_error(error: ClusterError) -> Error {
    if let ClusterError::Refused(reason) = error {
        return (StatusCode::CONFLICT, reason.to_string());
    }
    unavailable(error)
}

fn unavailable(error: impl std::error::Error) -> Error {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}
