//! Applies the server's limits to the bodies of gRPC calls. On its own, tonic buffers messages outside the memory budget and without a timeout.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum_core::body::Body;
use bytes::Bytes;
use hyper::body::Frame;
use hyper::http::HeaderMap;
use quorate_api::problem::ProblemCode;
use tokio::time::Sleep;
use tonic::Status;

use crate::call::overloaded;
use crate::connection::{Connection, Exchange, Held};
use crate::grpc::status;
use crate::interrupt::Interrupt;
use crate::problem::Failure;

/// A request body that checks the length prefix of each message before tonic allocates memory for it.
pub(crate) struct RequestBody {
    inner: Body,
    limits: MessageLimits,
    /// Covers the largest message so far, because tonic keeps its buffer.
    held: Held,
    /// The received part of the next length prefix.
    prefix: Vec<u8>,
    /// The missing bytes of the current message.
    missing: usize,
    has_message: bool,
    deadline: Option<Pin<Box<Sleep>>>,
    interrupt: Option<Listener>,
}

/// The limits on the request messages of one call.
#[derive(Copy, Clone, Debug)]
pub(crate) struct MessageLimits {
    pub(crate) max_bytes: usize,
    /// The time for one message. A client stream may pause between messages.
    pub(crate) timeout: Duration,
    pub(crate) is_client_stream: bool,
}

/// A response body whose frames count against the memory budget, and have a deadline, until they are written.
pub(crate) struct ResponseBody {
    /// `None` after the call was ended early.
    inner: Option<tonic::body::Body>,
    connection: Arc<Connection>,
    read_timeout: Duration,
    is_stream: bool,
    interrupt: Option<Listener>,
    _exchange: Exchange,
}

/// Polls an [`Interrupt`].
struct Listener {
    interrupt: Interrupt,
    fired: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl Listener {
    fn new(interrupt: Interrupt) -> Listener {
        let own = interrupt.clone();
        Listener { interrupt, fired: Box::pin(async move { drop(own.wait().await) }) }
    }

    fn check(&mut self, context: &mut Context<'_>) -> Result<(), Failure> {
        // The first check keeps `fired` from being polled after it has completed.
        self.interrupt.check()?;
        let _ = self.fired.as_mut().poll(context);
        self.interrupt.check()
    }
}

impl RequestBody {
    /// The body fails when `interrupt` fires, and fires it when a limit is exceeded: the reflection service does not report errors of its input.
    pub(crate) fn new(inner: Body, limits: MessageLimits, held: Held, interrupt: Option<Interrupt>) -> Self {
        RequestBody {
            inner,
            limits,
            held,
            prefix: Vec::with_capacity(PREFIX_BYTES),
            missing: 0,
            has_message: false,
            deadline: None,
            interrupt: interrupt.map(Listener::new),
        }
    }

    fn poll_checked(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Frame<Bytes>>, Failure>> {
        self.interrupt.as_mut().map_or(Ok(()), |interrupt| interrupt.check(context))?;
        if let Poll::Ready(frame) = hyper::body::Body::poll_frame(Pin::new(&mut self.inner), context) {
            let frame = frame.transpose();
            let frame =
                frame.map_err(|_| Failure::invalid_argument("the request ended early", "send it again"))?;
            if let Some(data) = frame.as_ref().and_then(Frame::data_ref) {
                self.scan(data)?;
            }
            return Poll::Ready(Ok(frame));
        }
        if self.limits.is_client_stream && self.missing == 0 && self.prefix.is_empty() {
            return Poll::Pending;
        }
        let timeout = self.limits.timeout;
        ready!(
            self.deadline.get_or_insert_with(|| Box::pin(tokio::time::sleep(timeout))).as_mut().poll(context)
        );
        let detail = format!("the message did not arrive within {timeout:?}");
        Poll::Ready(Err(Failure::new(
            ProblemCode::RequestTimeout,
            detail,
            "send it faster, or raise timeouts.body",
        )))
    }

    /// Follows the message boundaries through `data`.
    fn scan(&mut self, mut data: &[u8]) -> Result<(), Failure> {
        while let Some((byte, rest)) = data.split_first() {
            if self.missing > 0 {
                let len = self.missing.min(data.len());
                (self.missing, data) = (self.missing - len, &data[len..]);
            } else {
                self.prefix.push(*byte);
                data = rest;
                if let [_compressed, a, b, c, d] = self.prefix[..] {
                    self.prefix.clear();
                    self.begin_message(u32::from_be_bytes([a, b, c, d]) as usize)?;
                }
            }
            if self.limits.is_client_stream && self.missing == 0 && self.prefix.is_empty() {
                self.deadline = None;
            }
        }
        Ok(())
    }

    fn begin_message(&mut self, len: usize) -> Result<(), Failure> {
        if std::mem::replace(&mut self.has_message, true) && !self.limits.is_client_stream {
            return Err(Failure::invalid_argument(
                "this method takes one message",
                "make one call for each message",
            ));
        }
        if len > self.limits.max_bytes {
            let detail = format!("the message has {len} bytes, the limit is {}", self.limits.max_bytes);
            return Err(Failure::new(ProblemCode::TooLarge, detail, "send less at a time"));
        }
        self.missing = len;
        if self.held.grow_to(len) { Ok(()) } else { Err(overloaded()) }
    }
}

impl hyper::body::Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let frame = ready!(this.poll_checked(context)).map_err(|failure| {
            let problem = failure.into_problem();
            if let Some(listener) = &this.interrupt {
                listener.interrupt.fire(problem.clone());
            }
            status(&problem)
        });
        Poll::Ready(frame.transpose())
    }
}

