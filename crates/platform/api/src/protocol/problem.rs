//! The body of every error response (`application/problem+json`, RFC 9457): the error, its reason,
//! advice, and whether the request may have been applied.

use serde::{Deserialize, Serialize};

use crate::cluster::HealthCheck;
use crate::definition::DefinitionError;
use crate::deployment::DeploymentFinding;
use crate::status_codes::{Exit, StatusCodes, of};

/// The media type of a [`Problem`] (RFC 9457, section 3).
pub const MEDIA_TYPE: &str = "application/problem+json";

/// An error response. It never holds a path of the server, a secret or a panic message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Problem {
    /// The machine-readable error code.
    pub code: ProblemCode,
    /// A human-readable description of the error and its reason.
    pub detail: String,
    /// What the caller can do next.
    pub hint: String,
    /// Set if `hint` refers to an HTTP route or parameter, so that other interfaces can give the
    /// equivalent advice without parsing the text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint_code: Option<HintCode>,
    /// Whether the request may have been applied.
    pub applied: WasApplied,
    /// The position of the error in the request body.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<Location>,
    /// The validation errors in a machine definition that the server refused. After 100 errors, one
    /// last item says how many more there are.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub errors: Vec<DefinitionError>,
    /// What a refused deployment would have broken; at most 100.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub breaks: Vec<DeploymentFinding>,
    /// The failed checks of `/livez` or `/readyz`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<HealthCheck>,
}

/// Whether a failed request was applied.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum WasApplied {
    /// The request was not applied and never will be: a retry is safe.
    No,
    /// The request may have been applied, or may still be: retry only with the same
    /// `Idempotency-Key` or `Quorate-Request`.
    Unknown,
    /// The request was applied; only its response is missing.
    Yes,
}

/// A line and a column in the request body. Both count from 1.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Location {
    /// The line in the request body, from 1.
    pub line: u64,
    /// The column in the line, from 1.
    pub column: u64,
}

/// The error codes. Codes added by a newer server deserialize as `Other`.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub enum ProblemCode {
    /// The request is not valid: its syntax, a field, a header or a parameter.
    InvalidArgument,
    /// The client has presented neither a certificate nor a valid token.
    Unauthenticated,
    /// The caller does not have the needed role.
    Forbidden,
    /// The route does not exist.
    UnknownRoute,
    /// The route exists, but not with this method.
    MethodNotAllowed,
    /// The machine, or this version of it, does not exist.
    MachineNotFound,
    /// The instance does not exist.
    InstanceNotFound,
    /// The machine has no task with this name, or no open task with this id.
    TaskNotFound,
    /// There is no bulk job with this id, or it ended long ago.
    JobNotFound,
    /// The instance has no stream with this name.
    StreamNotFound,
    /// This version of the machine exists with another definition.
    VersionConflict,
    /// The request id was used before for another request.
    IdempotencyConflict,
    /// The cluster has reached a limit.
    LimitReached,
    /// The storage quota is exceeded.
    QuotaExceeded,
    /// The cluster refuses the request; the detail gives the reason.
    Refused,
    /// The requested part of a history, a stream or the feed is no longer kept, or a restore has undone it.
    Compacted,
    /// The request's body did not arrive in time.
    RequestTimeout,
    /// The body is larger than the server accepts.
    TooLarge,
    /// The host name in the request is not one of the names that this server accepts.
    UnknownHost,
    /// The cluster does not have the name that the client expects.
    WrongCluster,
    /// The route does not accept this media type.
    UnsupportedMediaType,
    /// The machine definition is invalid. The error response lists up to 100 errors of the
    /// definition.
    InvalidDefinition,
    /// The node is overloaded, and one of its queues is full: retry later.
    Overloaded,
    /// The instance must first process its overdue timers and deferred events: retry later.
    InstanceBusy,
    /// The disk of this node is full: another node may accept the request.
    DiskFull,
    /// The node was removed from the cluster: try another node.
    Removed,
    /// This version of Quorate does not support the requested feature.
    NotSupported,
    /// The node knows of no leader, or cannot reach it.
    NoLeader,
    /// The node is stopping or has stopped.
    Stopping,
    /// The node is not ready to serve the request. If a health probe returns this error,
    /// `Problem::checks` lists the failed health checks.
    NotReady,
    /// The request timed out. The outcome is unknown, unless `applied` says otherwise.
    TimedOut,
    /// A retry came too late: the cluster no longer keeps replies for its request id. The retry is
    /// not applied, but an earlier attempt may have been.
    RequestIdExpired,
    /// The session was never opened, or has expired.
    SessionUnknown,
    /// An error in the server itself.
    Internal,
    /// An error code that this client does not know.
    #[serde(other)]
    Other,
}

