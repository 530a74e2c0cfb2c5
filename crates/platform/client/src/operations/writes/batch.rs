//! Batches: many writes per request, with retries for individual lines.

use std::collections::HashSet;
use std::time::Duration;

use quorate_api::batch::{BatchEnd, LineResponse, LineResult, Mutation};
use quorate_api::outcome::Outcome;
use quorate_api::problem::{Problem, ProblemCode, WasApplied};
use tokio::time::Instant;

use crate::client::{Client, unlogged_rejection};
use crate::error::{AttemptError, AttemptErrorKind, ClientError};
use crate::http::{Operation, RawResponse, is_transient};
use crate::operations::draft::random_key;
use crate::retry::attempts::Attempts;
use crate::sharing::fitting;
use crate::sharing::sessions::Numbered;
use crate::{Accepted, Write};

/// The maximum number of lines that [`Client::propose_all`] sends in one request.
pub const MAX_BATCH_LEN: usize = 1_000;
/// The maximum body size of a request from [`Client::propose_all`], in bytes. A longer line is sent
/// by itself.
///
/// A node reads a batch in full before it responds, because some proxies drop request bytes once
/// the response has begun. This size is well below the 1 MiB that nginx accepts by default, and
/// uploads within the request timeout even on a slow link.
pub const MAX_BATCH_BYTES: usize = 256 << 10;
/// The maximum number of bytes that a key, or a number in a session, adds to a line.
const REQUEST_ID_BYTES: usize = 88;

/// Batches.
impl Client {
    /// Sends many creations and proposals, and returns their outcomes in the same order. Each line
    /// succeeds or fails by itself.
    ///
    /// The lines are split into consecutive requests of at most [`MAX_BATCH_LEN`] lines and
    /// [`MAX_BATCH_BYTES`]; the call timeout applies to each part. Lines that receive a transient
    /// error or no response are retried, unless that could apply a line twice (it has no request
    /// id) or reorder the lines of an instance. If a line is left with a transient error, the later
    /// parts are not sent, so that they cannot overtake it; their lines fail with `not_ready`.
    ///
    /// # Errors
    ///
    /// If any line fails or is rejected, [`ClientError::Batch`] has the result of each, with the
    /// errors of [`create`](Self::create) and [`propose`](Self::propose). A
    /// [common error](Client#errors) means that no line has received a response.
    ///
    /// # Examples
    ///
    /// ```
    #[doc = connect!()]
    /// use quorate_client::ClientError;
    ///
    /// let lines = ["a", "b", "a"].map(|id| client.create("lifecycle", ()).id(id));
    /// let Err(ClientError::Batch { results, .. }) = client.propose_all(lines).await else {
    ///     panic!("the third line is a duplicate");
    /// };
    /// assert!(results[0].is_ok() && results[1].is_ok() && results[2].is_err());
    /// # Ok(()) }
    /// ```
    pub fn propose_all(
        &self,
        lines: impl IntoIterator<Item = impl Into<Write>>,
    ) -> impl Future<Output = Result<Vec<Accepted>, ClientError>> + Send {
        let lines: Result<Vec<_>, _> = lines.into_iter().map(|line| line.into().line).collect();
        async move {
            let results = self.send_lines(&lines?, None).await?;
            if results.iter().any(Result::is_err) {
                return Err(ClientError::Batch { results });
            }
            results.into_iter().collect()
        }
    }

    /// Like [`propose_all`](Self::propose_all), for lines that may have been sent before, perhaps by
    /// another process. Each must have the key that it had then, and `age` is the time since the
    /// first attempt. Returns the result of each line.
    ///
    /// # Errors
    ///
    /// A [common error](Client#errors) if no line has received a response. A line whose key the
    /// cluster may have evicted fails with `request_id_expired`, and is not applied again.
    pub async fn resend_all(
        &self,
        lines: &[Mutation],
        age: Duration,
    ) -> Result<Vec<Result<Accepted, ClientError>>, ClientError> {
        let first_sent = Instant::now().checked_sub(age);
        let first_sent = first_sent
            .ok_or_else(|| ClientError::InvalidArgument("the age is out of range".to_owned()))?;
        self.send_lines(lines, Some(first_sent)).await
    }

