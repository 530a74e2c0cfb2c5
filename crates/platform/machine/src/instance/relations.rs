//! What an instance knows of its parent, and the roles with which its messages arrive.

use quorate_api::relations::{self as api, EventCauseKind};
use serde::{Deserialize, Serialize};

use super::Database;
use super::deferred::DeferredEvents;
use super::record::{Instance, InstanceRecord};
use super::stalled::Stalled;
use crate::chart::Payload;
use crate::events::{Address, EventId, Origin};
use crate::job::{ItemKey, Message, RunKey};

/// The part of an instance's record that most instances do not have.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Relations {
    pub(crate) parent: Option<ParentLink>,
    pub(super) stalled: Vec<Stalled>,
    pub(super) deferred: DeferredEvents,
    /// Whether it may have streams that its version does not declare, which only a scan can find.
    pub(super) has_undeclared_streams: bool,
}

/// Ties a child to its parent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ParentLink {
    pub(crate) address: Address,
    pub(crate) item: ItemKey,
    /// The events that created the child's ancestors, ending with that of the parent.
    pub(crate) ancestors: Vec<EventId>,
    pub(crate) status: LinkStatus,
    /// Whether the child has taken a transition for the cancel event of its parent.
    pub(crate) is_cancelled: bool,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum LinkStatus {
    /// The child has yet to report its outcome.
    Awaited,
    Reported,
    /// The child runs on without its parent.
    Abandoned,
}

impl InstanceRecord {
    pub(crate) fn relations(&self) -> &Relations {
        static NONE: Relations = Relations {
            parent: None,
            stalled: Vec::new(),
            deferred: DeferredEvents::NONE,
            has_undeclared_streams: false,
        };
        self.relations.as_deref().unwrap_or(&NONE)
    }

    pub(crate) fn relations_mut(&mut self) -> &mut Relations {
        self.relations.get_or_insert_default()
    }
}

impl ParentLink {
    pub(super) fn describe(&self) -> api::Parent {
        api::Parent {
            machine: self.address.machine.to_string(),
            id: self.address.id.to_string(),
            invocation: self.item.run.number,
            index: self.item.index,
            waiting: self.status == LinkStatus::Awaited,
        }
    }
}

impl Instance<'_> {
    pub(crate) fn address(&self) -> Address {
        let created = self.record.history.created();
        Address { machine: self.definition.shared_name(), id: self.id.into(), created }
    }

    pub(crate) fn parent(&self) -> Option<&ParentLink> {
        self.record.relations().parent.as_ref()
    }

    pub(crate) fn ancestors(&self) -> &[EventId] {
        self.parent().map_or(&[], |link| &link.ancestors)
    }

    pub(crate) fn run_key(&self, number: u64) -> RunKey {
        RunKey { owner: self.record.history.created(), number }
    }

    /// Names the revision that the instance is about to get as a cause.
    pub(crate) fn next_origin(&self, kind: EventCauseKind) -> Origin {
        Origin {
            kind,
            instance: self.address(),
            revision: self.record.revision + 1,
            version: self.record.version,
        }
    }
}

impl Database {
    /// Returns the roles with which a message is proposed. `None` stands for every role.
    pub(crate) fn current_roles(&self, message: &Message) -> Option<Vec<String>> {
        let roles = message.roles.as_ref()?;
        let Some(origin) = message.origin() else { return Some(roles.clone()) };
        Some(self.catalog.current_send_roles(
            &origin.instance.machine,
            &message.event.machine,
            roles,
        ))
    }

    /// Returns the data of a message. Unless a caller has sent it, the receiver does not get the optional
    /// fields that only newer versions know.
    pub(crate) fn payload_of<'a>(&'a self, message: &'a Message) -> Payload<'a> {
        Payload::new(message.event.data.as_deref())
            .sent_if(message.origin().is_some(), &self.catalog)
    }
}
