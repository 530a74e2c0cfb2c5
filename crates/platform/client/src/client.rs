//! [`Client`] and its retry loop, which tries endpoints until one gives a final response and never
//! resends a write that could be applied twice.

use std::collections::BTreeSet;
use std::ops::ControlFlow::{self, Break, Continue};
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
use crate::retry::attempts::{Attempts, Failures};
use crate::retry::balancer::Balancer;
use crate::retry::in_flight::InFlight;
use crate::retry::policy::{Jitter, RetryPolicy, may_retry};
use crate::sharing::Sharing;

/// A client for one cluster. Cloning is cheap; clones share connections, requests and endpoint
/// health.
///
/// # Concurrent calls
///
/// Calls of [`create`](Self::create), [`propose`](Self::propose), [`get`](Self::get) and
/// [`wait`](Self::wait) that are made concurrently share requests. A single call is sent
/// immediately. Each call keeps its own key, actor, trace, timeout and error, and concurrent calls
/// have no order among each other. A write that is forced, signed or explained, or has no request
/// id, is sent in its own request.
///
/// The requests run as tasks on the Tokio runtime of one of their callers. So do not share a client
/// between `current_thread` runtimes, which run their tasks only during `block_on`.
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
///   timeout, for example because there is no leader, or with the code `overloaded` if
///   [too many calls are waiting](ClientConfig::max_queued_calls). It was not applied.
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
/// Dropping the future of a call cancels it: it is not sent any more, and its connection is closed
/// unless other calls share it. A write that was sent may be applied nevertheless.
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
    sharing: Sharing,
    retry: RetryPolicy,
    hedge_after: Option<Duration>,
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
    /// The election timeout in the last response that had one.
    election_timeout: Duration,
    /// When the last response arrived, or when an idle client started a call.
    waiting_since: Instant,
    /// The endpoints of nodes that were removed from the cluster.
    removed: BTreeSet<String>,
}

/// Counts a call in `active_calls` until dropped.
pub(crate) struct CallGuard<'a>(&'a Client);

/// The result of trying the endpoints.
pub(crate) enum Round<T> {
    /// A final response, with what else its attempt has returned.
    Answered(RawResponse, T),
    /// No attempt is open any more. Without `retry_at`, the call has to give up.
    Failed { retry_at: Option<Instant> },
}

