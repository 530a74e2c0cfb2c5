//! The client. It sends a call to one endpoint after the other until one of them answers. It never repeats a call if the call could be applied
//! twice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_api::cluster::ClusterStatus;
use quorate_api::outcome::Rejection;
use quorate_api::problem::{Problem, ProblemCode, WasApplied};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::config::ClientConfig;
use crate::endpoint::{Endpoint, Endpoints};
use crate::error::{AttemptError, AttemptErrorKind, ClientError, ConfigError};
use crate::http::{CallTime, LastReceived, Operation, RawResponse, Transport};
use crate::operations::status_call;
use crate::retry::in_flight::InFlight;
use crate::retry::policy::{Jitter, RetryPolicy, may_retry};

/// A client of one cluster. A clone is cheap and shares the connections and the state of the endpoints.
#[derive(Clone, Debug)]
pub struct Client {
    shared: Arc<Shared>,
    /// The time limit of a call with all its attempts.
    call_timeout: Option<Duration>,
}

#[derive(Debug)]
struct Shared {
    transport: Transport,
    retry: RetryPolicy,
    hedge_after: Duration,
    generate_keys: bool,
    /// When the client was created. The circuit breakers measure time from this instant.
    started: Instant,
    state: Mutex<State>,
}

/// The state of the endpoints and of the open calls. It is locked for a few instructions at a time, never across an await.
#[derive(Debug)]
struct State {
    endpoints: Endpoints,
    jitter: Jitter,
    /// The last failure of each endpoint that is still failing. A call reports these failures if it sends nothing because all breakers are open.
    failures: Failures,
    /// The number of calls in progress.
    calls_open: usize,
    /// The time since which the client has been waiting for the cluster. It is reset when an answer completes a call, and when an idle client starts a call.
    waiting_since: Instant,
    /// The endpoints of nodes that were removed from the cluster.
    removed: BTreeSet<String>,
}

/// The last failure of each endpoint, by the position of the endpoint in the list.
type Failures = BTreeMap<usize, AttemptError>;

/// A guard that counts a call in `calls_open` until it is dropped.
struct OpenCall<'a>(&'a Client);

/// The state of one call. A *round* gives each endpoint one attempt; the client backs off only between rounds.
pub(crate) struct Attempts {
    /// The start of the call.
    began: Instant,
    pub(crate) count: u32,
    /// The time at which the call times out. `None` if it has no timeout.
    deadline: Option<Instant>,
    /// Whether any attempt of the call may have been applied. Once set, it stays true, even if a later attempt is refused.
    pub(crate) unknown: bool,
    failures: Failures,
    /// For each endpoint, whether it has had its turn in this round.
    tried: Vec<bool>,
    /// For each endpoint, the number of rounds that it has failed.
    failed_rounds: Vec<u32>,
    /// The position of the endpoint whose attempt ended last.
    last: usize,
}

impl Client {
    /// Makes a client. It connects with the first call.
    ///
    /// # Errors
    /// If the list of endpoints is empty, or an endpoint needs TLS and there are no certificates, or the token would cross the network unencrypted.
    pub fn new(config: ClientConfig) -> Result<Client, ConfigError> {
        if let Some(endpoint) =
            config.endpoints.iter().find(|one| one.needs_certificates() && config.tls.is_none())
        {
            let reason =
                "https needs the certificate of the cluster's authority (--certs, QUORATE_CERTS)".to_owned();
            return Err(ConfigError { endpoint: endpoint.to_string(), reason });
        }
        if let Some(endpoint) = config.endpoints.iter().find(|one| one.is_open(config.tls.is_some()))
            && config.token.is_some()
        {
            let reason = "the token (QUORATE_TOKEN) would be sent unencrypted: use https and a directory with ca.crt (--certs, QUORATE_CERTS)";
            return Err(ConfigError { endpoint: endpoint.to_string(), reason: reason.to_owned() });
        }
        let transport = Transport::new(&config);
        let endpoints = Endpoints::new(config.endpoints, &config.breaker)?;
        let state = State {
            endpoints,
            jitter: Jitter::from_entropy(),
            failures: Failures::new(),
            calls_open: 0,
            waiting_since: Instant::now(),
            removed: BTreeSet::new(),
        };
        let shared = Shared {
            transport,
            retry: config.retry,
            hedge_after: config.hedge_after,
            generate_keys: config.generate_keys,
            started: Instant::now(),
            state: Mutex::new(state),
        };
        Ok(Client { shared: Arc::new(shared), call_timeout: config.call_timeout })
    }

