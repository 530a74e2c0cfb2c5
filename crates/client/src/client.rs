//! The client. It sends a call to one endpoint after the other until one of them answers. It never repeats a call if the call could be applied
//! twice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_api::cluster::ClusterStatus;
use quorate_api::problem::{Fate, Problem, ProblemCode};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::calls::status_call;
use crate::config::ClientConfig;
use crate::endpoint::{Endpoint, Endpoints};
use crate::error::{ClientError, ConfigError, Failure, FailureKind};
use crate::exchange::{Call, Exchange, RawAnswer, Times};
use crate::in_flight::InFlight;
use crate::retry::{Jitter, RetryPolicy, may_repeat};

/// A client of one cluster. A clone is cheap and shares the connections and the state of the endpoints.
#[derive(Clone, Debug)]
pub struct Client {
    shared: Arc<Shared>,
    /// The time limit of a call with all its attempts.
    call_timeout: Option<Duration>,
}

#[derive(Debug)]
struct Shared {
    exchange: Exchange,
    retry: RetryPolicy,
    hedge_after: Duration,
    /// When the client was created. The circuit breakers measure time from this instant.
    started: Instant,
    knowledge: Mutex<Knowledge>,
}

/// The state of the endpoints and of the open calls. It is locked for a few instructions at a time, never across an await.
#[derive(Debug)]
struct Knowledge {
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
type Failures = BTreeMap<usize, Failure>;

/// A guard that counts a call in `calls_open` until it is dropped.
struct OpenCall<'a>(&'a Client);

