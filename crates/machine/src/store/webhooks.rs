//! Webhooks and their delivery progress. Both are replicated, so a new leader resumes where the
//! previous one stopped.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::feed::{EventFilter, LogPosition};
use quorate_definition::{check_id, check_name};

use crate::command::error::{CheckError, at_most, malformed};
use crate::command::table_outcome::TableOutcome;

/// A webhook: a URL that receives events of the feed, and its delivery progress.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Webhook {
    /// The URL to which events are sent.
    pub url: String,
    /// Selects the events that the webhook receives.
    pub filter: EventFilter,
    /// The events up to this position in the feed were delivered, or skipped because of the filter.
    pub position: LogPosition,
    /// Whether an operator has paused the webhook.
    pub is_paused: bool,
    /// Identifies the cluster in which the webhook was last configured. A restore from a backup
    /// changes the cluster's identifier, and the mismatch stops delivery to the webhook.
    pub cluster: u32,
    /// The log index at which an operator created this webhook or last changed its settings.
    pub generation: u64,
    /// The log index at which an operator last set the webhook's `position`.
    /// Progress reports that are based on older settings are ignored, so that they cannot overwrite
    /// the operator's position.
    pub moved: u64,
    /// The reason why the last delivery has failed.
    pub error: Option<String>,
}

/// A command that adds, changes or removes a webhook, or records its delivery progress.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WebhookChange {
    /// An operator adds a webhook or changes it.
    Set {
        /// The URL to which events are sent; see [`Webhook::url`].
        url: String,
        /// Selects the events that the webhook receives; see [`Webhook::filter`].
        filter: EventFilter,
        /// Whether delivery is paused; see [`Webhook::is_paused`].
        is_paused: bool,
        /// Identifies the cluster in which the operator configures the webhook; see
        /// [`Webhook::cluster`].
        cluster: u32,
        /// The feed position after which delivery continues. `None`: an existing webhook keeps its
        /// position, and a new webhook gets only future events.
        position: Option<LogPosition>,
    },
    /// An operator removes a webhook.
    Remove,
    /// The leader reports its progress in delivering events to the webhook.
    Report {
        /// The version of the webhook's settings that the leader used; see [`Webhook::generation`].
        generation: u64,
        /// The feed position up to which events were delivered; see [`Webhook::position`].
        position: LogPosition,
        /// The reason why the last delivery failed; see [`Webhook::error`].
        error: Option<String>,
    },
}

/// All webhooks by name. A clone is cheap.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Webhooks(Arc<BTreeMap<String, Webhook>>);

impl Webhooks {
    /// All webhooks by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Webhook)> {
        self.0.iter().map(|(name, webhook)| (name.as_str(), webhook))
    }

    /// Looks up a webhook by its name.
    pub fn get(&self, name: &str) -> Option<&Webhook> {
        self.0.get(name)
    }

    /// Adds a webhook from a snapshot. Returns `false` if the name is taken.
    pub(crate) fn restore(&mut self, name: String, webhook: Webhook) -> bool {
        Arc::make_mut(&mut self.0).insert(name, webhook).is_none()
    }

    /// Applies a validated change at the log index `index`. `end` is the position of the newest
    /// feed event.
    pub(crate) fn apply(
        &mut self,
        index: u64,
        name: String,
        change: WebhookChange,
        end: LogPosition,
    ) -> TableOutcome {
        let before = self.0.get(&name);
        match change {
            WebhookChange::Set { url, filter, is_paused, cluster, position } => {
                if before.is_none() && self.0.len() >= MAX_WEBHOOKS {
                    return TableOutcome::LimitReached { max_len: MAX_WEBHOOKS };
                }
                let (position, moved) = match (position, before) {
                    (None, Some(before)) => (before.position, before.moved),
                    (position, _) => (position.unwrap_or(end).min(end), index),
                };
                let webhook = Webhook {
                    url,
                    filter,
                    position,
                    is_paused,
                    cluster,
                    generation: index,
                    moved,
                    error: None,
                };
                Arc::make_mut(&mut self.0).insert(name, webhook);
            }
            WebhookChange::Remove => {
                if before.is_none() {
                    return TableOutcome::Unknown;
                }
                Arc::make_mut(&mut self.0).remove(&name);
            }
            WebhookChange::Report { generation, position, error } => {
                if before.is_none_or(|before| generation < before.moved) {
                    return TableOutcome::Unknown;
                }
                let webhook =
                    Arc::make_mut(&mut self.0).get_mut(&name).expect("the webhook exists");
                // An old and a new leader may both report. Delivery must never move backwards.
                webhook.position = webhook.position.max(position.min(end));
                if webhook.generation == generation {
                    webhook.error = error;
                }
            }
        }
        TableOutcome::Done
    }
}

impl WebhookChange {
    pub(crate) fn check(&self, name: &str) -> Result<(), CheckError> {
        check_name(name).map_err(malformed("webhook"))?;
        match self {
            WebhookChange::Remove => Ok(()),
            WebhookChange::Report { error, .. } => {
                at_most("error", error.as_ref().map_or(0, String::len), MAX_WEBHOOK_ERROR_BYTES)
            }
            WebhookChange::Set { url, filter: EventFilter { machine, id, state }, .. } => {
                at_most("url", url.len(), MAX_URL_BYTES)?;
                machine.as_deref().map_or(Ok(()), check_name).map_err(malformed("machine"))?;
                state.as_deref().map_or(Ok(()), check_name).map_err(malformed("state"))?;
                id.as_deref().map_or(Ok(()), check_id).map_err(malformed("id"))
            }
        }
    }
}

/// The maximum number of webhooks.
pub const MAX_WEBHOOKS: usize = 100;
/// The longest error that a webhook keeps, in bytes.
pub const MAX_WEBHOOK_ERROR_BYTES: usize = 1_024;
/// The maximum length of a webhook's URL, in bytes.
const MAX_URL_BYTES: usize = 2_048;
