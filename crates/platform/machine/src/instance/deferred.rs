//! Stores deferred events: those that arrive before the state that handles them (UML 2.5,
//! 14.2.3.4.4).
//!
//! | key | value |
//! |---|---|
//! | `DEFERRED` instance, name of the event, sequence number | a [`Message`] |
//!
//! An instance is identified by the event that created it. Each name has a queue of its own, so a
//! change of state costs nothing for the events that stay deferred, however many there are.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::relations as api;
use quorate_definition::meter::Meter;
use quorate_store::Slice;
use serde::{Deserialize, Serialize};

use super::apply::Apply;
use super::quota::Demand;
use super::record::Instance;
use super::write::save_without_revision;
use crate::chart::Outgoing;
use crate::cost::{SEEK_COST, record_cost};
use crate::error::Reason;
use crate::events::{Details, EventId};
use crate::job::{Message, OpenWork, Sender};
use crate::storage::audit::Audit;
use crate::storage::key::{Key, kind, last_number};
use crate::storage::record::{decode, to_slice};
use crate::storage::{Storage, broken_invariant};

/// The maximum size of the events that callers have deferred in one instance, in bytes.
const MAX_CALLER_BYTES: usize = 256 << 10;
/// The maximum number of deferred events that the API lists for one instance.
const MAX_LISTED: usize = 100;

/// The bookkeeping for deferred events in an instance's record. The events have their own keys.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct DeferredEvents {
    /// One FIFO queue for each distinct name among the deferred events.
    queues: Vec<EventQueue>,
    /// The sequence number for the next deferred event. It is greater than all stored ones.
    next_sequence: u64,
    pub(super) len: u64,
    /// The number of deferred events from callers; `caller_bytes` is their size. Messages are
    /// exempt from the limits on both, because their sender cannot retry a rejected one.
    from_callers: usize,
    caller_bytes: usize,
    /// The log time at which the deferred events are next retried in the instance's current state.
    /// `None` if no retry is scheduled.
    pub(super) due_ms: Option<u64>,
    /// The name of the parent's cancel event, while that event is deferred.
    pub(super) cancellation: Option<Arc<str>>,
}

/// The FIFO queue of an instance's deferred events with one name. It is never empty.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct EventQueue {
    event: Arc<str>,
    /// The sequence number of the oldest deferred event in this queue.
    first: u64,
    /// The sequence number of the queue's next event to retry in the current state, if any.
    unoffered: Option<u64>,
}

/// A deferred event that was read from the table, to be retried in the instance's current state.
pub(crate) struct Offer {
    pub(crate) message: Message,
    queue: usize,
    pub(crate) sequence: u64,
    bytes: usize,
}

impl DeferredEvents {
    pub(super) const NONE: DeferredEvents = DeferredEvents {
        queues: Vec::new(),
        next_sequence: 0,
        len: 0,
        from_callers: 0,
        caller_bytes: 0,
        due_ms: None,
        cancellation: None,
    };

    pub(super) fn assert_invariants(&self) {
        assert!(self.queues.is_empty() == (self.len == 0));
        assert!(self.from_callers as u64 <= self.len);
        assert!((self.from_callers == 0) == (self.caller_bytes == 0));
        assert!(self.len > 0 || (self.due_ms.is_none() && self.cancellation.is_none()));
        for EventQueue { first, unoffered, .. } in &self.queues {
            assert!((*first..self.next_sequence).contains(&unoffered.unwrap_or(*first)));
        }
    }
}

fn events_of(instance: EventId) -> Key {
    Key::new(kind::DEFERRED).number(instance.0)
}

