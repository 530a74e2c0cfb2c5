//! What is stored for a whole stream. A stream to which nothing was appended has no head.

use std::ops::Range;

use quorate_api::stream::StreamExtent;
use quorate_definition::{Definition, Hash};
use serde::{Deserialize, Serialize};

use crate::events::EventId;
use crate::storage::Storage;
use crate::storage::key::{Key, kind, text_of};
use crate::storage::record::decode;

/// The logical size of a head with its index entry.
const HEAD_BYTES: u64 = 128;

/// Identifies a stream, even after the id of its instance was used again.
#[derive(Copy, Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StreamKey<'a> {
    pub(crate) owner: EventId,
    pub(crate) name: &'a str,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Head {
    /// The stream's id in the keys of its records, which keeps those keys short.
    pub(super) number: u64,
    /// Neither its first offset nor its length exceeds its next offset.
    pub(crate) extent: StreamExtent,
    /// The offsets that an import has reserved, and has yet to fill. They lie within `extent`.
    pub(super) missing: Range<u64>,
    /// The client session of that import, if any. No other session may fill the offsets, because it
    /// could be meant for an earlier instance with the same id.
    pub(super) import_session: Option<u128>,
    /// How many of the stored records are items.
    pub(super) stored_items: u64,
    /// The logical size of the stored records.
    pub(super) record_bytes: u64,
    /// The time from which the oldest record's age counts. It is capped if a restore has set log
    /// time back, or that record would keep all later ones from expiring.
    pub(super) oldest_ms: u64,
    /// The log index at which the stream was created, or last received a record.
    pub(crate) index: u64,
    /// The attempts that have appended, and whose end is not written yet.
    pub(crate) open_attempts: u64,
    /// The retention at the last append, so that housekeeping need not look up the machine.
    pub(super) max_items: Option<u64>,
    pub(super) max_age_ms: Option<u64>,
}

fn heads_of(owner: EventId) -> Key {
    Key::new(kind::STREAM).short_number(owner.0)
}

impl StreamKey<'_> {
    pub(super) fn head_key(self) -> Key {
        heads_of(self.owner).text(self.name)
    }

    /// Identifies the stream in a cursor.
    pub(crate) fn fingerprint(self) -> u64 {
        u64::from_be_bytes(Hash::of(&[&*self.head_key()]).first())
    }
}

impl Head {
    /// The head of a stream that has no records at the log index `index`.
    pub(crate) fn empty_at(index: u64) -> Head {
        Head { index, ..Head::default() }
    }

    pub(crate) fn read(storage: &Storage, key: StreamKey<'_>) -> Option<Head> {
        storage.get(&key.head_key()).map(|bytes| decode(&bytes))
    }

    /// Reads all heads of an instance, with the names of their streams.
    pub(crate) fn read_all(storage: &Storage, owner: EventId) -> Vec<(String, Head)> {
        let prefix = heads_of(owner);
        storage
            .scan(&prefix)
            .map(|(key, bytes)| (text_of(&key[prefix.len()..]).to_owned(), decode(&bytes)))
            .collect()
    }

    pub(super) fn assert_invariants(&self) {
        let StreamExtent { first_offset, next_offset, length } = self.extent;
        assert!(first_offset <= next_offset && length <= next_offset);
        assert!(self.stored_items <= next_offset - first_offset);
        let Range { start, end } = self.missing;
        assert!(start == end || (first_offset <= start && start < end && end <= next_offset));
    }

    /// The bytes that the stream counts against the storage quota.
    pub(super) fn size(&self) -> u64 {
        HEAD_BYTES + self.record_bytes
    }

    /// Copies the retention that `definition` declares for the stream.
    pub(super) fn adopt(&mut self, definition: &Definition, name: &str) {
        let declared = definition.stream(name).expect("the version declares the stream");
        self.max_items = declared.max_items;
        self.max_age_ms = declared.max_age_ms;
    }
}
