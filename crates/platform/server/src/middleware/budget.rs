//! Charges the request head and the response to the connection's memory budget, and sets the
//! deadline by which the client must read the response.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http_body_util::BodyExt;

use super::route::Route;
use crate::error::{ApiError, Result};
use crate::http::response::{BodyFrame, Interruptible};
use crate::net::connection::Exchange;

/// The estimated memory for handling a request, without its head and body.
const REQUEST_OVERHEAD_BYTES: usize = 2_048;
/// The estimated overhead of one header in the HTTP library.
const HEADER_OVERHEAD_BYTES: usize = 64;

pub(super) fn charge_head(exchange: &mut Exchange, request: &Request) -> Result<()> {
    let bytes = REQUEST_OVERHEAD_BYTES + head_bytes(request);
    exchange.grow(bytes).then_some(()).ok_or_else(ApiError::out_of_memory)
}

pub(super) async fn charge_response(
    route: &Route,
    mut response: Response,
    mut exchange: Exchange,
    timeout: Duration,
) -> Result<Response> {
    let Some(len) = response.body().size_hint().exact() else {
        return Ok(meter_stream(response, exchange, timeout));
    };
    // The response to a write is always sent, because the write may have been applied.
    let len = usize::try_from(len).unwrap_or(usize::MAX);
    if !exchange.grow(len) {
        if route.is_read && len > REQUEST_OVERHEAD_BYTES {
            response = ApiError::out_of_memory().into_response();
        } else {
            exchange.overdraw(len);
        }
    }
    let (parts, body) = response.into_parts();
    // The body is already in memory, so this neither waits nor copies.
    let bytes = body.collect().await.map_err(ApiError::internal)?.to_bytes();
    Ok(Response::from_parts(parts, Body::from(exchange.track_response(bytes, timeout))))
}

/// Estimates the memory used by the URI and the headers of a request.
pub(crate) fn head_bytes(request: &Request) -> usize {
    let headers = request.headers().iter();
    let headers =
        headers.map(|(name, value)| name.as_str().len() + value.len() + HEADER_OVERHEAD_BYTES);
    request.uri().path_and_query().map_or(0, |target| target.as_str().len())
        + headers.sum::<usize>()
}

fn meter_stream(mut response: Response, exchange: Exchange, timeout: Duration) -> Response {
    let interruptible = response.extensions_mut().remove::<Interruptible>();
    let abort = interruptible.map(|Interruptible { interrupt, last_frame }| Abort {
        reason: async move { interrupt.wait().await }.boxed(),
        last_frame,
    });
    response.map(|body| Body::new(MeteredBody { inner: Some(body), exchange, timeout, abort }))
}

/// A body whose frames count against the budget, and have a deadline, until they are written.
struct MeteredBody {
    /// `None` after the last frame.
    inner: Option<Body>,
    /// Keeps the request open on its connection.
    exchange: Exchange,
    timeout: Duration,
    /// `None` if the body reports the results of writes, which must never be dropped.
    abort: Option<Abort>,
}

struct Abort {
    reason: BoxFuture<'static, ApiError>,
    last_frame: fn(ApiError) -> BodyFrame,
}

impl MeteredBody {
    fn poll_inner(&mut self, context: &mut Context<'_>) -> Poll<Option<BodyFrame>> {
        let Some(inner) = &mut self.inner else { return Poll::Ready(None) };
        let frame = Pin::new(inner).poll_frame(context);
        // Check the interrupt second: it also ends the producer, which must not look like the
        // regular end of the stream.
        if let Some(abort) = &mut self.abort
            && let Poll::Ready(reason) = abort.reason.poll_unpin(context)
        {
            return Poll::Ready(self.abort_with(reason));
        }
        frame
    }

    fn abort_with(&mut self, reason: ApiError) -> Option<BodyFrame> {
        self.inner = None;
        self.abort.take().map(|abort| (abort.last_frame)(reason))
    }
}

impl HttpBody for MeteredBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<BodyFrame>> {
        let mut frame = ready!(self.poll_inner(context));
        let mut exchange = self.exchange.connection().begin();
        match frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref()).map(Bytes::len) {
            Some(len) if exchange.grow(len) => {}
            Some(_) if self.abort.is_some() => frame = self.abort_with(ApiError::out_of_memory()),
            Some(len) => exchange.overdraw(len),
            None => self.inner = None,
        }
        let track = |data| exchange.track_chunk(data, self.timeout);
        Poll::Ready(frame.map(|frame| frame.map(|frame| frame.map_data(track))))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.as_ref().is_none_or(HttpBody::is_end_stream)
    }
}
