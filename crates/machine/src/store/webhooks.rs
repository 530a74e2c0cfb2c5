//! The table of webhooks (webhooks): the URLs that receive the events of the [feed](crate::feed), and the delivery progress of each. It is part of the
//! replicated state, so a new leader continues where the previous leader stopped.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::feed::{EventFilter, Place};
use quorate_replica::state_machine::DecodeError;

use crate::check_error::{CheckError, at_most};
use crate::names::{check_id, check_name};
use crate::table_outcome::TableOutcome;
use crate::wire::{Fields, Writer, fail};

/// A webhook: a URL that receives events of the feed, and its delivery progress.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Webhook {
    /// The URL to which events are sent.
    pub url: String,
    /// Selects the events that the webhook receives.
    pub filter: EventFilter,
    /// The events up to this position in the feed were delivered, or skipped because of the filter.
    pub place: Place,
    /// Whether an operator has paused the webhook.
    pub is_paused: bool,
    /// Identifies the cluster in which the webhook was last configured.
    /// A restore from a backup changes the cluster's identifier, and the mismatch stops delivery to the webhook.
    pub cluster: u32,
    /// The log index at which an operator created this webhook or last changed its settings.
    pub generation: u64,
    /// The log index at which an operator last set the webhook's delivery position, `place`. Progress reports that are based on older settings are
    /// ignored, so that they cannot overwrite the operator's position.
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
        /// Identifies the cluster in which the operator configures the webhook; see [`Webhook::cluster`].
        cluster: u32,
        /// The feed position after which delivery continues. `None`: an existing webhook keeps its position, and a new webhook gets only future events.
        place: Option<Place>,
    },
    /// An operator removes a webhook.
    Remove,
    /// The leader reports its progress in delivering events to the webhook.
    Report {
        /// The version of the webhook's settings that the leader used; see [`Webhook::generation`].
        generation: u64,
        /// The feed position up to which events were delivered; see [`Webhook::place`].
        place: Place,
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

    /// Applies `change` to the webhook `name`. The change must already be validated. `index` is the log index of the command. `end` is the position
    /// of the newest event in the feed.
    pub(crate) fn apply(
        &mut self,
        index: u64,
        name: String,
        change: WebhookChange,
        end: Place,
    ) -> TableOutcome {
        let before = self.0.get(&name);
        match change {
            WebhookChange::Set { url, filter, is_paused, cluster, place } => {
                if before.is_none() && self.0.len() >= MAX_WEBHOOKS {
                    return TableOutcome::LimitReached { max_len: MAX_WEBHOOKS };
                }
                let (place, moved) = match (place, before) {
                    (None, Some(before)) => (before.place, before.moved),
                    (place, _) => (place.unwrap_or(end).min(end), index),
                };
                let webhook =
                    Webhook { url, filter, place, is_paused, cluster, generation: index, moved, error: None };
                Arc::make_mut(&mut self.0).insert(name, webhook);
            }
            WebhookChange::Remove => {
                if before.is_none() {
                    return TableOutcome::Unknown;
                }
                Arc::make_mut(&mut self.0).remove(&name);
            }
            WebhookChange::Report { generation, place, error } => {
                if before.is_none_or(|before| generation < before.moved) {
                    return TableOutcome::Unknown;
                }
                let webhook = Arc::make_mut(&mut self.0).get_mut(&name).expect("it was found before");
                // An old and a new leader may both report how far they have delivered events to this webhook. Keep the higher position, so that
                // delivery never moves backwards.
                webhook.place = webhook.place.max(place.min(end));
                if webhook.generation == generation {
                    webhook.error = error;
                }
            }
        }
        TableOutcome::Done
    }

    /// Restores a webhook from a snapshot.
    pub(crate) fn restore(&mut self, fields: &mut Fields<'_>) -> Result<(), DecodeError> {
        let name = fields.string(1)?;
        let webhook = Webhook {
            url: fields.string(2)?,
            filter: decode_filter(fields)?,
            place: decode_place(fields)?.ok_or_else(|| fail("a webhook has no place"))?,
            is_paused: fields.number(8)? > 0,
            cluster: decode_cluster(fields)?,
            generation: fields.number(10)?,
            error: fields.optional_string(11)?,
            moved: fields.number(12)?,
        };
        match Arc::make_mut(&mut self.0).insert(name, webhook) {
            None => Ok(()),
            Some(_) => Err(fail("a webhook is there twice")),
        }
    }
}

