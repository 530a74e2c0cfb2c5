//! Error types.

use std::time::Duration;

use quorate_api::outcome::{Rejection, RejectionCode};
use quorate_api::problem::{Problem, ProblemCode, WasApplied};
use quorate_api::status_codes::Exit;
use quorate_tls::TlsError;

use crate::http::is_transient;
use crate::operations::writes::single::Accepted;

/// An invalid [`ClientConfig`](crate::ClientConfig), endpoint or token.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// An endpoint cannot be parsed.
    #[error("invalid endpoint `{endpoint}`: {reason}")]
    InvalidEndpoint {
        /// The text that was given, without any user name or password.
        endpoint: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The list of endpoints is empty.
    #[error("at least one endpoint is required")]
    NoEndpoints,
    /// A token is configured, but this endpoint is neither encrypted nor on the loopback interface.
    #[error("refusing to send the token unencrypted to {0}")]
    InsecureToken(String),
    /// The token is empty or malformed. The message never includes it.
    #[error("invalid token: must be printable ASCII without spaces")]
    InvalidToken,
    /// `QUORATE_TIMEOUT` has this value, which is not a positive duration.
    #[error("invalid QUORATE_TIMEOUT `{0}`: expected a duration such as 500ms, 30s or 1m")]
    InvalidTimeout(String),
    /// The expected name of the cluster is malformed.
    #[error(transparent)]
    InvalidClusterName(#[from] quorate_api::cluster::InvalidClusterName),
    /// The certificates cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// A failed call. [`kind`](Self::kind) says what has happened, and [`applied`](Self::applied)
/// whether a write may have taken effect.
///
/// # Examples
///
/// ```
#[doc = connect!()]
/// use quorate_client::ErrorKind;
///
/// client.create("lifecycle", ()).id("7").await?;
/// let error = client.propose("lifecycle", "7", "stop").await.expect_err("it has not started");
/// assert_eq!(error.kind(), ErrorKind::Rejected);
/// let rejection = error.rejection().expect("the machine has decided");
/// assert_eq!(rejection.allowed, Some(vec!["start".to_owned()]));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// An argument is invalid. Nothing was sent, and retrying will not help.
    #[error("{0}")]
    InvalidArgument(String),
    /// No endpoint accepted the call. It was not applied and never will be, so retrying is safe.
    #[error("{}", join_errors(failures))]
    NotAccepted {
        /// How many requests were sent.
        attempts: u32,
        /// The last error of each endpoint.
        failures: Vec<AttemptError>,
    },
    /// The write may have been applied. Retry it only with the same request id.
    #[error(
        "outcome unknown: the write may have been applied (last error: {})",
        join_errors(failures)
    )]
    Unknown {
        /// How many requests were sent.
        attempts: u32,
        /// The last error of each endpoint.
        failures: Vec<AttemptError>,
    },
    /// A node returned an error that retrying will not fix.
    #[error("{}", problem.detail)]
    Refused {
        /// The address of the node.
        endpoint: String,
        /// The HTTP status.
        status: u16,
        /// The node's error response.
        problem: Box<Problem>,
    },
    /// The response could not be parsed, e.g. because the endpoint is not a Quorate node.
    #[error("invalid response from {endpoint}: {detail}")]
    InvalidResponse {
        /// The address that sent the response.
        endpoint: String,
        /// The parse error.
        detail: String,
        /// Whether the call may have been applied.
        applied: WasApplied,
    },
    /// The machine has rejected the write, which has changed nothing. A retry with the same request
    /// id gets the same rejection, unless that is [transient](RejectionCode::is_transient).
    #[error("{}: {}", rejection.code.as_str(), rejection.detail)]
    #[non_exhaustive]
    Rejected {
        /// The reason, with the instance's state and the events that it allows.
        rejection: Box<Rejection>,
        /// In a transaction, the position of the rejected step, from 0.
        step: Option<u64>,
    },
    /// Some lines of a batch have failed, or were rejected. The others were applied.
    #[error("{}", summarize(results))]
    #[non_exhaustive]
    Batch {
        /// The result of each line, in order.
        results: Vec<Result<Accepted, ClientError>>,
    },
    /// A state or a context does not match the types of the [`Machine`](crate::Machine).
    #[error("the instance does not match the machine's types: {detail}")]
    #[non_exhaustive]
    TypeMismatch {
        /// What does not match.
        detail: String,
        /// Whether the call was a write, which was applied.
        applied: WasApplied,
    },
    /// The write of a [`WriteAndWait`](crate::request::WriteAndWait) was applied, but the wait has
    /// failed. To continue, repeat the call with the same key, or wait
    /// [`after`](crate::request::Wait::after) the write.
    #[error("the write was applied, but the wait has failed: {error}")]
    #[non_exhaustive]
    WaitFailed {
        /// The outcome of the write.
        write: Box<Accepted>,
        /// The error of the wait, which also provides the kind, the problem and the hint.
        error: Box<ClientError>,
    },
}

