//! Bodies of `/v1/machines/{machine}/migration`: instances of older versions move to the newest
//! version.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::outcome::RejectionCode;

/// Starts a bulk job that migrates instances. `{}` selects all instances that can keep their
/// work.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Migrate {
    /// A precondition: the request is rejected with `conflict` unless this is the latest version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// Only instances that satisfy this expression in their old version.
    #[serde(default, rename = "where", skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    /// The values of the parameters in `where`, by name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub params: Option<Map<String, Value>>,
    /// The maximum number of instances to migrate, at least 1. With it, only unfinished instances
    /// are selected. Refused ones do not count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u64>,
    /// Whether to cancel the runs that do not correspond to the new invocations or that have an
    /// incident, and to start the new invocations.
    #[serde(default)]
    pub restart: bool,
    /// Whether to migrate instances even if work may be repeated, skipped or become an incident, or a
    /// timer would fire.
    #[serde(default)]
    pub force: bool,
    /// Whether values of the context may be dropped or reset.
    #[serde(default)]
    pub allow_data_loss: bool,
    /// Only reports what would happen. This is a read, and starts no job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// With `dry_run`, the `cursor` of the previous response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// Instances that had the same version and state, and have the same new state or were all refused.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct MigrationRow {
    /// The version before the migration.
    pub version: u64,
    /// The versions whose `migrate` sections assign or rename something on the way, in order. Only
    /// the last 16 are listed.
    pub rules: Vec<u64>,
    /// The state before the migration.
    pub state: String,
    /// The state after the migration; absent if the instances were refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// The number of instances.
    pub instances: u64,
    /// What has happened to their tasks, children and timers.
    pub items: MigrationCounts,
    /// If the instances were refused, the first of them. The others may have other reasons.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<MigrationRefusal>,
}

/// Why an instance stays on its version.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct MigrationRefusal {
    /// The instance id.
    pub id: String,
    /// The kind of the reason.
    pub code: RejectionCode,
    /// A human-readable reason.
    pub detail: String,
    /// The option that would override this refusal, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowed_by: Option<MigrationOverride>,
}

/// An option of a migration that overrides a refusal.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
#[serde(rename_all = "snake_case")]
pub enum MigrationOverride {
    /// Runs are cancelled, and new ones start.
    Restart,
    /// Work may be repeated or skipped, or a timer may fire.
    Force,
    /// Values of the context may be dropped or reset.
    AllowDataLoss,
}

/// What a migration does to timers, and to tasks and children, including those that have yet to start. A `forEach`
/// has no items while it is an incident.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct MigrationCounts {
    /// The open items that continue with the same ids.
    pub kept: u64,
    /// The open items that are cancelled.
    pub cancelled: u64,
    /// The items of the invocations that the migration starts or restarts.
    pub started: u64,
    /// The timers that start, or receive another deadline.
    pub timers: u64,
}

impl std::ops::AddAssign for MigrationCounts {
    fn add_assign(&mut self, other: MigrationCounts) {
        self.kept += other.kept;
        self.timers += other.timers;
        self.cancelled += other.cancelled;
        self.started += other.started;
    }
}