    /// A clone of this client with a different timeout for each call.
    #[must_use]
    pub fn within(&self, call_timeout: Duration) -> Client {
        Client { shared: Arc::clone(&self.shared), call_timeout: Some(call_timeout) }
    }

    /// The addresses of all endpoints, separated by commas, for messages to the user.
    pub fn endpoint_list(&self) -> String {
        self.state().endpoints.list()
    }

    /// The endpoints of nodes that answered that they were removed from the cluster: `HOST:PORT`.
    pub fn removed_endpoints(&self) -> Vec<String> {
        self.state().removed.iter().cloned().collect()
    }

    /// How long the calls in progress have waited without any answer. `None` if no call is in progress.
    pub fn waiting(&self) -> Option<Duration> {
        let state = self.state();
        (state.calls_open > 0).then(|| state.waiting_since.elapsed())
    }

    /// Sends a call and reads the answer as `T`. A rejection is an answer too; a [`Problem`] is an error.
    pub(crate) async fn call<T: DeserializeOwned>(&self, call: &Operation) -> Result<T, ClientError> {
        read(call, &self.response(call).await?)
    }

    /// Requests a membership change or a leadership transfer. Most of these requests cannot be retried safely after a timeout. So before it sends the
    /// request, the client looks for a node that answers and can reach the leader.
    pub(crate) async fn change<T: DeserializeOwned>(&self, call: &Operation) -> Result<T, ClientError> {
        if self.state().endpoints.len() == 1 {
            return self.call(call).await;
        }
        let began = Instant::now();
        let (endpoint, _) = self.best_status().await?;
        self.state().endpoints.prefer(&endpoint);
        let call_timeout = self.call_timeout.map(|timeout| timeout.saturating_sub(began.elapsed()));
        Client { call_timeout, ..self.clone() }.call(call).await
    }

    /// All endpoints, starting with `first` (`HOST:PORT`).
    pub(crate) fn endpoints_from(&self, first: &str) -> Vec<Endpoint> {
        let mut all = self.state().endpoints.others("");
        all.sort_by_key(|(_, endpoint)| endpoint.authority() != first);
        all.into_iter().map(|(_, endpoint)| endpoint).collect()
    }

    /// How long a watch tries to reconnect: the call timeout, or 30 s without one.
    pub(crate) fn reconnect_timeout(&self) -> Duration {
        self.call_timeout.unwrap_or(Duration::from_secs(30))
    }

    /// The delays between attempts.
    pub(crate) fn retry_policy(&self) -> &RetryPolicy {
        &self.shared.retry
    }

    /// See [`ClientConfig::generate_keys`].
    pub(crate) fn generates_keys(&self) -> bool {
        self.shared.generate_keys
    }

    /// Direct access to the HTTP connections, for streamed answers (backups and the change feed).
    pub(crate) fn transport(&self) -> &Transport {
        &self.shared.transport
    }

    /// Fetches the cluster status, and returns it with the endpoint that sent it.
    /// If the answering node cannot reach the leader, this asks all other endpoints in parallel and picks the most complete answer.
    pub(crate) async fn best_status(&self) -> Result<(String, ClusterStatus), ClientError> {
        let call = status_call();
        let first = self.response(&call).await?;
        let status: ClusterStatus = read(&call, &first)?;
        let mut responses = vec![(first.endpoint, status)];
        if !responses[0].1.reach().0 {
            let mut in_flight = InFlight::default();
            let time = CallTime { elapsed: Duration::ZERO, left: Some(STATUS_TIMEOUT) };
            let (transport, call) = (&self.shared.transport, &call);
            let others = self.state().endpoints.others(&responses[0].0);
            for (position, endpoint) in others {
                in_flight.push(position, async move {
                    let result = transport.send(&endpoint, call, time, &LastReceived::default()).await;
                    (position, endpoint, result)
                });
            }
            while !in_flight.is_empty() {
                if let (_, _, Ok(response)) = in_flight.next().await
                    && let Ok(status) = read(call, &response)
                {
                    responses.push((response.endpoint, status));
                }
            }
        }
        let best = responses.into_iter().max_by_key(|(_, status)| status.reach());
        Ok(best.expect("the first answer is in the list"))
    }

