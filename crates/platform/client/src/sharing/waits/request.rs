//! One request of a lane. It is repeated, from the last positions, until a node has completed it.

use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use quorate_api::problem::{Problem, WasApplied};
use quorate_api::wait::{WaitOutcome, WaitUpdate};
use tokio::time::{Instant, sleep, sleep_until};

use super::waiter::Waiter;
use super::{DURATIONS, Lanes};
use crate::client::Round;
use crate::http::{CallTime, RawResponse, Signals, is_transient, lock};
use crate::retry::attempts::Attempts;
use crate::sharing::format::list_operation;
use crate::{AttemptError, AttemptErrorKind, Client, ClientError, Endpoint};

/// How long a request stays open after its last wait has ended. Usually the end of the response is
/// about to arrive, and aborting it would cost the connection.
const LINGER_TIME: Duration = Duration::from_millis(100);

pub(super) struct Request {
    client: Client,
    lane: usize,
    waiters: Vec<Arc<Waiter>>,
    signals: Signals,
    has_finished: bool,
}

/// Forwards the response of one attempt to its waits.
struct Reader<'a> {
    request: &'a Request,
    endpoint: &'a str,
    /// The waits by their index. `None` once one has had a line of its own.
    open: Vec<Option<&'a Waiter>>,
    /// When the node should end the response.
    ends_at: Instant,
    has_progressed: bool,
    has_ended: bool,
    /// Why some of the waits need another attempt.
    failure: Option<AttemptErrorKind>,
}

impl Request {
    pub(super) fn new(client: Client, lane: usize, waiters: Vec<Arc<Waiter>>) -> Request {
        Request { client, lane, waiters, signals: Signals::default(), has_finished: false }
    }

    pub(super) async fn run(mut self) {
        let abandoned = async {
            for waiter in &self.waiters {
                waiter.ended.cancelled().await;
            }
            sleep(LINGER_TIME).await;
        };
        tokio::select! {
            () = self.send() => {}
            () = abandoned => {}
        }
        self.has_finished = true;
    }

    fn lanes(&self) -> &Lanes {
        &self.client.sharing().waits
    }

    async fn send(&self) {
        let Request { client, waiters, signals, .. } = self;
        // It has no `wait`, because a healthy node sends its first line immediately.
        let template = list_operation("waits", []);
        let bytes = waiters.iter().map(|waiter| waiter.bytes()).sum();
        let mut attempts = Attempts::new(client.endpoints().len(), None);
        let attempt = |position, endpoint, time| self.attempt(position, endpoint, time);
        loop {
            match client.try_endpoints(&template, bytes, &mut attempts, signals, attempt).await {
                Round::Answered(_, None) => return,
                Round::Answered(_, Some(failure)) => {
                    attempts.on_progress();
                    client.on_failure(&mut attempts, failure);
                }
                Round::Failed { retry_at: Some(due) } => sleep_until(due).await,
                Round::Failed { retry_at: None } => break,
            }
        }
        // A new wait has as many attempts as any call. One that has begun outlasts an outage.
        let error = attempts.give_up();
        for waiter in waiters.iter().filter(|waiter| !waiter.was_examined() || client.has_stopped())
        {
            waiter.finish(self.lanes(), Err(error.clone()));
        }
        sleep(signals.pause().unwrap_or(client.retry_policy().max_delay)).await;
    }

    /// An attempt that fails after some progress returns its error beside the response, so that
    /// occasional cuts neither add up to a long backoff nor open the circuit breaker.
    async fn attempt(
        &self,
        position: usize,
        endpoint: Endpoint,
        time: CallTime,
    ) -> Result<(RawResponse, Option<AttemptError>), AttemptErrorKind> {
        let open = self.waiters.iter().filter(|waiter| !waiter.ended.is_cancelled());
        let open: Vec<_> = open.map(|waiter| Some(&**waiter)).collect();
        if open.is_empty() {
            // The request is about to be abandoned.
            return std::future::pending().await;
        }
        let items = open
            .iter()
            .flatten()
            .map(|waiter| (&waiter.item, waiter.begin_attempt().map(|from| ("from", from.into()))));
        let operation = list_operation("waits", items).long_poll(DURATIONS[self.lane]);
        let mut reader = Reader {
            request: self,
            endpoint: endpoint.authority(),
            open,
            ends_at: Instant::now() + operation.wait,
            has_progressed: false,
            has_ended: false,
            failure: None,
        };
        let consume = |body: &mut Vec<u8>| reader.consume_lines(body);
        let transport = self.client.transport();
        let result = transport.stream(&endpoint, &operation, time, &self.signals, consume).await;
        match &result {
            Ok(response) => reader.on_end(response),
            Err(kind) => reader.failure = Some(kind.clone()),
        }
        let Some(kind) = reader.failure else { return Ok((result?, None)) };

        let failure = AttemptError { endpoint: reader.endpoint.to_owned(), kind };
        lock(&self.lanes().state).failures.insert(position, failure.clone());
        if !reader.has_progressed {
            return Err(failure.kind);
        }
        self.signals.forget_activity();
        reader.open.iter().flatten().for_each(|waiter| waiter.on_failure());
        Ok((result?, Some(failure)))
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        let mut state = lock(&self.lanes().state);
        state.open_requests[self.lane] -= 1;
        self.waiters.iter().for_each(|waiter| state.uncover(self.lane, waiter));
        if self.has_finished {
            drop(state);
            self.lanes().start_requests(&self.client);
        } else {
            // This runtime is shutting down, so callers on other ones have to start the next request.
            state.waiters.iter().flatten().for_each(|(_, waiter)| waiter.changed.notify_one());
        }
    }
}

