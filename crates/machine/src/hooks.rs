//! The table of hooks (webhooks): the URLs that receive the events of the [feed](crate::feed), and the delivery progress of each. It is part of the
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
pub struct Hook {
    /// The URL to which events are sent.
    pub url: String,
    /// Selects the events that the hook receives.
    pub filter: EventFilter,
    /// The events up to this position in the feed were delivered, or skipped because of the filter.
    pub place: Place,
    /// Whether an operator has paused the hook.
    pub is_paused: bool,
    /// Identifies the cluster in which the hook was last configured.
    /// A restore from a backup changes the cluster's identifier, and the mismatch stops delivery to the hook.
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
pub enum HookChange {
    /// An operator adds a hook or changes it.
    Set {
        /// The URL to which events are sent; see [`Hook::url`].
        url: String,
        /// Selects the events that the hook receives; see [`Hook::filter`].
        filter: EventFilter,
        /// Whether delivery is paused; see [`Hook::is_paused`].
        is_paused: bool,
        /// Identifies the cluster in which the operator configures the webhook; see [`Hook::cluster`].
        cluster: u32,
        /// The feed position after which delivery continues. `None`: an existing hook keeps its position, and a new hook gets only future events.
        place: Option<Place>,
    },
    /// An operator removes a hook.
    Remove,
    /// The leader reports its progress in delivering events to the hook.
    Report {
        /// The version of the hook's settings that the leader used; see [`Hook::generation`].
        generation: u64,
        /// The feed position up to which events were delivered; see [`Hook::place`].
        place: Place,
        /// The reason why the last delivery failed; see [`Hook::error`].
        error: Option<String>,
    },
}

/// All hooks by name. A clone is cheap.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Hooks(Arc<BTreeMap<String, Hook>>);

impl Hooks {
    /// All hooks by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Hook)> {
        self.0.iter().map(|(name, hook)| (name.as_str(), hook))
    }

    /// Looks up a webhook by its name.
    pub fn get(&self, name: &str) -> Option<&Hook> {
        self.0.get(name)
    }

    /// Applies `change` to the webhook `name`. The change must already be validated. `index` is the log index of the command. `end` is the position
    /// of the newest event in the feed.
    pub(crate) fn apply(&mut self, index: u64, name: String, change: HookChange, end: Place) -> TableOutcome {
        let before = self.0.get(&name);
        match change {
            HookChange::Set { url, filter, is_paused, cluster, place } => {
                if before.is_none() && self.0.len() >= HOOKS_LEN_MAX {
                    return TableOutcome::LimitReached { len_max: HOOKS_LEN_MAX };
                }
                let (place, moved) = match (place, before) {
                    (None, Some(before)) => (before.place, before.moved),
                    (place, _) => (place.unwrap_or(end).min(end), index),
                };
                let hook =
                    Hook { url, filter, place, is_paused, cluster, generation: index, moved, error: None };
                Arc::make_mut(&mut self.0).insert(name, hook);
            }
            HookChange::Remove => {
                if before.is_none() {
                    return TableOutcome::Unknown;
                }
                Arc::make_mut(&mut self.0).remove(&name);
            }
            HookChange::Report { generation, place, error } => {
                if before.is_none_or(|before| generation < before.moved) {
                    return TableOutcome::Unknown;
                }
                let hook = Arc::make_mut(&mut self.0).get_mut(&name).expect("it was found before");
                // An old and a new leader may both report how far they have delivered events to this webhook. Keep the higher position, so that
                // delivery never moves backwards.
                hook.place = hook.place.max(place.min(end));
                if hook.generation == generation {
                    hook.error = error;
                }
            }
        }
        TableOutcome::Done
    }

    /// Restores a webhook from a snapshot.
    pub(crate) fn restore(&mut self, fields: &mut Fields<'_>) -> Result<(), DecodeError> {
        let name = fields.string(1)?;
        let hook = Hook {
            url: fields.string(2)?,
            filter: decode_filter(fields)?,
            place: decode_place(fields)?.ok_or_else(|| fail("a hook has no place"))?,
            is_paused: fields.number(8)? > 0,
            cluster: decode_cluster(fields)?,
            generation: fields.number(10)?,
            error: fields.optional_string(11)?,
            moved: fields.number(12)?,
        };
        match Arc::make_mut(&mut self.0).insert(name, hook) {
            None => Ok(()),
            Some(_) => Err(fail("a hook is there twice")),
        }
    }
}

impl Hook {
    /// Writes a hook into a snapshot.
    pub(crate) fn encode(&self, writer: &mut Writer<'_>, name: &str) {
        let Hook { url, filter, place, is_paused, cluster, generation, moved, error } = self;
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

impl HookChange {
    /// Validates the name of the hook and the fields of the change.
    pub(crate) fn check(&self, name: &str) -> Result<(), CheckError> {
        let malformed = |what: &str, detail| CheckError::Malformed { detail: format!("{what}: {detail}") };
        check_name(name).map_err(|detail| malformed("hook", detail))?;
        match self {
            HookChange::Remove => Ok(()),
            HookChange::Report { error, .. } => {
                at_most("the error", error.as_ref().map_or(0, String::len), HOOK_ERROR_BYTES_MAX)
            }
            HookChange::Set { url, filter, .. } => {
                at_most("the url", url.len(), URL_BYTES_MAX)?;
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
            HookChange::Remove => {}
            HookChange::Set { url, filter, is_paused, cluster, place } => {
                writer.text(2, url);
                encode_filter(writer, filter);
                place.iter().for_each(|place| encode_place(writer, *place));
                writer.number(8, u64::from(*is_paused)).number(9, u64::from(*cluster));
            }
            HookChange::Report { generation, place, error } => {
                encode_place(writer, *place);
                writer.number(10, *generation);
                if let Some(error) = error {
                    writer.text(11, error);
                }
            }
        }
    }

    /// Decodes a command that changes a webhook. Returns the name of the webhook and the change.
    pub(crate) fn decode(fields: &mut Fields<'_>) -> Result<(String, HookChange), DecodeError> {
        let name = fields.string(1)?;
        let change = match (fields.optional_string(2)?, fields.optional_number(10)?) {
            (None, None) => HookChange::Remove,
            (Some(url), None) => HookChange::Set {
                url,
                filter: decode_filter(fields)?,
                place: decode_place(fields)?,
                is_paused: fields.number(8)? > 0,
                cluster: decode_cluster(fields)?,
            },
            (None, Some(generation)) => HookChange::Report {
                generation,
                place: decode_place(fields)?.ok_or_else(|| fail("a report has no place"))?,
                error: fields.optional_string(11)?,
            },
            (Some(_), Some(_)) => return Err(fail("a change of a hook is a report, or not")),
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

/// The maximum number of hooks.
pub const HOOKS_LEN_MAX: usize = 100;
/// The longest error that a hook keeps, in bytes.
pub const HOOK_ERROR_BYTES_MAX: usize = 1_024;
/// The maximum length of a hook's URL, in bytes.
const URL_BYTES_MAX: usize = 2_048;
