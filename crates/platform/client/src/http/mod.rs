//! One attempt: sends an `operation` to one endpoint through the `pool` or `in_process`, enforces
//! the time and size limits, and classifies failures.

mod in_process;
mod operation;
mod pool;
pub(crate) mod trace;

use std::fmt::Write as _;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use hyper::{Method, Request, Response};
use quorate_api::header::{
    QUORATE_AGE_MS, QUORATE_CLUSTER, QUORATE_CLUSTER_NAME, QUORATE_ELECTION_MS, QUORATE_IS_LEADER,
    TRACEPARENT,
};
use quorate_api::problem::{Problem, ProblemCode, WasApplied};
use tokio::time::{Instant, timeout_at};

pub(crate) use self::in_process::InProcess;
pub(crate) use self::operation::Operation;
pub(crate) use self::pool::root_cause;
use crate::auth::token::Token;
use crate::config::ClientConfig;
use crate::endpoint::Endpoint;
use crate::error::AttemptErrorKind;

/// The age and the remaining time of a call when an attempt starts.
#[derive(Copy, Clone, Debug)]
pub(crate) struct CallTime {
    /// The time since the start of the first attempt that may have been applied, or else zero.
    pub(crate) age: Duration,
    /// The time until the deadline. `None` if the call has no time limit.
    pub(crate) left: Option<Duration>,
}

/// An HTTP response whose body has not been parsed.
#[derive(Clone, Debug)]
pub(crate) struct RawResponse {
    pub(crate) endpoint: String,
    pub(crate) status: u16,
    /// Whether the body is `application/problem+json`.
    pub(crate) is_problem: bool,
    /// Whether the responding node is the leader, if it said so.
    pub(crate) is_leader: Option<bool>,
    pub(crate) election_timeout: Option<Duration>,
    pub(crate) body: Vec<u8>,
    /// Why `body` is incomplete. Only batch responses are returned truncated.
    pub(crate) truncated: Option<AttemptErrorKind>,
}

/// What the attempts of a call tell its retry loop, apart from their results.
#[derive(Debug, Default)]
pub(crate) struct Signals {
    last_active: Mutex<Option<Instant>>,
    not_before: Mutex<Option<Instant>>,
}

impl Signals {
    /// When any attempt last received part of a successful response, or the end of a silence that
    /// such a part has announced.
    pub(crate) fn last_active(&self) -> Option<Instant> {
        *lock(&self.last_active)
    }

    pub(crate) fn active_until(&self, time: Instant) {
        let mut last_active = lock(&self.last_active);
        *last_active = (*last_active).max(Some(time));
    }

    /// Records that the attempt that has announced a silence is over.
    pub(crate) fn forget_activity(&self) {
        *lock(&self.last_active) = None;
    }

    /// What is left of the `Retry-After` of a response with status 429.
    pub(crate) fn pause(&self) -> Option<Duration> {
        let left = lock(&self.not_before).map(|at| at.saturating_duration_since(Instant::now()));
        left.filter(|left| !left.is_zero())
    }

    fn on_head(&self, response: &Response<Incoming>) {
        let header = response.headers().get(RETRY_AFTER).filter(|_| response.status() == 429);
        if let Some(seconds) = header.and_then(|value| value.to_str().ok()?.parse::<u32>().ok()) {
            let mut not_before = lock(&self.not_before);
            *not_before =
                (*not_before).max(Some(Instant::now() + Duration::from_secs(seconds.into())));
        }
    }
}

/// Locks a value that no panic can leave invalid.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Sends single attempts.
#[derive(Debug)]
pub(crate) struct Transport {
    pool: pool::Pool,
    has_tls: bool,
    cluster: Option<String>,
    expect_cluster: Option<String>,
    /// The first `Quorate-Cluster-Name` in a response. Nodes send it only for writes.
    pub(crate) written_cluster: OnceLock<String>,
    token: Option<Token>,
    request_timeout: Duration,
    max_response_bytes: usize,
}

