//! Deferred events: those that arrive before the state that handles them (UML 2.5, 14.2.3.4.4).
//!
//! After each change of state they are due like a timer of the instance, and are in the same index.
//! So they are offered before any later command.
//!
//! | key | value |
//! |---|---|
//! | `DEFERRED` the event that created the instance | its deferred events, oldest first |

use std::borrow::Cow;

use quorate_api::outcome::RejectionCode;
use quorate_api::proposal::Expect;
use quorate_api::relations::{self as api, EventCauseKind};
use quorate_definition::Handler;
use quorate_definition::meter::{COPY_BYTES_PER_UNIT, Meter};
use serde::{Deserialize, Serialize};

use super::Database;
use super::record::Instance;
use super::write::Writer;
use crate::chart::{Cause, Decision, Payload, Trigger, fire};
use crate::cost::{LOOKUP_COST, WRITE_COST};
use crate::error::Reason;
use crate::events::{Details, Origin, Signature};
use crate::outbox::{Message, RejectedEvent};
use crate::storage::broken_invariant;
use crate::storage::key::{Key, kind};
use crate::storage::record::{decode, to_slice};

/// The maximum size of all deferred events of an instance, in bytes.
const MAX_DEFERRED_BYTES: usize = 256 << 10;

/// What the record of an instance holds about its deferred events.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Deferred {
    /// The size of the stored events, or 0 if there are none.
    pub(super) bytes: usize,
    /// The log time at which they are to be offered.
    pub(super) due_ms: Option<u64>,
}

impl Deferred {
    pub(super) const NONE: Deferred = Deferred { bytes: 0, due_ms: None };
}

/// A proposal with all that its transition and the history will need.
#[derive(Debug, Serialize, Deserialize)]
struct DeferredEvent {
    event: String,
    data: Option<String>,
    /// The roles that the caller had. `None`: every role.
    roles: Option<Vec<String>>,
    actor: Option<String>,
    request_id: Option<String>,
    time_ms: u64,
    signed: Option<Signed>,
    origin: Option<Box<Origin>>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Signed {
    text: String,
    signature: Vec<u8>,
    public_key: Vec<u8>,
}

impl DeferredEvent {
    fn details(&self) -> Details<'_> {
        let mut details = Details::default();
        if let Some(Signed { text, signature, public_key }) = &self.signed {
            details.signed = Some(Signature { text, signature, public_key });
        } else {
            details.actor = self.actor.as_deref();
            details.request_id = self.request_id.as_deref().map(Cow::Borrowed);
            details.data = self.data.as_deref();
        }
        details.origin.clone_from(&self.origin);
        details.deferred_ms = Some(self.time_ms);
        details
    }
}

impl Instance<'_> {
    pub(super) fn deferred_key(&self) -> Key {
        Key::new(kind::DEFERRED).number(self.record.history.created().0)
    }

    pub(crate) fn has_deferred(&self) -> bool {
        self.record.relations().deferred.bytes > 0
    }

    /// Makes the deferred events due, if there are any.
    pub(super) fn offer_deferred_at(&mut self, time_ms: u64) {
        if self.has_deferred() {
            self.record.relations_mut().deferred.due_ms = Some(time_ms);
        }
    }

    /// Whether the current state has nothing to say about an event that a later one may handle.
    fn keeps(&self, event: &str) -> bool {
        let first = self.definition.matching(self.record.state, event).next();
        !self.is_final()
            && self.definition.knows_event(event)
            && first.is_none_or(|(_, handler)| *handler == Handler::Defer)
    }
}

impl Database {
    fn read_deferred(&self, instance: &Instance<'_>, meter: &Meter) -> Vec<DeferredEvent> {
        let bytes = instance.record.relations().deferred.bytes;
        if bytes == 0 {
            return Vec::new();
        }
        meter.charge(LOOKUP_COST + bytes / COPY_BYTES_PER_UNIT);
        let record = self.storage.get(&instance.deferred_key());
        decode(&record.unwrap_or_else(|| broken_invariant("deferred events are missing")))
    }

    /// Replaces the deferred events of an instance. The caller must then save that.
    fn write_deferred(
        &mut self,
        instance: &mut Instance<'_>,
        events: &[DeferredEvent],
        meter: &Meter,
    ) {
        if events.is_empty() {
            instance.record.relations_mut().deferred = Deferred::NONE;
            return self.storage.delete(instance.deferred_key());
        }
        let record = to_slice(&events);
        meter.charge(WRITE_COST + record.len() / COPY_BYTES_PER_UNIT);
        instance.record.relations_mut().deferred.bytes = record.len();
        self.storage.put(instance.deferred_key(), record);
    }

    pub(super) fn describe_deferred(&self, instance: &Instance<'_>) -> Vec<api::DeferredEvent> {
        let describe = |DeferredEvent { event, time_ms, actor, .. }| api::DeferredEvent {
            event,
            time_ms,
            actor,
        };
        self.read_deferred(instance, &Meter::default()).into_iter().map(describe).collect()
    }
}