impl ResponseBody {
    /// `exchange` stays open as long as the body. When `interrupt` fires, the call ends with the reason, and unsent messages are dropped.
    pub(crate) fn new(
        inner: tonic::body::Body,
        exchange: Exchange,
        read_timeout: Duration,
        is_stream: bool,
        interrupt: Option<Interrupt>,
    ) -> Self {
        ResponseBody {
            inner: Some(inner),
            connection: Arc::clone(exchange.connection()),
            read_timeout,
            is_stream,
            interrupt: interrupt.map(Listener::new),
            _exchange: exchange,
        }
    }

    fn poll_checked(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<TonicFrame>, Failure>> {
        let Some(inner) = &mut self.inner else { return Poll::Ready(Ok(None)) };
        let frame = hyper::body::Body::poll_frame(Pin::new(inner), context);
        // Check afterwards: an interrupt ends the producer, and that must not look like a regular end of the stream.
        self.interrupt.as_mut().map_or(Ok(()), |interrupt| interrupt.check(context))?;
        let data = match ready!(frame).map(|frame| frame.map(Frame::into_data)) {
            Some(Ok(Ok(data))) => data,
            Some(Ok(Err(trailers))) => {
                self.inner = None;
                return Poll::Ready(Ok(Some(Ok(trailers))));
            }
            Some(Err(status)) => return Poll::Ready(Ok(Some(Err(status)))),
            None => return Poll::Ready(Ok(None)),
        };
        let mut exchange = self.connection.begin();
        // The response to a write is always sent, because the write may have been applied. Only streams of reads have an interrupt here.
        if !exchange.grow(data.len()) && self.interrupt.is_some() {
            return Poll::Ready(Err(overloaded()));
        }
        let data = match self.is_stream {
            true => exchange.chunk(data, self.read_timeout),
            false => exchange.answer(data, self.read_timeout),
        };
        Poll::Ready(Ok(Some(Ok(Frame::data(data)))))
    }
}

type TonicFrame = Result<Frame<Bytes>, Status>;

impl hyper::body::Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<TonicFrame>> {
        let this = self.get_mut();
        Poll::Ready(ready!(this.poll_checked(context)).unwrap_or_else(|failure| {
            this.inner = None;
            let mut trailers = HeaderMap::new();
            Some(
                status(&failure.into_problem()).add_header(&mut trailers).map(|()| Frame::trailers(trailers)),
            )
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.as_ref().is_none_or(hyper::body::Body::is_end_stream)
    }
}

/// A compression flag and a big-endian `u32` length (gRPC over HTTP/2, "Length-Prefixed-Message").
const PREFIX_BYTES: usize = 5;

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::{Body, Connection, MessageLimits, ProblemCode, RequestBody};
    use crate::connection::Access;
    use crate::quota::Quota;

    #[test]
    fn a_length_prefix_is_found_wherever_the_frames_are_cut() {
        let bytes = [&[0, 0, 0, 0, 3, 9, 9, 9][..], &[0; 5], &[0, 0, 0, 0, 4]].concat();
        let connection = Arc::new(Connection::new(Quota::new(0), Access::Open));
        let limits = MessageLimits { max_bytes: 3, timeout: Duration::MAX, is_client_stream: true };
        for cut in 0..bytes.len() {
            let mut body = RequestBody::new(Body::empty(), limits, connection.hold(), None);
            assert!(body.scan(&bytes[..cut]).is_ok(), "cut at {cut}");
            assert_eq!(body.scan(&bytes[cut..]).unwrap_err().code(), ProblemCode::TooLarge, "cut at {cut}");
        }
    }
}