    /// `first_sent`: the time of the first attempt, if an earlier call has sent any of the lines.
    async fn send_lines(
        &self,
        lines: &[Mutation],
        first_sent: Option<Instant>,
    ) -> Result<Vec<Result<Accepted, ClientError>>, ClientError> {
        let lines = lines.iter().map(|line| Line::new(line, self.generates_keys()));
        let mut lines = lines.collect::<Result<Vec<_>, _>>()?;
        let mut rest = &mut lines[..];
        let mut has_response = false;
        while !rest.is_empty() {
            let len = fitting(rest.iter().map(Line::bytes), MAX_BATCH_LEN, MAX_BATCH_BYTES);
            let (part, later) = rest.split_at_mut(len);
            for line in part.iter_mut().filter(|line| line.needs_id) {
                line.identify(self.number_write().await);
            }
            let age = first_sent.map_or(Duration::ZERO, |sent| sent.elapsed());
            let mut batch = Batch { lines: part, has_response, age };
            let mut attempts = self.begin_call();
            if let Err(error) = self.send_part(&mut batch, &mut attempts).await {
                if !batch.has_response {
                    let unknown = batch.lines.iter().any(|line| line.unknown);
                    return Err(if unknown { error.after_unknown(attempts.count) } else { error });
                }
                batch.give_up(&error);
                break;
            }
            if batch.lines.iter().any(|line| line.transient_error().is_some()) {
                break;
            }
            batch.lines.iter_mut().for_each(|line| line.numbered = None);
            rest = later;
            has_response = true;
        }
        Ok(lines.into_iter().map(Line::into_result).collect())
    }

    async fn send_part(
        &self,
        batch: &mut Batch<'_, '_>,
        attempts: &mut Attempts,
    ) -> Result<(), ClientError> {
        while batch.pending().next().is_some() {
            self.send_pending(batch, attempts).await?;
        }
        Ok(())
    }

    /// Sends the pending lines of `batch` in one request, and records the response.
    async fn send_pending(
        &self,
        batch: &mut Batch<'_, '_>,
        attempts: &mut Attempts,
    ) -> Result<(), ClientError> {
        let call = batch.call();
        let sent = batch.pending().count();
        // Each line keeps track of its own commit status.
        attempts.unknown = false;
        if !batch.pending().any(|line| line.unknown) {
            attempts.unknown_since = None;
        }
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
        let unknown = attempts.unknown
            || parsed.as_ref().is_err_and(|error| error.applied() != WasApplied::No);
        batch.pending().for_each(|line| line.unknown |= unknown);
        let (endpoint, responses, end) = parsed?;
        if responses.iter().any(|response| matches!(response, LineResult::Outcome(_))) {
            attempts.on_progress();
        }
        batch.has_response |= !responses.is_empty();
        let end = end.map(|kind| AttemptError { endpoint: endpoint.clone(), kind });
        let line_failure =
            batch.record(responses, end.as_ref()).map(|kind| AttemptError { endpoint, kind });
        if batch.pending().any(|line| line.unknown) {
            attempts.count_age_from(attempts.last_started);
        }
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
}

/// The request for a body with one JSON object per line.
pub(crate) fn operation(body: Vec<u8>) -> Operation {
    let operation = Operation::post(&["v1", "proposals"]).body("application/x-ndjson", body);
    Operation { is_batch: true, ..operation }
}

/// The lines that share a request.
struct Batch<'p, 'a> {
    lines: &'p mut [Line<'a>],
    /// Whether any line of the call has received a response.
    has_response: bool,
    /// The age of the oldest key when the first request starts.
    age: Duration,
}

struct Line<'a> {
    /// The machine and the id. `None` if the server generates the id, which no other line then has.
    instance: Option<(&'a str, &'a str)>,
    json: Vec<u8>,
    /// Whether the client has to make its request id.
    needs_id: bool,
    numbered: Option<Numbered>,
    has_id: bool,
    /// Whether the line is part of the next request.
    pending: bool,
    /// Whether an attempt may have been applied without its outcome being known.
    unknown: bool,
    /// The latest outcome or error; `None` until the line has been sent.
    response: Option<LineResult>,
}

