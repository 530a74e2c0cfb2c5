//! Sends one HTTP request to one endpoint, enforces time and size limits, and classifies failures.
//! Retries and the choice of the endpoint are in `client.rs`.

pub(crate) mod pool;

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{Method, Request, Response};
use quorate_api::header::{QUORATE_AGE_MS, QUORATE_IS_LEADER};
use quorate_api::problem::{Problem, ProblemCode, WasApplied};
use tokio::time::{Instant, timeout_at};

use crate::auth::token::Token;
use crate::config::ClientConfig;
use crate::endpoint::Endpoint;
use crate::error::AttemptErrorKind;
use crate::http::pool::{Connections, root_cause};

/// The HTTP request of one client call. Retries send it again.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub(crate) method: Method,
    /// Path and query, percent-encoded.
    pub(crate) path: String,
    pub(crate) content_type: &'static str,
    pub(crate) headers: Vec<(HeaderName, HeaderValue)>,
    pub(crate) body: Bytes,
    /// The age of the request at the start of this call (see [`QUORATE_AGE_MS`]). Set only for requests with an idempotency key.
    pub(crate) age: Option<Duration>,
    /// Whether the call may be applied twice without a second effect: it only reads, is idempotent, or has a request id.
    pub(crate) idempotent: bool,
    /// Whether the client sends its remaining time as `?timeout=`. Some routes lack this parameter or give it another meaning.
    pub(crate) takes_timeout: bool,
    /// Whether the node responds line by line, so that the beginning of a response is useful without the rest.
    pub(crate) is_batch: bool,
    /// How long the node may hold the request on purpose.
    pub(crate) wait: Duration,
}

impl Operation {
    /// How much longer than usual a healthy node may be silent: the call's `wait`, and the time to upload what the node needs before it can respond.
    pub(crate) fn expected_delay(&self) -> Duration {
        let bytes = match self.is_batch {
            true => self.body.split(|byte| *byte == b'\n').map(<[u8]>::len).max().unwrap_or(0),
            false => self.body.len(),
        };
        self.wait + Duration::from_millis(bytes as u64 * 1_000 / SLOW_LINK_BYTES_PER_SECOND)
    }

    /// Whether the call changes nothing. Then a lost answer does no harm.
    pub(crate) fn is_read(&self) -> bool {
        self.method == Method::GET
    }

    /// The `WasApplied` to report if the answer is missing or invalid: `Unknown` for a write, `NotAccepted` for a read.
    pub(crate) fn applied_without_response(&self) -> WasApplied {
        if self.is_read() { WasApplied::No } else { WasApplied::Unknown }
    }
}

/// The elapsed and the remaining time of a call, at the moment when an attempt is sent.
#[derive(Copy, Clone, Debug)]
pub(crate) struct CallTime {
    /// The time since the start of the call.
    pub(crate) elapsed: Duration,
    /// The time until the deadline. `None` if the call has no time limit.
    pub(crate) left: Option<Duration>,
}

/// An HTTP response with any status code, whose body is not parsed yet.
#[derive(Clone, Debug)]
pub(crate) struct RawResponse {
    pub(crate) endpoint: String,
    pub(crate) status: u16,
    /// Whether the body is `application/problem+json`.
    pub(crate) is_problem: bool,
    /// Whether the node leads; see [`QUORATE_IS_LEADER`].
    pub(crate) is_leader: Option<bool>,
    pub(crate) body: Vec<u8>,
    /// Why `body` is incomplete. Only the response to a batch is returned in that state.
    pub(crate) truncated: Option<AttemptErrorKind>,
}

/// The time at which an attempt of a call last received a part of a successful response.
#[derive(Debug, Default)]
pub(crate) struct LastReceived(Mutex<Option<Instant>>);

impl LastReceived {
    pub(crate) fn get(&self) -> Option<Instant> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn touch(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }
}

/// The connections of one client.
#[derive(Debug)]
pub(crate) struct Transport {
    connections: Vec<Connections>,
    token: Option<Token>,
    request_timeout: Duration,
    max_response_bytes: usize,
}

impl Transport {
    pub(crate) fn new(config: &ClientConfig) -> Transport {
        Transport {
            connections: config.endpoints.iter().map(|endpoint| Connections::new(config, endpoint)).collect(),
            token: config.token.clone(),
            request_timeout: config.request_timeout,
            max_response_bytes: config.max_response_bytes,
        }
    }

    /// Sends the call once and reads the whole answer.
    pub(crate) async fn send(
        &self,
        endpoint: &Endpoint,
        call: &Operation,
        time: CallTime,
        last_received: &LastReceived,
    ) -> Result<RawResponse, AttemptErrorKind> {
        let timeout = time.left.map_or(self.request_timeout, |left| left.min(self.request_timeout));
        let deadline = Instant::now() + timeout;
        let timed_out = |_| AttemptErrorKind::TimedOut(timeout.as_micros().div_ceil(1_000).max(1));
        let sent = self.connections(endpoint).send(self.request(call, time)?);
        let (response, sender) = timeout_at(deadline, sent).await.map_err(timed_out)??;
        let mut response = RawResponse::new(endpoint, &response);
        let read = self.read_body(response, &mut response.body, last_received);
        match timeout_at(deadline, read).await.map_err(timed_out).flatten() {
            Ok(()) => self.connections(endpoint).keep(sender),
            Err(kind) if call.is_batch && response.status == 200 => response.truncated = Some(kind),
            Err(kind) => return Err(kind),
        }
        response.unless_transient()
    }

