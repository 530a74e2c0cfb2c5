//! The download of a backup. It is streamed, because a backup may not fit into memory.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};

use crate::client::Client;
use crate::error::{AttemptError, AttemptErrorKind, ClientError};
use crate::http::pool::root_cause;
use crate::operations::backup_call;

/// A backup that a node sends.
#[derive(Debug)]
pub struct Download {
    endpoint: String,
    body: Incoming,
    idle_timeout: Duration,
}

impl Client {
    /// `GET /v1/backup`: starts to download a backup with every write that was acknowledged before this call. Tries the endpoints in turn.
    /// `idle_timeout` is the idle timeout. It should be long: the node may have to write a snapshot before it sends the first byte.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn backup(&self, idle_timeout: Duration) -> Result<Download, ClientError> {
        let (best, _) = self.best_status().await?;
        let mut failures = Vec::new();
        let endpoints = self.endpoints_from(&best);
        for endpoint in &endpoints {
            let kind = match self.transport().open(endpoint, &backup_call(), idle_timeout).await {
                Ok(body) => {
                    return Ok(Download { endpoint: endpoint.authority().to_owned(), body, idle_timeout });
                }
                // A client error (4xx except 429) is final: every other node would refuse the request too.
                Err(AttemptErrorKind::Problem(status @ (400..=428 | 430..=499), problem)) => {
                    let endpoint = endpoint.authority().to_owned();
                    return Err(ClientError::Refused { endpoint, status, problem });
                }
                Err(kind) => kind,
            };
            AttemptError { endpoint: endpoint.authority().to_owned(), kind }.add_to(&mut failures);
        }
        let attempts = u32::try_from(endpoints.len()).unwrap_or(u32::MAX);
        Err(ClientError::NotAccepted { attempts, failures })
    }
}

impl Download {
    /// The number of bytes of the backup that remain to be downloaded. `None` if the node did not send the size of the backup.
    pub fn bytes_left(&self) -> Option<u64> {
        self.body.size_hint().exact()
    }

    /// The next bytes of the file; `None` at its end.
    ///
    /// # Errors
    /// If the connection breaks, or if nothing arrives in time. The backup is then incomplete.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        loop {
            let kind = match tokio::time::timeout(self.idle_timeout, self.body.frame()).await {
                Ok(None) => return Ok(None),
                Ok(Some(Ok(frame))) => match frame.into_data() {
                    Ok(bytes) => return Ok(Some(bytes)),
                    // These are HTTP trailers, which have no meaning here.
                    Err(_) => continue,
                },
                Ok(Some(Err(error))) => AttemptErrorKind::ConnectionLost(root_cause(&error)),
                Err(_) => AttemptErrorKind::TimedOut(self.idle_timeout.as_millis()),
            };
            let failures = vec![AttemptError { endpoint: self.endpoint.clone(), kind }];
            return Err(ClientError::NotAccepted { attempts: 1, failures });
        }
    }
}