impl Client {
    /// Creates a client. Connections are opened on first use.
    ///
    /// # Errors
    ///
    /// Fails if there are no endpoints, if the token would be sent unencrypted to another host, if
    /// the expected cluster name is malformed, or if rustls has no cryptography provider, which the
    /// default feature `ring` supplies.
    pub fn new(config: ClientConfig) -> Result<Client, ConfigError> {
        if let Some(endpoint) =
            config.endpoints.iter().find(|one| one.is_insecure(config.tls.is_some()))
            && config.token.is_some()
        {
            return Err(ConfigError::InsecureToken(endpoint.to_string()));
        }
        if let Some(name) = &config.expect_cluster {
            quorate_api::cluster::check_cluster_name(name)?;
        }
        let transport = Transport::new(&config)?;
        let balancer = Balancer::new(config.endpoints.clone(), &config.breaker)?;
        let state = State {
            balancer,
            jitter: Jitter::from_entropy(),
            failures: Failures::new(),
            active_calls: 0,
            election_timeout: Duration::from_secs(1),
            waiting_since: Instant::now(),
            removed: BTreeSet::new(),
        };
        let shared = Shared {
            endpoints: config.endpoints,
            transport,
            sharing: Sharing::new(config.max_queued_calls),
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

    /// The name of the cluster that responded to this client's first write. `None` until then, or
    /// if the cluster has no name. [`cluster`](Self::cluster) asks for the name.
    pub fn written_cluster(&self) -> Option<&str> {
        self.shared.transport.written_cluster.get().map(String::as_str)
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
        decode(&self.send(call).await?, call.applied_if_in_doubt())
    }

    /// Like `call`, for a read whose response has the types of a machine; see [`decode_typed`].
    pub(crate) async fn call_typed<T: DeserializeOwned, Untyped: DeserializeOwned>(
        &self,
        call: &Operation,
    ) -> Result<T, ClientError> {
        decode_typed::<T, Untyped>(&self.send(call).await?)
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

    /// Whether all endpoints are servers in this process that have stopped. Every retry loop then
    /// ends, because they cannot return.
    pub(crate) fn has_stopped(&self) -> bool {
        self.endpoints().iter().all(Endpoint::has_stopped)
    }

    /// How long a watch or a wait tries to reconnect: the call timeout, or 30 s without one.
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

    pub(crate) fn sharing(&self) -> &Sharing {
        &self.shared.sharing
    }

    /// For the calls that make their attempts themselves.
    pub(crate) fn transport(&self) -> &Transport {
        &self.shared.transport
    }

    /// Returns the cluster status and the endpoint it came from. If that node cannot reach the
    /// leader, asks all other endpoints in parallel and picks the most complete view.
    pub(crate) async fn best_status(&self) -> Result<(String, ClusterStatus), ClientError> {
        // On this route `timeout` is how long the node waits for its peers.
        let call = Operation::get(&["v1", "cluster"]).without_timeout();
        let first = self.send(&call).await?;
        let status: ClusterStatus = decode(&first, WasApplied::No)?;
        let mut responses = vec![(first.endpoint, status)];
        if !responses[0].1.reach().0 {
            let mut in_flight = InFlight::default();
            let time = CallTime { age: Duration::ZERO, left: Some(STATUS_TIMEOUT) };
            let transport = &self.shared.transport;
            let call = &call;
            let others = self.state().balancer.others(&responses[0].0);
            for (position, endpoint) in others {
                in_flight.push(position, async move {
                    transport.send(&endpoint, call, time, &Signals::default()).await
                });
            }
            while !in_flight.is_empty() {
                if let (_, Ok(response)) = in_flight.next().await
                    && let Ok(status) = decode(&response, WasApplied::No)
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
        Attempts::new(self.endpoints().len(), self.call_timeout)
    }

    /// Records that the server waits as it was asked to, so the calls are not stalled.
    pub(crate) fn expect_silence_until(&self, end: Instant) {
        self.state().waiting_since = end;
    }

    /// Sends a request until an endpoint gives a final response, with a backoff between the rounds.
    pub(crate) async fn send_with_retry(
        &self,
        call: &Operation,
        attempts: &mut Attempts,
    ) -> Result<RawResponse, ClientError> {
        let _open = CallGuard::new(self);
        if !call.wait.is_zero() {
            self.expect_silence_until(Instant::now() + call.wait);
        }
        let signals = &Signals::default();
        let attempt = |_, endpoint, time| async move {
            Ok((self.transport().send(&endpoint, call, time, signals).await?, ()))
        };
        loop {
            match self.try_endpoints(call, call.body.len(), attempts, signals, attempt).await {
                Round::Answered(response, ()) => return final_response(call, response, attempts),
                Round::Failed { retry_at: Some(due) } => tokio::time::sleep_until(due).await,
                Round::Failed { retry_at: None } => return Err(attempts.give_up()),
            }
        }
    }

    /// Makes attempts until one receives a final response, or none is open and it is time to back
    /// off. The next attempt starts immediately after a failure, or alongside earlier attempts that
    /// have been silent for too long (hedging).
    ///
    /// `attempt` sends a request of the kind of `call`, with a body of about `body_bytes`, to the
    /// endpoint with the given index.
    pub(crate) async fn try_endpoints<T, F>(
        &self,
        call: &Operation,
        body_bytes: usize,
        attempts: &mut Attempts,
        signals: &Signals,
        attempt: impl Fn(usize, Endpoint, CallTime) -> F,
    ) -> Round<T>
    where
        F: Future<Output = Result<(RawResponse, T), AttemptErrorKind>> + Send,
    {
        let silence = self.shared.hedge_after.unwrap_or_else(|| self.state().election_timeout);
        let hedge_after = silence.saturating_add(call.expected_delay(body_bytes));
        let mut in_flight = InFlight::default();
        // When the next attempt starts. `None`: not before an open attempt ends.
        let mut due = Some(Instant::now());
        loop {
            if !in_flight.is_empty()
                && let Some(active) = signals.last_active()
            {
                due = due.zip(active.checked_add(silence)).map(|(due, idle)| due.max(idle));
            }
            if due.is_some_and(|due| due <= Instant::now()) {
                let delay = match self.next_endpoint(attempts, &in_flight, signals) {
                    Continue((position, endpoint)) => {
                        let time = attempts.begin(call, position);
                        in_flight.push(position, attempt(position, endpoint, time));
                        call.idempotent.then_some(hedge_after)
                    }
                    Break(delay) => delay,
                };
                due = delay.and_then(|delay| Instant::now().checked_add(delay));
            }
            let (position, result) = match due {
                _ if in_flight.is_empty() => return Round::Failed { retry_at: due },
                None => in_flight.next().await,
                Some(due) => match tokio::time::timeout_at(due, in_flight.next()).await {
                    Ok(ended) => ended,
                    Err(_) => continue,
                },
            };
            let kind = match result {
                Ok((response, value)) => {
                    attempts.on_response(call, position);
                    self.on_success(position, &response, in_flight.overtaken());
                    return Round::Answered(response, value);
                }
                Err(kind) => kind,
            };
            let endpoint = self.endpoints()[position].authority().to_owned();
            let failure = AttemptError { endpoint, kind };
            let applied = if call.is_read { WasApplied::No } else { failure.applied() };
            attempts.end(call, position, applied);
            self.on_failure(attempts, failure);
            // Only idempotent calls are hedged, so no other attempt is in flight.
            if !may_retry(applied, call.idempotent) {
                return Round::Failed { retry_at: None };
            }
            due = Some(Instant::now());
        }
    }

    /// Returns the next endpoint of this round, or else the delay before the next attempt, which is
    /// `None` if there is none.
    fn next_endpoint<F: Future>(
        &self,
        attempts: &mut Attempts,
        in_flight: &InFlight<F>,
        signals: &Signals,
    ) -> ControlFlow<Option<Duration>, (usize, Endpoint)> {
        if !attempts.has_time() {
            return Break(None);
        }
        if let Some(pause) = signals.pause().filter(|_| attempts.tried.contains(&false)) {
            return Break(attempts.can_pause(pause).then_some(pause));
        }
        match self.choose(&mut attempts.tried) {
            Some(chosen) => Continue(chosen),
            None => Break(self.end_round(attempts, in_flight)),
        }
    }

    /// Returns the backoff before the next round, or `None` if no endpoint can take part in it. A
    /// round does not wait for open attempts: otherwise a paused node would block the retries at
    /// all others.
    fn end_round<F: Future>(
        &self,
        attempts: &mut Attempts,
        in_flight: &InFlight<F>,
    ) -> Option<Duration> {
        let mut state = self.state();
        if attempts.count == 0 {
            attempts.failures.clone_from(&state.failures);
        }
        if self.has_stopped() {
            return None;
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
        if failure.is_overload() {
            attempts.tried.fill(true);
        }
        self.record_failure(attempts.last, &failure);
        attempts.record_failure(attempts.last, failure);
    }

    /// Records that all callers have left a request. If their time was up, the endpoints that are
    /// still silent have failed.
    pub(crate) fn on_abandoned(&self, attempts: &Attempts) {
        if attempts.time_left() == Some(Duration::ZERO) {
            for (position, timeout) in attempts.timeouts(self.endpoints()) {
                self.record_failure(position, &timeout);
            }
        }
    }

    /// Records a final response. Endpoints that were asked earlier and are still silent count as
    /// failed.
    fn on_success(
        &self,
        position: usize,
        response: &RawResponse,
        overtaken: impl Iterator<Item = usize>,
    ) {
        let now = self.shared.started.elapsed();
        let mut state = self.state();
        state.waiting_since = Instant::now();
        state.balancer.on_response(position);
        state.election_timeout = response.election_timeout.unwrap_or(state.election_timeout);
        match response.is_leader {
            Some(true) => state.balancer.prefer_at(position),
            Some(false) => state.balancer.on_refusal(position),
            None => {}
        }
        state.failures.remove(&position);
        for silent in overtaken {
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

/// `applied` is what to report if the response is invalid.
pub(crate) fn decode<T: DeserializeOwned>(
    response: &RawResponse,
    applied: WasApplied,
) -> Result<T, ClientError> {
    serde_json::from_slice(&response.body).map_err(|error| ClientError::InvalidResponse {
        endpoint: response.endpoint.clone(),
        detail: format!("status {}: {error}", response.status),
        applied,
    })
}

/// Decodes the response `T` to a read, which has the types of a machine. `Untyped` is the same
/// response without them, which tells outdated types from an invalid response.
pub(crate) fn decode_typed<T: DeserializeOwned, Untyped: DeserializeOwned>(
    response: &RawResponse,
) -> Result<T, ClientError> {
    serde_json::from_slice(&response.body).or_else(|error| {
        decode::<Untyped>(response, WasApplied::No)?;
        Err(ClientError::mismatch(&error, WasApplied::No))
    })
}

/// Turns a problem response into an error. A refusal becomes `Unknown` if an earlier attempt may
/// have been applied.
pub(crate) fn final_response(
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

/// Converts a rejection that is not stored under its key into a refusal: it says nothing about
/// earlier attempts.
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
    pub(crate) fn new(client: &'a Client) -> CallGuard<'a> {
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

/// The timeout of parallel status requests. A node itself waits up to one second for its peers.
const STATUS_TIMEOUT: Duration = Duration::from_millis(1_500);