/// The category of a [`ClientError`], whether it is a rejection or a node's error response.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The machine, the instance or the task does not exist.
    NotFound,
    /// The instance exists already, a precondition does not hold, or a key or a version was used
    /// for something else.
    Conflict,
    /// The lease has ended; stop working on the task.
    LeaseLost,
    /// The write is not possible now: for example, it has no transition, a guard is false, or a
    /// limit is reached.
    Rejected,
    /// The request is malformed or too large, or has an invalid definition.
    InvalidArgument,
    /// The client has neither a valid token nor a certificate.
    Unauthenticated,
    /// The caller lacks a role.
    Forbidden,
    /// The cluster is unreachable or overloaded. A write
    /// [may have been applied](ClientError::applied).
    Unavailable,
    /// The changes that a watch or a history needs are no longer kept.
    Compacted,
    /// Any other error. A later release may give some of these a kind of their own.
    Other,
}

impl ClientError {
    /// The category of the error; for a batch, that of its first failed line.
    #[allow(clippy::wildcard_enum_match_arm, reason = "most codes have no kind of their own")]
    pub fn kind(&self) -> ErrorKind {
        let of_exit = |exit| match exit {
            Exit::NotFound => ErrorKind::NotFound,
            Exit::Conflict => ErrorKind::Conflict,
            Exit::Rejected => ErrorKind::Rejected,
            Exit::Usage => ErrorKind::InvalidArgument,
            Exit::Unavailable | Exit::Unknown => ErrorKind::Unavailable,
            _ => ErrorKind::Other,
        };
        match self {
            ClientError::WaitFailed { error, .. } => error.kind(),
            ClientError::InvalidArgument(_) => ErrorKind::InvalidArgument,
            ClientError::NotAccepted { .. } | ClientError::Unknown { .. } => ErrorKind::Unavailable,
            ClientError::Refused { problem, .. } => match problem.code {
                ProblemCode::Unauthenticated => ErrorKind::Unauthenticated,
                ProblemCode::Forbidden => ErrorKind::Forbidden,
                ProblemCode::Compacted => ErrorKind::Compacted,
                ProblemCode::InvalidDefinition => ErrorKind::InvalidArgument,
                code => of_exit(code.status_codes().exit),
            },
            ClientError::Rejected { rejection, .. } => match rejection.code {
                RejectionCode::LeaseLost => ErrorKind::LeaseLost,
                RejectionCode::Forbidden => ErrorKind::Forbidden,
                code => of_exit(code.status_codes().exit),
            },
            ClientError::Batch { results } => {
                errors(results).next().map_or(ErrorKind::Other, |(_, error)| error.kind())
            }
            ClientError::InvalidResponse { .. } | ClientError::TypeMismatch { .. } => {
                ErrorKind::Other
            }
        }
    }

    /// The machine's rejection, if this error is one.
    pub fn rejection(&self) -> Option<&Rejection> {
        if let ClientError::Rejected { rejection, .. } = self { Some(rejection) } else { None }
    }

    /// Whether the call may have been applied. For a batch, `No` and `Unknown` mean that no line
    /// was applied, and that some line may have been.
    pub fn applied(&self) -> WasApplied {
        match self {
            ClientError::InvalidArgument(_)
            | ClientError::NotAccepted { .. }
            | ClientError::Rejected { .. } => WasApplied::No,
            ClientError::Batch { results } => {
                let lines = results.iter();
                let lines =
                    lines.map(|it| it.as_ref().map_or_else(Self::applied, |_| WasApplied::Yes));
                let found = |status: &WasApplied| lines.clone().any(|line| line == *status);
                [WasApplied::Unknown, WasApplied::Yes]
                    .into_iter()
                    .find(found)
                    .unwrap_or(WasApplied::No)
            }
            ClientError::Unknown { .. } => WasApplied::Unknown,
            ClientError::InvalidResponse { applied, .. }
            | ClientError::TypeMismatch { applied, .. } => *applied,
            ClientError::Refused { problem, .. } => problem.applied,
            ClientError::WaitFailed { .. } => WasApplied::Yes,
        }
    }

    /// The error for a valid response that the types of a machine cannot hold.
    pub(crate) fn mismatch(error: &serde_json::Error, applied: WasApplied) -> ClientError {
        ClientError::TypeMismatch { detail: error.to_string(), applied }
    }

