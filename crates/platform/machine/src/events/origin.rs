//! The origin of an event: the instance that caused it, by sending a message or invoking a child.

use std::sync::Arc;

use quorate_api::relations::{EventCause, EventCauseKind};
use serde::{Deserialize, Serialize};

use super::blocks::EventId;
use crate::storage::record::shared_text;

/// Identifies an instance, even after it was deleted and its id was used again.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Address {
    #[serde(deserialize_with = "shared_text")]
    pub(crate) machine: Arc<str>,
    #[serde(deserialize_with = "shared_text")]
    pub(crate) id: Arc<str>,
    /// The event that created the instance. It distinguishes instances that had the same id.
    pub(crate) created: EventId,
}

/// The instance, and its revision, that sent a message or invoked a child.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(crate) kind: EventCauseKind,
    pub(crate) instance: Address,
    pub(crate) revision: u64,
    /// The definition version that the originating instance had at `revision`.
    pub(crate) version: u64,
}

impl Origin {
    /// The `actor` that is recorded for this instance's proposals: `machine/id`.
    pub(crate) fn actor(&self) -> String {
        [&*self.instance.machine, &*self.instance.id].join("/")
    }

    pub(crate) fn describe(&self) -> EventCause {
        EventCause {
            kind: self.kind,
            machine: self.instance.machine.to_string(),
            id: self.instance.id.to_string(),
            revision: self.revision,
        }
    }
}
