//! Reads request bodies within the size limit, the timeout and the memory budget. On its own,
//! axum would buffer them outside the budget and wait for them forever.

use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use bytes::Bytes;
use futures_util::TryStreamExt;
use quorate_api::problem::ProblemCode;
use tokio::time::Instant;

use super::route::{BodyKind, Route, RouteKind};
use crate::error::{ApiError, Result};
use crate::http::request::discard_body;
use crate::net::connection::Reservation;
use crate::service::{RequestContext, Service};

/// The size limit for requests that need no credentials.
const MAX_SMALL_BODY_BYTES: usize = 4 << 10;
/// The exception is signing in, because the codes and refresh tokens of some providers are long.
const MAX_SIGN_IN_BODY_BYTES: usize = 16 << 10;
/// If a body takes longer than this to arrive, the caller's roles are checked again.
const MAX_UNCHECKED_DELAY: Duration = Duration::from_millis(100);

/// Returns the body for the handler, and the memory that it occupies. The body is in memory, unless
/// the route streams it.
pub(super) async fn read(
    service: &Service,
    route: &Route,
    context: &mut RequestContext,
    body: Body,
) -> Result<(Body, Reservation)> {
    let mut reservation = context.connection.reserve();
    let RouteKind::Operation { body: expected @ (BodyKind::None | BodyKind::Buffered), .. } =
        route.kind
    else {
        return Ok((body, reservation));
    };
    let max_bytes = if !route.is_public {
        service.limits.max_body_bytes
    } else if expected == BodyKind::Buffered {
        MAX_SIGN_IN_BODY_BYTES
    } else {
        MAX_SMALL_BODY_BYTES
    };
    if body.size_hint().lower() > max_bytes as u64 {
        // The node spends no more time on a client without credentials.
        if !route.is_public {
            discard_body(body.into_data_stream());
        }
        return Err(body_too_large(max_bytes));
    }
    // Only bytes that have arrived are charged, never the announced length.
    let bytes = buffer(service, context, body, |chunk| match reservation.bytes() + chunk.len() {
        len if len > max_bytes => Err(body_too_large(max_bytes)),
        len => reservation.grow_to(len).then_some(()).ok_or_else(ApiError::out_of_memory),
    });
    let bytes = bytes.await?;
    if expected == BodyKind::None && !route.is_read && !matches!(&*bytes, b"" | b"{}" | b"null") {
        let hint = "pass the options as query parameters; see /openapi.json";
        return Err(ApiError::invalid_argument("this route takes no request body", hint));
    }
    Ok((bytes.into(), reservation))
}

/// Reads a whole body. `admit` sees each chunk before it is stored.
async fn buffer(
    service: &Service,
    context: &mut RequestContext,
    body: Body,
    mut admit: impl FnMut(&[u8]) -> Result<()>,
) -> Result<Bytes> {
    if body.is_end_stream() {
        return Ok(Bytes::new());
    }
    let start = Instant::now();
    let timeout = service.timeouts.body;
    let read = async {
        let mut chunks = body.into_data_stream();
        let mut bytes = Vec::new();
        while let Some(chunk) = chunks.try_next().await.map_err(|_| ApiError::incomplete_body())? {
            admit(&chunk)?;
            bytes.extend_from_slice(&chunk);
        }
        Ok(Bytes::from(bytes))
    };
    let bytes =
        tokio::time::timeout(timeout, read).await.unwrap_or_else(|_| Err(timed_out(timeout)))?;
    // A client could delay its body on purpose, to act after its roles were revoked.
    if let Some(caller) = &context.caller
        && start.elapsed() > MAX_UNCHECKED_DELAY
    {
        service.auth.recheck(caller).await?;
    }
    context.body_bytes = bytes.len();
    Ok(bytes)
}

fn body_too_large(max_bytes: usize) -> ApiError {
    let detail = format!("the request body exceeds {max_bytes} bytes");
    ApiError::new(ProblemCode::TooLarge, detail, "send less data, or raise limits.max_body_bytes")
}

fn timed_out(timeout: Duration) -> ApiError {
    ApiError::request_timeout(format!("the request did not arrive within {timeout:?}"))
}
