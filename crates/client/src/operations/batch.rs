//! Many proposals in one request, and a [`Pipeline`] that gathers single proposals into such requests.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use quorate_api::batch::{BatchAnswer, BatchEnd, LineResponse, Mutation};
use quorate_api::outcome::Outcome;
use quorate_api::problem::{Problem, ProblemCode, WasApplied};
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::client::{Attempts, Client, unlogged_rejection};
use crate::error::{AttemptError, AttemptErrorKind, ClientError};
use crate::http::{Operation, RawResponse, is_transient};
use crate::operations::{call, random_key};

/// The maximum number of creations and proposals in one batch request.
pub const MAX_BATCH_LEN: usize = 1_000;
/// The maximum number of concurrent requests of a pipeline.
const MAX_REQUESTS: usize = 16;

impl Client {
    /// `POST /v1/proposals`: creations and proposals. Returns exactly one outcome or error for each line, in the order of the lines.
    ///
    /// The client retries the lines that got a temporary error or no response, unless that could apply a line twice (it has no request id) or
    /// reorder the lines of an instance. The commit status of a line's error covers all attempts.
    ///
    /// # Errors
    /// See [`ClientError`]. The call fails as a whole only if no line has received a response.
    pub async fn propose_all(&self, lines: &[Mutation]) -> Result<Vec<BatchAnswer>, ClientError> {
        let lines = lines.iter().map(|line| Line::new(line, self.generates_keys()));
        let mut batch = Batch { lines: lines.collect::<Result<_, _>>()?, has_response: false };
        let mut attempts = self.begin_call();
        while batch.pending().next().is_some() {
            if let Err(error) = self.send_pending(&mut batch, &mut attempts).await {
                if !batch.has_response {
                    let unknown = batch.lines.iter().any(|line| line.unknown);
                    return Err(if unknown { error.after_unknown(attempts.count) } else { error });
                }
                batch.give_up(&error);
            }
        }
        Ok(batch.lines.into_iter().map(Line::into_response).collect())
    }

    /// Sends the pending lines of `batch` in one request, and records the response.
    async fn send_pending(&self, batch: &mut Batch<'_>, attempts: &mut Attempts) -> Result<(), ClientError> {
        let (call, sent) = (batch.call(), batch.pending().count());
        // Each line keeps track of its own commit status.
        attempts.unknown = false;
        let result = self.send_with_retry(&call, attempts).await;
        let parsed = result.and_then(|mut response| {
            let (responses, end) =
                parse(&mut response, sent).map_err(|detail| ClientError::InvalidResponse {
                    endpoint: response.endpoint.clone(),
                    detail,
                    applied: WasApplied::Unknown,
                })?;
            Ok((response.endpoint, responses, end))
        });
        let unknown =
            attempts.unknown || parsed.as_ref().is_err_and(|error| error.applied() != WasApplied::No);
        batch.pending().for_each(|line| line.unknown |= unknown);
        let (endpoint, responses, end) = parsed?;
        if responses.iter().any(|response| matches!(response, BatchAnswer::Outcome(_))) {
            attempts.on_progress();
        }
        batch.has_response |= !responses.is_empty();
        let end = end.map(|kind| AttemptError { endpoint: endpoint.clone(), kind });
        let line_failure = batch.record(responses, end.as_ref()).map(|kind| AttemptError { endpoint, kind });
        match end.or(line_failure) {
            Some(AttemptError { endpoint, kind: AttemptErrorKind::Problem(status, problem) })
                if !is_transient(&problem) =>
            {
                return Err(ClientError::Refused { endpoint, status, problem });
            }
            Some(failure) => self.on_failure(attempts, failure),
            None => {}
        }
        Ok(())
    }

    /// Gathers proposals that are sent at the same time into few requests. This is several times as fast as single requests.
    pub fn pipeline(&self) -> Pipeline {
        let (lines, waiting) = mpsc::channel(MAX_BATCH_LEN);
        tokio::spawn(run_pipeline(self.clone(), waiting));
        Pipeline { lines }
    }
}

/// The state of one `propose_all` call.
struct Batch<'a> {
    lines: Vec<Line<'a>>,
    /// Whether any line has received a response.
    has_response: bool,
}

/// The state of one line.
struct Line<'a> {
    /// The machine and the id.
    instance: (&'a str, &'a str),
    json: Vec<u8>,
    has_id: bool,
    /// Whether the line is part of the next request.
    pending: bool,
    /// Whether an attempt may have been applied without its outcome being known.
    unknown: bool,
    /// The latest outcome or error. Invariant: it is set unless the line is pending.
    response: Option<BatchAnswer>,
}

