//! Removes expired records, and the records of deleted streams, in metered steps.

use quorate_definition::meter::{COPY_BYTES_PER_UNIT, Meter};
use serde::{Deserialize, Serialize};

use super::head::{Head, StreamKey};
use super::record::{StoredRecord, record_key, records_of, size_of_record};
use super::{StreamWriter, Streams};
use crate::cost::{INDEX_ENTRY_COST, LOOKUP_COST, SEEK_COST};
use crate::storage::broken_invariant;
use crate::storage::key::{Key, kind, last_number, second_last_number};
use crate::storage::record::{decode, to_slice};

/// Expiry times are rounded up to this interval, so that one wake entry removes many records.
const EXPIRY_INTERVAL_MS: u64 = 1_000;
/// The budget within which an append removes old records that exceed `maxItems`. It suffices unless
/// the old items are much larger than the new ones. Background work removes any remaining excess.
const EXCESS_BUDGET: usize = 30_000;

/// A deleted stream whose records background work has yet to remove.
#[derive(Serialize, Deserialize)]
pub(super) struct DeletedStream {
    pub(super) number: u64,
    /// The offset of the next record to remove. Scans start here, to skip earlier tombstones.
    first_offset: u64,
}

pub(super) fn deleted_key(sequence: u64) -> Key {
    Key::new(kind::DELETED_STREAM).number(sequence)
}

/// An entry in the index of the times at which streams have records to remove.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct Due {
    time_ms: u64,
    stream: u64,
}

impl Due {
    pub(super) fn key(self) -> Key {
        Key::new(kind::STREAM_DUE).number(self.time_ms).number(self.stream)
    }

    fn of_key(key: &[u8]) -> Due {
        Due { time_ms: second_last_number(key), stream: last_number(key) }
    }
}

fn removal_cost(record: &[u8]) -> usize {
    LOOKUP_COST + INDEX_ENTRY_COST + record.len() / COPY_BYTES_PER_UNIT
}

impl Head {
    /// Whether the stream has records that retention could remove. Records are removed in offset
    /// order, so none can be removed while an import is incomplete.
    fn can_remove(&self) -> bool {
        self.missing.is_empty() && self.extent.first_offset < self.extent.next_offset
    }

    fn has_excess(&self) -> bool {
        self.max_items.is_some_and(|max| self.stored_items > max)
    }

    /// Returns when the stream's oldest record expires, or `None` if the stream has no maximum age.
    fn expiry_ms(&self) -> Option<u64> {
        self.oldest_ms.checked_add(self.max_age_ms?)
    }

    pub(super) fn due(&self) -> Option<Due> {
        let time_ms = if self.has_excess() {
            0
        } else {
            self.expiry_ms()?.checked_next_multiple_of(EXPIRY_INTERVAL_MS)?
        };
        self.can_remove().then_some(Due { time_ms, stream: self.number })
    }
}

impl Streams {
    pub(crate) fn wake_at_ms(&self, now_ms: u64) -> Option<u64> {
        if self.deleted.is_empty() {
            self.first_due.map(|due| due.time_ms.max(now_ms))
        } else {
            Some(now_ms)
        }
    }

    /// Makes the current compaction wait until the streams deleted so far are removed. Streams that
    /// are deleted later are not awaited, because they could delay the compaction forever.
    pub(crate) fn await_deleted(&mut self) {
        self.awaited = self.deleted.end;
    }

    pub(crate) fn are_awaited_removed(&self) -> bool {
        self.deleted.start >= self.awaited
    }
}