    /// Sends a call until an endpoint gives a final answer.
    pub(crate) async fn response(&self, call: &Operation) -> Result<RawResponse, ClientError> {
        self.send_with_retry(call, &mut self.begin_call()).await
    }

    /// Starts the clock of a call.
    pub(crate) fn begin_call(&self) -> Attempts {
        let (began, len) = (Instant::now(), self.state().endpoints.len());
        Attempts {
            began,
            deadline: self.call_timeout.and_then(|timeout| began.checked_add(timeout)),
            count: 0,
            unknown: false,
            failures: Failures::new(),
            tried: vec![false; len],
            failed_rounds: vec![0; len],
            last: 0,
        }
    }

    /// Sends a request until an endpoint gives a final response. The next attempt starts at once after a failure, after a backoff if the round is
    /// over, and beside the open attempts if they are silent for too long (hedging).
    pub(crate) async fn send_with_retry(
        &self,
        call: &Operation,
        attempts: &mut Attempts,
    ) -> Result<RawResponse, ClientError> {
        let _open = OpenCall::new(self);
        let last_received = LastReceived::default();
        let mut in_flight = InFlight::default();
        // When the next attempt starts. `None`: not before an open attempt ends.
        let mut due = Some(Instant::now());
        loop {
            if !in_flight.is_empty()
                && let Some(received) = last_received.get()
            {
                due = due.zip(received.checked_add(self.shared.hedge_after)).map(|(due, idle)| due.max(idle));
            }
            if due.is_some_and(|due| due <= Instant::now()) {
                let delay = self.next_attempt(call, attempts, &mut in_flight, &last_received);
                due = delay.and_then(|delay| Instant::now().checked_add(delay));
            }
            let (position, endpoint, result) = match due {
                None if in_flight.is_empty() => return Err(attempts.give_up()),
                None => in_flight.next().await,
                Some(due) => match tokio::time::timeout_at(due, in_flight.next()).await {
                    Ok(ended) => ended,
                    Err(_) => continue,
                },
            };
            attempts.last = position;
            let kind = match result {
                Ok(response) => {
                    // Attempts that are still in flight to other endpoints may yet be applied, even if this answer is a refusal.
                    attempts.unknown |= !in_flight.is_empty() && !call.is_read();
                    self.on_success(position, response.is_leader, &in_flight);
                    return final_response(call, response, attempts);
                }
                Err(kind) => kind,
            };
            let failure = AttemptError { endpoint: endpoint.authority().to_owned(), kind };
            let applied = if call.is_read() { WasApplied::No } else { failure.applied() };
            attempts.unknown |= applied == WasApplied::Unknown;
            self.on_failure(attempts, failure);
            // A call that may not be repeated is never hedged, so no other attempt is open.
            if !may_retry(applied, call.idempotent) {
                return Err(attempts.give_up());
            }
            due = Some(Instant::now());
        }
    }

