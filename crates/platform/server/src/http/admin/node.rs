//! Operations on this node: backups, settings, the log level and metrics.

use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use quorate_api::cluster::NodeConfig;
use quorate_api::log::{LogLevel, LogLevelChanged};

use crate::error::Result;
use crate::http::extract::Json;
use crate::http::openapi::resource;
use crate::http::response;
use crate::http::response::Interruptible;
use crate::service::{RequestContext, Service};
use crate::telemetry::OPENMETRICS;

resource![backup, get_config, set_log_level, get_metrics];

#[cfg_attr(feature = "schemas", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "schemas", schema(value_type = String, format = Binary))]
#[expect(dead_code, reason = "only describes a schema")]
struct BackupFile(Vec<u8>);

/// Download a backup of the cluster
///
/// The backup contains every write that was acknowledged before the request. If the download is
/// interrupted, the body is shorter than its Content-Length.
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/backup", tag = "node",
    responses((status = 200, description = "The backup file.", body = inline(BackupFile), content_type = "application/octet-stream")),
    extensions(("x-role" = json!("operator"))),
))]
async fn backup(State(service): State<Service>, context: RequestContext) -> Result<Response> {
    let (size, chunks) = service.backup(&context).await?;
    let mut response =
        response::streamed("application/octet-stream", Body::from_stream(chunks.items));
    response.headers_mut().insert(header::CONTENT_LENGTH, size.into());
    // An interrupt aborts the body, because its format cannot carry an error.
    let last_frame = |reason| Err(axum::Error::new(reason));
    response.extensions_mut().insert(Interruptible { interrupt: chunks.interrupt, last_frame });
    Ok(response)
}

/// Get the settings of the responding node, with secrets masked
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/config", tag = "node",
    responses((status = 200, description = "All settings, with secrets masked.", body = NodeConfig)),
    extensions(("x-role" = json!("operator")), ("x-method" = json!("node.config"))),
))]
async fn get_config(
    State(service): State<Service>,
    context: RequestContext,
) -> Result<Json<NodeConfig>> {
    service.get_config(&context).map(Json)
}

/// Set the log level of the responding node until it restarts
///
/// Fails with `invalid_argument` if `level` cannot be parsed.
#[cfg_attr(feature = "schemas", utoipa::path(
    put, path = "/v1/log-level", tag = "node", request_body = LogLevel,
    responses((status = 200, description = "The new and the previous level.", body = LogLevelChanged)),
    extensions(("x-role" = json!("operator")), ("x-method" = json!("node.setLogLevel"))),
))]
async fn set_log_level(
    State(service): State<Service>,
    context: RequestContext,
    Json(request): Json<LogLevel>,
) -> Result<Json<LogLevelChanged>> {
    service.set_log_level(&context, &request).map(Json)
}

/// Get the metrics of the responding node
///
/// They are in the OpenMetrics text format.
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/metrics", tag = "node",
    responses((status = 200, description = "The metrics.", body = String, content_type = "application/openmetrics-text")),
    extensions(("x-role" = json!("reader")), ("x-method" = json!("node.metrics"))),
))]
async fn get_metrics(State(service): State<Service>, context: RequestContext) -> Result<Response> {
    Ok(([(header::CONTENT_TYPE, OPENMETRICS)], service.metrics(&context).await?).into_response())
}
