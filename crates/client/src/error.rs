//! Error types.

use std::time::Duration;

use quorate_api::problem::{Problem, WasApplied};

use crate::http::is_transient;

/// An invalid [`ClientConfig`](crate::ClientConfig), endpoint or token.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// An endpoint cannot be parsed.
    #[error("invalid endpoint `{endpoint}`: {reason}")]
    InvalidEndpoint {
        /// The text that was given.
        endpoint: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The list of endpoints is empty.
    #[error("at least one endpoint is required")]
    NoEndpoints,
    /// This endpoint uses `https://`, but no CA certificate is configured.
    #[error("{0} requires the cluster's CA certificate")]
    MissingCa(String),
    /// A token is configured, but this endpoint is neither encrypted nor on the loopback interface.
    #[error("refusing to send the token unencrypted to {0}")]
    InsecureToken(String),
    /// The token is empty or malformed. The message never includes it.
    #[error("invalid token: must be printable ASCII without spaces")]
    InvalidToken,
}

/// A failed call. The variants are grouped by how the caller should react; see also
/// [`applied`](Self::applied).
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
}

impl ClientError {
    /// Whether the call may have been applied.
    pub fn applied(&self) -> WasApplied {
        match self {
            ClientError::InvalidArgument(_) | ClientError::NotAccepted { .. } => WasApplied::No,
            ClientError::Unknown { .. } => WasApplied::Unknown,
            ClientError::InvalidResponse { applied, .. } => *applied,
            ClientError::Refused { problem, .. } => problem.applied,
        }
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
            | ClientError::InvalidResponse { .. } => self,
        }
    }

    /// The node's error response that explains this error, if there is one.
    ///
    /// Always `None` for [`Unknown`](Self::Unknown): a response only describes one attempt, and an
    /// earlier one may have been applied.
    pub fn problem(&self) -> Option<&Problem> {
        match self {
            ClientError::Refused { problem, .. } => Some(problem),
            ClientError::NotAccepted { failures, .. } => {
                let AttemptErrorKind::Problem(_, problem) = &failures.first()?.kind else {
                    return None;
                };
                Some(problem)
            }
            ClientError::InvalidArgument(_)
            | ClientError::Unknown { .. }
            | ClientError::InvalidResponse { .. } => None,
        }
    }

    /// A human-readable suggestion for what to do next.
    pub fn hint(&self) -> Option<&str> {
        match self {
            ClientError::Unknown { .. } => Some("check the current state before you retry"),
            ClientError::InvalidResponse { .. } => {
                Some("check that the endpoint is a Quorate client port (7480 by default)")
            }
            ClientError::InvalidArgument(_)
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
    /// The connection failed for another reason, such as DNS or TLS. The request was not sent.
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

impl AttemptError {
    /// Whether the request may have been applied.
    pub fn applied(&self) -> WasApplied {
        match &self.kind {
            AttemptErrorKind::ConnectionRefused | AttemptErrorKind::Unreachable(_) => {
                WasApplied::No
            }
            AttemptErrorKind::TimedOut(_)
            | AttemptErrorKind::ConnectionLost(_)
            | AttemptErrorKind::ResponseTooLarge(_)
            | AttemptErrorKind::Status(_) => WasApplied::Unknown,
            AttemptErrorKind::Problem(_, problem) => problem.applied,
        }
    }

    /// Connection errors and timeouts count against the circuit breaker; error responses do not.
    pub(crate) fn trips_breaker(&self) -> bool {
        match self.kind {
            AttemptErrorKind::ConnectionRefused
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
            AttemptErrorKind::Unreachable(reason) => {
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

/// Converts the error of one batch line.
impl From<Problem> for ClientError {
    fn from(problem: Problem) -> ClientError {
        let (status, problem) = (problem.status_codes().status, Box::new(problem));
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
