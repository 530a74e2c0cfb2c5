//! [`Client`] and its retry loop, which tries endpoints until one gives a final response and never
//! resends a write that could be applied twice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_api::cluster::ClusterStatus;
use quorate_api::outcome::Rejection;
use quorate_api::problem::{Problem, ProblemCode, WasApplied};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::config::ClientConfig;
use crate::endpoint::Endpoint;
use crate::error::{AttemptError, AttemptErrorKind, ClientError, ConfigError};
use crate::http::{CallTime, Operation, RawResponse, Signals, Transport};
use crate::retry::balancer::Balancer;
use crate::retry::in_flight::InFlight;
use crate::retry::policy::{Jitter, RetryPolicy, may_retry};

/// A client for one cluster. Cloning is cheap; clones share connections and endpoint health.
///
/// # Errors
///
/// A call fails with a [`ClientError`]. Each method lists its own errors by their codes: *rejected
/// with* `conflict` is [`ClientError::Rejected`] with that code in its
/// [`rejection`](ClientError::rejection), and *refused with* `compacted` is
/// [`ClientError::Refused`] with that code in its [`problem`](ClientError::problem). For a method
/// that returns a builder, they are the errors of awaiting it. These errors are common to all:
///
/// - [`ClientError::NotAccepted`] if no node has served the call within its attempts and its
///   timeout, for example because there is no leader. It was not applied.
/// - [`ClientError::Unknown`] if a write has received no final response. It may have been applied.
/// - Refused with `unauthenticated`, or with `forbidden` if the caller lacks a role. Reads of a
///   machine need `reader`, and writes to its instances `proposer`.
/// - Refused or rejected with `too_large`, or with `idempotency_conflict` if a key was used for
///   another request. Refused with `request_id_expired` or `session_unknown` if the cluster can no
///   longer tell whether it has applied the write.
/// - [`ClientError::InvalidArgument`], or refused with `invalid_argument`, if an argument is
///   malformed, such as a name, a key, or a context that is not a JSON object.
/// - [`ClientError::InvalidResponse`] if the endpoint does not respond like a Quorate node.
///
/// # Cancellation
///
/// Dropping the future of a call closes its connections. A write may be applied nevertheless.
#[derive(Clone, Debug)]
pub struct Client {
    shared: Arc<Shared>,
    /// The timeout of a call, including all retries.
    call_timeout: Option<Duration>,
    /// See [`Client::urgent`].
    is_urgent: bool,
}

#[derive(Debug)]
struct Shared {
    endpoints: Vec<Endpoint>,
    transport: Transport,
    retry: RetryPolicy,
    hedge_after: Duration,
    generate_keys: bool,
    /// The epoch of the circuit breakers' clocks.
    started: Instant,
    state: Mutex<State>,
}

/// Mutable state shared by all calls. Never locked across an await.
#[derive(Debug)]
struct State {
    balancer: Balancer,
    jitter: Jitter,
    /// The last error of each failing endpoint, reported when all breakers are open and a call
    /// sends nothing.
    failures: Failures,
    active_calls: usize,
    /// When the last response arrived, or when an idle client started a call.
    waiting_since: Instant,
    /// The endpoints of nodes that were removed from the cluster.
    removed: BTreeSet<String>,
}

/// The last error of each endpoint, by index.
type Failures = BTreeMap<usize, AttemptError>;

/// Counts a call in `active_calls` until dropped.
struct CallGuard<'a>(&'a Client);

/// The state of one call. A *round* gives each endpoint one attempt; the client backs off only
/// between rounds.
pub(crate) struct Attempts {
    started: Instant,
    pub(crate) count: u32,
    deadline: Option<Instant>,
    /// Whether any attempt of the call may have been applied. Once set, it stays true, even if a
    /// later attempt is refused.
    pub(crate) unknown: bool,
    failures: Failures,
    /// For each endpoint, whether it has had its turn in this round.
    tried: Vec<bool>,
    /// For each endpoint, the number of rounds that it has failed.
    failed_rounds: Vec<u32>,
    /// The index of the endpoint whose attempt finished last.
    last: usize,
}

