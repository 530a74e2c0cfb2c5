//! The outbox: all that is on its way from one instance to another (ADR 81).
//!
//! A message is written together with the change that causes it, and removed in the later entry
//! that delivers it. Both are steps of the state machine, so it arrives exactly once. Each machine
//! has a queue of its own, which is first in, first out.
//!
//! | key | value |
//! |---|---|
//! | `OUTBOX` machine of the sender, sequence number | a [`Message`] |
//!
//! Messages to a suspended machine, or to an instance that is catching up, move to the [holding
//! queue](holding_queue) of the receiving machine, so that they hold up no other machine.
//!
//! This module only stores messages. `messaging` delivers them.

use std::collections::BTreeSet;
use std::ops::{Bound, Range};
use std::sync::Arc;

use quorate_definition::fan_out::FanOutId;
use quorate_definition::meter::{COPY_BYTES_PER_UNIT, Meter};
use serde::{Deserialize, Serialize};

use crate::chart::Outgoing;
use crate::cost::{INDEX_ENTRY_COST, LOOKUP_COST};
use crate::error::ItemError;
use crate::events::{Address, EventId, Origin};
use crate::storage::audit::Audit;
use crate::storage::key::{Key, kind};
use crate::storage::record::{decode, to_slice};
use crate::storage::{SharedMap, Storage, broken_invariant};
use crate::suspension::Suspensions;

/// Something that an instance, or a fan-out on its behalf, asks for. Variants are stored by number,
/// so add new ones at the end.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    /// Proposes the event of a `send`, with the `sendRoles` of the sender's version.
    Event { origin: Origin, roles: Vec<String>, event: Outgoing },
    /// Tells the sender of an event that it was rejected.
    Rejected(RejectedEvent),
    /// An instance has entered a state with a fan-out.
    Start(Box<Start>),
    /// It has left that state.
    Cancel(FanOutKey),
    /// An item of a fan-out has ended.
    Ended { item: ItemKey, outcome: Outcome },
    /// A fan-out has more work than one entry could do.
    Continue(FanOutKey),
    /// The fan-outs of an instance with these numbers are no longer needed.
    Release { owner: EventId, numbers: Range<u64> },
}

/// The output of an item as a JSON object, or why it has none.
pub(crate) type Outcome = Result<String, ItemError>;

/// Identifies one run of a fan-out.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct FanOutKey {
    /// The event that created the parent.
    pub(crate) owner: EventId,
    /// No two runs have the same number, and later ones have greater numbers.
    pub(crate) number: u64,
}

/// Identifies a child or a task of a fan-out.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ItemKey {
    pub(crate) fan_out: FanOutKey,
    pub(crate) index: u32,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RejectedEvent {
    pub(crate) sender: Address,
    /// The machine and the id of the receiver.
    pub(crate) machine: Arc<str>,
    pub(crate) id: String,
    pub(crate) event: Arc<str>,
    /// The number of a `RejectionCode`.
    pub(crate) code: u8,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Start {
    pub(crate) number: u64,
    pub(crate) parent: Origin,
    /// The version of the parent's definition, which declares `fan_out`.
    pub(crate) version: u64,
    pub(crate) fan_out: FanOutId,
    /// The number of the parent's ancestors.
    pub(crate) depth: u8,
}

/// The metadata of the outbox. A clone is cheap.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outbox {
    /// The sequence numbers of each machine's messages. No range is empty.
    #[serde(with = "crate::storage::record::map")]
    queues: SharedMap<Arc<str>, Range<u64>>,
    /// The machine whose messages were delivered last.
    last_turn: Option<Arc<str>>,
    last_fan_out: u64,
}

/// The turn of one machine in a timer entry.
pub(crate) struct Turn {
    /// The name of the machine, or of its [`holding_queue`].
    pub(crate) queue: Arc<str>,
    /// How many messages it had when the entry began.
    pub(crate) len: u64,
}

/// No name of a machine has a slash.
const HOLDING_SUFFIX: &str = "/held";

/// Names the queue in which messages to `machine` wait until it can take them.
pub(crate) fn holding_queue(machine: &str) -> Arc<str> {
    [machine, HOLDING_SUFFIX].concat().into()
}

