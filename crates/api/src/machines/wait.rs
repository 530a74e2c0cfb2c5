//! The response to `GET /v1/machines/{machine}/instances/{id}/wait`.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::feed::Position;
use crate::incident::Incident;
use crate::status_codes::{Exit, StatusCodes, of};

/// How the wait for an instance has ended.
// The Rust client sets `S` to the machine's state type, and `A` to an `Arrival` with its types.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(tag = "outcome", rename_all = "snake_case")]
#[must_use = "the instance may not have reached the state"]
pub enum WaitOutcome<S = String, A = Arrival> {
    /// The instance has reached one of the states, or a final state if none was named. It may have
    /// moved on since.
    #[cfg_attr(feature = "openapi", schema(value_type = Arrival))]
    Reached(A),
    /// The instance has reached a final state other than those that were named.
    #[cfg_attr(feature = "openapi", schema(value_type = Arrival))]
    Ended(A),
    /// The instance was deleted first.
    Deleted {
        /// Its last state.
        #[cfg_attr(feature = "openapi", schema(value_type = String))]
        state: S,
    },
    /// The instance or one of its descendants has an incident, so it may not go on without an
    /// operator.
    Incident {
        /// The present state of the instance.
        #[cfg_attr(feature = "openapi", schema(value_type = String))]
        state: S,
        /// The `incidents` of the instance. There is at least one.
        incidents: Vec<Incident>,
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
#[cfg_attr(feature = "openapi", schema(bound = ""))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Arrival<S = String, C = Map<String, Value>> {
    /// The name of the state.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub state: S,
    /// Whether the state is final.
    #[serde(rename = "final")]
    pub is_final: bool,
    /// The instance's revision at that time.
    pub revision: u64,
    /// The instance's context at that revision.
    #[cfg_attr(feature = "openapi", schema(value_type = Map<String, Value>))]
    pub context: C,
}

impl<S, A> WaitOutcome<S, A> {
    /// Returns the HTTP status and the CLI exit code for this outcome.
    pub const fn status_codes(&self) -> StatusCodes {
        match self {
            WaitOutcome::Reached(_) => of(200, Exit::Ok),
            WaitOutcome::Ended(_) => of(200, Exit::Conflict),
            WaitOutcome::Deleted { .. } => of(200, Exit::NotFound),
            WaitOutcome::Incident { .. } => of(200, Exit::Incident),
            WaitOutcome::TimedOut { .. } => of(200, Exit::TimedOut),
        }
    }
}
