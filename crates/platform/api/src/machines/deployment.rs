//! Bodies of `POST /v1/deployments`, which applies several definitions in one atomic step.

use serde::{Deserialize, Serialize};

use crate::definition::DefinitionError;

/// The maximum number of definitions in one deployment.
pub const MAX_DEFINITIONS: usize = 100;
/// The maximum number of changes of one machine, and the maximum number of findings of one kind,
/// that a response lists.
pub const MAX_LISTED: usize = 100;

/// The body of `POST /v1/deployments`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ApplyDefinitions {
    /// 1 to 100 definitions, each as TOML or JSON text. Their order does not matter.
    pub definitions: Vec<String>,
    /// Applies them despite `breaks`. Incompatible work then becomes an incident.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// Only returns the plan.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// Adds each superseded definition again, as the next version of its machine.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rollback: bool,
}

/// What a deployment has done, or would do.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Deployment {
    /// False after a dry run.
    pub applied: bool,
    /// One entry for each definition, in the order of the request.
    pub machines: Vec<DeployedMachine>,
    /// The breaking changes; at most 100. Without `force`, a deployment that has any is refused.
    pub breaks: Vec<DeploymentFinding>,
    /// What may fail, or fails already; at most 100.
    pub warnings: Vec<DeploymentFinding>,
    /// Informational notes, such as a field that old receivers will not receive; at most 100.
    pub notes: Vec<DeploymentFinding>,
    /// The log index of the deployment. Absent after a dry run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<u64>,
    /// The term of the entry at `index`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
}

/// One definition of a deployment.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct DeployedMachine {
    /// The machine name.
    pub machine: String,
    /// The version of the definition. After a rollback, it is the new number.
    pub version: u64,
    /// SHA-256 of the canonical definition, in hex.
    pub hash: String,
    /// What the definition does to its machine.
    pub result: DeploymentResult,
    /// The first 100 keys that differ from the version that was the latest.
    pub changes: Vec<DefinitionChange>,
    /// The versions that were in use before the deployment, oldest first.
    pub in_use: Vec<VersionInUse>,
    /// Lints about the definition. They do not prevent its use.
    pub warnings: Vec<DefinitionError>,
}

/// What a definition does to its machine.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum DeploymentResult {
    /// It creates the machine.
    New,
    /// It adds a version.
    Changed,
    /// Nothing, because it is the latest version.
    Unchanged,
    /// Nothing, because it is an earlier version.
    Superseded,
}

impl DeploymentResult {
    /// Whether the machine receives a version.
    pub fn adds_version(self) -> bool {
        matches!(self, DeploymentResult::New | DeploymentResult::Changed)
    }
}

/// A key that differs between two versions.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct DefinitionChange {
    /// The path of the key in the canonical form, as in `context.sku`.
    pub path: String,
    /// How it differs.
    pub kind: DefinitionChangeKind,
}

/// How a key differs between two versions.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum DefinitionChangeKind {
    /// Only the new version has it.
    Added,
    /// Only the old version has it.
    Removed,
    /// It has another value.
    Changed,
}

/// A version that is the latest, or has unfinished instances or open work.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct VersionInUse {
    /// The number of the version.
    pub version: u64,
    /// Its instances that are not in a final state.
    pub instances: u64,
    /// Its undelivered messages and outcomes, and its cancelled invocations that still have children.
    pub work: u64,
}

/// A compatibility finding about two versions in a deployment. If the caller may not read one of
/// their machines, it has only a general `message` and `hint`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct DeploymentFinding {
    /// The parent, the sender, or the machine of the task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// The version of `machine`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// The child or the receiver. For a task, it is `machine` again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_machine: Option<String>,
    /// The version of `other_machine`. Absent if that machine does not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_version: Option<u64>,
    /// The key in the definition of `machine`, as in `states.Shipping.invoke`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The field, as in `lines[].sku`, if the finding is about one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// The unfinished instances of the two versions.
    pub instances: u64,
    /// All of the above, in one line.
    pub message: String,
    /// How to fix it.
    pub hint: String,
}

/// Whether the text of a definition is JSON. No TOML document starts with a brace.
pub fn is_json(definition: &str) -> bool {
    definition.trim_start_matches('\u{feff}').trim_start().starts_with('{')
}
