//! Audits streams: checks their counters and indexes against their records.

use super::Streams;
use super::head::{Head, StreamKey};
use super::record::{StoredRecord, record_key, records_of, size_of_record};
use super::retention::{DeletedStream, deleted_key};
use crate::storage::Storage;
use crate::storage::audit::Audit;
use crate::storage::record::decode;

impl Streams {
    pub(crate) fn audit_stream(
        &self,
        storage: &Storage,
        key: StreamKey<'_>,
        head: &Head,
        audit: &mut Audit,
    ) {
        audit.expect_key(key.head_key());
        audit.quota_bytes += head.size();
        if let Some(due) = head.due() {
            audit.expect_key(due.key());
            let is_in_time = self.first_due.is_some_and(|first| first <= due);
            audit.require("housekeeping comes when a stream is due", is_in_time, head);
        }

        let first = head.extent.first_offset;
        let imported = first..head.missing.start;
        let appended = first.max(head.missing.end)..head.extent.next_offset;
        let mut items = 0;
        let mut record_bytes = 0;
        for offset in imported.chain(appended) {
            audit.expect_key(record_key(head.number, offset));
            let Some(bytes) = storage.get(&record_key(head.number, offset)) else { continue };
            let record: StoredRecord = decode(&bytes);
            items += u64::from(record.item().is_some());
            record_bytes += size_of_record(&bytes);
            if offset == first {
                audit.require(
                    "a record ages from its time on",
                    head.oldest_ms <= record.time_ms,
                    head,
                );
            }
        }
        audit.compare("items of a stream", head.stored_items, items);
        audit.compare("bytes of a stream", head.record_bytes, record_bytes);
    }

    pub(crate) fn audit_deleted(&self, storage: &Storage, audit: &mut Audit) {
        for key in self.deleted.clone().map(deleted_key) {
            if let Some(stored) = storage.get(&key) {
                audit.records(storage, &records_of(decode::<DeletedStream>(&stored).number));
            }
            audit.expect_key(key);
        }
    }
}
