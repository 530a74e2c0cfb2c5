//! The response to `GET /v1/machines/{machine}/instances/{id}/wait`.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::feed::Position;
use crate::status_codes::{Exit, StatusCodes, of};

/// How the wait for an instance has ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum WaitOutcome {
    /// The instance has reached one of the states, or a final state if none was named. It may have
    /// moved on since.
    Reached(Arrival),
    /// The instance has reached a final state other than those that were named.
    Ended(Arrival),
    /// The instance was deleted first.
    Deleted {
        /// Its last state.
        state: String,
    },
    /// The time was up first.
    TimedOut {
        /// Send this as `from` to continue waiting, on any node, without missing a change.
        position: Position,
    },
}

/// An instance as it was in the state that ended a wait.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Arrival {
    /// The name of the state.
    pub state: String,
    /// Whether the state is final.
    #[serde(rename = "final")]
    pub is_final: bool,
    /// The instance's revision at that time.
    pub revision: u64,
    /// The instance's context at that revision.
    pub context: Map<String, Value>,
}

impl WaitOutcome {
    /// Returns the HTTP status and the CLI exit code for this outcome.
    pub const fn status_codes(&self) -> StatusCodes {
        match self {
            WaitOutcome::Reached(_) => of(200, Exit::Ok),
            WaitOutcome::Ended(_) => of(200, Exit::Conflict),
            WaitOutcome::Deleted { .. } => of(200, Exit::NotFound),
            WaitOutcome::TimedOut { .. } => of(200, Exit::TimedOut),
        }
    }
}
