//! Bodies of `POST /v1/machines/{machine}/simulate`: a run of one instance that is not stored.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::history::HistoryRecord;
use crate::instance::Instance;
use crate::stream::StreamRecord;

/// The maximum number of steps in one simulation.
pub const MAX_SIMULATION_STEPS: usize = 1_000;

/// A simulation of the instance `1`, which starts now. The machines that it invokes or sends
/// messages to take part with their latest versions, and start without instances.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Simulate {
    /// At most 1,000 steps. If none has `create`, the instance is first created with its defaults.
    #[serde(default)]
    pub steps: Vec<SimulationStep>,
}

/// One step of a simulation, of a scenario file or of `quorate check --run`. It has at most one
/// action: `create`, `event`, `to`, `append`, `start`, `complete`, `fail`, `retry`, `resolve`,
/// `discard`, `skip` or `until`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SimulationStep {
    /// The machine of the instance that the step acts on; by default, the simulated one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// The id of that instance; by default, `1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Creates the instance with these values of the context.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub create: Option<Map<String, Value>>,
    /// With `create`: imports the instance in this state.
    #[serde(default, rename = "startIn", skip_serializing_if = "Option::is_none")]
    pub start_in: Option<String>,
    /// The event to propose.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<String>,
    /// The target state to propose.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// The data of the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Map<String, Value>>,
    /// The value of `actor` in the expressions that a creation or a proposal runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<String>,
    /// The roles of the caller who proposes or appends; by default, every role.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roles: Option<Vec<String>>,
    /// The name of a stream to append `items` to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub append: Option<String>,
    /// The items for `append`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub items: Option<Vec<Value>>,
    /// With `append`: the name of the task whose handler appends. Unless it is running, it is
    /// started first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// Advances the clock by a duration such as `30m` or `14d`, and fires the timers that expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skip: Option<String>,
    /// Advances the clock to a time such as `2030-01-31T09:00:00Z`. Without an offset, it is in UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
    /// The name of a task that a worker starts. If the task waits for a retry, the clock first
    /// advances to that time. The worker does not renew the lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    /// The name of a task to complete. Unless it is running, it is started first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete: Option<String>,
    /// The output for `complete` or `resolve`.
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
    /// Retries the oldest incident of the invocation, timer or event with this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry: Option<String>,
    /// With `retry`: repeats the work even if it has been done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rerun: Option<bool>,
    /// Resolves the oldest incident of this name, optionally with an `output`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolve: Option<String>,
    /// Discards the oldest incident of this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub discard: Option<String>,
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
    /// Its children, and all other instances that were created: at most 100 of each machine.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<Instance>,
    /// The simulated time after the last step, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Everything that happened to the instance, oldest first.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<HistoryRecord>))]
    pub records: Vec<HistoryRecord>,
    /// The records that its streams retain after the last step, by the name of the stream.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub streams: BTreeMap<String, Vec<StreamRecord>>,
    /// The rejected steps. The simulation continues after them.
    pub rejections: Vec<StepRejection>,
}

/// A step of a simulation that was rejected.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct StepRejection {
    /// The index of the step, counted from 0; absent for a creation that no step asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<u64>,
    /// The code of the rejection, or else that of a guard's `error` or of a repair that has failed.
    pub code: String,
    /// The human-readable reason.
    pub detail: String,
}
