//! The connections of a client. Each carries one request at a time, and is used again after its answer was read completely.
//!
//! The connection pool of the HTTP library is not used, because it parses and hashes a URL for each request.

use std::collections::VecDeque;
use std::error::Error;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper::header::{HOST, HeaderValue};
use hyper::{Request, Response, Uri};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::HttpConnector;
use quorate_tls::{TlsFailure, tls_failure};
use tokio::time::Instant;
use tower::ServiceExt;

use crate::config::ClientConfig;
use crate::endpoint::Endpoint;
use crate::error::AttemptErrorKind;

/// The sending handle of one connection. If it is dropped, the connection closes after the current answer.
pub(crate) type Sender = SendRequest<Full<Bytes>>;

/// The connections to one endpoint.
#[derive(Debug)]
pub(crate) struct Connections {
    pub(crate) endpoint: Endpoint,
    connector: HttpsConnector<HttpConnector>,
    url: Uri,
    host: HeaderValue,
    /// The idle connections, each with the time of its last answer, the oldest first.
    idle: Mutex<VecDeque<(Sender, Instant)>>,
    max_idle_len: usize,
    idle_timeout: Duration,
}

impl Connections {
    pub(crate) fn new(config: &ClientConfig, endpoint: &Endpoint) -> Connections {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        connector.set_connect_timeout(Some(config.connect_timeout));
        connector.set_keepalive(Some(Duration::from_secs(30)));
        connector.enforce_http(false);
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(config.tls.clone().unwrap_or_default().config())
            .https_or_http()
            .enable_http1()
            .wrap_connector(connector);
        Connections {
            endpoint: endpoint.clone(),
            connector,
            url: endpoint.url(config.tls.is_some()).parse().expect("`Endpoint::parse` has checked the URL"),
            host: endpoint.authority().parse().expect("a part of a URL is a valid header"),
            idle: Mutex::default(),
            max_idle_len: config.max_idle_connections,
            idle_timeout: config.idle_timeout,
        }
    }

    /// Sends a request, at most once. Returns the head of the answer and the connection.
    pub(crate) async fn send(
        &self,
        mut request: Request<Full<Bytes>>,
    ) -> Result<(Response<Incoming>, Sender), AttemptErrorKind> {
        request.headers_mut().insert(HOST, self.host.clone());
        // Try the idle connections in turn, because the node may have closed some. Never resend a request that was partly written.
        while let Some(mut sender) = self.take_idle() {
            if sender.ready().await.is_ok() {
                match sender.try_send_request(request).await {
                    Ok(response) => return Ok((response, sender)),
                    Err(mut error) => request = error.take_message().ok_or_else(|| broken(error.error()))?,
                }
            }
        }
        // `connect` has a large future. Boxing it keeps the future of `send` small for requests that reuse a connection.
        let mut sender = Box::pin(self.connect()).await.map_err(|error| unreachable(&*error))?;
        let response = sender.send_request(request).await.map_err(|error| broken(&error))?;
        Ok((response, sender))
    }

    /// Returns a connection to the idle pool after its answer was read completely.
    pub(crate) fn keep(&self, sender: Sender) {
        let mut idle = self.idle();
        idle.push_back((sender, Instant::now()));
        if idle.len() > self.max_idle_len {
            idle.pop_front();
        }
    }

    /// Takes the most recently used connection from the idle pool. First drops connections that were idle for `idle_timeout` or longer.
    fn take_idle(&self) -> Option<Sender> {
        let mut idle = self.idle();
        while idle.front().is_some_and(|(_, since)| since.elapsed() >= self.idle_timeout) {
            idle.pop_front();
        }
        idle.pop_back().map(|(sender, _)| sender)
    }

    async fn connect(&self) -> Result<Sender, Box<dyn Error + Send + Sync>> {
        let stream = self.connector.clone().oneshot(self.url.clone()).await?;
        // Disable vectored writes: most requests are small, so copying head and body into one buffer is cheaper.
        let (mut sender, connection) = Builder::new().writev(false).handshake(stream).await?;
        // The task ends when the sender is dropped or the node closes the connection.
        let task = tokio::spawn(connection);
        if let Err(closed) = sender.ready().await {
            // Prefer the error of the connection task: it says why the connection closed, for example a refused certificate.
            return Err(task.await?.err().unwrap_or(closed).into());
        }
        Ok(sender)
    }

    fn idle(&self) -> MutexGuard<'_, VecDeque<(Sender, Instant)>> {
        // A poisoned lock is ignored: each change of the queue is a single operation, so a panic cannot leave it inconsistent.
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Classifies an error that occurred while connecting. No request was sent.
fn unreachable(error: &(dyn Error + 'static)) -> AttemptErrorKind {
    if let Some(TlsFailure { reason, .. }) = tls_failure(error) {
        return AttemptErrorKind::Unreachable(reason);
    }
    match causes(error).find_map(|cause| cause.downcast_ref()).map(io::Error::kind) {
        Some(io::ErrorKind::ConnectionRefused) => AttemptErrorKind::ConnectionRefused,
        Some(io::ErrorKind::TimedOut) => AttemptErrorKind::Unreachable("no connection in time".to_owned()),
        Some(_) | None => AttemptErrorKind::Unreachable(root_cause(error)),
    }
}

/// Classifies an error on an established connection. The request may have arrived, unless the node refused the client's certificate.
fn broken(error: &hyper::Error) -> AttemptErrorKind {
    match tls_failure(error) {
        Some(TlsFailure { reason, refused: true }) => AttemptErrorKind::Unreachable(reason),
        Some(TlsFailure { reason, refused: false }) => AttemptErrorKind::ConnectionLost(reason),
        None => AttemptErrorKind::ConnectionLost(root_cause(error)),
    }
}

/// The message of the innermost cause. The outer errors only say that the request failed.
pub(crate) fn root_cause(error: &(dyn Error + 'static)) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}
