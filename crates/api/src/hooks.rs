//! Bodies of `/v1/hooks`. A hook (webhook) is a URL that receives the events of the [feed](crate::feed).

use serde::{Deserialize, Serialize};

use crate::feed::{EventFilter, Position};

/// The body of `PUT /v1/hooks/{name}`: adds a webhook or replaces its settings.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetHook {
    /// The URL to which events are sent: `http://` or `https://`.
    pub url: String,
    /// Selects the events that the hook receives; by default all events.
    #[serde(default, skip_serializing_if = "is_default")]
    pub filter: EventFilter,
    /// Whether delivery to the hook is paused.
    #[serde(default, skip_serializing_if = "is_default")]
    pub paused: bool,
    /// The hook receives the events after this position. By default an existing hook keeps its position, and a new hook gets only future events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<Position>,
}

/// The answer to `GET /v1/hooks`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HookList {
    /// All hooks, sorted by name.
    pub hooks: Vec<HookStatus>,
}

/// The settings and the delivery progress of one hook.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HookStatus {
    /// The name of the hook.
    pub name: String,
    /// The URL to which events are sent.
    pub url: String,
    /// Selects the events that the hook receives.
    #[serde(default, skip_serializing_if = "is_default")]
    pub filter: EventFilter,
    /// Whether the hook receives events, or why not.
    pub state: HookState,
    /// The events up to this position were delivered.
    pub position: Position,
    /// The number of events after `position`, including events that do not match the hook's filter.
    pub lag: u64,
    /// The reason why the last delivery has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Whether the cluster delivers events to a webhook.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HookState {
    /// Events are delivered to the hook.
    Active,
    /// An operator has paused the hook.
    Paused,
    /// Delivery stopped after a restore from a backup, because the receiver may have seen events that the backup lacks. `PUT` resumes it.
    Restored,
    /// Delivery stopped because the feed no longer keeps the hook's next event. `PUT` with `from` resumes it.
    Compacted,
}

/// The answer to a request that changes a webhook.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HookChanged {
    /// The name of the hook.
    pub name: String,
    /// The log index of the change.
    pub index: u64,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
