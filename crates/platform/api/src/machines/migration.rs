//! Bodies of `/v1/machines/{machine}/migration`: instances of older versions move to the newest
//! version.

use serde::{Deserialize, Serialize};

use crate::outcome::RejectionCode;

/// A request for one step of a migration. `{}` starts to migrate all instances that can keep their
/// work.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Migrate {
    /// Fail with `version_conflict` unless this is the latest version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// Only instances that satisfy this expression in their old version.
    #[serde(default, rename = "where", skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    /// The most instances to migrate in this step, at least 1. Unfinished ones come first, and
    /// refused ones do not count.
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
    /// Whether only to find out what would happen.
    #[serde(default)]
    pub dry_run: bool,
    /// The `cursor` of the previous response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// What one step of a migration has done, or would do.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct MigrationStep {
    /// The latest version of the machine.
    pub version: u64,
    /// The number of instances that were migrated.
    pub moved: u64,
    /// The number of instances that were refused. They are unchanged.
    pub failed: u64,
    /// All these instances, grouped by what has happened to them.
    pub rows: Vec<MigrationRow>,
    /// Present if instances are left to try. To go on, send the request again with this `cursor`
    /// and a new idempotency key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// The log index of the step.
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
}

impl std::ops::AddAssign for MigrationStep {
    /// Adds the next step of the same migration.
    fn add_assign(&mut self, next: MigrationStep) {
        self.moved += next.moved;
        self.failed += next.failed;
        self.cursor = next.cursor;
        self.index = next.index;
        self.term = next.term;
        for row in next.rows {
            let is_alike = |it: &&mut MigrationRow| {
                it.version == row.version && it.state == row.state && it.to == row.to
            };
            if let Some(sum) = self.rows.iter_mut().find(is_alike) {
                sum.instances += row.instances;
                sum.items += row.items;
            } else {
                self.rows.push(row);
            }
        }
    }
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
    /// The reason, for people.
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
/// has no items while it is an incident, or waits for the outcomes of another invocation.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct MigrationCounts {
    /// The open items that go on with the same ids.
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