impl StreamWriter<'_> {
    /// Deletes a stream and frees its quota. Background work removes its records later.
    pub(crate) fn delete(&mut self, key: StreamKey<'_>, head: &Head) {
        self.write_head(key, Some(head), None);
        let deleted = DeletedStream { number: head.number, first_offset: head.extent.first_offset };
        self.storage.insert(deleted_key(self.streams.deleted.end), to_slice(&deleted));
        self.streams.deleted.end += 1;
    }

    /// Updates the stream's entry in the index of expiry times, for a change from `old` to `new`.
    pub(super) fn schedule(&mut self, key: StreamKey<'_>, old: Option<&Head>, new: Option<&Head>) {
        let [old, new] = [old, new].map(|head| head.and_then(Head::due));
        if old == new {
            return;
        }
        if let Some(due) = old {
            self.storage.delete(due.key());
        }
        if let Some(due) = new {
            self.storage.insert(due.key(), to_slice(&key));
            self.streams.first_due = Some(self.streams.first_due.map_or(due, |it| it.min(due)));
        }
    }

    /// Removes old records beyond `maxItems`, then replaces the stream metadata `old` with `head`.
    pub(super) fn trim_and_write(
        &mut self,
        key: StreamKey<'_>,
        old: Option<&Head>,
        head: &mut Head,
    ) {
        if head.has_excess() {
            let own = Meter::new(EXCESS_BUDGET);
            self.remove_while(head, &own, Head::has_excess);
            self.meter.charge(own.spent());
        }
        self.write_head(key, old, Some(head));
    }

    /// Removes a stream's oldest records while `is_due` returns true, until the budget is used up.
    /// The first record is removed even without budget, to guarantee progress.
    fn remove_while(&mut self, head: &mut Head, meter: &Meter, is_due: impl Fn(&Head) -> bool) {
        let now_ms = self.entry.timestamp_ms;
        let mut has_budget = true;
        let mut removed_ms = None;
        while head.can_remove() {
            let key = record_key(head.number, head.extent.first_offset);
            let bytes = self.storage.get(&key);
            let bytes = bytes.unwrap_or_else(|| broken_invariant("a stream lacks a record"));
            meter.charge(removal_cost(&bytes));
            let record: StoredRecord = decode(&bytes);
            // Update the time of the oldest record. Records that a restore has left with future
            // timestamps instead keep one shared time, and expire together.
            if removed_ms.is_some_and(|removed_ms| record.time_ms.min(removed_ms) <= now_ms) {
                head.oldest_ms = record.time_ms.min(now_ms);
            }
            if !has_budget || !is_due(head) {
                return;
            }
            head.extent.first_offset += 1;
            head.stored_items -= u64::from(record.item().is_some());
            head.record_bytes -= size_of_record(&bytes);
            self.storage.delete(key);
            removed_ms = Some(record.time_ms);
            has_budget = !meter.is_exhausted();
        }
    }

    /// Removes the stream records that exceed an age or item limit, until the budget is used up.
    pub(crate) fn remove_expired(&mut self) {
        let now_ms = self.entry.timestamp_ms;
        let is_due =
            |head: &Head| head.has_excess() || head.expiry_ms().is_some_and(|it| it <= now_ms);
        while !self.meter.is_exhausted()
            && let Some(from) = self.streams.first_due.filter(|due| due.time_ms <= now_ms)
        {
            self.meter.charge(SEEK_COST);
            let first = self.storage.scan_from(&Key::new(kind::STREAM_DUE), &from.key()).next();
            let first = first.map(|(entry, key)| (Due::of_key(&entry), key));
            self.streams.first_due = first.as_ref().map(|(due, _)| *due);
            let Some((_, key)) = first.filter(|(due, _)| due.time_ms <= now_ms) else { return };
            let key: StreamKey<'_> = decode(&key);
            let old =
                self.read_head(key).unwrap_or_else(|| broken_invariant("a stream is missing"));
            let mut head = old.clone();
            self.remove_while(&mut head, self.meter, is_due);
            self.write_head(key, Some(&old), Some(&head));
        }
    }

    /// Removes some records of deleted streams, in the order of their deletion.
    pub(crate) fn remove_deleted(&mut self) {
        while !self.streams.deleted.is_empty() && !self.meter.is_exhausted() {
            self.meter.charge(LOOKUP_COST + SEEK_COST);
            let key = deleted_key(self.streams.deleted.start);
            let stored = self.storage.get(&key);
            let DeletedStream { number, first_offset } =
                decode(&stored.unwrap_or_else(|| broken_invariant("a deleted stream is missing")));
            if let Some(first_offset) = self.remove_records(number, first_offset) {
                self.storage.put(key, to_slice(&DeletedStream { number, first_offset }));
            } else {
                self.storage.delete(key);
                self.streams.deleted.start += 1;
            }
        }
    }

    /// Removes a stream's records until the budget is used up. Returns the next offset, if any.
    fn remove_records(&mut self, stream: u64, from: u64) -> Option<u64> {
        let mut keys = Vec::new();
        let mut left = None;
        for (key, record) in self.storage.scan_from(&records_of(stream), &record_key(stream, from))
        {
            if self.meter.is_exhausted() && !keys.is_empty() {
                left = Some(last_number(&key));
                break;
            }
            self.meter.charge(removal_cost(&record));
            // Rebuild the key, because the scanned one could pin its whole block in memory.
            keys.push(record_key(stream, last_number(&key)));
        }
        keys.into_iter().for_each(|key| self.storage.delete(key));
        left
    }
}
