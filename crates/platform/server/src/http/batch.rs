//! `POST /v1/proposals`: a batch with one JSON object per line.
//!
//! The server reads the whole request before it responds. HTTP/1.1 does not promise full duplex,
//! and proxies built on Go's `net/http` (Caddy 2.11, Traefik 3.7) discard part of the request body
//! once the response has begun. With chunked encoding the server could not detect that.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, HttpBody};
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use bytes::{Buf, Bytes};
use futures_util::{Stream, StreamExt, stream};
use memchr::memchr;
use quorate_api::batch::{BatchEnd, LineResponse, Mutation};
use quorate_api::problem::ProblemCode;
use serde::Serialize;

use super::extract::common::Timeout;
use super::extract::require_media_type;
use super::openapi::resource;
use super::{NDJSON, response};
use crate::error::{ApiError, Result};
use crate::http::request::discard_body;
use crate::net::connection::{Connection, Reservation};
use crate::service::{BatchLine, RequestContext, Service, parse_json};

/// A buffered body is kept in chunks of about this size, each released once its lines are done.
const CHUNK_BYTES: usize = 64 << 10;

resource![propose_batch];

/// One line of a batch response: the response to a request line, or the end line.
#[derive(Serialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::ToSchema))]
#[serde(untagged)]
enum BatchResponseLine {
    Response(LineResponse),
    End(BatchEnd),
}

/// Send many creations, proposals and appends
///
/// The request has one JSON object per line. The response has one line for each, in order, and then
/// an end line. The status is 200 even if the batch is cut short, so check the end line.
///
/// Each line needs the role `proposer`, except for an append with a lease.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/proposals", tag = "proposals",
    params(
        Timeout,
        ("Quorate-Age-Ms" = Option<u64>, Header, nullable = false, description = "On a retry, the milliseconds since the first attempt."),
        ("Quorate-Actor" = Option<String>, Header, nullable = false, description = "The user on whose behalf the request is made."),
    ),
    request_body(content = Mutation, content_type = "application/x-ndjson"),
    responses((status = 200, description = "The schema describes one line.", body = BatchResponseLine, content_type = "application/x-ndjson")),
    extensions(("x-role" = json!("worker"))),
))]
async fn propose_batch(
    State(service): State<Service>,
    context: RequestContext,
    headers: HeaderMap,
    body: Body,
) -> Result<Response> {
    let connection = Arc::clone(&context.connection);
    let len = body.size_hint().lower();
    let mut upload = Upload { body: Some(body.into_data_stream()), timeout: service.timeouts.body };
    let batch = service.open_batch(context.clone())?;
    require_media_type(&headers, NDJSON)?;

    // One connection can get a third of the budget.
    let max_bytes = service.limits.http_bytes() / 4;
    if len > max_bytes as u64 {
        return Err(batch_too_large(max_bytes));
    }
    let chunks = batch.interrupt.guard(upload.read(&connection, max_bytes)).await??;
    if let Some(caller) = &context.caller {
        service.auth.recheck(caller).await?;
    }

    let lines = parse_lines(chunks, service.limits.max_body_bytes);
    let mut frames = Box::pin(encode(batch.run(lines)).peekable());
    // Caddy 2.11 and Traefik 3.7 sometimes abort a response whose head arrives right after the last
    // byte of the request, so send the head with the first result.
    frames.as_mut().peek().await;
    Ok(response::streamed(NDJSON, Body::from_stream(frames)))
}

/// Encodes each run of responses as one frame, and appends the end line.
fn encode(
    runs: impl Stream<Item = Result<Vec<LineResponse>>> + Send + 'static,
) -> impl Stream<Item = Result<Vec<u8>, Infallible>> {
    stream::unfold(Some((runs.boxed(), 0)), |state| async move {
        let (mut runs, count) = state?;
        let error = match runs.next().await.transpose() {
            Ok(Some(run)) => {
                let count = count + run.len() as u64;
                let lines = run.into_iter().map(BatchResponseLine::Response);
                return Some((Ok(response::lines(lines)), Some((runs, count))));
            }
            Ok(None) => None,
            Err(error) => Some(error.into_problem()),
        };
        let end = BatchEnd { complete: error.is_none(), responses: count, error };
        Some((Ok(response::lines([BatchResponseLine::End(end)].into_iter())), None))
    })
}