impl Transport {
    pub(crate) fn new(config: &ClientConfig) -> Result<Transport, crate::TlsError> {
        Ok(Transport {
            pool: pool::Pool::new(config)?,
            has_tls: config.tls.is_some(),
            cluster: config.cluster.clone(),
            expect_cluster: config.expect_cluster.clone(),
            written_cluster: OnceLock::new(),
            token: config.token.clone(),
            request_timeout: config.request_timeout,
            max_response_bytes: config.max_response_bytes,
        })
    }

    /// Sends the call once and buffers the response.
    pub(crate) async fn send(
        &self,
        endpoint: &Endpoint,
        call: &Operation,
        time: CallTime,
        signals: &Signals,
    ) -> Result<RawResponse, AttemptErrorKind> {
        self.stream(endpoint, call, time, signals, |_| {}).await
    }

    /// Like `send`, but `consume` may read from the body of a successful response whenever it
    /// grows.
    pub(crate) async fn stream(
        &self,
        endpoint: &Endpoint,
        call: &Operation,
        time: CallTime,
        signals: &Signals,
        consume: impl FnMut(&mut Vec<u8>),
    ) -> Result<RawResponse, AttemptErrorKind> {
        let longest = self.request_timeout.saturating_add(call.wait);
        let timeout = time.left.map_or(longest, |left| left.min(longest));
        let deadline = Instant::now() + timeout;
        let timed_out = |_| AttemptErrorKind::TimedOut(timeout);
        let head =
            timeout_at(deadline, self.request(endpoint, call, time)).await.map_err(timed_out)??;
        signals.on_head(&head);
        if let Some(name) = head.headers().get(QUORATE_CLUSTER_NAME) {
            self.written_cluster.get_or_init(|| String::from_utf8_lossy(name.as_bytes()).into());
        }
        let mut response = RawResponse::new(endpoint, &head);
        let read = self.read_body(head, &mut response.body, signals, consume);
        match timeout_at(deadline, read).await.map_err(timed_out).flatten() {
            Ok(()) => {}
            Err(kind) if call.is_batch && response.status == 200 => response.truncated = Some(kind),
            Err(kind) => return Err(kind),
        }
        response.unless_transient()
    }

    /// Sends a read once, and returns the body of a successful response as a stream.
    pub(crate) async fn open(
        &self,
        endpoint: &Endpoint,
        call: &Operation,
        idle_timeout: Duration,
    ) -> Result<Incoming, AttemptErrorKind> {
        let time = CallTime { age: Duration::ZERO, left: None };
        let opened = async {
            let response = self.request(endpoint, call, time).await?;
            if response.status().is_success() {
                return Ok(response.into_body());
            }
            let status = response.status().as_u16();
            let mut body = Vec::new();
            self.read_body(response, &mut body, &Signals::default(), |_| {}).await?;
            let problem = serde_json::from_slice::<Problem>(&body);
            Err(problem.map_or(AttemptErrorKind::Status(status), |problem| {
                AttemptErrorKind::Problem(status, Box::new(problem))
            }))
        };
        let timed_out = |_| Err(AttemptErrorKind::TimedOut(idle_timeout));
        tokio::time::timeout(idle_timeout, opened).await.unwrap_or_else(timed_out)
    }