impl Instance<'_> {
    pub(crate) fn deferred_len(&self) -> u64 {
        self.record.relations().deferred.len
    }

    pub(crate) fn has_deferred(&self) -> bool {
        self.record.relations().deferred.len > 0
    }

    /// Whether the parent has cancelled the instance, and no state has handled that event yet.
    pub(crate) fn has_deferred_cancellation(&self) -> bool {
        self.record.relations().deferred.cancellation.is_some()
    }

    /// The log time at which the instance's deferred events are next retried, if scheduled.
    pub(crate) fn deferred_due_ms(&self) -> Option<u64> {
        self.record.relations().deferred.due_ms
    }

    pub(crate) fn set_deferred_due_ms(&mut self, due_ms: Option<u64>) {
        self.relations_mut().deferred.due_ms = due_ms;
    }

    /// Schedules a retry at `time_ms` of the deferred events that the current state does not defer.
    pub(crate) fn offer_deferred_at(&mut self, time_ms: u64) {
        if !self.has_deferred() {
            return;
        }
        let configuration = self.configuration.clone();
        let is_final = self.is_final();
        let definition = Arc::clone(&self.definition);
        let deferred = &mut self.relations_mut().deferred;
        for queue in &mut deferred.queues {
            // Always retry a parent's cancel event, because each retry also updates its incident.
            let stays = !is_final
                && deferred.cancellation.as_ref() != Some(&queue.event)
                && definition.always_defers(&configuration, &queue.event);
            queue.unoffered = (!stays).then_some(queue.first);
        }
        deferred.due_ms = Some(time_ms);
    }

    fn queue_key(&self, event: &str) -> Key {
        events_of(self.record.history.created()).text(event)
    }

    /// Whether the event with this sequence number is still deferred.
    pub(crate) fn is_deferred(&self, storage: &Storage, sequence: u64) -> bool {
        let key = |event| self.queue_key(event).number(sequence);
        self.deferred_names().any(|event| storage.get(&key(event)).is_some())
    }

    pub(crate) fn deferred_names(&self) -> impl Iterator<Item = &str> {
        self.record.relations().deferred.queues.iter().map(|queue| &*queue.event)
    }

    /// Reads the deferred events with one name, oldest first.
    pub(crate) fn deferred_events(
        &self,
        storage: &Storage,
        event: &str,
        meter: &Meter,
    ) -> impl Iterator<Item = Message> {
        meter.charge(SEEK_COST);
        storage.scan(&self.queue_key(event)).map(|(_, record)| {
            meter.charge(record_cost(record.len()));
            decode(&record)
        })
    }

    /// Lists the instance's oldest deferred events, for the API.
    pub(super) fn describe_deferred(&self, storage: &Storage) -> Vec<api::DeferredEvent> {
        let mut oldest = BTreeMap::new();
        for queue in &self.record.relations().deferred.queues {
            let prefix = self.queue_key(&queue.event);
            for (key, record) in
                storage.scan_from(&prefix, &prefix.clone().number(queue.first)).take(MAX_LISTED)
            {
                let message: Message = decode(&record);
                let event = api::DeferredEvent {
                    event: queue.event.to_string(),
                    time_ms: message.time_ms,
                    actor: message.actor(),
                };
                oldest.insert(last_number(&key), event);
            }
        }
        oldest.into_values().take(MAX_LISTED).collect()
    }
}

/// Stores a proposed event as deferred, and saves the instance. Returns its sequence number.
pub(crate) fn defer_event(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    event: &str,
    data: Option<&str>,
    roles: Option<&[String]>,
    details: &Details<'_>,
) -> Result<u64, Reason> {
    let sender = match details.origin.as_deref() {
        Some(origin) => Sender::Instance { origin: origin.clone(), creating_runs: Vec::new() },
        None => Sender::Caller {
            receiver: instance.address(),
            actor: apply.entry.actor.clone(),
            request_id: details.request_id.as_deref().map(str::to_owned),
            signed: details.signed.map(Into::into),
        },
    };
    let message = Message {
        event: Outgoing {
            machine: instance.definition.shared_name(),
            id: instance.id.to_owned(),
            event: event.into(),
            data: data.map(str::to_owned),
            create: None,
        },
        sender,
        roles: roles.map(<[String]>::to_vec),
        time_ms: apply.entry.timestamp_ms,
        trace: apply.trace,
    };
    let record = to_slice(&message);
    let prefix = instance.queue_key(event);
    if message.origin().is_none() {
        apply.db.admit(Demand::NewData)?;
        let DeferredEvents { from_callers, caller_bytes, .. } =
            instance.record.relations().deferred;
        if from_callers >= apply.db.limits().max_deferred_events
            || caller_bytes + record.len() > MAX_CALLER_BYTES
        {
            return Err(Reason::DeferredFull { events: from_callers as u64 });
        }
        let deferred = &mut instance.relations_mut().deferred;
        deferred.from_callers += 1;
        deferred.caller_bytes += record.len();
    }

    let deferred = &mut instance.relations_mut().deferred;
    let sequence = deferred.next_sequence;
    deferred.next_sequence += 1;
    deferred.len += 1;
    if deferred.queues.iter().all(|queue| *queue.event != *event) {
        deferred.queues.push(EventQueue { event: event.into(), first: sequence, unoffered: None });
    }
    apply.meter.charge(record_cost(record.len()));
    apply.db.quota.resize(0, record.len() as u64);
    apply.db.storage.insert(prefix.number(sequence), record);
    apply.db.jobs.deferred_work.count_message(&message, 1);
    if message.is_cancellation() {
        deferred.cancellation = Some(event.into());
        instance.offer_deferred_at(apply.entry.timestamp_ms);
    }
    save_without_revision(apply, instance);
    Ok(sequence)
}

