//! Bodies of `/v1/machines`: definitions, and their validation errors.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::deployment::DeploymentFinding;

/// The response to `PUT /v1/machines/{machine}`: 201 for a new version, 200 if the cluster had the
/// same definition before.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct DefinitionApplied {
    /// The machine name.
    pub machine: String,
    /// The version of the definition.
    pub version: u64,
    /// SHA-256 of the canonical definition, in hex.
    pub hash: String,
    /// Whether this request added the version.
    pub created: bool,
    /// The log index of the definition.
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
    /// Lints about the definition. They do not prevent its use.
    #[serde(default)]
    pub warnings: Vec<DefinitionError>,
    /// What may fail in other versions or in workers: the `warnings` of a deployment.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<DeploymentFinding>,
}

/// An error or a warning about the source of a definition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct DefinitionError {
    /// The line in the source, from 1.
    pub line: u64,
    /// The column, from 1.
    pub column: u64,
    /// The path of the key, as in `states.Running.on.stop`; empty for the whole text.
    pub path: String,
    /// The description of the error, in one line.
    pub message: String,
    /// How to fix the definition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// The message with the line of the source and a caret under the position, ready to print.
    pub rendered: String,
}

/// The response to `GET /v1/machines`: one page.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct MachineList {
    /// The machines of this page, sorted by name.
    pub machines: Vec<MachineSummary>,
    /// The value of `?cursor=` for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// One machine in a list.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct MachineSummary {
    /// The machine name.
    pub machine: String,
    /// The newest version. New instances use it.
    pub version: u64,
    /// All versions of the machine, in ascending order.
    pub versions: Vec<u64>,
    /// The hash of the machine's newest definition, in hex.
    pub hash: String,
    /// The number of instances, of all versions.
    pub instances: u64,
    /// How many of them have an older version than the newest.
    pub outdated: u64,
    /// Whether the machine's newest definition is version 1 of `lifecycle`, which ships with
    /// Quorate.
    pub built_in: bool,
    /// The description of the newest version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
}

/// The response to `GET /v1/machines/{machine}`: one definition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct MachineDefinition {
    /// The machine name.
    pub machine: String,
    /// The version of the definition.
    pub version: u64,
    /// The SHA-256 of the canonical definition, in hex.
    pub hash: String,
    /// The definition in canonical form, from which the hash is computed.
    #[cfg_attr(feature = "openapi", schema(value_type = serde_json::Map<String, Value>))]
    pub definition: Value,
    /// Whether the indexes of the machine's newest version are still being built. Absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub building_indexes: bool,
}

/// The name under which the background work that belongs to no machine is suspended and resumed,
/// such as the retention of the feed. No machine can have it, because of the dot.
pub const HOUSEKEEPING: &str = "quorate.housekeeping";

/// The response to `POST /v1/machines/{machine}/suspend`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct MachineSuspended {
    /// The machine name.
    pub machine: String,
}

/// The response to `POST /v1/machines/{machine}/resume`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct MachineResumed {
    /// The machine name.
    pub machine: String,
    /// False if nothing was suspended under this name, so that nothing has changed.
    pub was_suspended: bool,
}
