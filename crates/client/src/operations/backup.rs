//! The download of a backup. It is streamed, because a backup may not fit into memory.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};

use crate::client::Client;
use crate::error::{ClientError, Failure, FailureKind};
use crate::http::pool::deepest;
use crate::operations::backup_call;

/// A backup that a node sends.
#[derive(Debug)]
pub struct Download {
    endpoint: String,
    body: Incoming,
    patience: Duration,
}

impl Client {
    /// `GET /v1/backup`: starts to download a backup with every write that was acknowledged before this call. Tries the endpoints in turn.
    /// `patience` is the idle timeout. It should be long: the node may have to write a snapshot before it sends the first byte.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn backup(&self, patience: Duration) -> Result<Download, ClientError> {
        let (best, _) = self.best_status().await?;
        let mut failures = Vec::new();
        let endpoints = self.endpoints_from(&best);
        for endpoint in &endpoints {
            let kind = match self.exchange().open(endpoint, &backup_call(), patience).await {
                Ok(body) => {
                    return Ok(Download { endpoint: endpoint.authority().to_owned(), body, patience });
                }
                // A client error (4xx except 429) is final: every other node would refuse the request too.
                Err(FailureKind::Problem(status @ (400..=428 | 430..=499), problem)) => {
                    let endpoint = endpoint.authority().to_owned();
                    return Err(ClientError::Refused { endpoint, status, problem });
                }
                Err(kind) => kind,
            };
            Failure { endpoint: endpoint.authority().to_owned(), kind }.add_to(&mut failures);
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
            let kind = match tokio::time::timeout(self.patience, self.body.frame()).await {
                Ok(None) => return Ok(None),
                Ok(Some(Ok(frame))) => match frame.into_data() {
                    Ok(bytes) => return Ok(Some(bytes)),
                    // These are HTTP trailers, which have no meaning here.
                    Err(_) => continue,
                },
                Ok(Some(Err(error))) => FailureKind::Broken(deepest(&error)),
                Err(_) => FailureKind::TimedOut(self.patience.as_millis()),
            };
            let failures = vec![Failure { endpoint: self.endpoint.clone(), kind }];
            return Err(ClientError::NotAccepted { attempts: 1, failures });
        }
    }
}