impl Client {
    /// Creates a client. Connections are opened on first use.
    ///
    /// # Errors
    ///
    /// Fails if there are no endpoints, if an `https://` endpoint has no CA certificate, or if the
    /// token would be sent unencrypted to another host.
    pub fn new(config: ClientConfig) -> Result<Client, ConfigError> {
        if let Some(endpoint) =
            config.endpoints.iter().find(|one| one.needs_certificates() && config.tls.is_none())
        {
            return Err(ConfigError::MissingCa(endpoint.to_string()));
        }
        if let Some(endpoint) =
            config.endpoints.iter().find(|one| one.is_insecure(config.tls.is_some()))
            && config.token.is_some()
        {
            return Err(ConfigError::InsecureToken(endpoint.to_string()));
        }
        let transport = Transport::new(&config);
        let balancer = Balancer::new(config.endpoints.clone(), &config.breaker)?;
        let state = State {
            balancer,
            jitter: Jitter::from_entropy(),
            failures: Failures::new(),
            active_calls: 0,
            waiting_since: Instant::now(),
            removed: BTreeSet::new(),
        };
        let shared = Shared {
            endpoints: config.endpoints,
            transport,
            retry: config.retry,
            hedge_after: config.hedge_after,
            generate_keys: config.generate_keys,
            started: Instant::now(),
            state: Mutex::new(state),
        };
        Ok(Client { shared: Arc::new(shared), call_timeout: config.call_timeout, is_urgent: false })
    }

    /// Creates a client with [the settings in the environment](ClientConfig::from_env).
    ///
    /// # Errors
    ///
    /// See [`ClientConfig::from_env`] and [`Client::new`].
    pub fn from_env() -> Result<Client, ConfigError> {
        Client::new(ClientConfig::from_env()?)
    }

    /// Returns a clone with a different [call timeout](ClientConfig::call_timeout).
    #[must_use]
    pub fn with_timeout(&self, call_timeout: Duration) -> Client {
        Client { call_timeout: Some(call_timeout), ..self.clone() }
    }

    /// Returns a clone that follows [`RetryPolicy::URGENT`], and also tries endpoints whose circuit
    /// breakers are open, because a breaker can stay open for longer than a lease lasts.
    pub(crate) fn urgent(&self) -> Client {
        Client { is_urgent: true, ..self.clone() }
    }

    /// The configured endpoints.
    pub fn endpoints(&self) -> &[Endpoint] {
        &self.shared.endpoints
    }

    /// The endpoints (`HOST:PORT`) that have reported being removed from the cluster.
    pub fn removed_endpoints(&self) -> Vec<String> {
        self.state().removed.iter().cloned().collect()
    }

    /// How long the calls in progress have gone without any response, or `None` if the client is
    /// idle.
    pub fn waiting_time(&self) -> Option<Duration> {
        let state = self.state();
        (state.active_calls > 0).then(|| state.waiting_since.elapsed())
    }

