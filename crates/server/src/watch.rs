//! `GET /v1/watch`: the feed as server-sent events.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum_core::response::Response;
use bytes::Bytes;
use quorate_api::access::Role;
use quorate_api::feed::{EventFilter, Position};
use quorate_api::problem::Problem;
use quorate_machine::{FeedEvent, QueryError};
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;

use crate::app::App;
use crate::call::{Call, overloaded};
use crate::caller::Caller;
use crate::connection::Held;
use crate::feed::{End, Reader};
use crate::interrupt::Interrupt;
use crate::problem::Failure;
use crate::stream::Parts;
use crate::task::boxed;

/// Handles `GET /v1/watch`: streams the events of the feed to a client.
pub(crate) async fn watch(app: App, call: Call) -> Result<Response, Failure> {
    call.allow(&["machine", "id", "state", "from"])?;
    let text = |name| call.text(name).map(str::to_owned);
    let filter = EventFilter { machine: text("machine"), id: text("id"), state: text("state") };
    // A browser sends its last position as `Last-Event-ID` when it reconnects.
    let from = call.header("last-event-id")?.filter(|id| !id.is_empty()).or(call.text("from"));
    let from = from.map(str::parse::<Position>).transpose().map_err(|error| {
        Failure::invalid_argument(
            error.to_string(),
            "send the `position` of the last event that you have received",
        )
    })?;
    let interrupt = Interrupt::register(&app, &call)?;
    let reader = Reader::new(&app, filter, interrupt.guard(app.place(from)).await??);
    let (sender, parts) = mpsc::channel(MAX_PARTS_LEN);
    let (exchange, patience) = (Some(call.connection.begin()), app.timeouts.response);
    let (caller, held) = (call.caller.clone(), call.connection.hold());
    // The spawned task cannot leak: when the connection closes, the task's next send fails and it returns.
    tokio::spawn(boxed(async move {
        let end = interrupt.guard(send(app, reader, caller, held, &sender)).await;
        if let Some(problem) = end.unwrap_or_else(|reason| Some(reason.into_problem())) {
            let problem = serde_json::to_string(&problem).unwrap_or_default();
            let _ = sender.send(Ok(format!("event: end\ndata: {problem}\n\n").into())).await;
        }
    }));
    Ok(Parts { parts, left: None, exchange, patience }.answer("text/event-stream"))
}

/// Sends events until the stream must end, and returns the reason. `None`: the client has disconnected.
async fn send(
    app: App,
    mut reader: Reader,
    caller: Option<Arc<Caller>>,
    mut held: Held,
    sender: &mpsc::Sender<io::Result<Bytes>>,
) -> Option<Problem> {
    // Begin the response by sending the client its current position in the change feed. This also shows the client that the connection works.
    let mut part = format!("retry: 1000\nid: {}\n\n", app.position(reader.place));
    let mut beat = tokio::time::interval(BEAT);
    beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    beat.reset();
    loop {
        let end = tokio::select! {
            biased;
            event = reader.next() => match event {
                Ok(event) => {
                    if may_read(caller.as_deref(), &event)
                        && let Ok(event) = app.event(&event)
                    {
                        let data = serde_json::to_string(&event).unwrap_or_default();
                        part.push_str(&format!("id: {}\ndata: {data}\n\n", event.position));
                    }
                    if part.len() < PART_BYTES {
                        continue;
                    }
                    None
                }
                Err(end) => Some(end),
            },
            () = tokio::task::yield_now(), if !part.is_empty() => None,
            _ = beat.tick() => {
                reader.pass();
                part.push_str(&format!("id: {}\n\n", app.position(reader.place)));
                None
            }
            () = sender.closed() => return None,
        };
        // Reserve twice the size of this response chunk, because the previous chunk may still be in the connection's write buffer.
        if !held.grow_to(2 * part.len()) {
            return Some(overloaded().into_problem());
        }
        if !part.is_empty() {
            sender.send(Ok(std::mem::take(&mut part).into())).await.ok()?;
        }
        if let Some(end) = end {
            return Some(problem(&end));
        }
    }
}

/// Whether the caller may read `event`. This needs the `reader` role for the event's machine.
pub(crate) fn may_read(caller: Option<&Caller>, event: &FeedEvent) -> bool {
    caller.is_none_or(|caller| caller.may(Role::Reader, Some(&event.machine)))
}

/// The error that tells the client why its stream ends.
pub(crate) fn problem(end: &End) -> Problem {
    match end {
        End::Gone => Failure::query(&QueryError::Gone).into_problem(),
        End::Failed => Failure::stopping().into_problem(),
    }
}

/// The interval at which a client is sent its current feed position, even without new events.
const BEAT: Duration = Duration::from_secs(5);
/// The maximum number of response chunks that are buffered for the client.
const MAX_PARTS_LEN: usize = 1;
/// Buffered events are sent when they reach this size in bytes, even if more events are ready.
const PART_BYTES: usize = 32 << 10;
