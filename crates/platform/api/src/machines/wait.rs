//! Waiting for one instance (`GET /v1/machines/{machine}/instances/{id}/wait`), or for many in one
//! request (`POST /v1/waits`).

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::feed::Position;
use crate::header::TraceContext;
use crate::incident::Incident;
use crate::problem::Problem;
use crate::status_codes::{Exit, StatusCodes, of};
use crate::task::TaskError;
use crate::token::Etag;

/// The maximum number of waits in one request.
pub const MAX_WAITS: usize = 1_000;

/// The body of `POST /v1/waits`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Waits {
    /// At most 1,000 waits, which are independent. An invalid one fails by itself.
    pub waits: Vec<InstanceWait>,
}

/// What one caller waits for.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct InstanceWait {
    /// The machine name.
    pub machine: String,
    /// The instance id.
    pub id: String,
    /// At most 64 states. By default, any final state that has no `error`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub states: Vec<String>,
    /// Makes earlier changes count too: those after a position in the feed, those since a UTC time,
    /// or the change with this etag and those after it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// Whether to keep waiting although the instance or a descendant has an incident.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ignore_incidents: bool,
    /// Ignores the incidents that were raised before this log index, such as the `index` of a write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incidents_from: Option<u64>,
    /// Waits for the transition of the deferred event with this `sequence` instead of for `states`,
    /// and ignores incidents. `from` is at first the `etag` of its proposal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deferred: Option<u64>,
    /// The trace of this call, if it is not that of the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace: Option<Box<TraceContext>>,
}

/// One line of the response to `POST /v1/waits`. With an `index`, it is the last line about that wait.
/// Without one, it is about all waits that have no such line yet.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct WaitUpdate {
    /// The index of a wait in the request, from 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<u32>,
    /// How that wait has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<WaitOutcome>))]
    pub result: Option<WaitOutcome>,
    /// Why that wait has failed, or else why the response ends early.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Problem>,
    /// No change up to here ends one of the open waits. Send it as their `from` to resume, on any
    /// node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<Position>,
    /// Set on the last line, unless that is an error: the request has timed out, or all waits have
    /// ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub complete: bool,
}

/// How the wait for an instance has ended.
// The Rust client sets `S` to the machine's state type, and `A` to an `Arrival` with its types.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(tag = "outcome", rename_all = "snake_case")]
#[must_use = "the instance may not have reached the state"]
pub enum WaitOutcome<S = String, A = Arrival> {
    /// The instance has reached one of the states, or a final state without `error` if none was
    /// named. It may have moved on since.
    #[cfg_attr(feature = "openapi", schema(value_type = Arrival))]
    Reached(A),
    /// The instance has reached another final state. If it has failed, `error` is set.
    #[cfg_attr(feature = "openapi", schema(value_type = Arrival))]
    Ended(A),
    /// The instance was deleted first.
    Deleted {
        /// Its last state.
        #[cfg_attr(feature = "openapi", schema(value_type = String))]
        state: S,
    },
    /// The instance or one of its descendants has an incident, so it may not proceed without an
    /// operator.
    Incident {
        /// The present state of the instance.
        #[cfg_attr(feature = "openapi", schema(value_type = String))]
        state: S,
        /// The `incidents` of the instance. There is at least one.
        incidents: Vec<Incident>,
    },
    /// The wait timed out.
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
    /// The `output` of the final state, if it declares one. It is also absent if it reads `created`
    /// or `streams`, and the instance has been deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Map<String, Value>>,
    /// The `error` of the final state, or why its `output` cannot be computed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Box<TaskError>>,
    /// In a wait with `deferred`, the transition of that event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub processed: Option<Processed>,
}

/// The transition of a deferred event. The wait for its result starts here, as after a write.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Processed {
    /// The value for `from`.
    pub etag: Etag,
    /// The log index, which is the value for `incidents_from`.
    pub index: u64,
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
