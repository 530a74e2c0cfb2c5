//! The body of `/v1/machines/{machine}/statistics`: where instances wait, which way they go, and
//! how long they take.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::feed::Position;

/// The response to `GET /v1/machines/{machine}/statistics`. It covers all versions of the machine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Statistics {
    /// The machine name.
    pub machine: String,
    /// The server's time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// When counting began, in milliseconds since the Unix epoch: the first change to an instance
    /// of the machine. Absent if there has been none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
    /// The position in the feed at which the statistics were read. Absent if the cluster has
    /// applied no command yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<Position>,
    /// Every leaf of the newest version, and the leaves of older versions that have instances,
    /// sorted by path.
    pub states: Vec<StateStatistics>,
    /// One edge for each pair of leaves between which an instance has moved, sorted by `from` and
    /// `to`.
    pub edges: Vec<EdgeStatistics>,
    /// The creations and transitions that are not in `edges`, because the limit on edges was
    /// reached.
    pub dropped: u64,
}

/// The instances that are in one leaf state now.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct StateStatistics {
    /// The path of the leaf.
    pub state: String,
    /// The number of instances.
    pub instances: u64,
    /// When the instance that has waited the longest entered the state, in milliseconds since the
    /// Unix epoch. Absent if the state is empty or final.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_since_ms: Option<u64>,
    /// The version of the machine that the oldest instance has, and whose timers apply to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_version: Option<u64>,
}

/// The transitions from one leaf state to another, or to the same one.
///
/// The duration of a transition is the time that its instance has spent in `from`. A transition that
/// does not exit that state has none.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct EdgeStatistics {
    /// The path of the leaf before the transition. Absent for creations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The path of the leaf that the transition ended in.
    pub to: String,
    /// The number of transitions, including those of instances that were deleted since.
    pub count: u64,
    /// `count` by trigger: an event or the wildcard that matched it, `(create)`, `(force)`,
    /// `(timeout)`, `(after NAME)` or `(always)`. Triggers after the first 16 are summed up as
    /// `(other)`.
    pub triggers: BTreeMap<String, u64>,
    /// The median duration in milliseconds, within 1.6 %. Absent if no duration is known, as for
    /// creations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub median_ms: Option<u64>,
    /// The 90th percentile of the durations, like `median_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub p90_ms: Option<u64>,
}