    /// Sends the call to the next endpoint of this round, or ends the round. Returns the delay before the next attempt, or `None` if there is none.
    fn next_attempt<'a>(
        &'a self,
        call: &'a Operation,
        attempts: &mut Attempts,
        in_flight: &mut InFlight<'a>,
        last_received: &'a LastReceived,
    ) -> Option<Duration> {
        let time_left = attempts.time_left();
        // Do not start a retry just before the deadline: it would time out and make the outcome unknown.
        let needed = if attempts.count == 0 { Duration::from_nanos(1) } else { MIN_ATTEMPT_TIME };
        if time_left.is_some_and(|left| left < needed) {
            return None;
        }
        let Some((position, endpoint)) = self.choose(&mut attempts.tried) else {
            return self.end_round(attempts, in_flight);
        };
        attempts.count += 1;
        let (transport, time) =
            (&self.shared.transport, CallTime { elapsed: attempts.began.elapsed(), left: time_left });
        in_flight.push(position, async move {
            let result = transport.send(&endpoint, call, time, last_received).await;
            (position, endpoint, result)
        });
        call.idempotent.then(|| self.shared.hedge_after.saturating_add(call.expected_delay()))
    }

    /// Returns the backoff before the next round, or `None` if no endpoint can take part in it. A round does not wait for open attempts: otherwise
    /// a paused node would block the retries at all others.
    fn end_round(&self, attempts: &mut Attempts, in_flight: &InFlight<'_>) -> Option<Duration> {
        let mut state = self.state();
        if attempts.count == 0 {
            attempts.failures.clone_from(&state.failures);
        }
        for (position, (tried, failed)) in
            attempts.tried.iter_mut().zip(&mut attempts.failed_rounds).enumerate()
        {
            let is_open = in_flight.contains(position);
            *failed = failed.saturating_add(u32::from(!is_open));
            *tried = is_open || *failed >= self.shared.retry.max_attempts;
        }
        let next_round = attempts.failed_rounds.iter().zip(&attempts.tried).filter(|(_, tried)| !**tried);
        let failed_rounds = next_round.map(|(failed, _)| *failed).min()?;
        let delay = state.jitter.up_to(self.shared.retry.delay_bound(failed_rounds));
        attempts.time_left().is_none_or(|left| delay < left).then_some(delay)
    }

    /// Records that the attempt that ended last has failed.
    pub(crate) fn on_failure(&self, attempts: &mut Attempts, failure: AttemptError) {
        // After status 429 (overloaded), back off instead of asking the other nodes: they would forward the call to the same leader.
        if matches!(failure.kind, AttemptErrorKind::Problem(429, _)) {
            attempts.tried.fill(true);
        }
        self.note(attempts.last, &failure);
        attempts.note(attempts.last, failure);
    }

    /// Records that the endpoint at `position` answered a call. Endpoints that got the same call earlier and have not answered count as failed.
    fn on_success(&self, position: usize, is_leader: Option<bool>, in_flight: &InFlight<'_>) {
        let now = self.shared.started.elapsed();
        let mut state = self.state();
        state.waiting_since = Instant::now();
        state.endpoints.on_response(position);
        match is_leader {
            Some(true) => state.endpoints.prefer_at(position),
            Some(false) => state.endpoints.on_refusal(position),
            None => {}
        }
        state.failures.remove(&position);
        for silent in in_flight.overtaken() {
            state.endpoints.on_failure(silent, now);
        }
    }

    fn choose(&self, tried: &mut [bool]) -> Option<(usize, Endpoint)> {
        let now = self.shared.started.elapsed();
        let mut state = self.state();
        let position = state.endpoints.choose(now, tried)?;
        tried[position] = true;
        Some((position, state.endpoints.get(position).clone()))
    }

    fn note(&self, position: usize, failure: &AttemptError) {
        let now: Duration = self.shared.started.elapsed();
        let mut state = self.state();
        if failure.trips_breaker() {
            state.endpoints.on_failure(position, now);
            state.failures.insert(position, failure.clone());
            return;
        }
        state.endpoints.on_response(position);
        state.failures.remove(&position);
        state.endpoints.on_refusal(position);
        if matches!(&failure.kind, AttemptErrorKind::Problem(_, problem) if problem.code == ProblemCode::Removed)
        {
            state.removed.insert(failure.endpoint.clone());
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // A poisoned lock is ignored: at worst, the state is out of date and the client asks another endpoint first.
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads an answer as `T`.
pub(crate) fn read<T: DeserializeOwned>(call: &Operation, response: &RawResponse) -> Result<T, ClientError> {
    serde_json::from_slice(&response.body).map_err(|error| ClientError::InvalidResponse {
        endpoint: response.endpoint.clone(),
        detail: format!("status {}: {error}", response.status),
        applied: call.applied_without_response(),
    })
}

/// Returns `response`, or an error if its body is a [`Problem`].
/// A refusal becomes `ClientError::Unknown` if an earlier attempt of the call may have been applied.
fn final_response(
    call: &Operation,
    response: RawResponse,
    attempts: &Attempts,
) -> Result<RawResponse, ClientError> {
    if !response.is_problem {
        let rejection =
            (attempts.unknown && response.status >= 400).then(|| serde_json::from_slice(&response.body).ok());
        let Some(problem) = rejection.flatten().as_ref().and_then(unlogged_rejection) else {
            return Ok(response);
        };
        let RawResponse { endpoint, status, .. } = response;
        return Err(ClientError::Refused { endpoint, status, problem: Box::new(problem) }
            .after_unknown(attempts.count));
    }
    let RawResponse { endpoint, status, body, .. } = response;
    let problem = match serde_json::from_slice::<Problem>(&body) {
        Ok(problem) => Box::new(problem),
        Err(error) => {
            let (detail, applied) = (format!("status {status}: {error}"), call.applied_without_response());
            return Err(ClientError::InvalidResponse { endpoint, detail, applied });
        }
    };
    let error = ClientError::Refused { endpoint, status, problem };
    Err(if attempts.unknown { error.after_unknown(attempts.count) } else { error })
}

/// Converts a rejection into a refusal if it has no log index. Such a rejection is about one attempt only, and says nothing about earlier ones.
pub(crate) fn unlogged_rejection(rejection: &Rejection) -> Option<Problem> {
    let Rejection { code, detail, index: None, .. } = rejection else { return None };
    let detail = format!("a retry was rejected ({}): {detail}", code.as_str());
    Some(Problem::new(
        ProblemCode::Refused,
        detail,
        "an earlier attempt may have been applied: read the state first",
    ))
}

impl<'a> OpenCall<'a> {
    fn new(client: &'a Client) -> OpenCall<'a> {
        let mut state = client.state();
        if state.calls_open == 0 {
            state.waiting_since = Instant::now();
        }
        state.calls_open += 1;
        OpenCall(client)
    }
}

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        self.0.state().calls_open -= 1;
    }
}

impl Attempts {
    /// Restores the full number of retries, because a part of the call has succeeded.
    pub(crate) fn on_progress(&mut self) {
        self.failed_rounds.fill(0);
    }

    /// The time until the deadline. `None` if the call has no time limit.
    fn time_left(&self) -> Option<Duration> {
        self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }

    /// Records the latest failure of an endpoint. Exception: a timeout does not replace an error answer from the node.
    /// The error answer is more useful, because the last attempt often times out only because the call's deadline is near.
    fn note(&mut self, position: usize, failure: AttemptError) {
        let has_responded = self
            .failures
            .get(&position)
            .is_some_and(|known| matches!(known.kind, AttemptErrorKind::Problem(..)));
        if !(has_responded && matches!(failure.kind, AttemptErrorKind::TimedOut(_))) {
            self.failures.insert(position, failure);
        }
    }

    /// Builds the error for a call whose attempts have all failed. It lists each endpoint's last failure; error answers from nodes come first.
    fn give_up(&mut self) -> ClientError {
        let (responses, others): (Vec<_>, Vec<_>) = std::mem::take(&mut self.failures)
            .into_values()
            .partition(|failure| matches!(failure.kind, AttemptErrorKind::Problem(..)));
        let mut failures = Vec::new();
        responses.into_iter().chain(others).for_each(|failure| failure.add_to(&mut failures));
        let attempts = self.count;
        if self.unknown {
            ClientError::Unknown { attempts, failures }
        } else {
            ClientError::NotAccepted { attempts, failures }
        }
    }
}

/// The client retries a call only if at least this time is left before its deadline.
const MIN_ATTEMPT_TIME: Duration = Duration::from_millis(200);
/// The timeout of each status request when the client asks several endpoints in parallel. It is longer than one second, because a node waits up to
/// one second for its peers before it answers.
const STATUS_TIMEOUT: Duration = Duration::from_millis(1_500);
