//! Streamed answers: backups, batches and the feed. The producer waits for the client to read, so only a few chunks are in memory.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum_core::body::Body;
use axum_core::response::Response;
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use hyper::http::{HeaderValue, header};
use tokio::sync::mpsc;

use crate::connection::Exchange;

/// Marks an answer as streamed. The stream enforces its own memory limit and timeout.
#[derive(Copy, Clone, Debug)]
pub(crate) struct Streamed;

/// The body of a streamed answer, whose chunks come from a channel.
pub(crate) struct Parts {
    pub(crate) parts: mpsc::Receiver<io::Result<Bytes>>,
    /// The number of bytes that are still to be sent. `None`: the answer ends when the sender is dropped.
    pub(crate) left: Option<u64>,
    /// This guard keeps the HTTP request registered as open on its connection. `None` after the last chunk of the response body.
    pub(crate) exchange: Option<Exchange>,
    /// The time limit for the client to read one chunk.
    pub(crate) patience: Duration,
}

impl Parts {
    /// Builds the HTTP response that streams this body.
    pub(crate) fn answer(self, media_type: &'static str) -> Response {
        let mut response = Response::new(Body::new(self));
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
        response.extensions_mut().insert(Streamed);
        response
    }
}

impl hyper::body::Body for Parts {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let this = self.get_mut();
        let Some(exchange) = &this.exchange else { return Poll::Ready(None) };
        // The client cannot read while the server is still producing the next chunk, so clear the client's deadline for reading.
        exchange.expect_reading(None);
        let part = ready!(this.parts.poll_recv(context));
        let mut part = match (part, this.left) {
            (Some(part), _) => part?,
            (None, None) => {
                this.exchange = None;
                return Poll::Ready(None);
            }
            (None, Some(_)) => return Poll::Ready(Some(Err(io::ErrorKind::UnexpectedEof.into()))),
        };
        this.left = this.left.map(|left| left.saturating_sub(part.len() as u64));
        exchange.expect_reading(Some(this.patience));
        if this.left == Some(0)
            && let Some(exchange) = this.exchange.take()
        {
            part = exchange.chunk(part, this.patience);
        }
        Poll::Ready(Some(Ok(Frame::data(part))))
    }

    fn is_end_stream(&self) -> bool {
        self.exchange.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}
