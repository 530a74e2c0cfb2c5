//! The link from a child instance to its parent, and the roles and payloads of delivered messages.

use quorate_api::relations::{self as api, EventCauseKind};
use quorate_replica::request::TraceParent;
use serde::{Deserialize, Serialize};

use super::Database;
use super::blocked_steps::BlockedStep;
use super::deferred::DeferredEvents;
use super::index::queue::Queued;
use super::record::{Instance, InstanceRecord};
use crate::chart::Payload;
use crate::events::{Address, EventId, Origin};
use crate::job::{ItemKey, Message, RunKey};

/// The rarely used parts of an instance's record: its parent, and blocked, deferred or queued work.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Relations {
    pub(super) parent: Option<ParentLink>,
    /// The automatic transitions that have failed. While blocked, a compensation step has no due
    /// time, an `always` is in no wait queue, and a cancel event stays deferred.
    pub(super) blocked_steps: Vec<BlockedStep>,
    pub(super) deferred: DeferredEvents,
    pub(super) queued: Option<Queued>,
    /// In a `compensate` state, the trace of the transition that entered it.
    compensation_trace: Option<TraceParent>,
}

/// Ties a child to its parent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ParentLink {
    pub(crate) address: Address,
    pub(crate) item: ItemKey,
    /// The creation event of each of the child's ancestors, ending with its parent's.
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
    /// The child keeps running without its parent.
    Abandoned,
}

impl InstanceRecord {
    pub(super) fn relations(&self) -> &Relations {
        static NONE: Relations = Relations {
            parent: None,
            blocked_steps: Vec::new(),
            deferred: DeferredEvents::NONE,
            queued: None,
            compensation_trace: None,
        };
        self.relations.as_deref().unwrap_or(&NONE)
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

    /// Returns the link to the instance's parent. Panics if the instance is not a child.
    pub(crate) fn parent_mut(&mut self) -> &mut ParentLink {
        self.relations_mut().parent.as_mut().expect("the instance is a child")
    }

    pub(super) fn relations_mut(&mut self) -> &mut Relations {
        self.guard.note_change();
        self.record.relations.get_or_insert_default()
    }

    pub(crate) fn compensation_trace(&self) -> Option<TraceParent> {
        self.record.relations().compensation_trace
    }

    pub(crate) fn set_compensation_trace(&mut self, trace: Option<TraceParent>) {
        if trace != self.compensation_trace() {
            self.relations_mut().compensation_trace = trace;
        }
    }

    pub(crate) fn ancestors(&self) -> &[EventId] {
        self.parent().map_or(&[], |link| &link.ancestors)
    }

    pub(crate) fn run_key(&self, number: u64) -> RunKey {
        RunKey { owner: self.record.history.created(), number }
    }

    /// Returns the instance's next revision as the origin of a message or a child.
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
    /// Returns the roles with which `message` is proposed to its receiver. `None` grants all roles.
    pub(crate) fn current_roles(&self, message: &Message) -> Option<Vec<String>> {
        let roles = message.roles.as_ref()?;
        let Some(origin) = message.origin() else { return Some(roles.clone()) };
        Some(self.catalog.current_send_roles(
            &origin.instance.machine,
            &message.event.machine,
            roles,
        ))
    }

    /// Returns the payload of a message. If an instance sent it, optional fields that only newer
    /// versions of the receiver know are dropped.
    pub(crate) fn payload_of<'a>(&'a self, message: &'a Message) -> Payload<'a> {
        Payload::new(message.event.data.as_deref())
            .sent_if(message.origin().is_some(), &self.catalog)
    }
}