impl Reader<'_> {
    /// Handles the complete lines at the start of `body`, and removes them.
    fn consume_lines(&mut self, body: &mut Vec<u8>) {
        let Some(end) = body.iter().rposition(|byte| *byte == b'\n') else { return };
        for line in body[..end].split(|byte| *byte == b'\n') {
            match serde_json::from_slice(line) {
                Ok(update) => self.on_update(update),
                Err(error) => self.on_invalid(error.to_string()),
            }
        }
        body.drain(..=end);
    }

    fn on_update(&mut self, update: WaitUpdate) {
        let WaitUpdate { index, result, error, position, complete, .. } = update;
        if let Some(index) = index {
            let Some(result) = result.map(Ok).or(error.map(Err)) else { return };
            return match self.open.get_mut(index as usize).and_then(Option::take) {
                Some(waiter) => self.on_result(waiter, result),
                None => self.on_invalid(format!("there is no open wait with the index {index}")),
            };
        }
        if let Some(position) = position {
            let news_due = self.ends_at.max(Instant::now());
            self.open.iter().flatten().for_each(|waiter| waiter.advance(position, true, news_due));
            self.has_progressed = true;
            self.request.signals.active_until(news_due);
            self.request.client.expect_silence_until(news_due);
            lock(&self.request.lanes().state).failures.clear();
        }
        self.has_ended |= complete || error.is_some();
        match error {
            Some(problem) if is_transient(&problem) => {
                self.failure = Some(AttemptErrorKind::of_problem(problem));
            }
            Some(problem) => self.fail_all(&self.refusal(problem)),
            None => {}
        }
    }

    fn on_result(&mut self, waiter: &Waiter, result: Result<WaitOutcome, Problem>) {
        let Request { client, lane, .. } = self.request;
        let lanes = self.request.lanes();
        match result {
            Ok(WaitOutcome::TimedOut { position }) => {
                waiter.advance(position, false, Instant::now())
            }
            Ok(outcome) => {
                self.has_progressed = true;
                return waiter.finish(lanes, Ok(outcome));
            }
            Err(problem) if is_transient(&problem) => {
                self.failure = Some(AttemptErrorKind::of_problem(problem));
            }
            Err(problem) => return waiter.finish(lanes, Err(self.refusal(problem))),
        }
        // The wait continues, and the others may keep this response open for long.
        if self.open.iter().any(Option::is_some) {
            lock(&lanes.state).uncover(*lane, waiter);
            lanes.start_requests(client);
        }
    }

    fn on_end(&mut self, response: &RawResponse) {
        if response.status == StatusCode::PAYLOAD_TOO_LARGE && self.open.len() > 1 {
            let bytes: usize = self.open.iter().flatten().map(|waiter| waiter.bytes()).sum();
            lock(&self.request.lanes().state).reduced_bytes = Some(bytes / 2);
        } else if response.status != StatusCode::OK {
            match serde_json::from_slice(&response.body) {
                Ok(problem) => self.fail_all(&self.refusal(problem)),
                Err(error) => self.on_invalid(format!("status {}: {error}", response.status)),
            }
        } else if !self.has_ended {
            let cut =
                || AttemptErrorKind::ConnectionLost("the response has no end line".to_owned());
            self.failure = Some(response.truncated.clone().unwrap_or_else(cut));
        }
    }

    fn on_invalid(&mut self, detail: String) {
        let endpoint = self.endpoint.to_owned();
        self.fail_all(&ClientError::InvalidResponse { endpoint, detail, applied: WasApplied::No });
    }

    fn refusal(&self, problem: Problem) -> ClientError {
        let endpoint = self.endpoint.to_owned();
        let status = problem.status_codes().status;
        ClientError::Refused { endpoint, status, problem: Box::new(problem) }
    }

    fn fail_all(&mut self, error: &ClientError) {
        self.has_ended = true;
        for waiter in self.open.drain(..).flatten() {
            waiter.finish(self.request.lanes(), Err(error.clone()));
        }
    }
}
