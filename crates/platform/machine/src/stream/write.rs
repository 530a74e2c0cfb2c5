//! Writes stream records, and updates the stream's metadata, its expiry time and the quota.

use quorate_api::stream::{Appended, AttemptEnd, StreamAttempt, StreamExtent};
use quorate_definition::Definition;
use quorate_replica::request::RequestId;

use super::StreamWriter;
use super::head::{Head, StreamKey};
use super::record::{RecordContent, StoredRecord, record_key, size_of_record};
use crate::cost::{INDEX_ENTRY_COST, LOOKUP_COST, record_cost};
use crate::error::Reason;
use crate::storage::record::to_slice;

impl StreamWriter<'_> {
    /// Appends `items` to a stream. They must be non-empty, and validated against `definition`.
    pub(crate) fn append(
        &mut self,
        key: StreamKey<'_>,
        definition: &Definition,
        items: impl IntoIterator<Item = String>,
        attempt: Option<&StreamAttempt>,
    ) -> Appended {
        let old = self.read_head(key);
        let mut head = old.clone().unwrap_or_else(|| self.new_head());
        head.adopt(definition, key.name);
        let offset = head.extent.next_offset;
        if attempt.is_some_and(|attempt| attempt.first_offset == offset) {
            head.open_attempts += 1;
        }
        for item in items {
            self.push(&mut head, attempt.cloned(), RecordContent::Item(item));
            head.extent.length += 1;
        }
        self.trim_and_write(key, old.as_ref(), &mut head);
        self.appended(&head, offset)
    }

    /// The offset that the next record of a stream will have.
    pub(crate) fn next_offset(&self, key: StreamKey<'_>) -> u64 {
        self.read_head(key).map_or(0, |head| head.extent.next_offset)
    }

    /// Appends a record that marks the end of a task attempt, unless the stream has been deleted.
    pub(crate) fn end_attempt(
        &mut self,
        key: StreamKey<'_>,
        attempt: StreamAttempt,
        end: AttemptEnd,
    ) {
        let Some(old) = self.read_head(key) else { return };
        let mut head = old.clone();
        head.open_attempts -= 1;
        self.push(&mut head, Some(attempt), RecordContent::Ended(end));
        self.write_head(key, Some(&old), Some(&head));
    }

    /// Creates a stream for an imported instance, and reserves the offsets in `extent` for records
    /// that are imported later. New appends go after the reserved range.
    pub(crate) fn reserve(
        &mut self,
        key: StreamKey<'_>,
        definition: &Definition,
        extent: StreamExtent,
    ) {
        let missing = extent.first_offset..extent.next_offset;
        let import_session = self.session();
        let mut head = Head { extent, missing, import_session, ..self.new_head() };
        head.adopt(definition, key.name);
        self.write_head(key, None, Some(&head));
    }

    fn session(&self) -> Option<u128> {
        match self.entry.request_id.as_ref()? {
            RequestId::Session { session, .. } => Some(*session),
            RequestId::Key(_) => None,
        }
    }

    /// Stores imported records at the next reserved offsets of a stream, starting at `first`.
    pub(crate) fn import(
        &mut self,
        key: StreamKey<'_>,
        first: u64,
        records: Vec<StoredRecord>,
    ) -> Result<Appended, Reason> {
        let old = self.read_head(key);
        let mut head = old.clone().unwrap_or_default();
        if !head.missing.is_empty() && head.import_session != self.session() {
            return Err(Reason::ReservedByOtherImport);
        }
        if first != head.missing.start || first + records.len() as u64 > head.missing.end {
            return Err(Reason::OffsetsNotReserved { missing: head.missing });
        }
        for (offset, mut record) in (first..).zip(records) {
            // Cap the timestamp, because a future one would keep later records from expiring.
            record.time_ms = record.time_ms.min(self.entry.timestamp_ms);
            self.insert(&mut head, offset, &record);
            head.missing.start += 1;
        }
        self.write_head(key, old.as_ref(), Some(&head));
        Ok(self.appended(&head, first))
    }

    fn new_head(&mut self) -> Head {
        self.streams.last_number += 1;
        Head { number: self.streams.last_number, ..Head::empty_at(self.entry.entry.index.0) }
    }

    fn push(&mut self, head: &mut Head, attempt: Option<StreamAttempt>, content: RecordContent) {
        let record = StoredRecord { time_ms: self.entry.timestamp_ms, attempt, content };
        self.insert(head, head.extent.next_offset, &record);
        head.extent.next_offset += 1;
        head.oldest_ms = head.oldest_ms.min(record.time_ms);
    }

    fn insert(&mut self, head: &mut Head, offset: u64, record: &StoredRecord) {
        let bytes = to_slice(record);
        self.meter.charge(record_cost(bytes.len()));
        if offset == head.extent.first_offset {
            head.oldest_ms = record.time_ms;
        }
        head.stored_items += u64::from(record.item().is_some());
        head.record_bytes += size_of_record(&bytes);
        head.index = self.entry.entry.index.0;
        self.storage.insert(record_key(head.number, offset), bytes);
    }

    fn appended(&self, head: &Head, offset: u64) -> Appended {
        let entry = self.entry.entry;
        Appended { offset, length: head.extent.length, index: entry.index.0, term: entry.term.0 }
    }

    pub(super) fn read_head(&self, key: StreamKey<'_>) -> Option<Head> {
        self.meter.charge(LOOKUP_COST);
        Head::read(self.storage, key)
    }

    /// Replaces a stream's metadata record `old` with `new`. `None` means that there is no stream.
    pub(super) fn write_head(
        &mut self,
        key: StreamKey<'_>,
        old: Option<&Head>,
        new: Option<&Head>,
    ) {
        new.inspect(|head| head.assert_invariants());
        self.meter.charge(2 * INDEX_ENTRY_COST);
        self.quota.resize(old.map_or(0, Head::size), new.map_or(0, Head::size));
        self.schedule(key, old, new);
        match new {
            Some(head) => self.storage.put(key.head_key(), to_slice(head)),
            None => self.storage.delete(key.head_key()),
        }
    }
}
