//! Connections to a server in the same process: HTTP/1.1 over a pipe in memory.
//!
//! Each request has its own pipe, which is cheap enough to need no pool. The client only holds the
//! sender of a channel, so it does not keep the server running.

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc;

use super::root_cause;
use crate::error::AttemptErrorKind;

/// The maximum number of bytes that a pipe buffers in each direction.
const PIPE_BYTES: usize = 64 << 10;

/// Passes the server its end of each new pipe.
#[derive(Clone, Debug)]
pub(crate) struct InProcess(pub(crate) mpsc::Sender<DuplexStream>);

impl InProcess {
    pub(super) async fn request(
        &self,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, AttemptErrorKind> {
        let (own, theirs) = duplex(PIPE_BYTES);
        self.0.send(theirs).await.map_err(|_| AttemptErrorKind::Stopped)?;
        let lost = |error| AttemptErrorKind::ConnectionLost(root_cause(&error));
        let (mut sender, connection) = http1::handshake(TokioIo::new(own)).await.map_err(lost)?;
        // The task ends when the response is complete or dropped.
        tokio::spawn(connection);
        sender.send_request(request).await.map_err(lost)
    }
}

impl PartialEq for InProcess {
    fn eq(&self, other: &InProcess) -> bool {
        self.0.same_channel(&other.0)
    }
}

impl Eq for InProcess {}
