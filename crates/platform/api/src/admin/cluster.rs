//! Bodies of `/v1/cluster` and the routes below it, `/v1/config`, `/v1/sessions`, `/livez` and
//! `/readyz`.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::incident::WorkProblems;
use crate::storage::{BackupStatus, NodeStorage, StorageUsage};
use crate::task::TaskQueueProblems;
use crate::time_zones::TimeZoneRules;

/// The id of a node: a number in JSON. Ids start at 1, and a cluster never reuses one. The server
/// rejects ids that are out of range.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(transparent)]
pub struct NodeId(u64);

impl NodeId {
    /// Creates an id from its number.
    pub const fn new(number: u64) -> NodeId {
        NodeId(number)
    }

    /// The node id as an integer.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for NodeId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<NodeId, ParseIntError> {
        text.parse().map(NodeId)
    }
}

/// Checks the name of a cluster.
///
/// # Errors
/// Unless `name` has 1 to 63 ASCII letters, digits, `.`, `_` or `-`.
pub fn check_cluster_name(name: &str) -> Result<(), InvalidClusterName> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let is_valid = (1..=63).contains(&name.len()) && name.bytes().all(is_allowed);
    if is_valid { Ok(()) } else { Err(InvalidClusterName(name.to_owned())) }
}

/// A text that is not a valid name for a cluster.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("invalid cluster name {0:?}: use 1 to 63 ASCII letters, digits, `.`, `_` or `-`")]
pub struct InvalidClusterName(String);

/// The response to `GET /v1/cluster`: the state of each member, or the reason why it did not
/// respond.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct ClusterStatus {
    /// The id of the cluster to which the reporting node belongs: 32 hex digits. Absent until the
    /// cluster is bootstrapped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// The setting `cluster.name` of the reporting node, such as `production`. Absent if it is not set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_name: Option<String>,
    /// The id of the reporting node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The node id of the leader, if a member that responded knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<NodeId>,
    /// The number of voters, including voters that did not respond; absent if no member knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voters: Option<u64>,
    /// The members that responded to the status request, sorted by node id.
    pub members: Vec<Member>,
    /// The members that did not respond to the status request, sorted by node id.
    pub failed: Vec<MemberFailure>,
    /// The task queues that need an operator, sorted by machine and task; absent if none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub task_problems: Vec<TaskQueueProblems>,
    /// The machines with incidents or with work that has waited long, sorted by name; absent if none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub work_problems: Vec<WorkProblems>,
    /// The versions in use that this release would refuse as new ones; absent if none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outdated_versions: Vec<OutdatedVersion>,
    /// The machines that are suspended, sorted by name; absent if none.
    /// `quorate.housekeeping` stands for the background work that belongs to no machine.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub suspended_machines: Vec<String>,
    /// Whether the cluster is paused after a restore; absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// Present while the reporting node is the only voter, and is still replaying its log after
    /// startup. Until it is done, `paused` and the other facts about the state may be outdated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay: Option<ReplayProgress>,
    /// How much the cluster stores, as far as the reporting node has applied the log. Absent if its
    /// state machine did not respond in time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<StorageUsage>,
    /// The state of the continuous backup; absent without a `backup.url`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupStatus>,
    /// The time zone rules; absent if the cluster has none, or if the state machine did not respond
    /// in time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zones: Option<TimeZoneRules>,
    /// Whether the cluster has principals, but the reporting node runs without TLS; absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tokens_ignored: bool,
    /// Why the reporting node cannot fetch the keys of its OpenID provider, and what that means for
    /// users; absent if it can, or has no provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sign_in_failure: Option<String>,
    /// How far log time is ahead of the wall clocks of a quorum, in milliseconds. Negative if the
    /// clocks have jumped ahead and log time has not followed. Absent if the two agree, or if the
    /// leader did not respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_time_offset_ms: Option<i64>,
}

impl ClusterStatus {
    /// Returns the id of the reported leader if that node did not respond to the status request.
    /// This can happen because followers still report a dead leader until their election
    /// timeout expires.
    pub fn lost_leader(&self) -> Option<NodeId> {
        self.leader.filter(|leader| self.failed.iter().any(|failed| failed.id == *leader))
    }

    /// Returns a sort key to choose the most complete status among the statuses from several nodes;
    /// higher is better. The key has two parts: whether the reporting node reached the leader, and
    /// how many members it reached.
    pub fn reach(&self) -> (bool, usize) {
        (self.leader.is_some() && self.lost_leader().is_none(), self.members.len())
    }
}