    /// Turns the error of a wait for a bulk job into that of the whole call, which has started the job.
    pub(crate) fn after_start(mut self) -> ClientError {
        if let ClientError::Refused { problem, .. } = &mut self {
            problem.applied = WasApplied::Unknown;
        }
        if let ClientError::NotAccepted { attempts, failures } = self {
            return ClientError::Unknown { attempts, failures };
        }
        self
    }

    /// The error to report if an earlier attempt of the call may have been applied: it never says
    /// "not accepted".
    pub(crate) fn after_unknown(self, attempts: u32) -> ClientError {
        match self {
            ClientError::NotAccepted { failures, .. } => {
                ClientError::Unknown { attempts, failures }
            }
            ClientError::Refused { endpoint, status, problem }
                if problem.applied == WasApplied::No =>
            {
                let failures = vec![AttemptError {
                    endpoint,
                    kind: AttemptErrorKind::Problem(status, problem),
                }];
                ClientError::Unknown { attempts, failures }
            }
            ClientError::InvalidArgument(_)
            | ClientError::Unknown { .. }
            | ClientError::Refused { .. }
            | ClientError::InvalidResponse { .. }
            | ClientError::Rejected { .. }
            | ClientError::Batch { .. }
            | ClientError::TypeMismatch { .. }
            | ClientError::WaitFailed { .. } => self,
        }
    }

    /// The node's error response that explains this error, if there is one.
    ///
    /// Always `None` for [`Unknown`](Self::Unknown): a response only describes one attempt, and an
    /// earlier one may have been applied.
    pub fn problem(&self) -> Option<&Problem> {
        match self {
            ClientError::Refused { problem, .. } => Some(problem),
            ClientError::WaitFailed { error, .. } => error.problem(),
            ClientError::NotAccepted { failures, .. } => {
                let AttemptErrorKind::Problem(_, problem) = &failures.first()?.kind else {
                    return None;
                };
                Some(problem)
            }
            ClientError::InvalidArgument(_)
            | ClientError::Unknown { .. }
            | ClientError::InvalidResponse { .. }
            | ClientError::Rejected { .. }
            | ClientError::Batch { .. }
            | ClientError::TypeMismatch { .. } => None,
        }
    }

    /// A human-readable suggestion for what to do next.
    pub fn hint(&self) -> Option<&str> {
        match self {
            ClientError::Unknown { .. } => Some("check the current state before you retry"),
            ClientError::InvalidResponse { .. } => {
                Some("check that the endpoint is a Quorate client port (7480 by default)")
            }
            ClientError::Batch { .. } => Some("send only the failed lines again"),
            ClientError::WaitFailed { error, .. } => error.hint(),
            ClientError::TypeMismatch { .. } => {
                Some("run `quorate codegen` again, or migrate the instance")
            }
            ClientError::InvalidArgument(_)
            | ClientError::Rejected { .. }
            | ClientError::NotAccepted { .. }
            | ClientError::Refused { .. } => self.problem().map(|problem| problem.hint.as_str()),
        }
    }
}

/// Why an attempt failed. Endpoints that failed in the same way share one value.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}", self.text())]
pub struct AttemptError {
    /// `HOST:PORT`, or several separated by commas.
    pub endpoint: String,
    /// What went wrong.
    pub kind: AttemptErrorKind,
}

/// The ways in which one attempt can fail.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum AttemptErrorKind {
    /// Nothing is listening at the address. The request was not sent.
    ConnectionRefused,
    /// The server in this process has stopped, and will not return. The request was not sent.
    Stopped,
    /// The TLS handshake was refused, for example because of a certificate. The request was not sent.
    Tls(String),
    /// The connection failed for another reason, such as DNS. The request was not sent.
    Unreachable(String),
    /// No response arrived within this timeout.
    TimedOut(Duration),
    /// The connection was lost after the request may have been sent.
    ConnectionLost(String),
    /// The response body exceeds this limit, in bytes.
    ResponseTooLarge(usize),
    /// The node responded with this HTTP status and error.
    Problem(u16, Box<Problem>),
    /// An HTTP error status without a Quorate error body, e.g. from a proxy.
    Status(u16),
}

impl AttemptErrorKind {
    /// For an error that is only a part of a response, and so has no HTTP status of its own.
    pub(crate) fn of_problem(problem: Problem) -> AttemptErrorKind {
        AttemptErrorKind::Problem(problem.status_codes().status, Box::new(problem))
    }
}