impl<'a> Batch<'_, 'a> {
    fn pending(&mut self) -> impl Iterator<Item = &mut Line<'a>> {
        self.lines.iter_mut().filter(|line| line.pending)
    }

    /// The request with the pending lines.
    fn call(&mut self) -> Operation {
        let mut body = Vec::new();
        self.pending().for_each(|line| body.extend_from_slice(&line.json));
        let idempotent = self.pending().all(|line| line.has_id);
        Operation { idempotent, age: Some(self.age), ..operation(body) }
    }

    /// Records the responses to the first pending lines; the rest failed with `end`. Returns the
    /// first transient error.
    fn record(
        &mut self,
        responses: Vec<LineResult>,
        end: Option<&AttemptError>,
    ) -> Option<AttemptErrorKind> {
        let missing = end.map(|failure| LineResult::Problem(problem_of(failure)));
        let responses = responses.into_iter().chain(missing.into_iter().cycle());
        let mut first = None;
        for (line, response) in self.pending().zip(responses) {
            line.record(response);
            if first.is_none()
                && let Some(problem) = line.transient_error()
            {
                first = Some(AttemptErrorKind::of_problem(problem.clone()));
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
        for line in self.lines.iter_mut().rev().filter(|line| line.instance.is_some()) {
            line.pending &= !decided_later.contains(&line.instance);
            if matches!(line.response, Some(LineResult::Outcome(_))) {
                decided_later.insert(line.instance);
            }
        }
        let mut given_up = HashSet::new();
        for line in self.lines.iter_mut().filter(|line| line.instance.is_some()) {
            line.pending &= !given_up.contains(&line.instance);
            if !line.pending && line.transient_error().is_some() {
                given_up.insert(line.instance);
            }
        }
    }

    /// Fails the pending lines. Each keeps its last error, unless `error` is final.
    fn give_up(&mut self, error: &ClientError) {
        let problems = match error {
            ClientError::Refused { problem, .. } => vec![(**problem).clone()],
            ClientError::NotAccepted { failures, .. } | ClientError::Unknown { failures, .. } => {
                failures.iter().map(problem_of).collect()
            }
            ClientError::InvalidArgument(_)
            | ClientError::InvalidResponse { .. }
            | ClientError::Rejected { .. }
            | ClientError::Batch { .. }
            | ClientError::TypeMismatch { .. }
            | ClientError::WaitFailed { .. } => {
                vec![Problem::new(
                    ProblemCode::Other,
                    error.to_string(),
                    error.hint().unwrap_or_default(),
                )]
            }
        };
        let problem = |problem: &Problem| LineResult::Problem(problem.clone());
        let refusal = problems.iter().find(|problem| !is_transient(problem));
        for line in self.pending() {
            line.response =
                refusal.map(problem).or(line.response.take()).or(problems.first().map(problem));
            line.pending = false;
        }
    }
}

impl<'a> Line<'a> {
    fn new(line: &'a Mutation, generate_key: bool) -> Result<Line<'a>, ClientError> {
        if line.age_ms.is_some() {
            // It would replace the header, and so hide the time that the retries take.
            let detail = "a line cannot have `age_ms`; pass the age to `resend_all`";
            return Err(ClientError::InvalidArgument(detail.to_owned()));
        }
        let has_id = line.key.is_some() || line.request.is_some();
        let json = serde_json::to_vec(line);
        let mut json = json.map_err(|error| {
            ClientError::InvalidArgument(format!("a line is not valid JSON: {error}"))
        })?;
        json.push(b'\n');
        let instance = (!line.id.is_empty()).then_some((&*line.machine, &*line.id));
        Ok(Line {
            instance,
            json,
            needs_id: generate_key && !has_id,
            numbered: None,
            has_id: has_id || generate_key,
            pending: true,
            unknown: false,
            response: None,
        })
    }

    /// The size of the line once it has its request id.
    fn bytes(&self) -> usize {
        self.json.len() + if self.needs_id { REQUEST_ID_BYTES } else { 0 }
    }

    /// Adds a request id. The later a number is assigned, the more it can acknowledge.
    fn identify(&mut self, numbered: Option<Numbered>) {
        let field = match &numbered {
            Some(numbered) => format!(",\"request\":\"{}\"", numbered.request),
            None => format!(",\"key\":\"{}\"", random_key()),
        };
        let end = self.json.len() - "}\n".len();
        self.json.splice(end..end, field.into_bytes());
        self.numbered = numbered;
    }

    fn record(&mut self, mut response: LineResult) {
        if self.unknown
            && let LineResult::Outcome(Outcome::Rejected(rejection)) = &response
            && let Some(problem) = unlogged_rejection(rejection)
        {
            response = LineResult::Problem(problem);
        }
        if let (Some(numbered), LineResult::Problem(problem)) = (&self.numbered, &response) {
            numbered.on_problem(problem);
        }
        self.unknown |= matches!(&response, LineResult::Problem(problem) if problem.applied == WasApplied::Unknown);
        self.response = Some(response);
        self.pending = self.transient_error().is_some() && (self.has_id || !self.unknown);
    }

    fn transient_error(&self) -> Option<&Problem> {
        match &self.response {
            Some(LineResult::Problem(problem)) if is_transient(problem) => Some(problem),
            Some(_) | None => None,
        }
    }

    fn into_result(self) -> Result<Accepted, ClientError> {
        let not_sent = || {
            let detail = "this line was not sent, because earlier lines have no outcome";
            LineResult::Problem(Problem::new(
                ProblemCode::NotReady,
                detail,
                "send it again after them",
            ))
        };
        match self.response.unwrap_or_else(not_sent) {
            LineResult::Problem(mut problem)
                if self.unknown && problem.applied == WasApplied::No =>
            {
                let detail = format!(
                    "an earlier attempt may have been applied (last error: {})",
                    problem.detail
                );
                let hint = "read the instance, or retry with the same request id".to_owned();
                problem.detail = detail;
                problem.hint = hint;
                Err(problem.with_applied(WasApplied::Unknown).into())
            }
            LineResult::Problem(problem) => Err(problem.into()),
            LineResult::Outcome(outcome) => outcome.try_into(),
        }
    }
}

/// Parses the response to `sent` lines. Returns the results of the first lines and, if some are
/// missing, the reason. A wrong line number or end line fails the whole response, because no result
/// can then be matched to its line.
pub(crate) fn parse(
    response: &mut RawResponse,
    sent: usize,
) -> Result<(Vec<LineResult>, Option<AttemptErrorKind>), String> {
    if response.status != 200 {
        return Err(format!("status {}", response.status));
    }
    let mut responses = Vec::with_capacity(sent);
    // A final line without a newline is truncated.
    for text in
        response.body.split_inclusive(|byte| *byte == b'\n').filter(|text| text.ends_with(b"\n"))
    {
        let count = responses.len() as u64;
        let error = match serde_json::from_slice(text) {
            Ok(LineResponse { line, result: response, .. })
                if line == count + 1 && responses.len() < sent =>
            {
                responses.push(response);
                continue;
            }
            Ok(LineResponse { line, .. }) => {
                return Err(format!(
                    "a response to line {line} follows {count} responses to {sent} lines"
                ));
            }
            Err(error) => error,
        };
        let end: BatchEnd = serde_json::from_slice(text).map_err(|_| error.to_string())?;
        return match end.error {
            _ if end.responses != count => {
                Err(format!("{count} of {} responses arrived", end.responses))
            }
            _ if responses.len() == sent => Ok((responses, None)),
            Some(problem) => Ok((responses, Some(AttemptErrorKind::of_problem(problem)))),
            None => Err(format!("{count} responses to {sent} lines")),
        };
    }
    let truncated = response.truncated.take().unwrap_or_else(|| {
        AttemptErrorKind::ConnectionLost("the response has no end line".to_owned())
    });
    let truncated = (responses.len() < sent).then_some(truncated);
    Ok((responses, truncated))
}

/// The error of a line whose request has failed.
fn problem_of(failure: &AttemptError) -> Problem {
    if let AttemptErrorKind::Problem(_, problem) = &failure.kind {
        return (**problem).clone();
    }
    let hint = "read the instance, or retry with the same request id";
    Problem::new(ProblemCode::TimedOut, failure.to_string(), hint).with_applied(failure.applied())
}