impl<'a> Batch<'a> {
    fn pending(&mut self) -> impl Iterator<Item = &mut Line<'a>> {
        self.lines.iter_mut().filter(|line| line.pending)
    }

    /// The request with the pending lines.
    fn call(&mut self) -> Operation {
        let mut body = Vec::new();
        self.pending().for_each(|line| body.extend_from_slice(&line.json));
        Operation {
            content_type: "application/x-ndjson",
            body: Bytes::from(body),
            idempotent: self.pending().all(|line| line.has_id),
            age: Some(Duration::ZERO),
            is_batch: true,
            ..call(Method::POST, "/v1/proposals".to_owned())
        }
    }

    /// Records the responses to the first pending lines; `end` applies to the others. Returns the first temporary error of a line.
    fn record(
        &mut self,
        responses: Vec<BatchAnswer>,
        end: Option<&AttemptError>,
    ) -> Option<AttemptErrorKind> {
        let missing = end.map(|failure| BatchAnswer::Problem(problem_of(failure)));
        let responses = responses.into_iter().chain(missing.into_iter().cycle());
        let mut first = None;
        for (line, response) in self.pending().zip(responses) {
            line.record(response);
            if first.is_none()
                && let Some(problem) = line.temporary_error()
            {
                first = Some(AttemptErrorKind::Problem(problem.meaning().status, Box::new(problem.clone())));
            }
        }
        if first.is_some() {
            self.keep_order();
        }
        first
    }

    /// Cancels the retries that could reorder the lines of an instance.
    fn keep_order(&mut self) {
        let mut decided_later = HashSet::new();
        for line in self.lines.iter_mut().rev() {
            line.pending &= !decided_later.contains(&line.instance);
            if matches!(line.response, Some(BatchAnswer::Outcome(_))) {
                decided_later.insert(line.instance);
            }
        }
        let mut given_up = HashSet::new();
        for line in &mut self.lines {
            line.pending &= !given_up.contains(&line.instance);
            if !line.pending && line.temporary_error().is_some() {
                given_up.insert(line.instance);
            }
        }
    }

    /// Ends the pending lines. They keep their last errors, unless `error` is a final refusal.
    fn give_up(&mut self, error: &ClientError) {
        let refusal = match error {
            ClientError::Refused { problem, .. } => Some((**problem).clone()),
            ClientError::NotAccepted { failures, .. } | ClientError::Unknown { failures, .. } => {
                failures.iter().map(problem_of).find(|problem| !is_transient(problem))
            }
            ClientError::InvalidArgument(_) | ClientError::InvalidResponse { .. } => {
                Some(Problem::new(ProblemCode::Other, error.to_string(), error.hint().unwrap_or_default()))
            }
        };
        for line in self.pending() {
            line.response = refusal.clone().map(BatchAnswer::Problem).or(line.response.take());
            line.pending = false;
        }
    }
}

