//! Bodies of `POST /v1/machines/{machine}/take` and `DELETE /v1/machines/{machine}/instances/{id}`.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::outcome::{Committed, Rejection};
use crate::status_codes::{Exit, StatusCodes, of};
use crate::token::Lease;

/// A request to propose an event to the first instances in a state that can take it, like taking
/// jobs from a queue.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Take {
    /// The state to take an instance from. A parent includes its descendants.
    pub state: String,
    /// The event to propose to the instance.
    pub event: String,
    /// A condition on the instance, as in `ctx.region == 'eu'`.
    #[serde(default, rename = "where", skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    /// The data of the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Map<String, Value>>,
    /// The most instances to take, from 1 (the default) to 100. The response may have fewer, even
    /// if more are available.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max: Option<u32>,
}

/// The response to `POST /v1/machines/{machine}/take`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum TakeOutcome {
    /// At least one instance matched and made the transition.
    Taken {
        /// The instances, in the order of the queue. A retry may leave out large instances that have
        /// been deleted since.
        instances: Vec<Taken>,
    },
    /// No instance can take the event, anywhere in the queue.
    None {
        /// The number of attempts so far to take an instance. To continue waiting with the same
        /// idempotency key, send this number as `?after=`.
        after: u64,
    },
    /// The machine, the state or the event does not exist, or the condition is not valid.
    Rejected(Rejection),
}

/// An instance that a `Take` request has selected, and its transition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Taken {
    /// The instance id.
    pub id: String,
    /// The worker's claim on the instance. Send it as `expect.lease` with every later proposal.
    pub lease: Lease,
    /// The milliseconds from the take until the earliest `timeout` of the instance ends the lease.
    /// Absent if no `timeout` is running. A retry of the take gets the same number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_ms: Option<u64>,
    /// The transition that the `Take` request caused.
    #[serde(flatten)]
    pub committed: Committed,
    /// The context after the transition.
    pub context: Map<String, Value>,
}

impl TakeOutcome {
    /// Returns the HTTP status and the CLI exit code for this outcome.
    pub const fn status_codes(&self) -> StatusCodes {
        match self {
            TakeOutcome::Taken { .. } => of(200, Exit::Ok),
            TakeOutcome::None { .. } => of(200, Exit::Empty),
            TakeOutcome::Rejected(rejection) => rejection.code.status_codes(),
        }
    }
}

/// The response to a deletion.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum Deletion<T = Deleted> {
    /// The instance was deleted with its history, or the machine with all its versions.
    Deleted(T),
    /// The deletion was rejected: the instance or the machine may not be deleted, or does not
    /// exist.
    Rejected(Rejection),
}

/// A deleted instance.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Deleted {
    /// The machine name.
    pub machine: String,
    /// The instance id.
    pub id: String,
    /// The last state of the deleted instance.
    pub state: String,
    /// The last revision of the deleted instance.
    pub revision: u64,
    /// The log index of the deletion.
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
}

/// A deleted machine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct DeletedMachine {
    /// The machine name.
    pub machine: String,
    /// The log index of the deletion.
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
}

impl<T> Deletion<T> {
    /// Returns the HTTP status and the CLI exit code for this outcome.
    pub const fn status_codes(&self) -> StatusCodes {
        match self {
            Deletion::Deleted(_) => of(200, Exit::Ok),
            Deletion::Rejected(rejection) => rejection.code.status_codes(),
        }
    }
}
