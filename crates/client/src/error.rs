//! The errors of a client call, grouped by how the caller should react. Each message says what failed, why, and what to do.

use quorate_api::problem::{Problem, WasApplied};

/// An invalid endpoint.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("invalid endpoint `{endpoint}`: {reason}")]
pub struct ConfigError {
    /// The invalid endpoint, as the user wrote it.
    pub endpoint: String,
    /// Why the endpoint is invalid.
    pub reason: String,
}

/// The error of a call.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ClientError {
    /// The arguments are invalid. The client sent nothing; the same call always fails.
    #[error("{0}")]
    InvalidArgument(String),
    /// No endpoint accepted the call: it was not applied and never will be. A retry is safe.
    #[error("{}", join_errors(failures))]
    NotAccepted {
        /// How many requests were sent.
        attempts: u32,
        /// The failures of the endpoints; see [`AttemptError`].
        failures: Vec<AttemptError>,
    },
    /// A request was sent and no answer came back: the call may have been applied. Retry only with the same request id.
    #[error(
        "the outcome is unknown: the call may have been applied (last failure: {})",
        join_errors(failures)
    )]
    Unknown {
        /// How many requests were sent.
        attempts: u32,
        /// The failures of the endpoints; see [`AttemptError`].
        failures: Vec<AttemptError>,
    },
    /// A node refused the call. A retry would be refused too.
    #[error("{}", problem.detail)]
    Refused {
        /// The address of the node.
        endpoint: String,
        /// The HTTP status.
        status: u16,
        /// The error document of the node, with the reason for the refusal.
        problem: Box<Problem>,
    },
    /// The answer does not come from a Quorate server. A write may have been applied.
    #[error("{endpoint} did not answer as a Quorate server does: {detail}")]
    InvalidResponse {
        /// The address that sent the malformed answer.
        endpoint: String,
        /// Why the answer could not be parsed.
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

    /// The error to report if an earlier attempt of the call may have been applied: it never says "not accepted".
    pub(crate) fn after_unknown(self, attempts: u32) -> ClientError {
        match self {
            ClientError::NotAccepted { failures, .. } => ClientError::Unknown { attempts, failures },
            ClientError::Refused { endpoint, status, problem } if problem.applied == WasApplied::No => {
                let failures =
                    vec![AttemptError { endpoint, kind: AttemptErrorKind::Problem(status, problem) }];
                ClientError::Unknown { attempts, failures }
            }
            ClientError::InvalidArgument(_)
            | ClientError::Unknown { .. }
            | ClientError::Refused { .. }
            | ClientError::InvalidResponse { .. } => self,
        }
    }

    /// Advice for the user.
    pub fn hint(&self) -> Option<String> {
        match self {
            ClientError::NotAccepted { failures, .. } => failures.first().and_then(AttemptError::hint),
            // Do not use the last failure's hint: it describes only the last attempt, and an earlier attempt may have been applied.
            ClientError::Unknown { .. } => {
                Some("it may have been applied: look at the state before you repeat it".to_owned())
            }
            ClientError::Refused { problem, .. } => Some(problem.hint.clone()),
            ClientError::InvalidArgument(_) => None,
            ClientError::InvalidResponse { .. } => Some(
                "is another program listening there? the client port of Quorate is 7480 by default"
                    .to_owned(),
            ),
        }
    }
}

/// The last failure of an endpoint. If several endpoints failed in the same way, one `AttemptError` names all of them.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}", self.text())]
pub struct AttemptError {
    /// `HOST:PORT`, or several separated by commas.
    pub endpoint: String,
    /// The kind of failure.
    pub kind: AttemptErrorKind,
}

/// The kinds of failures of one request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AttemptErrorKind {
    /// The connection was refused: no program listens at this address.
    ConnectionRefused,
    /// The client could not connect, for a reason other than "connection refused". The text is the reason.
    Unreachable(String),
    /// No answer arrived in time. The value is the timeout in milliseconds.
    TimedOut(u128),
    /// The connection broke after the request was sent.
    ConnectionLost(String),
    /// The answer exceeds the client's size limit. The value is that limit in bytes.
    ResponseTooLarge(usize),
    /// The node answered that it cannot serve the request now.
    Problem(u16, Box<Problem>),
    /// An error status that does not come from a Quorate server, for example from a proxy.
    Status(u16),
}

impl AttemptError {
    /// Whether the request may have been applied.
    pub fn applied(&self) -> WasApplied {
        match &self.kind {
            AttemptErrorKind::ConnectionRefused | AttemptErrorKind::Unreachable(_) => WasApplied::No,
            AttemptErrorKind::TimedOut(_)
            | AttemptErrorKind::ConnectionLost(_)
            | AttemptErrorKind::ResponseTooLarge(_)
            | AttemptErrorKind::Status(_) => WasApplied::Unknown,
            AttemptErrorKind::Problem(_, problem) => problem.applied,
        }
    }

    /// Whether the failure counts for the endpoint's circuit breaker. Connection errors and timeouts count; error answers do not.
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

    /// Adds this failure to `failures`. If the list has an entry with an equal `kind`, only the endpoint's address is appended to that entry.
    pub(crate) fn add_to(self, failures: &mut Vec<AttemptError>) {
        match failures.iter_mut().find(|known| known.kind == self.kind) {
            Some(known) => known.endpoint = format!("{}, {}", known.endpoint, self.endpoint),
            None => failures.push(self),
        }
    }

    fn text(&self) -> String {
        let endpoint = &self.endpoint;
        match &self.kind {
            AttemptErrorKind::ConnectionRefused => format!("no listener at {endpoint} (connection refused)"),
            AttemptErrorKind::Unreachable(reason) => format!("cannot connect to {endpoint}: {reason}"),
            AttemptErrorKind::TimedOut(ms) => format!("{endpoint} did not answer within {ms} ms"),
            AttemptErrorKind::ConnectionLost(reason) => {
                format!("the connection to {endpoint} broke: {reason}")
            }
            AttemptErrorKind::ResponseTooLarge(max_bytes) => {
                format!("the answer of {endpoint} is larger than {max_bytes} bytes")
            }
            AttemptErrorKind::Problem(_, problem) => format!("{endpoint}: {}", problem.detail),
            AttemptErrorKind::Status(status) => format!("{endpoint} answered with HTTP status {status}"),
        }
    }

    fn hint(&self) -> Option<String> {
        match &self.kind {
            AttemptErrorKind::ConnectionRefused | AttemptErrorKind::Unreachable(_) => Some(
                "is `quorate dev` or `quorate server` running? name other nodes with --endpoint or QUORATE_ENDPOINTS"
                    .to_owned(),
            ),
            AttemptErrorKind::Problem(_, problem) => Some(problem.hint.clone()),
            AttemptErrorKind::TimedOut(_)
            | AttemptErrorKind::ConnectionLost(_)
            | AttemptErrorKind::ResponseTooLarge(_)
            | AttemptErrorKind::Status(_) => None,
        }
    }
}

fn join_errors(failures: &[AttemptError]) -> String {
    if failures.is_empty() {
        return "there was no time left to send the request".to_owned();
    }
    failures.iter().map(AttemptError::to_string).collect::<Vec<_>>().join("; ")
}