/// The machine to which a queue belongs.
pub(crate) fn machine_of(queue: &str) -> &str {
    queue.strip_suffix(HOLDING_SUFFIX).unwrap_or(queue)
}

fn message_key(machine: &str, sequence: u64) -> Key {
    Key::new(kind::OUTBOX).text(machine).number(sequence)
}

impl Outbox {
    pub(crate) fn has_deliverable(&self, suspensions: &Suspensions) -> bool {
        self.queues.keys().any(|queue| !suspensions.contains(machine_of(queue)))
    }

    /// The machines that have messages in either of their queues.
    pub(crate) fn machines(&self) -> BTreeSet<&str> {
        self.queues.keys().map(|queue| machine_of(queue)).collect()
    }

    /// The number of messages of a machine that wait for their delivery.
    pub(crate) fn len_of(&self, machine: &str) -> u64 {
        self.queues.get(machine).map_or(0, |queue| queue.end - queue.start)
    }

    pub(crate) fn next_fan_out_number(&mut self) -> u64 {
        self.last_fan_out += 1;
        self.last_fan_out
    }

    /// Appends a message to the queue of `machine`, and returns its size in bytes.
    pub(crate) fn push(
        &mut self,
        storage: &mut Storage,
        machine: &Arc<str>,
        message: &Message,
        meter: &Meter,
    ) -> u64 {
        if !self.queues.contains_key(machine) {
            self.queues.insert_mut(Arc::clone(machine), 0..0);
        }
        let queue = self.queues.get_mut(machine).expect("it was just added");
        let record = to_slice(message);
        let bytes = record.len();
        meter.charge(INDEX_ENTRY_COST + bytes / COPY_BYTES_PER_UNIT);
        storage.insert(message_key(machine, queue.end), record);
        queue.end += 1;
        bytes as u64
    }

    /// Reads the oldest message of a queue whose turn it is, and returns it with its size in bytes.
    pub(crate) fn peek(
        &mut self,
        storage: &Storage,
        machine: &Arc<str>,
        meter: &Meter,
    ) -> (Message, u64) {
        self.last_turn = Some(Arc::clone(machine));
        let queue = self.queues.get(machine);
        let record = queue.and_then(|queue| storage.get(&message_key(machine, queue.start)));
        let record = record.unwrap_or_else(|| broken_invariant("a message is missing"));
        meter.charge(LOOKUP_COST + record.len() / COPY_BYTES_PER_UNIT);
        (decode(&record), record.len() as u64)
    }

    /// Removes the message that [`peek`](Self::peek) has returned.
    pub(crate) fn pop(&mut self, storage: &mut Storage, machine: &str) {
        let queue = self.queues.get_mut(machine).expect("it has a message");
        storage.delete(message_key(machine, queue.start));
        queue.start += 1;
        if queue.is_empty() {
            self.queues.remove_mut(machine);
        }
    }

    /// Returns up to `limit` machines that have messages, starting after the one that was served
    /// last. Suspended machines get no turn.
    pub(crate) fn turns(&self, limit: usize, suspensions: &Suspensions) -> Vec<Turn> {
        let last = self.last_turn.as_deref().unwrap_or_default();
        let later = self.queues.range::<str, _>((Bound::Excluded(last), Bound::Unbounded));
        let earlier = self.queues.range::<str, _>((Bound::Unbounded, Bound::Included(last)));
        let turn = |(machine, queue): (&Arc<str>, &Range<u64>)| Turn {
            queue: Arc::clone(machine),
            len: queue.end - queue.start,
        };
        let turns = later.chain(earlier).map(turn);
        turns.filter(|turn| !suspensions.contains(machine_of(&turn.queue))).take(limit).collect()
    }

    /// Recounts the messages, and returns them.
    pub(crate) fn audit(&self, storage: &Storage, audit: &mut Audit) -> Vec<Message> {
        for (machine, queue) in &self.queues {
            queue.clone().for_each(|sequence| audit.expect_key(message_key(machine, sequence)));
        }
        let mut messages = Vec::new();
        for (_, record) in storage.scan(&Key::new(kind::OUTBOX)) {
            audit.quota_bytes += record.len() as u64;
            messages.push(decode(&record));
        }
        messages
    }
}
