//! Bulk jobs, and the body of `POST /v1/machines/{machine}/bulk` (`docs/reference/bulk-jobs.md`).

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::migration::MigrationRow;
use crate::outcome::Rejection;
use crate::status_codes::{Exit, StatusCodes, of};
use crate::task::TaskError;

/// Starts a job that proposes an event to, or deletes, all instances that match a filter. It needs a
/// filter or `all`, and one of `event`, `to` and `delete`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Bulk {
    /// Only instances in this state or its descendants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// Only instances for which this expression is true, such as `ctx.tenant == $tenant`.
    #[serde(default, rename = "where", skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    /// The values of the parameters in `where`, by name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub params: Option<Map<String, Value>>,
    /// Only instances that had been in their state for at least this long when the job started, such
    /// as `1h`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub older_than: Option<String>,
    /// Only instances whose id starts with this text, which must not be empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// Confirms that a request without a filter is meant for every instance.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all: bool,
    /// The event to propose.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<String>,
    /// The target state to propose.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Deletes the instances. Without `force`, those that are not in a final state or have spawned
    /// work are rejected.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub delete: bool,
    /// With `delete`, also erases their events from the feed, and all their data from the disks at
    /// the next compaction. Requires the operator role.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub purge: bool,
    /// An operator's reason for forcing the target state or the deletion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub force: Option<String>,
    /// With `force` or `delete`: proceeds even if this skips the compensation in the undo log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_undo: bool,
    /// The data of the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Map<String, Value>>,
    /// Only reports what would happen. This is a read, and starts no job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// With `dry_run`, the `cursor` of the previous response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// The response to a request that starts a bulk job, or makes its dry run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum BulkOutcome {
    /// The job has started. A small one has already ended.
    Accepted(BulkJob),
    /// No job has started, for example because a name or the condition is not valid.
    Rejected(Rejection),
}

/// An operation on many instances, incidents or tasks of one machine, which the cluster runs in the
/// background. The result of a dry run has the same form.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct BulkJob {
    /// The id of the job, or 0 for a dry run.
    pub id: u64,
    /// The name of the machine.
    pub machine: String,
    /// What the job does.
    pub kind: BulkKind,
    /// Its action in words, such as `propose redrive`.
    pub action: String,
    /// The caller who has started it, if the request named one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<String>,
    /// Whether it has ended, and how.
    pub status: BulkStatus,
    /// Why it has stopped, if its status is `failed`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<TaskError>,
    /// When it started, in milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// When it ended, if it has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
    /// An upper bound on `scanned`, if one is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total: Option<u64>,
    /// What it has done so far.
    #[serde(flatten)]
    pub counts: BulkCounts,
    /// The first ten of the `failed`.
    pub failures: Vec<BulkFailure>,
    /// For a migration, the version to which the instances move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// For a migration, the instances by old version and state. At most 256 rows are listed.
    pub rows: Vec<MigrationRow>,
    /// Present while a dry run is incomplete. Repeat the request with it; each response includes the
    /// results of the earlier ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// What a bulk job does.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
#[serde(rename_all = "snake_case")]
pub enum BulkKind {
    /// Proposes an event or a target state to instances.
    Propose,
    /// Deletes instances.
    Delete,
    /// Migrates instances to the latest version.
    Migrate,
    /// Retries, resolves or discards incidents.
    Repair,
    /// Immediately retries tasks that are in backoff.
    RetryTasks,
}

/// The status of a bulk job.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
#[serde(rename_all = "snake_case")]
pub enum BulkStatus {
    /// It has more to do.
    Running,
    /// It has visited everything that it selects. Some of that may have `failed`.
    Completed,
    /// A caller has stopped it. Its changes remain.
    Cancelled,
    /// It could not continue, because a migration's version is no longer the latest. Its changes remain.
    Failed,
}

/// Numbers of instances, incidents or tasks. In a dry run, they say what would have happened.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct BulkCounts {
    /// Those that were examined, whether or not they matched.
    pub scanned: u64,
    /// Those that made a transition, or were deleted, migrated, repaired or retried.
    pub changed: u64,
    /// Those whose state ignores the event.
    pub ignored: u64,
    /// Those that keep the event for a later state, which may still reject it.
    pub deferred: u64,
    /// Those that matched, and were rejected or refused. They are unchanged.
    pub failed: u64,
}

/// An instance or an incident that a bulk job could not change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct BulkFailure {
    /// The id of the instance or the incident.
    pub id: String,
    /// The reason.
    pub error: TaskError,
}

/// The response to `GET /v1/bulk-jobs`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct BulkJobList {
    /// The running jobs and the last 256 that have ended, newest first.
    pub jobs: Vec<BulkJob>,
}

impl BulkStatus {
    /// The name, as it appears in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            BulkStatus::Running => "running",
            BulkStatus::Completed => "completed",
            BulkStatus::Cancelled => "cancelled",
            BulkStatus::Failed => "failed",
        }
    }
}

impl BulkOutcome {
    /// Returns the HTTP status and the CLI exit code for this outcome.
    pub const fn status_codes(&self) -> StatusCodes {
        match self {
            BulkOutcome::Accepted(_) => of(200, Exit::Ok),
            BulkOutcome::Rejected(rejection) => rejection.code.status_codes(),
        }
    }
}
