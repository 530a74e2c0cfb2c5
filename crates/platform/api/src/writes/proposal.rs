//! The body of `POST /v1/machines/{machine}/instances/{id}/proposals`.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::token::Etag;

/// A proposal to an instance. It names either an event or a target state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Propose {
    /// The name of the proposed event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<String>,
    /// The target state, as an alternative to `event`. If several events lead to this state, the
    /// cluster chooses the first by name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// If present, the proposal forces the instance into the target state (field `to`), even if no
    /// transition leads there. The value is the operator's reason, which the history keeps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub force: Option<String>,
    /// With `force`: proceeds even if this skips the compensation in the undo log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_undo: bool,
    /// The event data. It is recorded in the history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Map<String, Value>>,
    /// Preconditions on the instance, which are checked before anything else.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect: Option<Expect>,
    /// Creates the instance first if it does not exist. If the proposal is then rejected, nothing
    /// is created.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub create: bool,
    /// With `create`: the context values of the new instance. An existing one keeps its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<Map<String, Value>>,
}

/// A precondition of a proposal. If it does not hold, the proposal is rejected as `conflict`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Expect {
    /// The revision that the instance must have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The state that the instance must be in, which may be a parent of its leaf.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// The etag that the instance must have. Unlike a revision, an etag never repeats.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etag: Option<Etag>,
}
