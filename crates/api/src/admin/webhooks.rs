//! Bodies of `/v1/webhooks`. A webhook is a URL that receives the events of the
//! [feed](crate::feed).

use serde::{Deserialize, Serialize};

use crate::feed::{EventFilter, Position, Start};

/// The body of `PUT /v1/webhooks/{name}`: adds a webhook or replaces its settings.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SetWebhook {
    /// The URL to which events are sent: `http://` or `https://`.
    pub url: String,
    /// Selects the events that the webhook receives; by default all events.
    #[serde(default, skip_serializing_if = "is_default")]
    pub filter: EventFilter,
    /// Whether delivery to the webhook is paused.
    #[serde(default, skip_serializing_if = "is_default")]
    pub paused: bool,
    /// Where delivery starts: after a position, at `oldest`, or at an RFC 3339 time in UTC. By
    /// default an existing webhook keeps its position, and a new webhook gets only future events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<Start>,
}

/// The response to `GET /v1/webhooks`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WebhookList {
    /// All webhooks, sorted by name.
    pub webhooks: Vec<WebhookStatus>,
}

/// The settings and the delivery progress of one webhook.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WebhookStatus {
    /// The webhook name.
    pub name: String,
    /// The URL to which events are sent.
    pub url: String,
    /// Selects the events that the webhook receives.
    #[serde(default, skip_serializing_if = "is_default")]
    pub filter: EventFilter,
    /// Whether the webhook receives events, or why not.
    pub state: WebhookState,
    /// The events up to this position were delivered.
    pub position: Position,
    /// The number of events after `position`, including those that the filter skips because of
    /// their instance or state. Events of other machines do not count.
    pub lag: u64,
    /// Why the last delivery failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Whether the cluster delivers events to a webhook.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum WebhookState {
    /// Events are delivered to the webhook.
    Active,
    /// An operator paused the webhook.
    Paused,
    /// Delivery stopped after a restore from a backup, because the receiver may have seen events
    /// that the backup lacks. `PUT` resumes it.
    Restored,
    /// Delivery stopped because the feed no longer keeps the webhook's next event. `PUT` with
    /// `from` resumes it.
    Compacted,
}

/// The response to a request that changes a webhook.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WebhookChanged {
    /// The webhook name.
    pub name: String,
    /// The log index of the change.
    pub index: u64,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
