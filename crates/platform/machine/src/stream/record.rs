//! The records of a stream, and how they are read.

use quorate_api::stream::{
    AttemptEnd, MAX_PAGE_BYTES, MAX_PAGE_RECORDS, StreamAttempt, StreamExtent, StreamRecord,
};
use serde::{Deserialize, Serialize};

use super::head::Head;
use crate::error::{CheckError, QueryError, malformed};
use crate::storage::key::{Key, kind, last_number};
use crate::storage::record::decode;
use crate::storage::{Storage, broken_invariant};

/// The bytes that the key of a stream record counts against the storage quota.
const KEY_BYTES: usize = 16;

/// A record of a stream, as stored and imported. Its offset is implied by its position.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredRecord {
    /// When the record was appended, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The task attempt that appended the item, or whose end this record marks.
    pub attempt: Option<StreamAttempt>,
    /// The content of the record: an item, or a marker for the end of an attempt.
    pub content: RecordContent,
}

/// The content of a stream record.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RecordContent {
    /// An item, as JSON.
    Item(String),
    /// The end of an attempt that has appended to the stream.
    Ended(AttemptEnd),
}

impl StoredRecord {
    /// Converts exported records, whose offsets must be consecutive.
    pub(crate) fn from_export(records: Vec<StreamRecord>) -> Result<Vec<StoredRecord>, CheckError> {
        if !records.is_sorted_by(|a, b| a.offset.checked_add(1) == Some(b.offset)) {
            return Err(malformed("records")("the offsets must be consecutive"));
        }
        let convert = |record: StreamRecord| {
            let content = match (record.item, record.ended) {
                (Some(item), None) => RecordContent::Item(item.to_string()),
                (None, Some(end)) => RecordContent::Ended(end),
                _ => return Err(malformed("records")("each must have either `item` or `ended`")),
            };
            Ok(StoredRecord { time_ms: record.time_ms, attempt: record.attempt, content })
        };
        records.into_iter().map(convert).collect()
    }

    pub(super) fn item(&self) -> Option<&str> {
        if let RecordContent::Item(item) = &self.content { Some(item) } else { None }
    }

    pub(crate) fn item_mut(&mut self) -> Option<&mut String> {
        if let RecordContent::Item(item) = &mut self.content { Some(item) } else { None }
    }

    fn describe(self, offset: u64) -> StreamRecord {
        let item = self.item().map(|text| {
            serde_json::from_str(text).unwrap_or_else(|_| broken_invariant("an item is not JSON"))
        });
        let ended = if let RecordContent::Ended(end) = self.content { Some(end) } else { None };
        StreamRecord { offset, time_ms: self.time_ms, item, attempt: self.attempt, ended }
    }
}

pub(super) fn records_of(stream: u64) -> Key {
    Key::new(kind::STREAM_RECORD).short_number(stream)
}

pub(super) fn record_key(stream: u64, offset: u64) -> Key {
    records_of(stream).number(offset)
}

/// The bytes that an encoded record counts against the storage quota.
pub(super) fn size_of_record(bytes: &[u8]) -> u64 {
    (KEY_BYTES + bytes.len()) as u64
}

impl Head {
    /// Reads one page of consecutive records, from `offset` on.
    pub(crate) fn read_records(
        &self,
        storage: &Storage,
        offset: u64,
        limit: usize,
    ) -> Result<Vec<StreamRecord>, QueryError> {
        let StreamExtent { first_offset, next_offset, .. } = self.extent;
        if offset < first_offset {
            return Err(QueryError::OffsetExpired { offset, first_offset });
        }
        if offset > next_offset {
            return Err(QueryError::OffsetBeyondEnd { offset, next_offset });
        }
        if self.missing.contains(&offset) {
            return Err(QueryError::StreamImporting { offset });
        }
        // Avoid a seek at the end of the stream, where tailing readers poll.
        if offset == next_offset {
            return Ok(Vec::new());
        }

        let is_before_gap = offset < self.missing.start && !self.missing.is_empty();
        let end = if is_before_gap { self.missing.start } else { next_offset };
        let end = end.min(offset + limit.clamp(1, MAX_PAGE_RECORDS) as u64);
        let stored = storage.range(&record_key(self.number, offset), &record_key(self.number, end));
        let mut records = Vec::new();
        let mut page_bytes = 0;
        for (key, bytes) in stored {
            records.push(decode::<StoredRecord>(&bytes).describe(last_number(&key)));
            page_bytes += bytes.len();
            if page_bytes >= MAX_PAGE_BYTES {
                break;
            }
        }
        Ok(records)
    }
}