/// The state of one call.
struct Attempts {
    /// The start of the call.
    began: Instant,
    count: u32,
    /// The time at which the call times out. `None` if it has no timeout.
    deadline: Option<Instant>,
    /// Whether any attempt of the call may have been applied. Once set, it stays true, even if a later attempt is refused.
    unknown: bool,
    failures: Failures,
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
            let why =
                "https needs the certificate of the cluster's authority (--certs, QUORATE_CERTS)".to_owned();
            return Err(ConfigError { endpoint: endpoint.to_string(), why });
        }
        if let Some(endpoint) = config.endpoints.iter().find(|one| one.is_open(config.tls.is_some()))
            && config.token.is_some()
        {
            let why = "the token (QUORATE_TOKEN) would be sent unencrypted: use https and a folder with ca.crt (--certs, QUORATE_CERTS)";
            return Err(ConfigError { endpoint: endpoint.to_string(), why: why.to_owned() });
        }
        let exchange = Exchange::new(&config);
        let endpoints = Endpoints::new(config.endpoints, &config.breaker)?;
        let knowledge = Knowledge {
            endpoints,
            jitter: Jitter::from_entropy(),
            failures: Failures::new(),
            calls_open: 0,
            waiting_since: Instant::now(),
            removed: BTreeSet::new(),
        };
        let shared = Shared {
            exchange,
            retry: config.retry,
            hedge_after: config.hedge_after,
            started: Instant::now(),
            knowledge: Mutex::new(knowledge),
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
        self.knowledge().endpoints.list()
    }

    /// The endpoints of nodes that answered that they were removed from the cluster: `HOST:PORT`.
    pub fn removed_endpoints(&self) -> Vec<String> {
        self.knowledge().removed.iter().cloned().collect()
    }

    /// How long the calls in progress have waited without any answer. `None` if no call is in progress.
    pub fn waiting(&self) -> Option<Duration> {
        let knowledge = self.knowledge();
        (knowledge.calls_open > 0).then(|| knowledge.waiting_since.elapsed())
    }

    /// Sends a call and reads the answer as `T`. A rejection is an answer too; a [`Problem`] is an error.
    pub(crate) async fn call<T: DeserializeOwned>(&self, call: &Call) -> Result<T, ClientError> {
        read(call, &self.answer(call).await?)
    }

    /// Requests a membership change or a leadership transfer. Most of these requests cannot be retried safely after a timeout. So before it sends the
    /// request, the client looks for a node that answers and can reach the leader.
    pub(crate) async fn change<T: DeserializeOwned>(&self, call: &Call) -> Result<T, ClientError> {
        if self.knowledge().endpoints.len() == 1 {
            return self.call(call).await;
        }
        let began = Instant::now();
        let (endpoint, _) = self.best_status().await?;
        self.knowledge().endpoints.prefer(&endpoint);
        let call_timeout = self.call_timeout.map(|timeout| timeout.saturating_sub(began.elapsed()));
        Client { call_timeout, ..self.clone() }.call(call).await
    }

    /// All endpoints, starting with `first` (`HOST:PORT`).
    pub(crate) fn endpoints_from(&self, first: &str) -> Vec<Endpoint> {
        let mut all = self.knowledge().endpoints.others("");
        all.sort_by_key(|(_, endpoint)| endpoint.authority() != first);
        all.into_iter().map(|(_, endpoint)| endpoint).collect()
    }

    /// The delays between attempts.
    pub(crate) fn retry_policy(&self) -> &RetryPolicy {
        &self.shared.retry
    }

    /// Direct access to the HTTP connections, for streamed answers (backups and the change feed).
    pub(crate) fn exchange(&self) -> &Exchange {
        &self.shared.exchange
    }

    /// Fetches the cluster status, and returns it with the endpoint that sent it.
    /// If the answering node cannot reach the leader, this asks all other endpoints in parallel and picks the most complete answer.
    pub(crate) async fn best_status(&self) -> Result<(String, ClusterStatus), ClientError> {
        let call = status_call();
        let first = self.answer(&call).await?;
        let status: ClusterStatus = read(&call, &first)?;
        let mut answers = vec![(first.endpoint, status)];
        if !answers[0].1.reach().0 {
            let mut in_flight = InFlight::default();
            let times = Times { elapsed: Duration::ZERO, left: Some(STATUS_TIMEOUT) };
            let (exchange, call) = (&self.shared.exchange, &call);
            let others = self.knowledge().endpoints.others(&answers[0].0);
            for (position, endpoint) in others {
                in_flight.push(position, async move {
                    let result = exchange.send(&endpoint, call, times).await;
                    (position, endpoint, result)
                });
            }
            while !in_flight.is_empty() {
                if let (_, _, Ok(answer)) = in_flight.next().await
                    && let Ok(status) = read(call, &answer)
                {
                    answers.push((answer.endpoint, status));
                }
            }
        }
        let best = answers.into_iter().max_by_key(|(_, status)| status.reach());
        Ok(best.expect("the first answer is in the list"))
    }

    /// Sends a call until an endpoint gives a final answer.
    pub(crate) async fn answer(&self, call: &Call) -> Result<RawAnswer, ClientError> {
        let _open = OpenCall::new(self);
        let began = Instant::now();
        let deadline = self.call_timeout.and_then(|timeout| began.checked_add(timeout));
        let mut attempts = Attempts { began, deadline, count: 0, unknown: false, failures: Failures::new() };
        let mut failed_rounds = 0;
        loop {
            if let Some(answer) = self.round(call, &mut attempts).await? {
                return final_answer(call, answer, &attempts);
            }
            failed_rounds += 1;
            if failed_rounds >= self.shared.retry.attempts_max {
                return Err(attempts.give_up());
            }
            let bound = self.shared.retry.delay_bound(failed_rounds);
            let delay = self.knowledge().jitter.up_to(bound);
            if attempts.time_left().is_some_and(|left| left <= delay) {
                return Err(attempts.give_up());
            }
            tokio::time::sleep(delay).await;
        }
    }

    /// Sends the call to each endpoint, at most once. `None` if all of them failed and the call may be repeated.
    async fn round(&self, call: &Call, attempts: &mut Attempts) -> Result<Option<RawAnswer>, ClientError> {
        let mut tried = Vec::new();
        let mut in_flight = InFlight::default();
        let mut overloaded = false;
        loop {
            if in_flight.is_empty()
                && (overloaded || !self.ask_next(call, &mut tried, &mut in_flight, attempts))
            {
                break;
            }
            let hedge = call.repeatable && !overloaded && tried.contains(&false);
            let (position, endpoint, result) = tokio::select! {
                done = in_flight.next() => done,
                () = async { tokio::time::sleep(self.shared.hedge_after).await }, if hedge => {
                    self.ask_next(call, &mut tried, &mut in_flight, attempts);
                    continue;
                }
            };
            let kind = match result {
                Ok(answer) => {
                    // Attempts that are still in flight to other endpoints may yet be applied, even if this answer is a refusal.
                    attempts.unknown |= !in_flight.is_empty() && !call.only_reads();
                    self.on_won(position, answer.leads, &in_flight);
                    return Ok(Some(answer));
                }
                Err(kind) => kind,
            };
            // After status 429 (overloaded), back off instead of asking the other nodes: they would forward the call to the same leader.
            overloaded |= matches!(kind, FailureKind::Problem(429, _));
            let failure = Failure { endpoint: endpoint.authority().to_owned(), kind };
            self.note(position, &failure);
            let fate = if call.only_reads() { Fate::NotAccepted } else { failure.fate() };
            attempts.unknown |= fate == Fate::Unknown;
            attempts.note(position, failure);
            if !may_repeat(fate, call.repeatable) {
                attempts.unknown |= !in_flight.is_empty() && !call.only_reads();
                return Err(attempts.give_up());
            }
        }
        if attempts.failures.is_empty() {
            attempts.failures.clone_from(&self.knowledge().failures);
        }
        Ok(None)
    }

    /// Sends the call to the next endpoint. False if there is none: every other endpoint was tried, or its circuit breaker is open.
    fn ask_next<'a>(
        &'a self,
        call: &'a Call,
        tried: &mut Vec<bool>,
        in_flight: &mut InFlight<'a>,
        attempts: &mut Attempts,
    ) -> bool {
        let time_left = attempts.time_left();
        // Do not start a retry just before the deadline: it would time out and make the outcome unknown.
        let needed = if attempts.count == 0 { Duration::from_nanos(1) } else { ATTEMPT_TIME_MIN };
        if time_left.is_some_and(|left| left < needed) {
            return false;
        }
        let Some((position, endpoint)) = self.choose(tried) else { return false };
        attempts.count += 1;
        let (exchange, times) =
            (&self.shared.exchange, Times { elapsed: attempts.began.elapsed(), left: time_left });
        in_flight.push(position, async move {
            let result = exchange.send(&endpoint, call, times).await;
            (position, endpoint, result)
        });
        true
    }

    /// Records that the endpoint at `position` answered a call. Endpoints that got the same call earlier and have not answered count as failed.
    fn on_won(&self, position: usize, leads: Option<bool>, in_flight: &InFlight<'_>) {
        let now = self.shared.started.elapsed();
        let mut knowledge = self.knowledge();
        knowledge.waiting_since = Instant::now();
        knowledge.endpoints.on_answer(position);
        match leads {
            Some(true) => knowledge.endpoints.prefer_at(position),
            Some(false) => knowledge.endpoints.on_refusal(position),
            None => {}
        }
        knowledge.failures.remove(&position);
        for silent in in_flight.overtaken() {
            knowledge.endpoints.on_failure(silent, now);
        }
    }

    fn choose(&self, tried: &mut Vec<bool>) -> Option<(usize, Endpoint)> {
        let now = self.shared.started.elapsed();
        let mut knowledge = self.knowledge();
        tried.resize(knowledge.endpoints.len(), false);
        let position = knowledge.endpoints.choose(now, tried)?;
        tried[position] = true;
        Some((position, knowledge.endpoints.get(position).clone()))
    }

    fn note(&self, position: usize, failure: &Failure) {
        let now: Duration = self.shared.started.elapsed();
        let mut knowledge = self.knowledge();
        if failure.is_the_endpoints() {
            knowledge.endpoints.on_failure(position, now);
            knowledge.failures.insert(position, failure.clone());
            return;
        }
        knowledge.endpoints.on_answer(position);
        knowledge.failures.remove(&position);
        knowledge.endpoints.on_refusal(position);
        if matches!(&failure.kind, FailureKind::Problem(_, problem) if problem.code == ProblemCode::Removed) {
            knowledge.removed.insert(failure.endpoint.clone());
        }
    }

    fn knowledge(&self) -> MutexGuard<'_, Knowledge> {
        // A poisoned lock is ignored: at worst, the state is out of date and the client asks another endpoint first.
        self.shared.knowledge.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads an answer as `T`.
