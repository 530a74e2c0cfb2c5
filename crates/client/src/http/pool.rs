//! The connection pool (hyper-util's client), and the classification of its errors.

use std::error::Error;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use quorate_tls::{TlsFailure, tls_failure};

use crate::config::ClientConfig;
use crate::error::AttemptErrorKind;

/// The pool resends a request only if an idle connection closed before any of it was written, so
/// a node receives each attempt at most once.
pub(super) type Pool = legacy::Client<HttpsConnector<HttpConnector>, Full<Bytes>>;

pub(super) fn build(config: &ClientConfig) -> Pool {
    let mut tcp = HttpConnector::new();
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(config.connect_timeout));
    tcp.set_keepalive(Some(Duration::from_secs(30)));
    tcp.enforce_http(false);
    let connector = HttpsConnectorBuilder::new()
        .with_tls_config(config.tls.clone().unwrap_or_default().config())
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
pub(super) fn classify(error: &legacy::Error) -> AttemptErrorKind {
    // An error carries connection info once the request has been handed to a connection.
    let never_sent = error.is_connect() || error.connect_info().is_none();
    // With TLS 1.3 a client only learns that its certificate was refused after it has started to
    // write, but the node has not read the request.
    if let Some(TlsFailure { reason, refused }) = tls_failure(error) {
        return match never_sent || refused {
            true => AttemptErrorKind::Unreachable(reason),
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