impl AttemptError {
    /// Whether the request may have been applied.
    pub fn applied(&self) -> WasApplied {
        match &self.kind {
            AttemptErrorKind::ConnectionRefused
            | AttemptErrorKind::Stopped
            | AttemptErrorKind::Tls(_)
            | AttemptErrorKind::Unreachable(_) => WasApplied::No,
            AttemptErrorKind::TimedOut(_)
            | AttemptErrorKind::ConnectionLost(_)
            | AttemptErrorKind::ResponseTooLarge(_)
            | AttemptErrorKind::Status(_) => WasApplied::Unknown,
            AttemptErrorKind::Problem(_, problem) => problem.applied,
        }
    }

    pub(crate) fn is_overload(&self) -> bool {
        matches!(self.kind, AttemptErrorKind::Problem(429, _))
    }

    /// Connection errors and timeouts count against the circuit breaker; error responses do not.
    pub(crate) fn trips_breaker(&self) -> bool {
        match self.kind {
            AttemptErrorKind::ConnectionRefused
            | AttemptErrorKind::Stopped
            | AttemptErrorKind::Tls(_)
            | AttemptErrorKind::Unreachable(_)
            | AttemptErrorKind::TimedOut(_)
            | AttemptErrorKind::ConnectionLost(_) => true,
            AttemptErrorKind::ResponseTooLarge(_)
            | AttemptErrorKind::Problem(..)
            | AttemptErrorKind::Status(_) => false,
        }
    }

    /// Adds this error to `failures`, merging it with an equal error of another endpoint.
    pub(crate) fn add_to(self, failures: &mut Vec<AttemptError>) {
        match failures.iter_mut().find(|known| known.kind == self.kind) {
            Some(known) => known.endpoint = format!("{}, {}", known.endpoint, self.endpoint),
            None => failures.push(self),
        }
    }

    fn text(&self) -> String {
        let endpoint = &self.endpoint;
        match &self.kind {
            AttemptErrorKind::ConnectionRefused => {
                format!("cannot connect to {endpoint}: connection refused")
            }
            AttemptErrorKind::Stopped => format!("{endpoint} has stopped"),
            AttemptErrorKind::Tls(reason) | AttemptErrorKind::Unreachable(reason) => {
                format!("cannot connect to {endpoint}: {reason}")
            }
            AttemptErrorKind::TimedOut(timeout) => {
                format!(
                    "{endpoint} did not respond within {} ms",
                    timeout.as_micros().div_ceil(1_000).max(1)
                )
            }
            AttemptErrorKind::ConnectionLost(reason) => {
                format!("lost the connection to {endpoint}: {reason}")
            }
            AttemptErrorKind::ResponseTooLarge(max_bytes) => {
                format!("the response from {endpoint} exceeds {max_bytes} bytes")
            }
            AttemptErrorKind::Problem(_, problem) => format!("{endpoint}: {}", problem.detail),
            AttemptErrorKind::Status(status) => {
                format!("{endpoint} responded with HTTP status {status}")
            }
        }
    }
}

fn join_errors(failures: &[AttemptError]) -> String {
    if failures.is_empty() {
        return "the timeout expired before the request was sent".to_owned();
    }
    failures.iter().map(AttemptError::to_string).collect::<Vec<_>>().join("; ")
}

/// The failed lines of a batch, with their positions.
fn errors(
    results: &[Result<Accepted, ClientError>],
) -> impl Iterator<Item = (usize, &ClientError)> {
    results.iter().enumerate().filter_map(|(line, result)| Some((line, result.as_ref().err()?)))
}

fn summarize(results: &[Result<Accepted, ClientError>]) -> String {
    let first = errors(results).next().map(|(line, error)| format!("; line {}: {error}", line + 1));
    let failed = errors(results).count();
    let all = results.len();
    format!("{failed} of {all} lines failed{}", first.unwrap_or_default())
}

impl From<Rejection> for ClientError {
    fn from(rejection: Rejection) -> ClientError {
        ClientError::Rejected { rejection: Box::new(rejection), step: None }
    }
}

/// Converts the error of one batch line.
impl From<Problem> for ClientError {
    fn from(problem: Problem) -> ClientError {
        let status = problem.status_codes().status;
        let problem = Box::new(problem);
        let endpoint = "the cluster".to_owned();
        if !is_transient(&problem) {
            return ClientError::Refused { endpoint, status, problem };
        }
        let failure = AttemptError { endpoint, kind: AttemptErrorKind::Problem(status, problem) };
        let attempts = 1;
        let is_unknown = failure.applied() != WasApplied::No;
        let failures = vec![failure];
        match is_unknown {
            true => ClientError::Unknown { attempts, failures },
            false => ClientError::NotAccepted { attempts, failures },
        }
    }
}