/// A stored version of a machine that `quorate check` refuses. It keeps running.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct OutdatedVersion {
    /// The name of the machine.
    pub machine: String,
    /// The number of the version.
    pub version: u64,
    /// Its first error, after the path of the key.
    pub error: String,
}

/// The state of one member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Member {
    /// The node id.
    pub id: NodeId,
    /// The address at which other nodes reach this member, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// The address for clients, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api: Option<String>,
    /// `leader`, `follower`, `candidate` or `pre-candidate`.
    pub role: String,
    /// Whether the member is a voter; otherwise it is a learner.
    pub voter: bool,
    /// The node's leadership priority, from 0 to 100.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u64>,
    /// Whether the node recently stepped down because it was a slow leader, and now avoids
    /// leadership. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub avoiding_leadership: bool,
    /// Whether the node knows that it was removed from the cluster; absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// Whether the disk is full, so that the node accepts no proposals; absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disk_full: bool,
    /// The stage of the node that is stalled: `log`, `apply` or `checkpoint`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stalled: Option<String>,
    /// Whether the node is new or has lost data, and therefore neither votes nor counts until it
    /// has rejoined. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub catching_up: bool,
    /// Whether the node has an empty data directory and belongs to no cluster yet. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub bootstrapping: bool,
    /// Why the node accepts no writes, if it is quiesced for an upgrade or waits to begin one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<String>,
    /// The number of corrupt log entries that peers have not yet repaired; absent if none.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub damaged_entries: u64,
    /// Whether the snapshot is corrupt, so that the node needs one from a peer; absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub snapshot_lost: bool,
    /// Whether the node has found damage in its store; absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub store_damaged: bool,
    /// Its disk and its files; absent until it has measured the disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<NodeStorage>,
    /// The current term of the node.
    pub term: u64,
    /// The last index of the log.
    pub last: u64,
    /// The commit index.
    pub commit: u64,
    /// The applied index.
    pub applied: u64,
    /// The last index that the newest snapshot covers; absent before the first snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<u64>,
    /// The last index that was compacted: the log starts after it. Absent if the log has all
    /// entries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base: Option<u64>,
    /// The number of committed entries that the node has not yet applied.
    pub lag: u64,
    /// How far the node's clock is ahead of the leader's, in milliseconds; absent if the leader has
    /// not compared them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_skew_ms: Option<i64>,
    /// How often the state of the node differed from that of another node; absent if never.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub divergences: u64,
    /// A checksum of the node's state; absent if it has applied nothing since its start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checksum: Option<StateChecksum>,
    /// The members to which this node's last connection has failed; absent if none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<MemberFailure>,
    /// Seconds until the node's certificate expires, by the reporting node's clock; negative
    /// afterwards, absent without TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_expires_in_s: Option<i64>,
    /// The same for the CA that signed the node's certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_expires_in_s: Option<i64>,
    /// The median fsync latency over the last few minutes, in microseconds; absent before the first
    /// one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fsync_p50_us: Option<u64>,
    /// The 99th percentile of the fsync latency, in microseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fsync_p99_us: Option<u64>,
    /// The median commit latency of the proposals that this node received in the last ten seconds,
    /// in microseconds; absent without proposals.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit_p50_us: Option<u64>,
    /// The 99th percentile of the commit latency, in microseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit_p99_us: Option<u64>,
    /// The version of Quorate on this node.
    pub version: String,
    /// The feature level of the newest applied entry; absent until the node has applied an entry
    /// since its start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feature_level: Option<u64>,
}

/// A checksum of the results of all commands up to an index. Nodes with different values at the
/// same index have diverged.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StateChecksum {
    /// The applied index.
    pub index: u64,
    /// The checksum: 16 hex digits.
    pub value: String,
}

/// One member that did not respond.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct MemberFailure {
    /// The node id.
    pub id: NodeId,
    /// The peer address at which the member did not respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// The reason why the member did not respond.
    pub reason: String,
    /// The member's address for clients, if the reporting node's settings have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api: Option<String>,
    /// Whether a process responded at the peer address, but one side rejected the other's identity
    /// or certificate; absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rejected: bool,
}

/// The response to `POST /v1/cluster/init`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct ClusterInitialized {
    /// The id of the new cluster: 32 hex digits.
    pub cluster: String,
}

/// The progress of a node's log replay at startup.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct ReplayProgress {
    /// The index of the last entry that it has applied.
    pub applied: u64,
    /// The index of the last entry of that log.
    pub last: u64,
}

