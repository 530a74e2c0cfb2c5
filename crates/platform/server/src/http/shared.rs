//! Requests that carry the reads or the waits of many callers. Their writes share a `batch`.
//!
//! The callers have nothing to do with each other, so each item is parsed by itself, and an invalid
//! one does not fail the request.

use std::convert::Infallible;

use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use futures_util::{Stream, stream};
use hyper::body::Frame;
use quorate_api::read::{MAX_READS, ReadResults, Reads};
use quorate_api::wait::{MAX_WAITS, WaitUpdate, Waits};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::extract::common::{ReadParams, Timeout};
use super::extract::{Query, RawBody, require_media_type};
use super::openapi::resource;
use super::{NDJSON, response};
use crate::error::{ApiError, Result};
use crate::http::response::Interruptible;
use crate::service::{Read, RequestContext, Service, WaitProgress, WaitSet, parse_json};

resource![get_instances, wait_for_instances];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawReads<'a> {
    #[serde(borrow)]
    reads: Vec<&'a RawValue>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawWaits<'a> {
    #[serde(borrow)]
    waits: Vec<&'a RawValue>,
}

/// Get many instances
///
/// All are read at the same moment, with one confirmation of the leader. Each read has its own result.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/reads", tag = "instances", params(ReadParams), request_body = Reads,
    responses((status = 200, description = "One result for each read.", body = ReadResults)),
    extensions(("x-role" = json!("reader")), ("x-read-only" = json!(true))),
))]
async fn get_instances(
    State(service): State<Service>,
    context: RequestContext,
    headers: HeaderMap,
    RawBody(body): RawBody,
) -> Result<Read<ReadResults>> {
    let reads = parse_items("read", parse_body::<RawReads<'_>>(&headers, &body)?.reads, MAX_READS);
    service.get_instances(&context, reads).await
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct WaitsParams {
    /// How long to wait, such as `5s`. Defaults to 30 seconds.
    wait: Option<String>,
}

/// Wait until many instances reach a state
///
/// The response has one JSON object per line, and reports each wait as soon as it ends. Whenever the
/// response ends, send the other waits again, with its last `position` as their `from`.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/waits", tag = "instances", params(WaitsParams, Timeout), request_body = Waits,
    responses((status = 200, description = "The schema describes one line.", body = WaitUpdate, content_type = "application/x-ndjson")),
    extensions(("x-role" = json!("reader")), ("x-read-only" = json!(true))),
))]
async fn wait_for_instances(
    State(service): State<Service>,
    context: RequestContext,
    Query(query): Query<WaitsParams>,
    headers: HeaderMap,
    RawBody(body): RawBody,
) -> Result<Response> {
    let waits = parse_items("wait", parse_body::<RawWaits<'_>>(&headers, &body)?.waits, MAX_WAITS);
    let mut waits = service.open_waits(context, waits, query.wait.as_deref())?;
    let interruptible = Interruptible {
        interrupt: waits.interrupt.clone(),
        last_frame: |error| Ok(Frame::data(error_line(error).into())),
    };
    // A node that cannot serve the request says so in the status, which load balancers understand.
    let first = waits.next().await?;
    let mut response = response::streamed(NDJSON, Body::from_stream(encode(first, waits)));
    response.extensions_mut().insert(interruptible);
    Ok(response)
}

fn parse_body<'a, T: Deserialize<'a>>(headers: &HeaderMap, body: &'a [u8]) -> Result<T> {
    require_media_type(headers, "application/json")?;
    serde_json::from_slice(body).map_err(|error| ApiError::invalid_json("request body", &error))
}

/// Parses only one item more than `max_len`, which is enough to have the request refused.
fn parse_items<T: DeserializeOwned>(
    subject: &str,
    items: Vec<&RawValue>,
    max_len: usize,
) -> Vec<Result<T>> {
    let items = items.into_iter().take(max_len + 1);
    items.map(|item| parse_json(subject, item.get().as_bytes())).collect()
}

fn encode(
    first: Vec<WaitProgress>,
    waits: WaitSet,
) -> impl Stream<Item = Result<Vec<u8>, Infallible>> {
    stream::unfold(Some((first, waits)), |state| async move {
        let (mut progress, mut waits) = state?;
        if progress.is_empty() {
            match waits.next().await {
                Ok(next) => progress = next,
                Err(error) => return Some((Ok(error_line(error)), None)),
            }
        }
        let goes_on = !matches!(progress.last(), Some(WaitProgress::Complete(_)));
        let frame = response::lines(progress.into_iter().map(update));
        Some((Ok(frame), goes_on.then_some((Vec::new(), waits))))
    })
}

fn update(progress: WaitProgress) -> WaitUpdate {
    let empty = WaitUpdate::default();
    match progress {
        WaitProgress::Ended(index, Ok(outcome)) => {
            WaitUpdate { index: Some(index), result: Some(outcome), ..empty }
        }
        WaitProgress::Ended(index, Err(error)) => {
            WaitUpdate { index: Some(index), error: Some(error.into_problem()), ..empty }
        }
        WaitProgress::Position(position) => WaitUpdate { position: Some(position), ..empty },
        WaitProgress::Complete(position) => WaitUpdate { position, complete: true, ..empty },
    }
}

fn error_line(error: ApiError) -> Vec<u8> {
    let line = WaitUpdate { error: Some(error.into_problem()), ..WaitUpdate::default() };
    response::lines([line].into_iter())
}
