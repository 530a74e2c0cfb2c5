//! Parked events: those that a webhook has given up on.
//!
//! Each is copied out of the event log into a record of its own, so that it outlives the feed's
//! retention. The head lists them, so finding or discarding them needs no scan.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use quorate_api::feed::{LogPosition, Position};
use serde::{Deserialize, Serialize};

use super::event::Event;
use super::webhooks::Webhook;
use super::{View, broken_invariant, decode, key, to_slice};
use crate::query::feed::FeedEvent;
use crate::query::{PAGE_BYTES, QueryError, reading};

/// The most events that one webhook parks.
pub const MAX_PARKED_EVENTS: usize = 1_000;
/// A webhook parks no more events once their data and contexts have this size, in bytes.
pub const MAX_PARKED_BYTES: u64 = 16 << 20;

/// The list of a webhook's parked events. A clone is cheap.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ParkedEvents(pub(crate) Arc<BTreeMap<LogPosition, Entry>>);

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) struct Entry {
    pub(crate) epoch: u64,
    pub(crate) bytes: u64,
    /// Whether a redelivery is pending.
    pub(crate) is_due: bool,
}

/// A parked event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Parked {
    /// The event.
    pub event: FeedEvent,
    /// The number of failed attempts.
    pub attempts: u32,
    /// Why the last one failed.
    pub error: String,
    /// When it did, in milliseconds since the Unix epoch.
    pub failed_ms: u64,
    /// Whether a redelivery is pending.
    pub is_due: bool,
}

#[derive(Serialize, Deserialize)]
struct Record<'a> {
    attempts: u32,
    error: &'a str,
    failed_ms: u64,
    #[serde(borrow)]
    event: Event<'a>,
}

impl ParkedEvents {
    /// The number of events.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Whether [`MAX_PARKED_EVENTS`] or [`MAX_PARKED_BYTES`] is reached.
    pub fn is_full(&self) -> bool {
        self.0.len() >= MAX_PARKED_EVENTS
            || self.0.values().map(|entry| entry.bytes).sum::<u64>() >= MAX_PARKED_BYTES
    }

    /// The oldest event whose redelivery is pending.
    pub fn next_due(&self) -> Option<LogPosition> {
        self.0.iter().find(|(_, entry)| entry.is_due).map(|(position, _)| *position)
    }

    /// The positions of the events after `after`, oldest first.
    pub fn positions(&self, after: Option<LogPosition>) -> impl Iterator<Item = LogPosition> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.0.range((from, Bound::Unbounded)).map(|(position, _)| *position)
    }

    /// Returns the event at `position` if it is parked, or all events.
    pub(crate) fn select(&self, position: Option<Position>) -> Vec<LogPosition> {
        let Some(Position { epoch, log }) = position else { return self.positions(None).collect() };
        self.0.get(&log).filter(|entry| entry.epoch == epoch).map(|_| log).into_iter().collect()
    }

    pub(crate) fn is_due(&self, position: LogPosition) -> bool {
        self.0.get(&position).is_some_and(|entry| entry.is_due)
    }

    pub(crate) fn set_due(&mut self, position: LogPosition, is_due: bool) {
        Arc::make_mut(&mut self.0).entry(position).and_modify(|entry| entry.is_due = is_due);
    }
}

impl View {
    /// Reads the events that a webhook of this view has parked at `positions`, and skips other
    /// positions. Stops early, but not before the first event, if they are large.
    ///
    /// # Errors
    /// If the store fails.
    pub fn parked(
        &self,
        webhook: &Webhook,
        positions: impl IntoIterator<Item = LogPosition>,
    ) -> Result<Vec<Parked>, QueryError> {
        reading(|| {
            let (mut page, mut bytes) = (Vec::new(), 0);
            for log in positions {
                let Some(entry) = webhook.parked.0.get(&log) else { continue };
                let record = self.parked_record(webhook, log);
                let Record { attempts, error, failed_ms, event } = decode(&record);
                let event = FeedEvent::new(Position { epoch: entry.epoch, log }, &event);
                let error = error.to_owned();
                page.push(Parked { event, attempts, error, failed_ms, is_due: entry.is_due });
                bytes += record.len();
                if bytes >= PAGE_BYTES {
                    break;
                }
            }
            Ok(page)
        })
    }

    fn parked_record(&self, webhook: &Webhook, position: LogPosition) -> quorate_store::Slice {
        let record = self.get(&key::parked(webhook.created, position));
        record.unwrap_or_else(|| broken_invariant("a parked event is missing"))
    }

    /// Parks an event. Returns false if there is no room, or if the log no longer has the event.
    pub(crate) fn park(
        &mut self,
        webhook: &mut Webhook,
        position: LogPosition,
        attempts: u32,
        error: &str,
    ) -> bool {
        if webhook.parked.is_full() {
            return false;
        }
        let Some(block) = self.last_block_where(|event| event.position() <= position) else {
            return false;
        };
        let Some(event) = block.events().find(|event| event.position() == position) else {
            return false;
        };
        let (epoch, bytes) = (self.position(position).epoch, event.payload_bytes() as u64);
        let record = Record { attempts, error, failed_ms: self.head.now_ms, event };
        self.table.put(key::parked(webhook.created, position), to_slice(&record));
        Arc::make_mut(&mut webhook.parked.0)
            .insert(position, Entry { epoch, bytes, is_due: false });
        true
    }

    /// Records another failed attempt for a parked event.
    pub(crate) fn park_again(&mut self, webhook: &Webhook, position: LogPosition, error: &str) {
        let stored = self.parked_record(webhook, position);
        let Record { attempts, event, .. } = decode(&stored);
        let (attempts, failed_ms) = (attempts.saturating_add(1), self.head.now_ms);
        let record = Record { attempts, error, failed_ms, event };
        self.table.put(key::parked(webhook.created, position), to_slice(&record));
    }

    pub(crate) fn unpark(&mut self, webhook: &mut Webhook, position: LogPosition) {
        Arc::make_mut(&mut webhook.parked.0).remove(&position);
        self.table.delete(key::parked(webhook.created, position));
    }
}