/// Whether the cluster is paused after a restore.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct PauseStatus {
    /// If true, the cluster can be read, but rejects proposals and does no work.
    pub paused: bool,
}

/// The response to resuming a restored or quiesced cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct ClusterResumed {
    /// False if the cluster was running already.
    pub was_paused: bool,
}

/// The response to `POST /v1/cluster/quiesce`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct ClusterQuiesced {
    /// The log index of the last command. The checkpoints cover it.
    pub index: u64,
    /// The members that do not respond, or whose disks are full. They may have to fetch the state.
    pub missing: Vec<NodeId>,
}

/// The body of `POST /v1/cluster/upgrade`: what an upgrade may do that is not exact.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct BeginUpgrade {
    /// The voters that are down, and need not be asked for their checkpoints.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub without: Vec<NodeId>,
    /// Whether this release may apply the entries that no checkpoint covers. Their results can then
    /// differ from those that the earlier release has acknowledged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replay: bool,
}

/// The response to `POST /v1/cluster/upgrade`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct UpgradeBegun {
    /// False if the node was upgraded already.
    pub was_waiting: bool,
}

/// The body of `POST /v1/cluster/transfer`. The body is optional.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Transfer {
    /// The next leader; if it is absent, the current leader chooses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<NodeId>,
}

/// The response to `POST /v1/cluster/transfer`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct LeadershipTransferred {
    /// The current leader.
    pub leader: NodeId,
}

/// The body of `POST /v1/cluster/confirm-time`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ConfirmTime {
    /// The current time, in milliseconds since the Unix epoch. The clocks of the cluster must be
    /// within `limits.max_clock_leap` of it.
    pub time_ms: u64,
}

/// The response to `POST /v1/cluster/confirm-time`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct TimeConfirmed {
    /// The time that was confirmed, in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

/// The body of `POST /v1/cluster/members`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AddMember {
    /// The node id. Each id can be used once, in any order. If it is absent, the cluster chooses
    /// the id after the highest one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<NodeId>,
    /// The address at which the other nodes reach the new node.
    pub peer: String,
    /// Whether the node becomes a voter as soon as it has caught up; otherwise it stays a learner
    /// until it is promoted.
    #[serde(default = "yes")]
    pub voter: bool,
    /// The voter that the new node replaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<NodeId>,
}

impl Default for AddMember {
    fn default() -> AddMember {
        AddMember { id: None, peer: String::new(), voter: yes(), replaces: None }
    }
}

fn yes() -> bool {
    true
}

/// The response to `POST /v1/cluster/members`: the identity of the new node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct MemberAdded {
    /// The node id.
    pub id: NodeId,
    /// The cluster id: 32 hex digits.
    pub cluster: String,
}

/// The response to a promotion or a removal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct MemberChanged {
    /// The node id.
    pub id: NodeId,
}

/// The body of `POST /v1/sessions`. If the session is already open, nothing changes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct OpenSession {
    /// The session id: 32 hex digits, chosen by the client. It is usually random; an import derives
    /// it from the imported file.
    pub id: String,
}

/// The response to `POST /v1/sessions`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct SessionOpened {
    /// The session id.
    pub id: String,
}

/// The response to `GET /v1/config`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct NodeConfig {
    /// The node id.
    pub node: NodeId,
    /// All settings of the node.
    pub settings: Vec<SettingValue>,
}

/// A setting of a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct SettingValue {
    /// The name of the setting: `section.key`.
    pub key: String,
    /// The value of the setting. Secrets are masked.
    pub value: String,
    /// Where the value comes from, such as the settings file or a flag.
    pub origin: String,
    /// The purpose of the setting.
    pub description: String,
}

/// The response to `/livez` and `/readyz`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Health {
    /// Whether all checks passed, apart from the checks in `?exclude=`.
    pub ok: bool,
    /// The result of each health check of `/livez` or `/readyz`, apart from the checks in
    /// `?exclude=`. Present only if the request has `?verbose`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<HealthCheck>,
}

/// The result of one check of `/livez` or `/readyz`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct HealthCheck {
    /// The name of the health check. Pass it in `?exclude=` to ignore the check.
    pub name: String,
    /// Whether the check passed.
    pub ok: bool,
    /// The measured values, or the reason for the failure.
    pub detail: String,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // The shape that serde wants.
fn is_zero(number: &u64) -> bool {
    *number == 0
}