/// Reads the oldest deferred event that is still to be retried in the instance's current state.
pub(crate) fn next_offer(apply: &Apply<'_>, instance: &Instance<'_>) -> Option<Offer> {
    let queues = &instance.record.relations().deferred.queues;
    let (sequence, queue) = queues
        .iter()
        .enumerate()
        .filter_map(|(index, queue)| Some((queue.unoffered?, index)))
        .min()?;
    let record = apply.db.storage.get(&instance.queue_key(&queues[queue].event).number(sequence));
    let record = record.unwrap_or_else(|| broken_invariant("a deferred event is missing"));
    apply.meter.charge(queues.len() + record_cost(record.len()));
    Some(Offer { message: decode(&record), queue, sequence, bytes: record.len() })
}

/// Advances past a deferred event that was retried, and leaves it in its queue.
pub(crate) fn skip_offer(apply: &Apply<'_>, instance: &mut Instance<'_>, offer: &Offer) {
    apply.meter.charge(SEEK_COST);
    let prefix = instance.queue_key(&offer.message.event.event);
    let next =
        apply.db.storage.scan_from(&prefix, &prefix.clone().number(offer.sequence + 1)).next();
    instance.relations_mut().deferred.queues[offer.queue].unoffered =
        next.map(|(key, _)| last_number(&key));
}

/// Removes a deferred event that was retried from its queue and from the table.
pub(crate) fn take_offer(apply: &mut Apply<'_>, instance: &mut Instance<'_>, offer: &Offer) {
    skip_offer(apply, instance, offer);
    let key = instance.queue_key(&offer.message.event.event).number(offer.sequence);
    remove_deferred(apply, key.into(), &offer.message, offer.bytes);

    let deferred = &mut instance.relations_mut().deferred;
    deferred.len -= 1;
    deferred.cancellation.take_if(|_| offer.message.is_cancellation());
    if offer.message.origin().is_none() {
        deferred.from_callers -= 1;
        deferred.caller_bytes -= offer.bytes;
    }
    let queue = &mut deferred.queues[offer.queue];
    if queue.first == offer.sequence {
        match queue.unoffered {
            Some(next) => queue.first = next,
            None => drop(deferred.queues.remove(offer.queue)),
        }
    }
    deferred.due_ms.take_if(|_| deferred.len == 0);
}

/// Removes one deferred event of a deleted instance, and returns it.
pub(crate) fn pop_deferred(apply: &mut Apply<'_>, instance: EventId) -> Option<Message> {
    let (key, record) = apply.db.storage.scan(&events_of(instance)).next()?;
    apply.meter.charge(SEEK_COST + record_cost(record.len()));
    let message = decode(&record);
    remove_deferred(apply, key, &message, record.len());
    Some(message)
}

fn remove_deferred(apply: &mut Apply<'_>, key: Slice, message: &Message, bytes: usize) {
    apply.db.quota.resize(bytes as u64, 0);
    apply.db.jobs.deferred_work.count_message(message, -1);
    apply.db.storage.delete(key);
}

/// Recounts the deferred events of a possibly deleted instance, and returns their number.
pub(crate) fn audit_deferred(storage: &Storage, instance: EventId, audit: &mut Audit) -> u64 {
    let records = audit.records(storage, &events_of(instance));
    audit.quota_bytes += records.iter().map(|(_, record)| record.len() as u64).sum::<u64>();
    records.len() as u64
}

/// Recounts the deferred messages of all instances.
pub(crate) fn recount_deferred_work(storage: &Storage) -> OpenWork {
    let mut work = OpenWork::default();
    for (_, record) in storage.scan(&Key::new(kind::DEFERRED)) {
        work.count_message(&decode(&record), 1);
    }
    work
}
