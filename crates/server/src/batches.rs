//! `POST /v1/proposals`: the request has one JSON object per line, and the answer has one line for each, and an end line.
//! Both are streamed at the same time.

use std::io;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use axum_core::body::Body;
use axum_core::response::Response;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use quorate_api::batch::Mutation;
use quorate_api::problem::ProblemCode;
use tokio::sync::mpsc;

use crate::app::{App, within};
use crate::call::{Call, overloaded, read_json};
use crate::connection::{Connection, Held};
use crate::interrupt::Interrupt;
use crate::lines::{Answers, Intake, lines};
use crate::problem::Failure;
use crate::stream::Parts;
use crate::task::boxed;

/// Handles `POST /v1/proposals`: a stream of proposals and creations.
pub(crate) async fn submit(app: App, call: Call, mut body: Body) -> Result<Response, Failure> {
    call.allow(&["timeout"])?;
    if call.media_type().as_deref() != Some(MEDIA_TYPE) {
        return Err(Failure::new(
            ProblemCode::UnsupportedMediaType,
            "this route reads one JSON object a line",
            "send the header `Content-Type: application/x-ndjson`",
        ));
    }
    let interrupt = Interrupt::register(&app, &call)?;
    let (mut intake, answers) = lines(&app, &call, interrupt.clone())?;
    let (sender, parts) = mpsc::channel(MAX_PARTS_LEN);
    let exchange = Some(call.connection.begin());
    let patience = app.timeouts.response;
    // The reader task and the writer task cannot leak: both end when the client's connection closes.
    tokio::spawn(boxed(async move {
        if let Err(reason) = interrupt.guard(read(app, &mut body, call.connection, &mut intake)).await {
            intake.finish(Err(reason));
            drop(intake);
            // Closing a socket with unread data resets the connection, and the client could lose the reason.
            within(Some(LINGER), async { while let Some(Ok(_)) = body.frame().await {} }).await;
        }
    }));
    tokio::spawn(boxed(write(answers, sender)));
    Ok(Parts { parts, left: None, exchange, patience }.answer(MEDIA_TYPE))
}

/// Splits the body into lines.
async fn read(app: App, body: &mut Body, connection: Arc<Connection>, intake: &mut Intake) {
    let (mut unread, max_line_bytes) = (BytesMut::new(), app.limits.max_body_bytes);
    let (mut held, mut is_skipping) = (connection.hold(), false);
    // The number of the line that begins in `unread`.
    let mut number = 1;
    loop {
        // The timeout applies only within a line: a client may pause between two lines.
        let patience = (!unread.is_empty()).then_some(app.timeouts.body);
        let frame = within(patience, body.frame()).await;
        let before = unread.len();
        let is_last = match frame {
            Some(Some(Ok(frame))) => {
                let mut data = frame.into_data().unwrap_or_default();
                if is_skipping {
                    // Discard the rest of a line that is too long.
                    let end = data.iter().position(|byte| *byte == b'\n');
                    is_skipping = end.is_none();
                    data = end.map_or_else(Bytes::new, |end| data.slice(end + 1..));
                }
                unread.extend_from_slice(&data);
                false
            }
            Some(Some(Err(_))) => {
                let failure = Failure::invalid_argument(
                    "the body ended early",
                    "send the lines without an answer again",
                );
                return intake.finish(Err(failure));
            }
            None => {
                let what = format!("the rest of a line did not arrive within {:?}", app.timeouts.body);
                let failure =
                    Failure::new(ProblemCode::RequestTimeout, what, "send it faster, or raise timeouts.body");
                return intake.finish(Err(failure));
            }
            Some(None) => true,
        };
        // Search only the new frame: the earlier bytes contain no line break.
        let line_end = unread[before..].iter().rposition(|byte| *byte == b'\n').map(|at| before + at + 1);
        let whole = unread.split_to(if is_last { unread.len() } else { line_end.unwrap_or(0) });
        let mut lines = Vec::new();
        for line in whole.split_inclusive(|byte| *byte == b'\n') {
            if !line.trim_ascii().is_empty() {
                lines.push((number, line.strip_suffix(b"\n").unwrap_or(line)));
            }
            number += 1;
        }
        for some in lines.chunks(MAX_LINES_TOGETHER) {
            let some: Vec<_> = some
                .iter()
                .map(|(number, line)| (*number, parse(&connection, line, max_line_bytes)))
                .collect();
            if !intake.take(some).await {
                return;
            }
        }
        if is_last {
            return intake.finish(Ok(()));
        }
        if unread.len() > max_line_bytes || !held.grow_to(unread.len()) {
            let failure = if unread.len() > max_line_bytes { too_long(max_line_bytes) } else { overloaded() };
            if !intake.take([(number, (Err(failure), connection.hold()))]).await {
                return;
            }
            unread.clear();
            number += 1;
            is_skipping = true;
        }
    }
}

/// Parses a line, and charges its size to the memory budget of the connection.
fn parse(connection: &Arc<Connection>, line: &[u8], max_bytes: usize) -> (Result<Mutation, Failure>, Held) {
    let mut held = connection.hold();
    if line.len() > max_bytes {
        return (Err(too_long(max_bytes)), held);
    }
    (if held.grow(line.len()) { read_json(line) } else { Err(overloaded()) }, held)
}

fn too_long(max_bytes: usize) -> Failure {
    let what = format!("a line has more than {max_bytes} bytes");
    Failure::new(ProblemCode::TooLarge, what, "send less data, or raise limits.max_body_bytes")
}

/// Writes the answers. Answers that are ready at the same time are sent in one chunk.
async fn write(mut answers: Answers, sender: mpsc::Sender<io::Result<Bytes>>) {
    let mut part = Vec::new();
    loop {
        let answer = tokio::select! {
            biased;
            answer = answers.next() => answer,
            () = tokio::task::yield_now(), if !part.is_empty() => {
                if sender.send(Ok(take(&mut part).into())).await.is_err() {
                    return;
                }
                continue;
            }
        };
        let Some(answer) = answer else { break };
        // Serialization cannot fail: JSON can represent every answer.
        let _ = serde_json::to_writer(&mut part, &answer);
        part.push(b'\n');
        if part.len() >= PART_BYTES && sender.send(Ok(take(&mut part).into())).await.is_err() {
            return;
        }
    }
    let _ = serde_json::to_writer(&mut part, &answers.end());
    part.push(b'\n');
    let _ = sender.send(Ok(part.into())).await;
}

/// The media type of the requests and the answers.
pub(crate) const MEDIA_TYPE: &str = "application/x-ndjson";
/// The server parses the lines of a batch request in groups, and sends each group to the node. This is the maximum number of lines in a group.
const MAX_LINES_TOGETHER: usize = 256;
/// How long the rest of an interrupted request is read and discarded.
const LINGER: Duration = Duration::from_secs(1);
/// The maximum number of response chunks that are buffered for the client.
const MAX_PARTS_LEN: usize = 4;
/// Buffered answers are sent when they reach this size in bytes, even if more answers are ready.
const PART_BYTES: usize = 32 << 10;
