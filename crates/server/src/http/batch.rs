//! `POST /v1/proposals`: a batch with one JSON object per line.
//!
//! The server reads the whole request before it responds. HTTP/1.1 does not promise full duplex,
//! and proxies built on Go's `net/http` (Caddy 2.11, Traefik 3.7) discard part of the request body
//! once the response has begun. With chunked encoding the server cannot detect that, so
//! `?stream=true` is only for direct connections.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, HttpBody};
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt, stream};
use quorate_api::batch::{BatchEnd, LineResponse, Mutation};
use quorate_api::problem::ProblemCode;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::extract::common::Timeout;
use super::extract::{Query, flag, require_media_type};
use super::{NDJSON, response};
use crate::error::{ApiError, Result};
use crate::net::connection::{Connection, Reservation};
use crate::service::{BatchLine, RequestContext, Service, parse_json};

/// A batch with a Content-Length up to this is read in full even with `?stream=true`.
const ALWAYS_BUFFERED_BYTES: u64 = 1 << 20;
/// A buffered body is kept in chunks of about this size, each released once it is parsed.
const CHUNK_BYTES: usize = 64 << 10;
/// The maximum number of response lines in one frame.
const MAX_FRAME_LINES: usize = 256;
/// How long the unread rest of a request is discarded.
const LINGER: Duration = Duration::from_secs(1);
const PROXY_HEADERS: [&str; 3] = ["via", "forwarded", "x-forwarded-for"];