impl Writer<'_> {
    /// Adds a proposed event to the deferred ones, if there is room for it.
    pub(crate) fn defer(
        &mut self,
        instance: &mut Instance<'_>,
        event: &str,
        data: Option<&str>,
        roles: Option<&[String]>,
        details: &Details<'_>,
    ) -> Result<(), Reason> {
        self.db.check_quota()?;
        let mut events = self.db.read_deferred(instance, self.meter);
        events.push(DeferredEvent {
            event: event.to_owned(),
            data: data.map(str::to_owned),
            roles: roles.map(<[String]>::to_vec),
            actor: self.entry.actor.clone(),
            request_id: details.request_id.as_deref().map(str::to_owned),
            time_ms: self.entry.timestamp_ms,
            signed: details.signed.map(|signed| Signed {
                text: signed.text.to_owned(),
                signature: signed.signature.to_vec(),
                public_key: signed.public_key.to_vec(),
            }),
            origin: details.origin.clone(),
        });
        if events.len() > self.db.limits().max_deferred_events
            || to_slice(&events).len() > MAX_DEFERRED_BYTES
        {
            return Err(Reason::DeferredFull { events: events.len() as u64 - 1 });
        }
        self.db.write_deferred(instance, &events, self.meter);
        self.db.amend(instance, self.meter);
        Ok(())
    }

    /// Delivers the oldest deferred event that the current state does not keep, and saves the
    /// instance. The others stay due until there is no such event.
    pub(super) fn offer_deferred(&mut self, instance: &mut Instance<'_>) {
        let meter = self.meter;
        let mut events = self.db.read_deferred(instance, meter);
        for index in 0..events.len() {
            meter.charge(LOOKUP_COST);
            let deferred = &events[index];
            if instance.keeps(&deferred.event) {
                continue;
            }
            let entry = &self.entry.clone().with_actor(deferred.actor.clone());
            meter.start_instance();
            let mut roles = deferred.roles.clone();
            if let (Some(origin), Some(roles)) = (&deferred.origin, &mut roles) {
                let sender = &origin.instance.machine;
                let receiver = instance.definition.name();
                *roles = self.db.current_send_roles(sender, receiver, roles);
            }
            let eval = self.db.eval_context(instance, entry, roles.as_deref(), meter);
            let trigger = Trigger::Event(deferred.event.clone());
            let payload = Payload::new(deferred.data.as_deref());
            let decision =
                fire(&instance.definition, &eval, &trigger, &payload, &Expect::default());
            if matches!(decision, Decision::Defer { .. }) {
                continue;
            }
            let deferred = events.remove(index);
            self.db.write_deferred(instance, &events, meter);
            let mut writer = Writer { db: self.db, invoker: self.invoker, entry, meter };
            return writer.deliver_deferred(instance, &deferred, decision);
        }
        instance.record.relations_mut().deferred.due_ms = None;
        self.db.amend(instance, meter);
    }

    fn deliver_deferred(
        &mut self,
        instance: &mut Instance<'_>,
        deferred: &DeferredEvent,
        decision: Decision,
    ) {
        match decision {
            Decision::Transition { event, change } => {
                let cause = event.map_or(Cause::Force, Cause::Event);
                self.write_transition(instance, cause, change, deferred.details());
            }
            Decision::Ignore { .. } | Decision::Defer { .. } => self.db.amend(instance, self.meter),
            Decision::Reject { reason } => {
                let Writer { entry, meter, .. } = *self;
                let trigger = &Trigger::Event(deferred.event.clone());
                let code = reason.code();
                self.db.statistics.count_rejection(Some(instance.machine_id), code);
                self.db.record_rejection(entry, instance, trigger, code, deferred.details(), meter);
                self.tell_sender(instance, deferred, code);
            }
        }
    }

    /// Removes the deferred events of an instance that is being deleted.
    pub(super) fn discard_deferred(&mut self, instance: &mut Instance<'_>) {
        let events = self.db.read_deferred(instance, self.meter);
        for deferred in &events {
            self.tell_sender(instance, deferred, RejectionCode::InstanceNotFound);
        }
        if !events.is_empty() {
            self.db.write_deferred(instance, &[], self.meter);
        }
    }

    /// If a deferred event was a message, tells its sender that it has been rejected after all.
    fn tell_sender(
        &mut self,
        instance: &Instance<'_>,
        deferred: &DeferredEvent,
        code: RejectionCode,
    ) {
        let origin = deferred.origin.as_ref().filter(|it| it.kind == EventCauseKind::Message);
        let Some(origin) = origin else { return };
        let machine = instance.definition.shared_name();
        let rejected = RejectedEvent {
            sender: origin.instance.clone(),
            machine: machine.clone(),
            id: instance.id.to_owned(),
            event: deferred.event.as_str().into(),
            code: code.number(),
        };
        self.db.send(&machine, &Message::Rejected(rejected), self.meter);
    }
}
