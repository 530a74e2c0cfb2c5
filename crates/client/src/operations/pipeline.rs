//! Automatic batching of concurrent writes.

use std::sync::Arc;

use quorate_api::batch::{LineResult, Mutation};
use quorate_api::outcome::Outcome;
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::client::Client;
use crate::error::ClientError;
use crate::operations::batch::MAX_BATCH_LEN;

/// The maximum number of batches that one pipeline has in flight.
const MAX_BATCHES_IN_FLIGHT: usize = 16;

/// Combines writes that are submitted concurrently into batches, which is much cheaper than one
/// request each.
///
/// Cloning is cheap. The background task ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Pipeline {
    submissions: mpsc::Sender<Submission>,
}

type Submission = (Mutation, oneshot::Sender<Result<Outcome, ClientError>>);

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
    pub async fn submit(&self, mutation: Mutation) -> Result<Outcome, ClientError> {
        let (sender, outcome) = oneshot::channel();
        let sent = self.submissions.send((mutation, sender)).await;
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
            let (lines, senders): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
            let results = client.propose_all(&lines).await;
            drop(permit);
            match results {
                Ok(results) => {
                    for (result, sender) in results.into_iter().zip(senders) {
                        let _ = sender.send(match result {
                            LineResult::Outcome(outcome) => Ok(outcome),
                            LineResult::Problem(problem) => Err(problem.into()),
                        });
                    }
                }
                Err(error) => {
                    senders.into_iter().for_each(|sender| drop(sender.send(Err(error.clone()))))
                }
            }
        });
    }
}
