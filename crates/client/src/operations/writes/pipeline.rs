//! Automatic batching of concurrent writes.

use std::sync::Arc;

use quorate_api::batch::Mutation;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use crate::client::Client;
use crate::error::ClientError;
use crate::operations::writes::batch::MAX_BATCH_LEN;
use crate::{Accepted, Write};

/// The maximum number of batches that one pipeline has in flight.
const MAX_BATCHES_IN_FLIGHT: usize = 16;

/// Combines writes that are submitted concurrently into batches, which is much cheaper than one
/// request each.
///
/// Cloning is cheap. The background task ends when the last clone is dropped.
///
/// # Examples
///
/// ```
#[doc = connect!()]
/// let pipeline = client.pipeline();
/// let create = || pipeline.submit(client.create("lifecycle", ()));
/// // Usually these would be the tasks of a web server.
/// tokio::try_join!(create(), create())?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Pipeline {
    submissions: mpsc::Sender<Submission>,
}

#[derive(Debug)]
struct Submission {
    line: Mutation,
    first_sent: Option<Instant>,
    result: oneshot::Sender<Result<Accepted, ClientError>>,
}

impl Client {
    /// Starts a [`Pipeline`].
    ///
    /// # Panics
    ///
    /// Panics if called outside a Tokio runtime.
    pub fn pipeline(&self) -> Pipeline {
        let (submissions, receiver) = mpsc::channel(MAX_BATCH_LEN);
        tokio::spawn(run(self.clone(), receiver));
        Pipeline { submissions }
    }
}

impl Pipeline {
    /// Submits a creation or a proposal and waits for its outcome. To keep writes to one instance
    /// in order, await each before submitting the next.
    ///
    /// # Errors
    ///
    /// Those of [`Client::create`] and [`Client::propose`], and [`ClientError::InvalidArgument`] if
    /// the request cannot be a [`Write`].
    pub async fn submit(&self, write: impl Into<Write>) -> Result<Accepted, ClientError> {
        self.resubmit(write.into().line?, None).await
    }

    /// `first_sent`: when the line was first submitted, if this is a retry.
    pub(crate) async fn resubmit(
        &self,
        line: Mutation,
        first_sent: Option<Instant>,
    ) -> Result<Accepted, ClientError> {
        let (result, outcome) = oneshot::channel();
        let sent = self.submissions.send(Submission { line, first_sent, result }).await;
        sent.map_err(|_| ClientError::NotAccepted { attempts: 0, failures: Vec::new() })?;
        outcome.await.map_err(|_| ClientError::Unknown { attempts: 1, failures: Vec::new() })?
    }
}

async fn run(client: Client, mut submissions: mpsc::Receiver<Submission>) {
    let permits = Arc::new(Semaphore::new(MAX_BATCHES_IN_FLIGHT));
    // Take the permit first, so that the batch includes everything submitted during the wait.
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        let mut batch = Vec::new();
        if submissions.recv_many(&mut batch, MAX_BATCH_LEN).await == 0 {
            return;
        }
        let client = client.clone();
        tokio::spawn(async move {
            batch.retain(|submission| !submission.result.is_closed());
            let first_sent = batch.iter().filter_map(|submission| submission.first_sent).min();
            let (lines, mut senders): (Vec<_>, Vec<_>) =
                batch.into_iter().map(|it| (it.line, it.result)).unzip();
            let all_cancelled = async {
                for sender in &mut senders {
                    sender.closed().await;
                }
            };
            let results = tokio::select! {
                results = client.send_lines(&lines, first_sent) => results,
                () = all_cancelled => return,
            };
            drop(permit);
            match results {
                Ok(results) => {
                    for (result, sender) in results.into_iter().zip(senders) {
                        let _ = sender.send(result);
                    }
                }
                Err(error) => {
                    senders.into_iter().for_each(|sender| drop(sender.send(Err(error.clone()))))
                }
            }
        });
    }
}
