//! Bodies of `/v1/cluster/elections`, `/v1/cluster/metrics` and `/v1/cluster/findings`.

use serde::{Deserialize, Serialize};

use crate::cluster::NodeId;

/// The response to `GET /v1/cluster/elections`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct ElectionList {
    /// Up to 100 elections, newest first. The nodes keep them in memory and share them with each
    /// other, so they are lost only if all nodes stop.
    pub elections: Vec<Election>,
}

/// An election that a node has won. Leadership transfers count too.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Election {
    /// The Raft term.
    pub term: u64,
    /// The winner.
    pub leader: NodeId,
    /// When it won, by its own clock, in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

/// The response to `GET /v1/cluster/metrics`: what one node has measured in the last hour.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct RecentMetrics {
    /// The responding node.
    pub node: NodeId,
    /// The usual time between two samples, in milliseconds.
    pub interval_ms: u64,
    /// Oldest first. There are none from before the node's last start, or from while it was paused.
    pub samples: Vec<MetricsSample>,
}

/// The figures for the interval since the previous sample.
///
/// Rates are absent unless the node was up to date at both ends of the interval, so replaying the
/// log or catching up never shows as traffic. Latencies are rounded up to a power of two.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct MetricsSample {
    /// The end of the interval, in milliseconds since the Unix epoch. It grows with each sample.
    pub time_ms: u64,
    /// Creations and transitions per second in the whole cluster, including those of timers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transitions_per_s: Option<f64>,
    /// Rejected commands per second in the whole cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejections_per_s: Option<f64>,
    /// The median commit latency of the proposals that this node received, in microseconds; absent
    /// if there were none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit_p50_us: Option<u64>,
    /// The 99th percentile of that latency.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit_p99_us: Option<u64>,
    /// The 99th percentile of this node's fsync latency, in microseconds; absent without an fsync.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fsync_p99_us: Option<u64>,
    /// The entries that this node knows to be committed but has not applied; absent without a
    /// leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag: Option<u64>,
    /// The bytes that count against the storage quota; absent if the node was not up to date.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_bytes: Option<u64>,
}

/// The response to `GET /v1/cluster/findings`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct FindingList {
    /// The problems of the cluster, errors first. Empty if it is healthy.
    pub findings: Vec<ClusterFinding>,
}

/// A problem that `quorate doctor` would report.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct ClusterFinding {
    /// How urgent the problem is.
    pub severity: FindingSeverity,
    /// The kind of the problem, such as `no_leader`.
    pub code: String,
    /// The node that has the problem; absent if it concerns the whole cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The problem in one sentence.
    pub message: String,
    /// What to do about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// How urgent a problem is, the most urgent first.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub enum FindingSeverity {
    /// The cluster or a node does not work, or data is at risk.
    Error,
    /// The cluster works, but needs attention.
    Warning,
    /// A severity that this client does not know.
    #[serde(other)]
    Other,
}
