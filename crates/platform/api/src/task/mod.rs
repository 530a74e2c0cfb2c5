//! Tasks: the work that a state invokes, and that workers carry out.
//!
//! A worker sends a [`Poll`] and receives [`LeasedTask`]s. It keeps their leases with [`Renew`],
//! and ends each attempt with a [`Report`], usually as part of its next poll. Operators inspect a
//! [`Task`] or a whole [`TaskQueue`]. A task that has failed is an [incident](crate::incident).
//!
//! ```
//! use quorate_api::task::{Poll, Report};
//! use serde_json::json;
//!
//! let poll: Poll = serde_json::from_value(json!({
//!     "worker": "web-1:4711:9f3a",
//!     "tasks": ["charge", "refund"],
//!     "reports": [
//!         { "lease": "l-5be0cd19137e2179-815.1", "action": "complete", "output": { "id": "ch_1" } }
//!     ]
//! }))?;
//! assert!(matches!(poll.reports[0], Report::Complete { .. }));
//! # Ok::<(), serde_json::Error>(())
//! ```

mod queue;
mod record;
mod worker;

use serde::{Deserialize, Serialize};

pub use self::queue::*;
pub use self::record::*;
pub use self::worker::*;
use crate::outcome::Rejection;
use crate::status_codes::{Exit, StatusCodes, of};
pub use crate::token::{Lease, TaskId};

/// The codes of the [`TaskError`]s that Quorate itself records. Handlers choose their own.
pub mod error_code {
    /// The worker neither renewed its lease nor reported in time.
    pub const LEASE_EXPIRED: &str = "lease_expired";
    /// The attempt took longer than the task's `timeout`.
    pub const TIMEOUT: &str = "timeout";
    /// The handler was interrupted, so its work may or may not have been done.
    pub const OUTCOME_UNKNOWN: &str = "outcome_unknown";
    /// The input, the key or the priority could not be evaluated.
    pub const INPUT_INVALID: &str = "input_invalid";
    /// The handler succeeded, but its output cannot be used. The task is not retried.
    pub const OUTPUT_INVALID: &str = "output_invalid";
    /// The transition for the task's outcome could not be taken.
    pub const TRANSITION_FAILED: &str = "transition_failed";
    /// Replaces the error of an incident whose machine the caller may not read.
    pub const REDACTED: &str = "redacted";
    /// The handler failed without naming a code.
    pub const DEFAULT: &str = "error";
}

/// The response to a `POST` or `PATCH` request about tasks or incidents.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum TaskResponse<T> {
    /// The request was carried out.
    Ok(T),
    /// The request was rejected as a whole, and changed nothing.
    Rejected(Rejection),
}

impl<T> TaskResponse<T> {
    /// Returns the HTTP status and the CLI exit code for this outcome.
    pub const fn status_codes(&self) -> StatusCodes {
        match self {
            TaskResponse::Ok(_) => of(200, Exit::Ok),
            TaskResponse::Rejected(rejection) => rejection.code.status_codes(),
        }
    }
}
