//! Bodies of `/v1/machines/{machine}/instances` and `/count`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::feed::Position;
use crate::incident::{Incident, WaitingWork};
use crate::open_work::OpenWork;
use crate::relations::{DeferredEvent, Invocation, LoggedRun, Parent};
use crate::stream::StreamExtent;
use crate::task::Task;
use crate::token::Etag;

/// The body of `POST /v1/machines/{machine}/instances`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateInstance {
    /// The id of the new instance; if it is absent, the server chooses a random one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Values of the context that differ from the definition's defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<Map<String, Value>>,
    /// Operators only: imports the instance in this state, without running any assignment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// With `state`: when the instance was created, in milliseconds since the Unix epoch. Its top-level
    /// timers count from then. By default, `entered_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_ms: Option<u64>,
    /// With `state`: when the instance entered that state. Its age and the timers of its states count
    /// from then. By default, now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entered_ms: Option<u64>,
    /// With `state`: imports the instance even if a timer is overdue, and so fires immediately.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_overdue: bool,
    /// With `state`: imports the instance even if that state comes after a step with `undo`, whose
    /// effects are then not in the undo log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_undo: bool,
}

/// The state of an instance in one region of a parallel state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Region {
    /// The name of the region, such as `Rental`.
    pub name: String,
    /// The path of its active leaf, such as `InService.Rental.Rented`.
    pub state: String,
    /// When the instance entered that leaf, in milliseconds since the Unix epoch.
    pub since_ms: u64,
}

/// An instance of a machine, with its current state and context.
// The Rust client sets `S` and `C` to the types of the machine's states and context.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(bound = ""))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Instance<S = String, C = Map<String, Value>> {
    /// The machine name.
    pub machine: String,
    /// The instance id.
    pub id: String,
    /// The definition version that the instance uses.
    pub version: u64,
    /// The instance's current state: the dotted path of a state without children. In a parallel state,
    /// it has one such path for each region, with commas between them.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub state: S,
    /// In a parallel state, its regions, sorted by name; otherwise absent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<Region>,
    /// The instance's revision. It starts at 1, and each transition increases it by 1.
    pub revision: u64,
    /// The events and wildcards that have a transition from the current state or its parents,
    /// sorted by name. Ignored events are not listed.
    pub allowed: Vec<String>,
    /// Whether the instance has ended: its state is final and at the top level.
    #[serde(rename = "final")]
    pub is_final: bool,
    /// The data of the instance, as its definition declares it.
    #[cfg_attr(feature = "openapi", schema(value_type = Map<String, Value>))]
    pub context: C,
    /// The time at which the first of the `timers` expires, in milliseconds since the Unix epoch;
    /// absent without a timer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline_ms: Option<u64>,
    /// The running timers, in the order in which they fire; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub timers: Vec<Timer>,
    /// The open tasks, without their inputs; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<Task>,
    /// The instance that has invoked this one; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<Parent>,
    /// The invocations that are running, undoing or stopping, and then those that have ended and are
    /// kept; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub invocations: Vec<Invocation>,
    /// How many spawned tasks and children have not ended; absent if there are none. `invocations`
    /// has only the first 100 of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spawned_count: Option<u64>,
    /// The newest 100 runs in the undo log, newest first; absent if the log is empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub undo_log: Vec<LoggedRun>,
    /// The oldest 20 incidents of the instance, and the oldest 20 of its descendants; absent if there
    /// are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub incidents: Vec<Incident>,
    /// The oldest 20 pieces of its work that are waiting; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<WaitingWork>,
    /// The oldest 100 deferred events; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deferred: Vec<DeferredEvent>,
    /// The number of all deferred events; absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deferred_count: Option<u64>,
    /// The streams by name, including those that only an earlier version has declared; absent if
    /// there are none. An append changes them without changing `revision` or `etag`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub streams: BTreeMap<String, StreamExtent>,
    /// The creation time, in milliseconds since the Unix epoch. An import can set it.
    pub created_ms: u64,
    /// The time at which the instance entered its leaf or parallel state, in milliseconds since the
    /// Unix epoch, or 0 if unknown.
    #[serde(default)]
    pub since_ms: u64,
    /// The time of the last transition, in milliseconds since the Unix epoch.
    pub changed_ms: u64,
    /// The log index of the last transition.
    pub index: u64,
    /// Identifies the instance's last change, for `expect.etag`.
    pub etag: Etag,
}

/// A running timer of an instance.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Timer {
    /// Its key under `after`, or else `timeout` or `retain`.
    pub name: String,
    /// The state that declares it; absent for the top level of the definition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// The time at which it expires, in milliseconds since the Unix epoch.
    pub deadline_ms: u64,
}

/// One instance in a list.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct InstanceSummary {
    /// The instance id.
    pub id: String,
    /// The definition version that the instance uses.
    pub version: u64,
    /// The instance's current state.
    pub state: String,
    /// The instance's revision: 1 at the creation, one more for each transition.
    pub revision: u64,
    /// The creation time, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// The time at which the instance entered its leaf or parallel state, in milliseconds since the
    /// Unix epoch, or 0 if unknown. If the list is for a state in a region, it is that region's time.
    #[serde(default)]
    pub since_ms: u64,
    /// The time of the last transition, in milliseconds since the Unix epoch.
    pub changed_ms: u64,
    /// Identifies the instance's last change, for `expect.etag`.
    pub etag: Etag,
    /// The data of the instance. Present only if the request asked for it with `context=true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<Map<String, Value>>,
    /// The streams by name; only together with `context`, and absent if there are none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub streams: BTreeMap<String, StreamExtent>,
}

/// The response to `GET /v1/machines/{machine}/instances`: one page of instances.
// The Rust client sets `T` to an instance with the types of its machine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(bound = ""))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct ListPage<T = InstanceSummary> {
    /// The machine name.
    pub machine: String,
    /// The instances of this page. The server scans only a limited number of instances for each
    /// page. So if few instances match the filter, a page may be short or empty even though more
    /// pages follow.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<InstanceSummary>))]
    pub instances: Vec<T>,
    /// The value of `?cursor=` for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// The parts of the index through which the instances were found, such as `["state", "entered"]`.
    /// Without an index, it is `["id"]`.
    pub index: Vec<String>,
    /// The number of instances that the server has read for this page. If it is far above the number
    /// of `instances`, another index would make the list faster.
    pub scanned: u64,
    /// The position in the feed at which this page was read: the page reflects exactly the events
    /// up to it. Each page has its own position; to miss no change, watch from that of the first
    /// page. Absent if the cluster has applied no command yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<Position>,
    /// The open work of these instances. Present only if the request asked for it with
    /// `open_work=true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_work: Option<OpenWork>,
}

/// The response to `GET /v1/machines/{machine}/count`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Count {
    /// The machine name.
    pub machine: String,
    /// The newest version of the machine.
    pub version: u64,
    /// The number of all instances, or of those that satisfy `where`.
    pub total: u64,
    /// The number of instances in each leaf state: every leaf of the newest version, and the leaves
    /// of older versions that have instances. They add up to `total`.
    pub states: BTreeMap<String, u64>,
    /// The number of instances within each ancestor of those states. Absent if none is nested.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parents: BTreeMap<String, u64>,
    /// The position in the feed at which the instances were counted. Absent if the cluster has
    /// applied no command yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<Position>,
}