    /// Sends one HTTP request and waits for the response head.
    async fn request(
        &self,
        endpoint: &Endpoint,
        call: &Operation,
        time: CallTime,
    ) -> Result<Response<Incoming>, AttemptErrorKind> {
        let mut url = endpoint.url(self.has_tls) + &call.path;
        let mut separator = '?';
        for (name, value) in &call.query {
            let _ = write!(url, "{separator}{name}={value}");
            separator = '&';
        }
        if let Some(left) = time.left.filter(|_| call.sends_timeout) {
            // The node times out first, so that its error, which says whether the write was
            // accepted, still arrives.
            let timeout = left.saturating_sub((left / 10).max(MIN_RESPONSE_TIME));
            let _ = write!(url, "{separator}timeout={}ms", timeout.as_millis().max(1));
        }
        let mut request = Request::builder().method(call.method.clone()).uri(url);
        if call.method != Method::GET {
            request = request.header(CONTENT_TYPE, HeaderValue::from_static(call.content_type));
        }
        for (name, value) in &call.headers {
            request = request.header(name, value);
        }
        if call.age.is_some() {
            request = request.header(QUORATE_AGE_MS, time.age.as_millis().to_string());
        }
        if let Some(cluster) = &self.cluster {
            request = request.header(QUORATE_CLUSTER, cluster);
        }
        if let Some(name) = &self.expect_cluster {
            request = request.header(QUORATE_CLUSTER_NAME, name);
        }
        if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, token.header());
        }
        if call.inherits_trace
            && call.header_value(TRACEPARENT).is_none()
            && let Some(trace) = trace::current()
        {
            for (name, value) in trace::headers(&trace) {
                request = request.header(name, value);
            }
        }
        let request = request
            .body(Full::new(call.body.clone()))
            .map_err(|error| AttemptErrorKind::Unreachable(format!("invalid request: {error}")))?;
        match &endpoint.in_process {
            Some(server) => server.request(request).await,
            None => self.pool.request(request).await,
        }
    }

    /// Appends the body of `response` to `body`. After an error or a cancellation, `body` holds
    /// what has arrived.
    async fn read_body(
        &self,
        mut response: Response<Incoming>,
        body: &mut Vec<u8>,
        signals: &Signals,
        mut consume: impl FnMut(&mut Vec<u8>),
    ) -> Result<(), AttemptErrorKind> {
        while let Some(frame) = response.frame().await {
            let frame =
                frame.map_err(|error| AttemptErrorKind::ConnectionLost(root_cause(&error)))?;
            let data = frame.into_data().unwrap_or_default();
            if body.len() + data.len() > self.max_response_bytes {
                return Err(AttemptErrorKind::ResponseTooLarge(self.max_response_bytes));
            }
            body.extend_from_slice(&data);
            if response.status().is_success() {
                signals.active_until(Instant::now());
                consume(body);
            }
        }
        Ok(())
    }
}

impl RawResponse {
    /// The head of `response`, with an empty body.
    fn new(endpoint: &Endpoint, response: &Response<Incoming>) -> RawResponse {
        let header = |name| response.headers().get(name)?.to_str().ok();
        let content_type = header("content-type");
        let election_ms = header(QUORATE_ELECTION_MS).and_then(|text| text.parse().ok());
        RawResponse {
            endpoint: endpoint.authority().to_owned(),
            status: response.status().as_u16(),
            is_problem: content_type
                .is_some_and(|value| value.starts_with("application/problem+json")),
            is_leader: header(QUORATE_IS_LEADER).map(|is_leader| is_leader == "true"),
            election_timeout: election_ms.filter(|ms| *ms > 0).map(Duration::from_millis),
            body: Vec::new(),
            truncated: None,
        }
    }

    /// Turns the response into an error if a retry may help: the node is temporarily unavailable,
    /// or a proxy failed.
    fn unless_transient(self) -> Result<RawResponse, AttemptErrorKind> {
        if !matches!(self.status, 429 | 500..=599) {
            return Ok(self);
        }
        let problem = match serde_json::from_slice::<Problem>(&self.body) {
            Ok(problem) if self.is_problem => problem,
            Ok(_) | Err(_) => return Err(AttemptErrorKind::Status(self.status)),
        };
        if is_transient(&problem) {
            Err(AttemptErrorKind::Problem(self.status, Box::new(problem)))
        } else {
            Ok(self)
        }
    }
}

/// Whether a retry may help. Never true for a write that was applied: a retry could fail
/// differently and hide that fact.
pub(crate) fn is_transient(problem: &Problem) -> bool {
    problem.applied != WasApplied::Yes
        && matches!(
            problem.code,
            ProblemCode::Overloaded
                | ProblemCode::InstanceBusy
                | ProblemCode::NoLeader
                | ProblemCode::DiskFull
                | ProblemCode::Stopping
                | ProblemCode::NotReady
                | ProblemCode::Removed
                | ProblemCode::TimedOut
                | ProblemCode::Internal
        )
}

/// The minimum time reserved for a response to travel back to the client.
const MIN_RESPONSE_TIME: Duration = Duration::from_millis(50);
