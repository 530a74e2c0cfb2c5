//! The connection pool (hyper-util's client), and the classification of its errors.

use std::error::Error;
use std::io;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::{Request, Response};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use quorate_tls::{ClientTls, TlsError, TlsFailure, tls_failure};

use super::lock;
use crate::config::ClientConfig;
use crate::endpoint::Endpoint;
use crate::error::AttemptErrorKind;

/// The pool resends a request only if an idle connection closed before any of it was written, so
/// a node receives each attempt at most once.
type Connections = legacy::Client<HttpsConnector<HttpConnector>, Full<Bytes>>;

/// The least time between two checks of the certificate files, unless a connection fails.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
const UNKNOWN_TO_SYSTEM: &str = "the certificate is not signed by a CA that this system trusts; \
    set QUORATE_CERTS to a directory with the cluster's ca.crt";

/// The connections of a client. They are replaced when its certificates change.
#[derive(Debug)]
pub(super) struct Pool(Mutex<Current>);

#[derive(Debug)]
struct Current {
    config: ClientConfig,
    connections: Connections,
    /// When the certificate files were last read. `None`: read them before the next request.
    checked: Option<Instant>,
    last_error: Option<TlsError>,
}

impl Pool {
    pub(super) fn new(config: &ClientConfig) -> Result<Pool, TlsError> {
        let tls = match &config.tls {
            Some(tls) => tls.clone(),
            None if config.endpoints.iter().any(Endpoint::is_https) => ClientTls::system()?,
            None => ClientTls::trusting(Vec::new())?,
        };
        let connections = build(config, &tls);
        let config = config.clone();
        Ok(Pool(Mutex::new(Current { config, connections, checked: None, last_error: None })))
    }

    pub(super) async fn request(
        &self,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, AttemptErrorKind> {
        let response = {
            let mut current = lock(&self.0);
            current.reload();
            current.connections.request(request)
        };
        response.await.map_err(|error| {
            if let Some(failure) = tls_failure(&error) {
                let mut current = lock(&self.0);
                current.checked = None;
                if failure.unknown_issuer && current.config.tls.is_none() {
                    return AttemptErrorKind::Tls(UNKNOWN_TO_SYSTEM.to_owned());
                }
            }
            classify(&error)
        })
    }
}

impl Current {
    fn reload(&mut self) {
        if self.config.tls.is_none()
            || self.checked.is_some_and(|at| at.elapsed() < RELOAD_INTERVAL)
        {
            return;
        }
        self.checked = Some(Instant::now());
        let reloaded = self.config.tls.as_ref().map_or(Ok(None), ClientTls::reloaded);
        match &reloaded {
            Ok(Some(tls)) => {
                self.config.tls = Some(tls.clone());
                self.connections = build(&self.config, tls);
            }
            // The files may be in the middle of an update.
            Err(error) if self.last_error.as_ref() != Some(error) => {
                tracing::warn!(%error, "failed to reload TLS certificates; keeping the old ones");
            }
            Ok(None) | Err(_) => {}
        }
        self.last_error = reloaded.err();
    }
}

fn build(config: &ClientConfig, tls: &ClientTls) -> Connections {
    let mut tcp = HttpConnector::new();
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(config.connect_timeout));
    tcp.set_keepalive(Some(Duration::from_secs(30)));
    tcp.enforce_http(false);
    let connector = HttpsConnectorBuilder::new()
        .with_tls_config(tls.config())
        .https_or_http()
        .enable_http1()
        .wrap_connector(tcp);
    legacy::Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(config.idle_timeout)
        .pool_max_idle_per_host(config.max_idle_connections)
        // Most requests are small, so one buffer for head and body beats a vectored write.
        .http1_writev(false)
        .build(connector)
}

/// Distinguishes a request that was never sent from one that may have reached the node.
fn classify(error: &legacy::Error) -> AttemptErrorKind {
    // An error carries connection info once the request has been handed to a connection.
    let never_sent = error.is_connect() || error.connect_info().is_none();
    // With TLS 1.3 a client only learns that its certificate was refused after it has started to
    // write, but the node has not read the request.
    if let Some(TlsFailure { reason, refused, .. }) = tls_failure(error) {
        return match never_sent || refused {
            true => AttemptErrorKind::Tls(reason),
            false => AttemptErrorKind::ConnectionLost(reason),
        };
    }
    if !never_sent {
        return AttemptErrorKind::ConnectionLost(root_cause(error));
    }
    match causes(error).find_map(|cause| cause.downcast_ref()).map(io::Error::kind) {
        Some(io::ErrorKind::ConnectionRefused) => AttemptErrorKind::ConnectionRefused,
        Some(io::ErrorKind::TimedOut) => {
            AttemptErrorKind::Unreachable("connect timed out".to_owned())
        }
        Some(_) | None => AttemptErrorKind::Unreachable(root_cause(error)),
    }
}

/// The innermost error message; the outer ones only say that the request failed.
pub(crate) fn root_cause(error: &(dyn Error + 'static)) -> String {
    causes(error).last().unwrap_or(error).to_string()
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}
