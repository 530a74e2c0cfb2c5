//! The change feed: `/v1/watch` streams it as server-sent events, and `/v1/events` returns its end.

use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use bytes::Bytes;
use futures_util::StreamExt;
use hyper::body::Frame;
use quorate_api::feed::{Event, EventFilter, Position, RecentEvents};
use quorate_machine::ChangeFilter;
use serde::Deserialize;
use serde_json::json;

use super::extract::common::Timeout;
use super::extract::{Json, Query, WhereParams};
use super::openapi::resource;
use super::response;
use crate::error::{ApiError, Result};
use crate::http::request::single_header;
use crate::http::response::Interruptible;
use crate::service::{RequestContext, Service, WatchItem, flag};

/// How long a browser waits before it reconnects.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(1);

resource![watch, list_events];

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct WatchParams {
    /// Only events of this machine.
    machine: Option<String>,
    /// Only events of this instance.
    id: Option<String>,
    /// Only events that lead to this state or one of its descendants.
    state: Option<String>,
    /// Only the events about incidents. It cannot be combined with `state`.
    #[serde(default, deserialize_with = "flag")]
    incidents: bool,
    /// Only changes of instances whose id starts with this text. It needs `machine`.
    prefix: Option<String>,
    /// Also the changes with which an instance stops matching `state` and `where`, including its
    /// deletion. They have `departed`. It needs `machine`.
    #[serde(default, deserialize_with = "flag")]
    departures: bool,
    /// Where to start: after a position, at `oldest`, or at an RFC 3339 time in UTC. By default,
    /// only new events are sent.
    from: Option<String>,
    /// With `false`, events have no `context`, which can be much larger than the change.
    #[cfg_attr(feature = "schemas", param(default = true))]
    context: Option<bool>,
}

/// Watch changes
///
/// Streams server-sent events. An unnamed event is a change. The event `position` is a heartbeat
/// with the data `{"position": …}`. The event `end` is the last one, and its data is a Problem.
///
/// `where` needs `machine`, and selects the changes after which an instance satisfies it. It can read
/// only `ctx`, `id` and the state.
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/watch", tag = "feed",
    params(
        WatchParams,
        WhereParams,
        ("Last-Event-ID" = Option<String>, Header, nullable = false, description = "Overrides `from`. Browsers send it when they reconnect."),
    ),
    responses((status = 200, description = "The schema describes the data of an unnamed event.", body = Event, content_type = "text/event-stream")),
    extensions(("x-role" = json!("reader"))),
))]
async fn watch(
    State(service): State<Service>,
    context: RequestContext,
    Query(query): Query<WatchParams>,
    Query(condition): Query<WhereParams>,
    headers: HeaderMap,
) -> Result<Response> {
    let WatchParams { machine, id, state, incidents, prefix, departures, from, .. } = query;
    let from =
        single_header(&headers, "last-event-id")?.filter(|id| !id.is_empty()).or(from.as_deref());
    let filter = EventFilter { machine, id, state, incidents };
    let changes = ChangeFilter {
        prefix: prefix.unwrap_or_default(),
        condition: condition.bind()?,
        with_departures: departures,
    };
    let with_context = query.context.unwrap_or(true);
    let subscription = service.watch(context, filter, changes, from, with_context).await?;
    let frames = subscription.items.enumerate().map(|(index, item)| match item {
        Ok(WatchItem::Events(text)) => Ok(text),
        Ok(WatchItem::Heartbeat(position)) => Ok(position_event(position, index == 0)),
        Err(error) => end_text(error),
    });
    let mut response = response::streamed("text/event-stream", Body::from_stream(frames));
    response
        .extensions_mut()
        .insert(Interruptible { interrupt: subscription.interrupt, last_frame: end_event });
    Ok(response)
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct EventParams {
    /// Only events of this machine.
    machine: Option<String>,
    /// Only events of this instance.
    id: Option<String>,
    /// Only events that lead to this state or one of its descendants.
    state: Option<String>,
    /// Only the events about incidents. It cannot be combined with `state`.
    #[serde(default, deserialize_with = "flag")]
    incidents: bool,
    /// The maximum number of events.
    #[cfg_attr(feature = "schemas", param(minimum = 1, maximum = 1000, default = 100))]
    limit: Option<i64>,
}

/// List the newest events
///
/// Lists only the events of machines that the caller may read.
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/events", tag = "feed", params(EventParams, Timeout),
    responses((status = 200, description = "The events, and the position from which to watch.", body = RecentEvents)),
    extensions(("x-role" = json!("reader"))),
))]
async fn list_events(
    State(service): State<Service>,
    context: RequestContext,
    Query(query): Query<EventParams>,
) -> Result<Json<RecentEvents>> {
    let EventParams { machine, id, state, incidents, limit } = query;
    service
        .list_events(&context, EventFilter { machine, id, state, incidents }, limit)
        .await
        .map(Json)
}

/// Encodes a heartbeat. It has data, because some parsers ignore the id of an event without any, and
/// others report it as empty.
fn position_event(position: Position, is_first: bool) -> Bytes {
    let retry =
        if is_first { format!("retry: {}\n", RETRY_DELAY.as_millis()) } else { String::new() };
    let data = json!({ "position": position });
    format!("{retry}event: position\nid: {position}\ndata: {data}\n\n").into()
}

fn end_event(reason: ApiError) -> Result<Frame<Bytes>, axum::Error> {
    end_text(reason).map(Frame::data)
}

fn end_text(reason: ApiError) -> Result<Bytes, axum::Error> {
    let problem = serde_json::to_string(&reason.into_problem()).map_err(axum::Error::new)?;
    Ok(format!("event: end\ndata: {problem}\n\n").into())
}