fn read<T: DeserializeOwned>(call: &Call, answer: &RawAnswer) -> Result<T, ClientError> {
    serde_json::from_slice(&answer.body).map_err(|error| ClientError::Malformed {
        endpoint: answer.endpoint.clone(),
        detail: format!("status {}: {error}", answer.status),
        fate: call.fate_in_doubt(),
    })
}

/// Returns `answer`, or an error if its body is a [`Problem`].
/// A refusal becomes `ClientError::Unknown` if an earlier attempt of the call may have been applied.
fn final_answer(call: &Call, answer: RawAnswer, attempts: &Attempts) -> Result<RawAnswer, ClientError> {
    if !answer.is_problem {
        return Ok(answer);
    }
    let RawAnswer { endpoint, status, body, .. } = answer;
    let problem = match serde_json::from_slice::<Problem>(&body) {
        Ok(problem) => Box::new(problem),
        Err(error) => {
            let (detail, fate) = (format!("status {status}: {error}"), call.fate_in_doubt());
            return Err(ClientError::Malformed { endpoint, detail, fate });
        }
    };
    if attempts.unknown && problem.fate == Fate::NotAccepted {
        let failures = vec![Failure { endpoint, kind: FailureKind::Problem(status, problem) }];
        return Err(ClientError::Unknown { attempts: attempts.count, failures });
    }
    Err(ClientError::Refused { endpoint, status, problem })
}

