//! The streams of instances: appends, pages and server-sent events.

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use hyper::body::Frame;
use quorate_api::outcome::Outcome;
use quorate_api::stream::{Append, StreamCursor, StreamPage, StreamRecord};
use serde::{Deserialize, Serialize};
use serde_json::json;

#[cfg(feature = "schemas")]
use super::annotations::Rejections;
use super::extract::common::{Timeout, WriteHeaders};
use super::extract::{Json, Path, Query};
use super::openapi::resource;
use super::response;
use super::watch::RETRY_DELAY;
use crate::error::{ApiError, Result};
use crate::http::request::single_header;
use crate::http::response::Interruptible;
use crate::service::{RequestContext, Service, StreamPath, StreamStartParams, Subscription};

const EVENT_STREAM: &str = "text/event-stream";
/// The id of the event `end`. It distinguishes a reader that has seen the end from one that has
/// lost its connection after the last record.
const END_ID: &str = "end";

resource![append_to_stream, read_stream, follow_stream];

/// Append items to a stream
///
/// The instance makes no transition. With a `lease`, the role `worker` is enough.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/machines/{machine}/instances/{id}/streams/{stream}", tag = "streams",
    params(StreamPath, Timeout, WriteHeaders), request_body = Append,
    responses((status = 200, description = "The outcome is `appended`.", body = Outcome), Rejections),
    extensions(("x-role" = json!("proposer"))),
))]
async fn append_to_stream(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<StreamPath>,
    Json(request): Json<Append>,
) -> Result<Response> {
    let outcome = service.append_to_stream(&context, path, request).await?;
    Ok(response::outcome(outcome.status_codes(), &outcome))
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct StreamPageParams {
    /// The maximum number of records.
    #[cfg_attr(feature = "schemas", param(minimum = 1, maximum = 1000, default = 1000))]
    limit: Option<i64>,
    /// How long to wait for a record or the end, such as `30s`. After that, the page is empty.
    wait: Option<String>,
}

/// Read a page of a stream
///
/// To follow the stream, repeat the request with `wait`, and with the `cursor` of each page as
/// `after`, until a page has `end`.
///
/// Fails with `compacted` if the next record has expired, if the cursor is from another instance,
/// or if a restore has undone its records.
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/machines/{machine}/instances/{id}/streams/{stream}", tag = "streams",
    params(StreamPath, StreamStartParams, StreamPageParams, Timeout),
    responses((status = 200, description = "The records, and where to continue.", body = StreamPage)),
    extensions(("x-role" = json!("reader"))),
))]
async fn read_stream(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<StreamPath>,
    Query(start): Query<StreamStartParams>,
    Query(page): Query<StreamPageParams>,
) -> Result<Json<StreamPage>> {
    service.read_stream(context, path, start, page.limit, page.wait.as_deref()).await.map(Json)
}

/// Follow a stream
///
/// Streams server-sent events. An unnamed event is a record, and its id is the cursor after it. The
/// event `cursor` is a heartbeat. The last event is `end`, with a StreamEnd, or `problem`, with a
/// Problem. Only `end` means that the reader has all records.
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/machines/{machine}/instances/{id}/streams/{stream}/events", tag = "streams",
    params(
        StreamPath, StreamStartParams,
        ("Last-Event-ID" = Option<String>, Header, nullable = false, description = "Overrides `from` and `after`. Browsers send it when they reconnect."),
    ),
    responses(
        (status = 200, description = "The schema describes the data of an unnamed event.", body = StreamRecord, content_type = "text/event-stream"),
        (status = 204, description = "The reader has already seen the event `end`. This stops a browser from reconnecting."),
    ),
    extensions(("x-role" = json!("reader"))),
))]
async fn follow_stream(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<StreamPath>,
    Query(start): Query<StreamStartParams>,
    headers: HeaderMap,
) -> Result<Response> {
    let start = match single_header(&headers, "last-event-id")? {
        None | Some("") => start,
        Some(END_ID) => return Ok(StatusCode::NO_CONTENT.into_response()),
        Some(cursor) => StreamStartParams { from: None, after: Some(cursor.to_owned()) },
    };
    let retry = format!("retry: {}\n", RETRY_DELAY.as_millis());
    let Subscription { interrupt, items } = match service.follow_stream(context, path, start).await
    {
        Ok(subscription) => subscription,
        // An EventSource gives up permanently on any error status (HTML Standard, section 9.2.3),
        // so it would not outlast an election.
        Err(error) if matches!(error.code().status_codes().status, 429 | 503 | 504) => {
            let event = problem_event(error).map_err(ApiError::internal)?;
            return Ok(response::streamed(EVENT_STREAM, Body::from(retry + &event)));
        }
        Err(error) => return Err(error),
    };
    let mut prefix = retry;
    let frames = items.map(move |page| {
        let events = page.map_or_else(problem_event, |page| page_events(&page));
        events.map(|events| std::mem::take(&mut prefix) + &events)
    });
    let mut response = response::streamed(EVENT_STREAM, Body::from_stream(frames));
    response.extensions_mut().insert(Interruptible {
        interrupt,
        last_frame: |reason| Ok(Frame::data(problem_event(reason)?.into())),
    });
    Ok(response)
}

/// Encodes a page as one frame, so that the memory budget covers all of it.
fn page_events(page: &StreamPage) -> Result<String, axum::Error> {
    let mut events = String::new();
    for record in &page.records {
        let cursor = StreamCursor { offset: record.offset + 1, ..page.cursor };
        events += &event(&format!("id: {cursor}"), record)?;
    }
    if let Some(end) = &page.end {
        events += &event(&format!("event: end\nid: {END_ID}"), end)?;
    } else if page.records.is_empty() {
        let cursor = page.cursor;
        events += &event(&format!("event: cursor\nid: {cursor}"), &json!({ "cursor": cursor }))?;
    }
    Ok(events)
}

/// It is not named `error`, because an EventSource uses that name for a lost connection.
fn problem_event(error: ApiError) -> Result<String, axum::Error> {
    event("event: problem", &error.into_problem())
}

fn event(fields: &str, data: &impl Serialize) -> Result<String, axum::Error> {
    let data = serde_json::to_string(data).map_err(axum::Error::new)?;
    Ok(format!("{fields}\ndata: {data}\n\n"))
}