    /// Sends a read request once. If the status is a success, returns the body as a stream.
    pub(crate) async fn open(
        &self,
        endpoint: &Endpoint,
        call: &Operation,
        idle_timeout: Duration,
    ) -> Result<Incoming, AttemptErrorKind> {
        let time = CallTime { elapsed: Duration::ZERO, left: None };
        let opened = async {
            let (response, sender) = self.connections(endpoint).send(self.request(call, time)?).await?;
            if response.status().is_success() {
                return Ok(response.into_body());
            }
            let (status, mut body) = (response.status().as_u16(), Vec::new());
            self.read_body(response, &mut body, &LastReceived::default()).await?;
            self.connections(endpoint).keep(sender);
            let problem = serde_json::from_slice::<Problem>(&body);
            Err(problem.map_or(AttemptErrorKind::Status(status), |actual| {
                AttemptErrorKind::Problem(status, Box::new(actual))
            }))
        };
        let timed_out = |_| Err(AttemptErrorKind::TimedOut(idle_timeout.as_millis()));
        tokio::time::timeout(idle_timeout, opened).await.unwrap_or_else(timed_out)
    }

    fn connections(&self, endpoint: &Endpoint) -> &Connections {
        self.connections
            .iter()
            .find(|to| to.endpoint == *endpoint)
            .expect("all endpoints come from the settings")
    }

    /// Builds the HTTP request for one attempt of `call`. Adds the client's authentication token, if there is one.
    fn request(&self, call: &Operation, time: CallTime) -> Result<Request<Full<Bytes>>, AttemptErrorKind> {
        let mut request = request(call, time)?;
        if let Some(token) = &self.token {
            request.headers_mut().insert(AUTHORIZATION, token.header());
        }
        Ok(request)
    }

    /// Appends the body of `response` to `body`. After an error or a cancellation, `body` holds what has arrived.
    async fn read_body(
        &self,
        mut response: Response<Incoming>,
        body: &mut Vec<u8>,
        last_received: &LastReceived,
    ) -> Result<(), AttemptErrorKind> {
        while let Some(frame) = response.frame().await {
            let frame = frame.map_err(|error| AttemptErrorKind::ConnectionLost(root_cause(&error)))?;
            let data = frame.into_data().unwrap_or_default();
            if body.len() + data.len() > self.max_response_bytes {
                return Err(AttemptErrorKind::ResponseTooLarge(self.max_response_bytes));
            }
            body.extend_from_slice(&data);
            if response.status().is_success() {
                last_received.touch();
            }
        }
        Ok(())
    }
}

impl RawResponse {
    /// The head of `response`, with an empty body.
    fn new(endpoint: &Endpoint, response: &Response<Incoming>) -> RawResponse {
        let content_type = response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        RawResponse {
            endpoint: endpoint.authority().to_owned(),
            status: response.status().as_u16(),
            is_problem: content_type.is_some_and(|value| value.starts_with("application/problem+json")),
            is_leader: response.headers().get(QUORATE_IS_LEADER).map(|is_leader| is_leader == "true"),
            body: Vec::new(),
            truncated: None,
        }
    }

    /// Turns the answer into a failure if a retry may help: the node cannot serve the call now, or the answer comes from a proxy.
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

/// Whether a retry may help after this error. False for unknown error codes. Also false if the error says that the call was applied: a retry could
/// fail with another error, and the caller would not learn that the call was applied.
pub(crate) fn is_transient(problem: &Problem) -> bool {
    problem.applied != WasApplied::Yes
        && matches!(
            problem.code,
            ProblemCode::Overloaded
                | ProblemCode::NoLeader
                | ProblemCode::DiskFull
                | ProblemCode::Stopping
                | ProblemCode::NotReady
                | ProblemCode::Removed
                | ProblemCode::TimedOut
                | ProblemCode::Internal
        )
}

fn request(call: &Operation, time: CallTime) -> Result<Request<Full<Bytes>>, AttemptErrorKind> {
    let mut uri = call.path.clone();
    if let Some(left) = time.left.filter(|_| call.takes_timeout) {
        // Give the node a shorter timeout than the client's (by 10%, at least by 50 ms).
        // Then the client still receives the node's timeout error, which says whether the call was accepted.
        let separator = if call.path.contains('?') { '&' } else { '?' };
        uri.push_str(&format!(
            "{separator}timeout={}ms",
            left.saturating_sub((left / 10).max(MIN_RESPONSE_TIME)).as_millis().max(1)
        ));
    }
    let mut builder = Request::builder().method(call.method.clone()).uri(uri);
    // The server requires `Content-Type` even on a write without a body, as a protection against requests from web pages of other origins.
    if !call.is_read() {
        builder = builder.header(CONTENT_TYPE, HeaderValue::from_static(call.content_type));
    }
    for (name, value) in &call.headers {
        builder = builder.header(name, value);
    }
    if let Some(age) = call.age {
        builder = builder.header(QUORATE_AGE_MS, (age + time.elapsed).as_millis().to_string());
    }
    // The path and the headers were validated before, so building the request should not fail. If it fails, nothing was sent.
    builder
        .body(Full::new(call.body.clone()))
        .map_err(|error| AttemptErrorKind::Unreachable(format!("the request cannot be written: {error}")))
}

/// The upload rate that the client assumes when it decides whether a node is silent for too long.
const SLOW_LINK_BYTES_PER_SECOND: u64 = 256 << 10;
/// The minimum time that is reserved for an answer to travel from the node to the client.
const MIN_RESPONSE_TIME: Duration = Duration::from_millis(50);
