//! Bodies of `POST /v1/machines/{machine}/simulate`: a run of one instance that is not stored.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::history::HistoryRecord;
use crate::instance::Instance;
use crate::outcome::RejectionCode;

/// The most steps in one simulation.
pub const MAX_SIMULATION_STEPS: usize = 1_000;

/// A simulation of one instance, which is created now. The machines that it invokes or sends
/// messages to take part with their latest versions, and start without instances.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Simulate {
    /// Values of the context that differ from the definition's defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<Map<String, Value>>,
    /// What happens after the creation: at most 1,000 steps.
    #[serde(default)]
    pub steps: Vec<SimulationStep>,
}

/// One step of a simulation. It needs exactly one of `event`, `advance_ms`, `start`, `complete` and
/// `fail`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SimulationStep {
    /// The machine of the instance that the step acts on; by default, the simulated one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// The id of that instance; by default, `simulated`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The event to propose, as a caller with every role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<String>,
    /// The data of the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Map<String, Value>>,
    /// The value of `actor` in the expressions that the event runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<String>,
    /// Advances the clock by this many milliseconds, and fires the timers that expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advance_ms: Option<u64>,
    /// The name of a task that a worker starts. If the task waits for a retry, the clock first
    /// advances to that time. The worker does not renew the lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    /// The name of a task to complete. Unless it is running, it is started first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete: Option<String>,
    /// The output of the task in `complete`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Map<String, Value>>,
    /// The name of a task of which one attempt fails. Unless it is running, it is started first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fail: Option<String>,
    /// The code of the error in `fail`; `error` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// The message of the error in `fail`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// Whether the error in `fail` rules out further attempts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub permanent: Option<bool>,
}

/// The response to a [`Simulate`] request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Simulated {
    /// The instance after the last step; absent if its creation was rejected, or if `retain` has
    /// deleted it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<Instance>,
    /// Its children, and all other instances that have come to exist: at most 100 of each machine.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<Instance>,
    /// The simulated time after the last step, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Everything that happened to the instance, oldest first.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<HistoryRecord>))]
    pub records: Vec<HistoryRecord>,
    /// The rejected steps. The simulation goes on after them, but not after a rejected creation.
    pub rejections: Vec<StepRejection>,
}

/// A step of a simulation that was rejected.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct StepRejection {
    /// The index of the step, counted from 0; absent for the creation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<u64>,
    /// The machine-readable reason.
    pub code: RejectionCode,
    /// The human-readable reason.
    pub detail: String,
}