impl<'a> OpenCall<'a> {
    fn new(client: &'a Client) -> OpenCall<'a> {
        let mut knowledge = client.knowledge();
        if knowledge.calls_open == 0 {
            knowledge.waiting_since = Instant::now();
        }
        knowledge.calls_open += 1;
        OpenCall(client)
    }
}

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        self.0.knowledge().calls_open -= 1;
    }
}

impl Attempts {
    /// The time until the deadline. `None` if the call has no time limit.
    fn time_left(&self) -> Option<Duration> {
        self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }

    /// Records the latest failure of an endpoint. Exception: a timeout does not replace an error answer from the node.
    /// The error answer is more useful, because the last attempt often times out only because the call's deadline is near.
    fn note(&mut self, position: usize, failure: Failure) {
        let has_answered =
            self.failures.get(&position).is_some_and(|known| matches!(known.kind, FailureKind::Problem(..)));
        if !(has_answered && matches!(failure.kind, FailureKind::TimedOut(_))) {
            self.failures.insert(position, failure);
        }
    }

    /// Builds the error for a call whose attempts have all failed. It lists each endpoint's last failure; error answers from nodes come first.
    fn give_up(&mut self) -> ClientError {
        let (answers, others): (Vec<_>, Vec<_>) = std::mem::take(&mut self.failures)
            .into_values()
            .partition(|failure| matches!(failure.kind, FailureKind::Problem(..)));
        let mut failures = Vec::new();
        answers.into_iter().chain(others).for_each(|failure| failure.add_to(&mut failures));
        let attempts = self.count;
        if self.unknown {
            ClientError::Unknown { attempts, failures }
        } else {
            ClientError::NotAccepted { attempts, failures }
        }
    }
}

/// The client retries a call only if at least this time is left before its deadline.
const ATTEMPT_TIME_MIN: Duration = Duration::from_millis(200);
/// The timeout of each status request when the client asks several endpoints in parallel. It is longer than one second, because a node waits up to
/// one second for its peers before it answers.
const STATUS_TIMEOUT: Duration = Duration::from_millis(1_500);
