//! Bodies of `/v1/machines/{machine}/migration`: instances of older versions move to the newest
//! version.

use serde::{Deserialize, Serialize};

use crate::outcome::Rejection;

/// The response to `GET /v1/machines/{machine}/migration`, a dry run. It shows which state the
/// instances would have after a migration to the machine's newest version.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct MigrationPlan {
    /// The machine name.
    pub machine: String,
    /// The newest version of the machine.
    pub version: u64,
    /// The instances to migrate, grouped into one row for each pair of old version and state.
    pub rows: Vec<MigrationRow>,
    /// The value of `?cursor=` for more rows; absent if these are the last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// One row of a migration plan. It counts the instances that have the same old version and the same
/// state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct MigrationRow {
    /// The definition version before the migration.
    pub version: u64,
    /// The state before the migration.
    pub state: String,
    /// The state after the migration. Absent if no migration is defined for this version and state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// The number of instances.
    pub instances: u64,
    /// The number of their open tasks that the migration would cancel.
    pub tasks_cancelled: u64,
    /// The number of tasks that the migration would start.
    pub tasks_started: u64,
    /// The reason why the migration would fail. If there is no target state (`to` is absent), the
    /// reason applies to all instances with this version and state. If there is a target state, the
    /// reason names the first instance that would fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The response to `POST /v1/machines/{machine}/migration`, which migrates a limited number of
/// instances to the machine's newest version.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct MigrationBatch {
    /// The newest version of the machine.
    pub version: u64,
    /// The number of instances that were migrated.
    pub moved: u64,
    /// The number of instances that could not be migrated. They are unchanged.
    pub failed: u64,
    /// The first instance that could not be migrated, with the reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<MigrationFailure>,
    /// The value of `?cursor=` for the next call; absent if no instance of an older version is left
    /// to try.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// The log index of the migration command.
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
}

/// An instance that could not be migrated.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct MigrationFailure {
    /// The instance id.
    pub id: String,
    /// Why the migration failed.
    #[serde(flatten)]
    pub rejection: Rejection,
}
