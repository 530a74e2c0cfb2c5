//! Writes frames to the socket of a link.

use std::io;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, BytesMut};
use quorate_tls::Stream;
use tokio::io::{AsyncWriteExt, WriteHalf};

use crate::frame::Frame;

/// The sending half of one connection.
#[derive(Debug)]
pub(super) struct Writer {
    socket: WriteHalf<Stream>,
    /// Encoded bytes that precede all further frames.
    unwritten: BytesMut,
}

impl Writer {
    pub(super) fn new(socket: WriteHalf<Stream>) -> Writer {
        Writer { socket, unwritten: BytesMut::new() }
    }

    /// Whether the socket has taken all earlier frames.
    pub(super) fn is_idle(&self) -> bool {
        self.unwritten.is_empty()
    }

    /// Writes as much of `frame` as the socket takes without waiting. If this returns false, call
    /// [`write`](Self::write), which sends the rest or reports the error.
    pub(super) fn try_write(&mut self, frame: &Frame) -> bool {
        frame.encode(&mut self.unwritten);
        let flush = pin!(self.flush()).poll(&mut Context::from_waker(Waker::noop()));
        matches!(flush, Poll::Ready(Ok(())))
    }

    /// Writes `frames`. Small ones are copied into a buffer of about `batch_bytes`, so that they share
    /// a write. A large body is not copied.
    pub(super) async fn write(&mut self, frames: &[Frame], batch_bytes: usize) -> io::Result<()> {
        for frame in frames {
            frame.encode_header(&mut self.unwritten);
            if self.unwritten.len() + frame.body.len() < batch_bytes {
                self.unwritten.extend_from_slice(&frame.body);
            } else {
                let mut bytes = Buf::chain(&mut self.unwritten, &frame.body[..]);
                self.socket.write_all_buf(&mut bytes).await?;
            }
        }
        self.flush().await
    }

    /// Cancel safe: the bytes that were written have left the buffer.
    async fn flush(&mut self) -> io::Result<()> {
        self.socket.write_all_buf(&mut self.unwritten).await?;
        // TLS may still buffer the last bytes.
        self.socket.flush().await
    }
}