/// The machine-readable form of a hint. Codes added by a newer server deserialize as `Other`.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub enum HintCode {
    /// Check the status of the cluster.
    ClusterStatus,
    /// List the available operations.
    ListRoutes,
    /// List the machines.
    ListMachines,
    /// List the instances of the machine.
    ListInstances,
    /// List the states of the machine.
    ListStates,
    /// Omit the version to get the latest one.
    OmitVersion,
    /// Start the history at the oldest retained revision.
    HistoryFrom,
    /// Check whether this is another cluster than the position's, or was restored or copied.
    CheckCluster,
    /// Delete data, or raise the storage quota.
    StorageQuota,
    /// A code that this client does not know.
    #[serde(other)]
    Other,
}

impl ProblemCode {
    /// The HTTP status and the exit code of a problem.
    pub const fn status_codes(self) -> StatusCodes {
        match self {
            ProblemCode::InvalidArgument => of(400, Exit::Usage),
            ProblemCode::Unauthenticated => of(401, Exit::Error),
            ProblemCode::Forbidden => of(403, Exit::Error),
            ProblemCode::UnknownRoute => of(404, Exit::Error),
            ProblemCode::MethodNotAllowed => of(405, Exit::Error),
            ProblemCode::MachineNotFound
            | ProblemCode::InstanceNotFound
            | ProblemCode::StreamNotFound
            | ProblemCode::JobNotFound
            | ProblemCode::TaskNotFound => of(404, Exit::NotFound),
            ProblemCode::VersionConflict | ProblemCode::IdempotencyConflict => {
                of(409, Exit::Conflict)
            }
            ProblemCode::LimitReached | ProblemCode::QuotaExceeded | ProblemCode::Refused => {
                of(409, Exit::Rejected)
            }
            ProblemCode::RequestTimeout => of(408, Exit::Unavailable),
            ProblemCode::Compacted => of(410, Exit::Error),
            ProblemCode::TooLarge => of(413, Exit::Usage),
            ProblemCode::UnknownHost => of(421, Exit::Usage),
            ProblemCode::WrongCluster => of(421, Exit::Error),
            ProblemCode::UnsupportedMediaType => of(415, Exit::Usage),
            ProblemCode::InvalidDefinition => of(422, Exit::Error),
            ProblemCode::Overloaded | ProblemCode::InstanceBusy => of(429, Exit::Unavailable),
            ProblemCode::NotSupported => of(501, Exit::Error),
            ProblemCode::NoLeader
            | ProblemCode::DiskFull
            | ProblemCode::Removed
            | ProblemCode::Stopping
            | ProblemCode::NotReady => of(503, Exit::Unavailable),
            ProblemCode::TimedOut | ProblemCode::RequestIdExpired | ProblemCode::SessionUnknown => {
                of(504, Exit::Unknown)
            }
            ProblemCode::Internal | ProblemCode::Other => of(500, Exit::Error),
        }
    }
}

impl Problem {
    /// Builds the error response for a request that was not applied.
    pub fn new(code: ProblemCode, detail: impl Into<String>, hint: impl Into<String>) -> Problem {
        Problem {
            code,
            detail: detail.into(),
            hint: hint.into(),
            hint_code: None,
            applied: WasApplied::No,
            location: None,
            errors: Vec::new(),
            breaks: Vec::new(),
            checks: Vec::new(),
        }
    }

    /// Sets whether the request may have been applied.
    #[must_use]
    pub fn with_applied(self, applied: WasApplied) -> Problem {
        Problem { applied, ..self }
    }

    /// Returns the HTTP status and the exit code of this problem. If the request was applied or may
    /// have been, the exit code is `Applied` or `Unknown` for every kind of problem. This warns
    /// scripts that a retry could apply the request twice.
    pub const fn status_codes(&self) -> StatusCodes {
        let StatusCodes { status, exit } = self.code.status_codes();
        match self.applied {
            WasApplied::No if matches!(self.code, ProblemCode::TimedOut) => {
                of(status, Exit::Unavailable)
            }
            WasApplied::No => of(status, exit),
            WasApplied::Unknown => of(status, Exit::Unknown),
            WasApplied::Yes => of(status, Exit::Applied),
        }
    }
}