pub(super) fn routes() -> OpenApiRouter<Service> {
    OpenApiRouter::default().routes(routes!(propose_batch))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct BatchParams {
    /// Process lines as they arrive instead of reading the whole request first. Not available
    /// through a proxy.
    #[serde(default, deserialize_with = "flag")]
    stream: bool,
}

/// One line of a batch response: the response to a request line, or the end line.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
enum BatchResponseLine {
    Response(LineResponse),
    End(BatchEnd),
}

/// Send many creations and proposals
///
/// The request has one JSON object per line. The response has one line for each, in order, and then
/// an end line. The status is 200 even if the batch is cut short, so check the end line.
#[utoipa::path(
    post, path = "/v1/proposals", tag = "proposals",
    params(
        BatchParams, Timeout,
        ("Quorate-Age-Ms" = Option<u64>, Header, nullable = false, description = "On a retry, the milliseconds since the first attempt."),
        ("Quorate-Actor" = Option<String>, Header, nullable = false, description = "The user on whose behalf the request is made."),
    ),
    request_body(content = Mutation, content_type = "application/x-ndjson"),
    responses((status = 200, description = "The schema describes one line.", body = BatchResponseLine, content_type = "application/x-ndjson")),
)]
async fn propose_batch(
    State(service): State<Service>,
    context: RequestContext,
    Query(query): Query<BatchParams>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response> {
    let (connection, len) = (Arc::clone(&context.connection), body.size_hint().exact());
    let mut source = Source {
        buffered: VecDeque::new(),
        body: Some(body.into_data_stream()),
        timeout: service.timeouts.body,
    };
    let batch = service.open_batch(context.clone())?;
    require_media_type(&headers, NDJSON)?;

    if !query.stream || len.is_some_and(|len| len <= ALWAYS_BUFFERED_BYTES) {
        // One connection can get a third of the budget.
        let max_bytes = service.limits.max_http_bytes / 4;
        if len.is_some_and(|len| len > max_bytes as u64) {
            return Err(batch_too_large(max_bytes));
        }
        batch.interrupt.guard(source.buffer(&connection, max_bytes)).await??;
        if let Some(caller) = &context.caller {
            service.auth.recheck(caller).await?;
        }
    } else if let Some(name) = PROXY_HEADERS.into_iter().find(|name| headers.contains_key(*name)) {
        return Err(ApiError::invalid_argument(
            format!(
                "the request has the header {name}, and a proxy can lose lines of a streamed batch"
            ),
            "omit `stream`, connect to a node directly, or use the gRPC method ProposeAll",
        ));
    }

    let lines = LineReader::new(source, connection, service.limits.max_body_bytes);
    let lines = stream::try_unfold(lines, |mut lines| async move {
        Ok(lines.next().await?.map(|line| (line, lines)))
    });
    Ok(response::streamed(NDJSON, Body::from_stream(encode(batch.run(lines)))))
}

/// Encodes the responses and appends the end line. Responses that are ready together share a frame.
fn encode(
    responses: impl Stream<Item = Result<LineResponse>> + Send + 'static,
) -> impl Stream<Item = Result<Vec<u8>, Infallible>> {
    let lines = stream::unfold(Some((responses.boxed(), 0)), |state| async move {
        let (mut responses, count) = state?;
        let error = match responses.next().await.transpose() {
            Ok(Some(response)) => {
                return Some((BatchResponseLine::Response(response), Some((responses, count + 1))));
            }
            Ok(None) => None,
            Err(error) => Some(error.into_problem()),
        };
        Some((
            BatchResponseLine::End(BatchEnd { complete: error.is_none(), responses: count, error }),
            None,
        ))
    });
    lines.ready_chunks(MAX_FRAME_LINES).map(|lines| {
        let mut frame = Vec::new();
        for line in lines {
            // These types always serialize, and writing to a vector cannot fail.
            let _ = serde_json::to_writer(&mut frame, &line);
            frame.push(b'\n');
        }
        Ok(frame)
    })
}

/// The bytes of a request: first those that were buffered, then the rest of the body.
struct Source {
    buffered: VecDeque<(Vec<u8>, Reservation)>,
    /// `None` once the body has ended.
    body: Option<BodyDataStream>,
    /// The longest pause while more data is expected.
    timeout: Duration,
}

impl Source {
    /// Reads the whole body into memory.
    async fn buffer(&mut self, connection: &Arc<Connection>, max_bytes: usize) -> Result<()> {
        let (mut total, mut chunk, mut reservation) = (0, Vec::new(), connection.reserve());
        while let Some(data) = self.receive_in_time().await? {
            total += data.len();
            if total > max_bytes {
                return Err(batch_too_large(max_bytes));
            }
            if !reservation.grow(data.len()) {
                return Err(ApiError::out_of_memory());
            }
            // Copy, because `data` may keep a much larger read buffer alive.
            chunk.extend_from_slice(&data);
            if chunk.len() >= CHUNK_BYTES {
                chunk.shrink_to_fit();
                self.buffered.push_back((
                    std::mem::take(&mut chunk),
                    std::mem::replace(&mut reservation, connection.reserve()),
                ));
            }
        }
        self.buffered.push_back((chunk, reservation));
        Ok(())
    }

    async fn receive_in_time(&mut self) -> Result<Option<Bytes>> {
        let timeout = self.timeout;
        let received = tokio::time::timeout(timeout, self.receive()).await;
        received
            .map_err(|_| ApiError::request_timeout(format!("no data arrived for {timeout:?}")))?
    }

    async fn receive(&mut self) -> Result<Option<Bytes>> {
        let Some(body) = &mut self.body else { return Ok(None) };
        let data = body.next().await.transpose().map_err(|_| ApiError::incomplete_body());
        if !matches!(data, Ok(Some(_))) {
            self.body = None;
        }
        data
    }
}

impl Drop for Source {
    /// Closing a socket with unread data resets the connection, and the client could lose the
    /// response that says why its batch has ended.
    fn drop(&mut self) {
        if let (Some(mut body), Ok(runtime)) =
            (self.body.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(async move {
                let _ = tokio::time::timeout(LINGER, async {
                    while let Some(Ok(_)) = body.next().await {}
                })
                .await;
            });
        }
    }
}

/// Splits a request into lines and parses them.
struct LineReader {
    source: Source,
    connection: Arc<Connection>,
    max_line_bytes: usize,
    pending: BytesMut,
    /// Covers the longest incomplete line so far.
    reservation: Reservation,
    /// How many bytes of `pending` are known to contain no newline.
    scanned: usize,
    /// The number of the last line, counting blank ones.
    number: u64,
    /// Whether the rest of an oversized line is being discarded.
    is_discarding: bool,
}

impl LineReader {
    fn new(source: Source, connection: Arc<Connection>, max_line_bytes: usize) -> Self {
        let (pending, reservation) = (BytesMut::new(), connection.reserve());
        LineReader {
            source,
            connection,
            max_line_bytes,
            pending,
            reservation,
            scanned: 0,
            number: 0,
            is_discarding: false,
        }
    }

    /// Returns the next line that is not blank, or `None` at the end of a complete request.
    async fn next(&mut self) -> Result<Option<BatchLine>> {
        loop {
            if let Some(offset) =
                self.pending[self.scanned..].iter().position(|byte| *byte == b'\n')
            {
                let line = self.pending.split_to(std::mem::take(&mut self.scanned) + offset + 1);
                if std::mem::take(&mut self.is_discarding) {
                    continue;
                }
                self.number += 1;
                if line.trim_ascii().is_empty() {
                    continue;
                }
                return Ok(Some(self.parse(&line[..line.len() - 1])));
            }
            if self.is_discarding {
                self.pending.clear();
            } else if let Err(error) =
                reserve_line(&mut self.reservation, self.pending.len(), self.max_line_bytes)
            {
                (self.number, self.scanned, self.is_discarding) = (self.number + 1, 0, true);
                return Ok(Some(BatchLine {
                    number: self.number,
                    mutation: Err(error),
                    reservation: self.connection.reserve(),
                }));
            }
            self.scanned = self.pending.len();
            let data = match self.source.buffered.pop_front() {
                Some((chunk, _reservation)) => Some(chunk.into()),
                // A client may pause between lines for as long as it likes.
                None if self.pending.is_empty() => self.source.receive().await?,
                None => self.source.receive_in_time().await?,
            };
            match data {
                Some(data) => self.pending.extend_from_slice(&data),
                None if self.pending.is_empty() => return Ok(None),
                // The last line needs no newline.
                None => self.pending.extend_from_slice(b"\n"),
            }
        }
    }

    fn parse(&self, line: &[u8]) -> BatchLine {
        let mut reservation = self.connection.reserve();
        let mutation = reserve_line(&mut reservation, line.len(), self.max_line_bytes)
            .and_then(|()| parse_json("line", line));
        BatchLine { number: self.number, mutation, reservation }
    }
}

fn reserve_line(reservation: &mut Reservation, len: usize, max_bytes: usize) -> Result<()> {
    if len > max_bytes {
        let detail = format!("the line exceeds {max_bytes} bytes");
        return Err(ApiError::new(
            ProblemCode::TooLarge,
            detail,
            "send less data, or raise limits.max_body_bytes",
        ));
    }
    reservation.grow_to(len).then_some(()).ok_or_else(ApiError::out_of_memory)
}

fn batch_too_large(max_bytes: usize) -> ApiError {
    ApiError::new(
        ProblemCode::TooLarge,
        format!("the batch exceeds {max_bytes} bytes"),
        "split it into several requests, or add `?stream=true` on a direct connection to a node",
    )
}