impl<'a> Line<'a> {
    fn new(line: &'a Mutation, generate_key: bool) -> Result<Line<'a>, ClientError> {
        let has_id = line.key.is_some() || line.request.is_some();
        let keyed = (generate_key && !has_id).then(|| Mutation { key: Some(random_key()), ..line.clone() });
        let json = serde_json::to_vec(keyed.as_ref().unwrap_or(line));
        let mut json =
            json.map_err(|error| ClientError::InvalidArgument(format!("a line is not valid JSON: {error}")))?;
        json.push(b'\n');
        let (instance, has_id) = ((&*line.machine, &*line.id), has_id || generate_key);
        Ok(Line { instance, json, has_id, pending: true, unknown: false, response: None })
    }

    fn record(&mut self, mut response: BatchAnswer) {
        if self.unknown
            && let BatchAnswer::Outcome(Outcome::Rejected(rejection)) = &response
            && let Some(problem) = unlogged_rejection(rejection)
        {
            response = BatchAnswer::Problem(problem);
        }
        self.unknown |=
            matches!(&response, BatchAnswer::Problem(problem) if problem.applied == WasApplied::Unknown);
        self.response = Some(response);
        self.pending = self.temporary_error().is_some() && (self.has_id || !self.unknown);
    }

    fn temporary_error(&self) -> Option<&Problem> {
        match &self.response {
            Some(BatchAnswer::Problem(problem)) if is_transient(problem) => Some(problem),
            Some(_) | None => None,
        }
    }

    fn into_response(self) -> BatchAnswer {
        match self.response.expect("each response gives all pending lines an answer") {
            BatchAnswer::Problem(problem) if self.unknown && problem.applied == WasApplied::No => {
                let detail =
                    format!("an earlier attempt may have been applied (last failure: {})", problem.detail);
                let hint = "read the instance, or retry with the same request id".to_owned();
                BatchAnswer::Problem(Problem { applied: WasApplied::Unknown, detail, hint, ..problem })
            }
            response @ (BatchAnswer::Problem(_) | BatchAnswer::Outcome(_)) => response,
        }
    }
}

/// Parses the response to `sent` lines. Returns the answers to the first lines and, if some are missing, the reason.
/// Fails if a line number or the end line is wrong, because then no answer can be trusted to belong to its line.
fn parse(
    response: &mut RawResponse,
    sent: usize,
) -> Result<(Vec<BatchAnswer>, Option<AttemptErrorKind>), String> {
    if response.status != 200 {
        return Err(format!("status {}", response.status));
    }
    let mut responses = Vec::with_capacity(sent);
    // A last line without a line break was cut.
    for text in response.body.split_inclusive(|byte| *byte == b'\n').filter(|text| text.ends_with(b"\n")) {
        let count = responses.len() as u64;
        let error = match serde_json::from_slice(text) {
            Ok(LineResponse { line, answer: response }) if line == count + 1 && responses.len() < sent => {
                responses.push(response);
                continue;
            }
            Ok(LineResponse { line, .. }) => {
                return Err(format!("a response to line {line} follows {count} responses to {sent} lines"));
            }
            Err(error) => error,
        };
        let end: BatchEnd = serde_json::from_slice(text).map_err(|_| error.to_string())?;
        return match end.error {
            _ if end.responses != count => Err(format!("{count} of {} responses arrived", end.responses)),
            _ if responses.len() == sent => Ok((responses, None)),
            Some(problem) => {
                Ok((responses, Some(AttemptErrorKind::Problem(problem.meaning().status, Box::new(problem)))))
            }
            None => Err(format!("{count} responses to {sent} lines")),
        };
    }
    let truncated = response
        .truncated
        .take()
        .unwrap_or_else(|| AttemptErrorKind::ConnectionLost("the response has no end line".to_owned()));
    let truncated = (responses.len() < sent).then_some(truncated);
    Ok((responses, truncated))
}

/// The error of a line whose request has failed.
fn problem_of(failure: &AttemptError) -> Problem {
    if let AttemptErrorKind::Problem(_, problem) = &failure.kind {
        return (**problem).clone();
    }
    let hint = "read the instance, or retry with the same request id";
    Problem { applied: failure.applied(), ..Problem::new(ProblemCode::TimedOut, failure.to_string(), hint) }
}

/// Combines concurrent proposals into batches; see [`Client::pipeline`]. A clone is cheap. The background task ends when all clones are dropped.
#[derive(Clone, Debug)]
pub struct Pipeline {
    lines: mpsc::Sender<Submission>,
}

type Submission = (Mutation, oneshot::Sender<Result<Outcome, ClientError>>);

impl Pipeline {
    /// Sends a creation or a proposal and waits for its answer. To keep the order of proposals to one instance, await each before the next.
    ///
    /// # Errors
    /// See [`ClientError`]. A rejection is an answer and not an error.
    pub async fn submit(&self, line: Mutation) -> Result<Outcome, ClientError> {
        let (sender, response) = oneshot::channel();
        let ended = || ClientError::NotAccepted { attempts: 0, failures: Vec::new() };
        self.lines.send((line, sender)).await.map_err(|_| ended())?;
        response.await.map_err(|_| ClientError::Unknown { attempts: 1, failures: Vec::new() })?
    }
}

/// The task of a pipeline: sends the queued proposals as one batch whenever fewer than `MAX_REQUESTS` requests are in flight.
async fn run_pipeline(client: Client, mut waiting: mpsc::Receiver<Submission>) {
    let permits = Arc::new(Semaphore::new(MAX_REQUESTS));
    loop {
        let mut batch = Vec::new();
        if waiting.recv_many(&mut batch, MAX_BATCH_LEN).await == 0 {
            return;
        }
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        // More proposals may have arrived while this task waited for a free request slot. Add them to the same batch.
        while batch.len() < MAX_BATCH_LEN
            && let Ok(more) = waiting.try_recv()
        {
            batch.push(more);
        }
        let client = client.clone();
        tokio::spawn(async move {
            let (lines, senders): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
            let responses = client.propose_all(&lines).await;
            drop(permit);
            match responses {
                Ok(responses) => {
                    for (response, sender) in responses.into_iter().zip(senders) {
                        let _ = sender.send(match response {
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
        let failure = AttemptError { endpoint, kind: AttemptErrorKind::Problem(status, problem) };
        let (attempts, is_unknown) = (1, failure.applied() != WasApplied::No);
        let failures = vec![failure];
        match is_unknown {
            true => ClientError::Unknown { attempts, failures },
            false => ClientError::NotAccepted { attempts, failures },
        }
    }
}