impl Webhook {
    /// Writes a webhook into a snapshot.
    pub(crate) fn encode(&self, writer: &mut Writer<'_>, name: &str) {
        let Webhook { url, filter, place, is_paused, cluster, generation, moved, error } = self;
        writer.text(1, name).text(2, url);
        encode_filter(writer, filter);
        encode_place(writer, *place);
        writer.number(8, u64::from(*is_paused)).number(9, u64::from(*cluster)).number(10, *generation);
        writer.number(12, *moved);
        if let Some(error) = error {
            writer.text(11, error);
        }
    }
}

impl WebhookChange {
    /// Validates the name of the webhook and the fields of the change.
    pub(crate) fn check(&self, name: &str) -> Result<(), CheckError> {
        let malformed = |what: &str, detail| CheckError::Malformed { detail: format!("{what}: {detail}") };
        check_name(name).map_err(|detail| malformed("webhook", detail))?;
        match self {
            WebhookChange::Remove => Ok(()),
            WebhookChange::Report { error, .. } => {
                at_most("the error", error.as_ref().map_or(0, String::len), MAX_WEBHOOK_ERROR_BYTES)
            }
            WebhookChange::Set { url, filter, .. } => {
                at_most("the url", url.len(), MAX_URL_BYTES)?;
                let EventFilter { machine, id, state } = filter;
                for (what, name) in [("machine", machine), ("state", state)] {
                    name.as_ref()
                        .map_or(Ok(()), |name| check_name(name))
                        .map_err(|why| malformed(what, why))?;
                }
                id.as_ref().map_or(Ok(()), |id| check_id(id)).map_err(|why| malformed("id", why))
            }
        }
    }

    pub(crate) fn encode(&self, writer: &mut Writer<'_>, name: &str) {
        writer.text(1, name);
        match self {
            WebhookChange::Remove => {}
            WebhookChange::Set { url, filter, is_paused, cluster, place } => {
                writer.text(2, url);
                encode_filter(writer, filter);
                place.iter().for_each(|place| encode_place(writer, *place));
                writer.number(8, u64::from(*is_paused)).number(9, u64::from(*cluster));
            }
            WebhookChange::Report { generation, place, error } => {
                encode_place(writer, *place);
                writer.number(10, *generation);
                if let Some(error) = error {
                    writer.text(11, error);
                }
            }
        }
    }

    /// Decodes a command that changes a webhook. Returns the name of the webhook and the change.
    pub(crate) fn decode(fields: &mut Fields<'_>) -> Result<(String, WebhookChange), DecodeError> {
        let name = fields.string(1)?;
        let change = match (fields.optional_string(2)?, fields.optional_number(10)?) {
            (None, None) => WebhookChange::Remove,
            (Some(url), None) => WebhookChange::Set {
                url,
                filter: decode_filter(fields)?,
                place: decode_place(fields)?,
                is_paused: fields.number(8)? > 0,
                cluster: decode_cluster(fields)?,
            },
            (None, Some(generation)) => WebhookChange::Report {
                generation,
                place: decode_place(fields)?.ok_or_else(|| fail("a report has no place"))?,
                error: fields.optional_string(11)?,
            },
            (Some(_), Some(_)) => return Err(fail("a change of a webhook is a report, or not")),
        };
        Ok((name, change))
    }
}

fn encode_filter(writer: &mut Writer<'_>, filter: &EventFilter) {
    let EventFilter { machine, id, state } = filter;
    for (number, text) in [(3, machine), (4, id), (5, state)] {
        if let Some(text) = text {
            writer.text(number, text);
        }
    }
}

fn decode_filter(fields: &mut Fields<'_>) -> Result<EventFilter, DecodeError> {
    let mut text = |number| fields.optional_string(number);
    Ok(EventFilter { machine: text(3)?, id: text(4)?, state: text(5)? })
}

fn encode_place(writer: &mut Writer<'_>, place: Place) {
    writer.number(6, place.index).number(7, u64::from(place.sub));
}

fn decode_place(fields: &mut Fields<'_>) -> Result<Option<Place>, DecodeError> {
    let Some(index) = fields.optional_number(6)? else { return Ok(None) };
    let sub = u32::try_from(fields.number(7)?).map_err(|_| fail("a place in the feed is too large"))?;
    Ok(Some(Place { index, sub }))
}

fn decode_cluster(fields: &mut Fields<'_>) -> Result<u32, DecodeError> {
    u32::try_from(fields.number(9)?).map_err(|_| fail("the number of a cluster is too large"))
}

/// The maximum number of webhooks.
pub const MAX_WEBHOOKS: usize = 100;
/// The longest error that a webhook keeps, in bytes.
pub const MAX_WEBHOOK_ERROR_BYTES: usize = 1_024;
/// The maximum length of a webhook's URL, in bytes.
const MAX_URL_BYTES: usize = 2_048;
