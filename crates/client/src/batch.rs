//! Many proposals in one request, and a [`Pipeline`] that gathers single proposals into such requests.

use std::sync::Arc;

use bytes::Bytes;
use hyper::Method;
use quorate_api::batch::{BatchAnswer, BatchLine, LineOutcome};
use quorate_api::problem::Problem;
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::calls::call;
use crate::client::Client;
use crate::error::{ClientError, Failure, FailureKind};
use crate::exchange::{Call, is_transient};

/// The maximum number of creations and proposals in one batch request.
pub const BATCH_LEN_MAX: usize = 1_000;
/// The maximum number of concurrent requests of a pipeline.
const REQUESTS_MAX: usize = 16;

impl Client {
    /// `POST /v1/proposals`: creations and proposals, each with its own answer, in the order of the lines. The client repeats the request if each line has a key
    /// or a request id.
    ///
    /// # Errors
    /// See [`ClientError`]. An error applies to the whole batch.
    pub async fn propose_all(&self, lines: &[BatchLine]) -> Result<Vec<BatchAnswer>, ClientError> {
        let repeatable = lines.iter().all(|line| line.key.is_some() || line.request.is_some());
        let mut body = Vec::with_capacity(128 * lines.len());
        for line in lines {
            let written = serde_json::to_writer(&mut body, line);
            written.map_err(|error| ClientError::Invalid(format!("a line is not valid JSON: {error}")))?;
            body.push(b'\n');
        }
        let call = Call {
            content_type: "application/x-ndjson",
            body: Bytes::from(body),
            repeatable,
            age: repeatable.then_some(std::time::Duration::ZERO),
            ..call(Method::POST, "/v1/proposals".to_owned())
        };
        let answer = self.answer(&call).await?;
        let malformed = |detail| ClientError::Malformed {
            endpoint: answer.endpoint.clone(),
            detail,
            fate: call.fate_in_doubt(),
        };
        let text = std::str::from_utf8(&answer.body).map_err(|error| malformed(error.to_string()))?;
        let parsed = text.lines().filter(|line| !line.is_empty());
        let parsed = parsed.map(serde_json::from_str).collect::<Result<Vec<BatchAnswer>, _>>();
        let parsed = parsed.map_err(|error| malformed(error.to_string()))?;
        match parsed.len() == lines.len() {
            true => Ok(parsed),
            false => Err(malformed(format!("{} answers to {} lines", parsed.len(), lines.len()))),
        }
    }

    /// Gathers proposals that are sent at the same time into few requests. This is several times as fast as single requests.
    pub fn pipeline(&self) -> Pipeline {
        let (lines, waiting) = mpsc::channel(BATCH_LEN_MAX);
        tokio::spawn(gather(self.clone(), waiting));
        Pipeline { lines }
    }
}

/// Combines concurrent proposals into batches; see [`Client::pipeline`]. A clone is cheap. The background task ends when all clones are dropped.
#[derive(Clone, Debug)]
pub struct Pipeline {
    lines: mpsc::Sender<Waiting>,
}

type Waiting = (BatchLine, oneshot::Sender<Result<LineOutcome, ClientError>>);

impl Pipeline {
    /// Sends a creation or a proposal and waits for its answer. To keep the order of proposals to one instance, await each before the next.
    ///
    /// # Errors
    /// See [`ClientError`]. A rejection is an answer and not an error.
    pub async fn submit(&self, line: BatchLine) -> Result<LineOutcome, ClientError> {
        let (sender, answer) = oneshot::channel();
        let ended = || ClientError::NotAccepted { attempts: 0, failures: Vec::new() };
        self.lines.send((line, sender)).await.map_err(|_| ended())?;
        answer.await.map_err(|_| ClientError::Unknown { attempts: 1, failures: Vec::new() })?
    }
}

/// The task of a pipeline: sends the queued proposals as one batch whenever fewer than `REQUESTS_MAX` requests are in flight.
async fn gather(client: Client, mut waiting: mpsc::Receiver<Waiting>) {
    let places = Arc::new(Semaphore::new(REQUESTS_MAX));
    loop {
        let mut gathered = Vec::new();
        if waiting.recv_many(&mut gathered, BATCH_LEN_MAX).await == 0 {
            return;
        }
        let Ok(place) = Arc::clone(&places).acquire_owned().await else { return };
        // More proposals may have arrived while this task waited for a free request slot. Add them to the same batch.
        while gathered.len() < BATCH_LEN_MAX
            && let Ok(more) = waiting.try_recv()
        {
            gathered.push(more);
        }
        let client = client.clone();
        tokio::spawn(async move {
            let (lines, senders): (Vec<_>, Vec<_>) = gathered.into_iter().unzip();
            let answers = client.propose_all(&lines).await;
            drop(place);
            match answers {
                Ok(answers) => {
                    for (answer, sender) in answers.into_iter().zip(senders) {
                        let _ = sender.send(match answer {
                            BatchAnswer::Outcome(outcome) => Ok(outcome),
                            BatchAnswer::Problem(problem) => Err(problem.into()),
                        });
                    }
                }
                Err(error) => senders.into_iter().for_each(|sender| drop(sender.send(Err(error.clone())))),
            }
        });
    }
}

/// The error of one line of a batch.
impl From<Problem> for ClientError {
    fn from(problem: Problem) -> ClientError {
        let (status, problem) = (problem.meaning().status, Box::new(problem));
        let endpoint = "the cluster".to_owned();
        if !is_transient(&problem) {
            return ClientError::Refused { endpoint, status, problem };
        }
        let failure = Failure { endpoint, kind: FailureKind::Problem(status, problem) };
        let (attempts, is_unknown) = (1, failure.fate() != quorate_api::problem::Fate::NotAccepted);
        let failures = vec![failure];
        match is_unknown {
            true => ClientError::Unknown { attempts, failures },
            false => ClientError::NotAccepted { attempts, failures },
        }
    }
}