    /// Runs an operation with retries and decodes the JSON response.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        call: &Operation,
    ) -> Result<T, ClientError> {
        decode(call, &self.send(call).await?)
    }

    /// Like `call`, for a read whose response `T` has the types of a machine. `Untyped` is the same
    /// response without them, which tells outdated types from an invalid response.
    pub(crate) async fn call_typed<T: DeserializeOwned, Untyped: DeserializeOwned>(
        &self,
        call: &Operation,
    ) -> Result<T, ClientError> {
        let response = self.send(call).await?;
        serde_json::from_slice(&response.body).or_else(|error| {
            decode::<Untyped>(call, &response)?;
            Err(ClientError::mismatch(&error, WasApplied::No))
        })
    }

    /// Like `call`, for a plain-text response.
    pub(crate) async fn call_text(&self, call: &Operation) -> Result<String, ClientError> {
        Ok(String::from_utf8_lossy(&self.send(call).await?.body).into_owned())
    }

    /// Runs a membership change or leadership transfer. Most of these cannot be retried after a
    /// timeout, so first find a node that is up and reaches the leader.
    pub(crate) async fn call_admin<T: DeserializeOwned>(
        &self,
        call: &Operation,
    ) -> Result<T, ClientError> {
        if self.endpoints().len() == 1 {
            return self.call(call).await;
        }
        let started = Instant::now();
        let (endpoint, _) = self.best_status().await?;
        self.state().balancer.prefer(&endpoint);
        let call_timeout =
            self.call_timeout.map(|timeout| timeout.saturating_sub(started.elapsed()));
        Client { call_timeout, ..self.clone() }.call(call).await
    }

    /// All endpoints, starting with `first` (`HOST:PORT`).
    pub(crate) fn endpoints_from(&self, first: &str) -> Vec<Endpoint> {
        let mut all = self.endpoints().to_vec();
        all.sort_by_key(|endpoint| endpoint.authority() != first);
        all
    }

    /// How long a watch tries to reconnect: the call timeout, or 30 s without one.
    pub(crate) fn reconnect_timeout(&self) -> Duration {
        self.call_timeout.unwrap_or(Duration::from_secs(30))
    }

    pub(crate) fn retry_policy(&self) -> &RetryPolicy {
        if self.is_urgent { &RetryPolicy::URGENT } else { &self.shared.retry }
    }

    /// See [`ClientConfig::generate_keys`].
    pub(crate) fn generates_keys(&self) -> bool {
        self.shared.generate_keys
    }

    /// For streamed responses, which bypass the retry loop.
    pub(crate) fn transport(&self) -> &Transport {
        &self.shared.transport
    }

    /// Returns the cluster status and the endpoint it came from. If that node cannot reach the
    /// leader, asks all other endpoints in parallel and picks the most complete view.
    pub(crate) async fn best_status(&self) -> Result<(String, ClusterStatus), ClientError> {
        // On this route `timeout` is how long the node waits for its peers.
        let call = Operation::get(&["v1", "cluster"]).without_timeout();
        let first = self.send(&call).await?;
        let status: ClusterStatus = decode(&call, &first)?;
        let mut responses = vec![(first.endpoint, status)];
        if !responses[0].1.reach().0 {
            let mut in_flight = InFlight::default();
            let time = CallTime { elapsed: Duration::ZERO, left: Some(STATUS_TIMEOUT) };
            let transport = &self.shared.transport;
            let call = &call;
            let others = self.state().balancer.others(&responses[0].0);
            for (position, endpoint) in others {
                in_flight.push(position, async move {
                    let result = transport.send(&endpoint, call, time, &Signals::default()).await;
                    (position, endpoint, result)
                });
            }
            while !in_flight.is_empty() {
                if let (_, _, Ok(response)) = in_flight.next().await
                    && let Ok(status) = decode(call, &response)
                {
                    responses.push((response.endpoint, status));
                }
            }
        }
        let best = responses.into_iter().max_by_key(|(_, status)| status.reach());
        Ok(best.expect("the first response is in the list"))
    }

    pub(crate) async fn send(&self, call: &Operation) -> Result<RawResponse, ClientError> {
        let mut attempts = self.begin_call();
        attempts.extend_deadline(call.wait);
        self.send_with_retry(call, &mut attempts).await
    }

    /// Starts the clock of a call.
    pub(crate) fn begin_call(&self) -> Attempts {
        let started = Instant::now();
        let len = self.endpoints().len();
        Attempts {
            started,
            deadline: self.call_timeout.and_then(|timeout| started.checked_add(timeout)),
            count: 0,
            unknown: false,
            failures: Failures::new(),
            tried: vec![false; len],
            failed_rounds: vec![0; len],
            last: 0,
        }
    }

    /// Sends a request until an endpoint gives a final response. The next attempt starts
    /// immediately after a failure, after a backoff at the end of a round, or alongside earlier
    /// attempts that have been silent for too long (hedging).
    pub(crate) async fn send_with_retry(
        &self,
        call: &Operation,
        attempts: &mut Attempts,
    ) -> Result<RawResponse, ClientError> {
        let _open = CallGuard::new(self);
        if !call.wait.is_zero() {
            // A call is not stalled while the server waits as it was asked to.
            self.state().waiting_since = Instant::now() + call.wait;
        }
        let signals = Signals::default();
        let mut in_flight = InFlight::default();
        // When the next attempt starts. `None`: not before an open attempt ends.
        let mut due = Some(Instant::now());
        loop {
            if !in_flight.is_empty()
                && let Some(received) = signals.last_received()
            {
                due = due
                    .zip(received.checked_add(self.shared.hedge_after))
                    .map(|(due, idle)| due.max(idle));
            }
            if due.is_some_and(|due| due <= Instant::now()) {
                let delay = self.next_attempt(call, attempts, &mut in_flight, &signals);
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
                    // Attempts still in flight may yet be applied, even if this response is a
                    // refusal.
                    attempts.unknown |= !in_flight.is_empty() && !call.is_read;
                    self.on_success(position, response.is_leader, &in_flight);
                    return final_response(call, response, attempts);
                }
                Err(kind) => kind,
            };
            let failure = AttemptError { endpoint: endpoint.authority().to_owned(), kind };
            let applied = if call.is_read { WasApplied::No } else { failure.applied() };
            attempts.unknown |= applied == WasApplied::Unknown;
            self.on_failure(attempts, failure);
            // Only idempotent calls are hedged, so no other attempt is in flight.
            if !may_retry(applied, call.idempotent) {
                return Err(attempts.give_up());
            }
            due = Some(Instant::now());
        }
    }

    /// Sends the call to the next endpoint of this round, or ends the round. Returns the delay
    /// before the next attempt, or `None` if there is none.
    fn next_attempt<'a>(
        &'a self,
        call: &'a Operation,
        attempts: &mut Attempts,
        in_flight: &mut InFlight<'a>,
        signals: &'a Signals,
    ) -> Option<Duration> {
        let time_left = attempts.time_left();
        // Do not start a retry just before the deadline: it would time out and make the outcome
        // unknown.
        let needed = if attempts.count == 0 { Duration::from_nanos(1) } else { MIN_ATTEMPT_TIME };
        if time_left.is_some_and(|left| left < needed) {
            return None;
        }
        if let Some(pause) = signals.pause().filter(|_| attempts.tried.contains(&false)) {
            let limit = time_left.map_or(MAX_PAUSE, |left| left.saturating_sub(MIN_ATTEMPT_TIME));
            return (pause <= limit).then_some(pause);
        }
        let Some((position, endpoint)) = self.choose(&mut attempts.tried) else {
            return self.end_round(attempts, in_flight);
        };
        attempts.count += 1;
        let transport = &self.shared.transport;
        let time = CallTime { elapsed: attempts.started.elapsed(), left: time_left };
        in_flight.push(position, async move {
            let result = transport.send(&endpoint, call, time, signals).await;
            (position, endpoint, result)
        });
        call.idempotent.then(|| self.shared.hedge_after.saturating_add(call.expected_delay()))
    }

    /// Returns the backoff before the next round, or `None` if no endpoint can take part in it. A
    /// round does not wait for open attempts: otherwise a paused node would block the retries at
    /// all others.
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
            *tried = is_open || *failed >= self.retry_policy().max_attempts;
        }
        let next_round =
            attempts.failed_rounds.iter().zip(&attempts.tried).filter(|(_, tried)| !**tried);
        let failed_rounds = next_round.map(|(failed, _)| *failed).min()?;
        let delay = state.jitter.up_to(self.retry_policy().delay_bound(failed_rounds));
        attempts.time_left().is_none_or(|left| delay < left).then_some(delay)
    }

    /// Records that the attempt that ended last has failed.
    pub(crate) fn on_failure(&self, attempts: &mut Attempts, failure: AttemptError) {
        // After status 429 (overloaded), back off instead of asking the other nodes: they would
        // forward the call to the same leader.
        if matches!(failure.kind, AttemptErrorKind::Problem(429, _)) {
            attempts.tried.fill(true);
        }
        self.record_failure(attempts.last, &failure);
        attempts.record_failure(attempts.last, failure);
    }

    /// Records a final response. Endpoints that were asked earlier and are still silent count as
    /// failed.
    fn on_success(&self, position: usize, is_leader: Option<bool>, in_flight: &InFlight<'_>) {
        let now = self.shared.started.elapsed();
        let mut state = self.state();
        state.waiting_since = Instant::now();
        state.balancer.on_response(position);
        match is_leader {
            Some(true) => state.balancer.prefer_at(position),
            Some(false) => state.balancer.on_refusal(position),
            None => {}
        }
        state.failures.remove(&position);
        for silent in in_flight.overtaken() {
            state.balancer.on_failure(silent, now);
        }
    }

    fn choose(&self, tried: &mut [bool]) -> Option<(usize, Endpoint)> {
        let now = self.shared.started.elapsed();
        let mut state = self.state();
        let any_untried = || tried.iter().position(|tried| !tried).filter(|_| self.is_urgent);
        let position = state.balancer.choose(now, tried).or_else(any_untried)?;
        tried[position] = true;
        Some((position, state.balancer.get(position).clone()))
    }

    fn record_failure(&self, position: usize, failure: &AttemptError) {
        let now: Duration = self.shared.started.elapsed();
        let mut state = self.state();
        if failure.trips_breaker() {
            state.balancer.on_failure(position, now);
            state.failures.insert(position, failure.clone());
            return;
        }
        state.balancer.on_response(position);
        state.failures.remove(&position);
        state.balancer.on_refusal(position);
        if matches!(&failure.kind, AttemptErrorKind::Problem(_, problem) if problem.code == ProblemCode::Removed)
        {
            state.removed.insert(failure.endpoint.clone());
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // After a panic the state is at worst stale, which only affects the order of endpoints.
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) fn decode<T: DeserializeOwned>(
    call: &Operation,
    response: &RawResponse,
) -> Result<T, ClientError> {
    serde_json::from_slice(&response.body).map_err(|error| ClientError::InvalidResponse {
        endpoint: response.endpoint.clone(),
        detail: format!("status {}: {error}", response.status),
        applied: call.applied_if_in_doubt(),
    })
}

/// Turns a problem response into an error. A refusal becomes `Unknown` if an earlier attempt may
/// have been applied.
fn final_response(
    call: &Operation,
    response: RawResponse,
    attempts: &Attempts,
) -> Result<RawResponse, ClientError> {
    if !response.is_problem {
        let rejection = (attempts.unknown && response.status >= 400)
            .then(|| serde_json::from_slice(&response.body).ok());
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
            let detail = format!("status {status}: {error}");
            let applied = call.applied_if_in_doubt();
            return Err(ClientError::InvalidResponse { endpoint, detail, applied });
        }
    };
    let error = ClientError::Refused { endpoint, status, problem };
    Err(if attempts.unknown { error.after_unknown(attempts.count) } else { error })
}

