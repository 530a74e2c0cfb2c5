//! What an instance knows of its parent and its fan-outs, and the messages that it sends as it moves.
//!
//! A change to one instance never touches another. Starting and cancelling a fan-out, and reporting
//! to a parent, only put messages into the [outbox](crate::outbox).

use std::sync::Arc;

use quorate_api::relations::{self as api, EventCauseKind};
use quorate_definition::fan_out::FanOutId;
use serde::{Deserialize, Serialize};

use super::Database;
use super::apply::Apply;
use super::deferred::Deferred;
use super::record::{Instance, InstanceRecord};
use crate::chart::Outgoing;
use crate::events::{Address, Origin};
use crate::outbox::{FanOutKey, ItemKey, Message};

/// The part of an instance's record that most instances do not have.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Relations {
    pub(crate) parent: Option<ParentLink>,
    /// The fan-outs of its active states whose outcome it has yet to get.
    pub(crate) fan_outs: Vec<OpenFanOut>,
    /// The number of fan-outs that it has cancelled, and that have not ended.
    pub(crate) stopping: usize,
    /// Whether it has ever started a fan-out.
    pub(crate) has_fan_outs: bool,
    pub(super) deferred: Deferred,
}

/// Ties a child to its parent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ParentLink {
    pub(crate) machine: Arc<str>,
    pub(crate) id: Arc<str>,
    pub(crate) item: ItemKey,
    /// The number of the child's ancestors.
    pub(crate) depth: u8,
    /// Whether the child has yet to report its outcome. It does so once.
    pub(crate) is_open: bool,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct OpenFanOut {
    /// Its declaration in the instance's present version.
    pub(crate) id: FanOutId,
    pub(crate) number: u64,
}

impl InstanceRecord {
    pub(crate) fn relations(&self) -> &Relations {
        static NONE: Relations = Relations {
            parent: None,
            fan_outs: Vec::new(),
            stopping: 0,
            has_fan_outs: false,
            deferred: Deferred::NONE,
        };
        self.relations.as_deref().unwrap_or(&NONE)
    }

    /// Notes that the outcome is being reported. Returns the item, unless no parent waits for it.
    pub(crate) fn close_parent_link(&mut self) -> Option<ItemKey> {
        let link = self.relations.as_mut()?.parent.as_mut()?;
        std::mem::take(&mut link.is_open).then_some(link.item)
    }

    pub(crate) fn relations_mut(&mut self) -> &mut Relations {
        self.relations.get_or_insert_default()
    }
}

impl ParentLink {
    pub(super) fn describe(&self) -> api::Parent {
        api::Parent {
            machine: self.machine.to_string(),
            id: self.id.to_string(),
            fan_out: self.item.fan_out.number,
            index: self.item.index,
            waiting: self.is_open,
        }
    }
}

impl Instance<'_> {
    pub(crate) fn address(&self) -> Address {
        let created = self.record.history.created();
        Address { machine: self.definition.shared_name(), id: self.id.into(), created }
    }

    pub(crate) fn fan_out_key(&self, number: u64) -> FanOutKey {
        FanOutKey { owner: self.record.history.created(), number }
    }

    /// Names the revision that the instance is about to get as a cause.
    pub(crate) fn next_origin(&self, kind: EventCauseKind) -> Origin {
        Origin { kind, instance: self.address(), revision: self.record.revision + 1 }
    }
}

impl Database {
    /// Returns those of a message's `roles` that the newest version of the sending machine still
    /// lists. So a new version revokes a role at once, for all instances and pending messages.
    ///
    /// That version must also reach the receiving machine, because only then has its author been
    /// checked for these roles there.
    pub(crate) fn current_send_roles(
        &self,
        sender: &str,
        receiver: &str,
        roles: &[String],
    ) -> Vec<String> {
        let latest = self.catalog.get(sender).map(|machine| machine.latest());
        let current =
            latest.filter(|it| !roles.is_empty() && it.reached_machines().contains(receiver));
        let current = current.map_or(&[][..], |it| it.send_roles());
        roles.iter().filter(|role| current.contains(role)).cloned().collect()
    }
}

impl Apply<'_> {
    /// Sends the events of a transition. Call this before the sender gets its revision.
    pub(crate) fn send_events(&mut self, sender: &Instance<'_>, events: Vec<Outgoing>) {
        for event in events {
            let origin = sender.next_origin(EventCauseKind::Message);
            let roles = sender.definition.send_roles().to_vec();
            let message = Message::Event { origin, roles, event };
            self.send(&sender.definition.shared_name(), &message);
        }
    }

    /// Puts a message into the queue of `machine`. It counts towards the quota until it is delivered.
    pub(crate) fn send(&mut self, machine: &Arc<str>, message: &Message) {
        let bytes = self.db.outbox.push(&mut self.db.storage, machine, message, self.meter);
        self.db.quota.resize(0, bytes);
    }

    /// Removes the oldest message, which has this size, from the queue of `machine`.
    pub(crate) fn remove_message(&mut self, machine: &str, bytes: u64) {
        self.db.outbox.pop(&mut self.db.storage, machine);
        self.db.quota.resize(bytes, 0);
    }
}
