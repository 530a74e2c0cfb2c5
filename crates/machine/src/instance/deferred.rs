//! Deferred events: those that arrive before the state that handles them (UML 2.5, 14.2.3.4.4).
//!
//! After each change of state they are due like a timer of the instance, and are in the same index.
//! So they are offered before any later command.
//!
//! | key | value |
//! |---|---|
//! | `DEFERRED` the event that created the instance | its deferred events, oldest first |

use std::borrow::Cow;

use quorate_api::relations as api;
use quorate_definition::meter::{COPY_BYTES_PER_UNIT, Meter};
use serde::{Deserialize, Serialize};

use super::Database;
use super::apply::Apply;
use super::record::Instance;
use crate::cost::{LOOKUP_COST, WRITE_COST};
use crate::error::Reason;
use crate::events::{Details, Origin, Signature};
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
pub(crate) struct DeferredEvent {
    pub(crate) event: String,
    pub(crate) data: Option<String>,
    /// The roles that the caller had. `None`: every role.
    pub(crate) roles: Option<Vec<String>>,
    pub(crate) actor: Option<String>,
    request_id: Option<String>,
    time_ms: u64,
    signed: Option<Signed>,
    pub(crate) origin: Option<Box<Origin>>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Signed {
    text: String,
    signature: Vec<u8>,
    public_key: Vec<u8>,
}

impl DeferredEvent {
    pub(crate) fn details(&self) -> Details<'_> {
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

    /// The log time at which the deferred events are to be offered.
    pub(crate) fn deferred_due_ms(&self) -> Option<u64> {
        self.record.relations().deferred.due_ms
    }

    /// Leaves the deferred events alone until the next change of state.
    pub(crate) fn stop_offering_deferred(&mut self) {
        self.record.relations_mut().deferred.due_ms = None;
    }

    /// Makes the deferred events due, if there are any.
    pub(crate) fn offer_deferred_at(&mut self, time_ms: u64) {
        if self.has_deferred() {
            self.record.relations_mut().deferred.due_ms = Some(time_ms);
        }
    }
}

impl Database {
    pub(crate) fn read_deferred(
        &self,
        instance: &Instance<'_>,
        meter: &Meter,
    ) -> Vec<DeferredEvent> {
        let bytes = instance.record.relations().deferred.bytes;
        if bytes == 0 {
            return Vec::new();
        }
        meter.charge(LOOKUP_COST + bytes / COPY_BYTES_PER_UNIT);
        let record = self.storage.get(&instance.deferred_key());
        decode(&record.unwrap_or_else(|| broken_invariant("deferred events are missing")))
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

impl Apply<'_> {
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
        self.write_deferred(instance, &events);
        self.save_without_revision(instance);
        Ok(())
    }

    /// Replaces the deferred events of an instance. The caller must then save that.
    pub(crate) fn write_deferred(&mut self, instance: &mut Instance<'_>, events: &[DeferredEvent]) {
        if events.is_empty() {
            instance.record.relations_mut().deferred = Deferred::NONE;
            return self.db.storage.delete(instance.deferred_key());
        }
        let record = to_slice(&events);
        self.meter.charge(WRITE_COST + record.len() / COPY_BYTES_PER_UNIT);
        instance.record.relations_mut().deferred.bytes = record.len();
        self.db.storage.put(instance.deferred_key(), record);
    }
}