/// Converts a rejection that never reached the log into a refusal: it says nothing about earlier
/// attempts.
pub(crate) fn unlogged_rejection(rejection: &Rejection) -> Option<Problem> {
    let Rejection { code, detail, index: None, .. } = rejection else { return None };
    let detail = format!("a retry was rejected ({}): {detail}", code.as_str());
    Some(Problem::new(
        ProblemCode::Refused,
        detail,
        "an earlier attempt may have been applied; check the current state first",
    ))
}

impl<'a> CallGuard<'a> {
    fn new(client: &'a Client) -> CallGuard<'a> {
        let mut state = client.state();
        if state.active_calls == 0 {
            state.waiting_since = Instant::now();
        }
        state.active_calls += 1;
        CallGuard(client)
    }
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        self.0.state().active_calls -= 1;
    }
}

impl Attempts {
    /// Adds time in which the server is asked to wait.
    pub(crate) fn extend_deadline(&mut self, wait: Duration) {
        self.deadline = self.deadline.and_then(|deadline| deadline.checked_add(wait));
    }

    /// Restores the full number of retries, because a part of the call has succeeded.
    pub(crate) fn on_progress(&mut self) {
        self.failed_rounds.fill(0);
    }

    /// The time until the deadline. `None` if the call has no time limit.
    fn time_left(&self) -> Option<Duration> {
        self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }

    /// Records an endpoint's latest error. A timeout does not replace an error response, because
    /// the last attempt often times out only because the call's deadline is near.
    fn record_failure(&mut self, position: usize, failure: AttemptError) {
        let has_responded = self
            .failures
            .get(&position)
            .is_some_and(|known| matches!(known.kind, AttemptErrorKind::Problem(..)));
        if !(has_responded && matches!(failure.kind, AttemptErrorKind::TimedOut(_))) {
            self.failures.insert(position, failure);
        }
    }

    /// The error for a call whose attempts have all failed. Error responses come before connection
    /// errors.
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

/// The minimum time before the deadline for starting a retry.
const MIN_ATTEMPT_TIME: Duration = Duration::from_millis(200);
/// The longest `Retry-After` that a call without a timeout waits for.
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// The timeout of parallel status requests. A node itself waits up to one second for its peers.
const STATUS_TIMEOUT: Duration = Duration::from_millis(1_500);