/// The body of a batch request.
struct Upload {
    /// `None` once the body has ended.
    body: Option<BodyDataStream>,
    /// The longest pause while more data is expected.
    timeout: Duration,
}

impl Upload {
    /// Reads the whole body into memory.
    async fn read(&mut self, connection: &Arc<Connection>, max_bytes: usize) -> Result<Vec<Chunk>> {
        let mut total = 0;
        let mut chunks = Vec::new();
        let mut chunk = Chunk::new(connection);
        while let Some(mut data) = self.receive().await? {
            total += data.len();
            if total > max_bytes {
                return Err(batch_too_large(max_bytes));
            }
            if chunk.bytes.len() >= CHUNK_BYTES
                && let Some(newline) = memchr(b'\n', &data)
            {
                chunk.append(&data.split_to(newline + 1))?;
                chunk.bytes.shrink_to_fit();
                chunks.push(std::mem::replace(&mut chunk, Chunk::new(connection)));
            }
            chunk.append(&data)?;
        }
        chunks.push(chunk);
        Ok(chunks)
    }

    async fn receive(&mut self) -> Result<Option<Bytes>> {
        let (Some(body), timeout) = (&mut self.body, self.timeout) else { return Ok(None) };
        let data = tokio::time::timeout(timeout, body.next())
            .await
            .map_err(|_| ApiError::request_timeout(format!("no data arrived for {timeout:?}")))?;
        let data = data.transpose().map_err(|_| ApiError::incomplete_body());
        if !matches!(data, Ok(Some(_))) {
            self.body = None;
        }
        data
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(body) = self.body.take() {
            discard_body(body);
        }
    }
}

/// Whole lines of a request. Only the last line of the request may lack a newline.
struct Chunk {
    bytes: Vec<u8>,
    reservation: Reservation,
}

impl Chunk {
    fn new(connection: &Arc<Connection>) -> Chunk {
        Chunk { bytes: Vec::new(), reservation: connection.reserve() }
    }

    /// Copies `data`, because it may keep a much larger read buffer alive.
    fn append(&mut self, data: &[u8]) -> Result<()> {
        if !self.reservation.grow(data.len()) {
            return Err(ApiError::out_of_memory());
        }
        self.bytes.extend_from_slice(data);
        Ok(())
    }

    /// Returns the lines without their newlines, each with the reservation that covers it.
    fn into_lines(self) -> impl Iterator<Item = (Bytes, Arc<Reservation>)> {
        let reservation = Arc::new(self.reservation);
        let mut rest = Bytes::from(self.bytes);
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let line = rest.split_to(memchr(b'\n', &rest).unwrap_or(rest.len()));
            rest.advance(rest.len().min(1));
            Some((line, Arc::clone(&reservation)))
        })
    }
}

/// Parses the lines that are not blank. Blank lines count in the numbering.
fn parse_lines(chunks: Vec<Chunk>, max_line_bytes: usize) -> impl Iterator<Item = BatchLine> {
    let lines = (1..).zip(chunks.into_iter().flat_map(Chunk::into_lines));
    let lines = lines.filter(|(_, (line, _))| !line.trim_ascii().is_empty());
    lines.map(move |(number, (line, reservation))| BatchLine {
        number,
        mutation: parse_line(&line, max_line_bytes),
        reservation,
    })
}

fn parse_line(line: &[u8], max_bytes: usize) -> Result<Mutation> {
    if line.len() > max_bytes {
        let detail = format!("the line exceeds {max_bytes} bytes");
        return Err(ApiError::new(
            ProblemCode::TooLarge,
            detail,
            "send less data, or raise limits.max_body_bytes",
        ));
    }
    parse_json("line", line)
}

fn batch_too_large(max_bytes: usize) -> ApiError {
    ApiError::new(
        ProblemCode::TooLarge,
        format!("the batch exceeds {max_bytes} bytes"),
        "split it into several requests",
    )
}
