//! The *head* of a stream: the record with its offsets and sizes, created by the first write.

use std::ops::Range;

use quorate_api::stream::StreamExtent;
use quorate_definition::{Definition, Hash};
use serde::{Deserialize, Serialize};

use crate::events::EventId;
use crate::storage::Storage;
use crate::storage::key::{Key, kind, text_of};
use crate::storage::record::decode;

/// The bytes that a stream counts against the storage quota, in addition to its records.
const HEAD_BYTES: u64 = 128;

/// Identifies a stream by its name and its instance's creation event, since ids can be reused.
#[derive(Copy, Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StreamKey<'a> {
    pub(crate) owner: EventId,
    pub(crate) name: &'a str,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Head {
    /// The stream's id in the keys of its records, which keeps those keys short.
    pub(super) number: u64,
    /// The stream's offset range and length. `first_offset` and `length` are at most `next_offset`.
    pub(crate) extent: StreamExtent,
    /// The offsets that an import has reserved, and has yet to fill. They lie within `extent`.
    pub(super) missing: Range<u64>,
    /// The client session of the import that reserved `missing`. Other sessions may not fill those
    /// offsets, because their records could be meant for an earlier instance with the same id.
    pub(super) import_session: Option<u128>,
    /// The number of stored records that are items, rather than markers for the end of an attempt.
    pub(super) stored_items: u64,
    /// The bytes that the stream's stored records count against the storage quota.
    pub(super) record_bytes: u64,
    /// The timestamp from which the age of the oldest record is measured. It is capped if a restore
    /// sets log time back, because a record from the future would keep later ones from expiring.
    pub(super) oldest_ms: u64,
    /// The log index at which the stream was created, or last received a record.
    pub(crate) index: u64,
    /// The number of task attempts that have appended to the stream and have no end record yet.
    pub(crate) open_attempts: u64,
    /// The stream's `maxItems`, copied at each append so that retention needs no definition.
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

    /// Returns a hash of the stream's identity, which ties a pagination cursor to this stream.
    pub(crate) fn fingerprint(self) -> u64 {
        u64::from_be_bytes(Hash::of(&[&*self.head_key()]).first())
    }
}

impl Head {
    /// Returns the metadata of a stream that has no records as of the log index `index`.
    pub(crate) fn empty_at(index: u64) -> Head {
        Head { index, ..Head::default() }
    }

    pub(crate) fn read(storage: &Storage, key: StreamKey<'_>) -> Option<Head> {
        storage.get(&key.head_key()).map(|bytes| decode(&bytes))
    }

    /// Reads the name and the metadata record of each stream of an instance.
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

    /// Copies the retention limits of the stream `name` from `definition` into this record.
    pub(super) fn adopt(&mut self, definition: &Definition, name: &str) {
        let declared = definition.stream(name).expect("the version declares the stream");
        self.max_items = declared.max_items;
        self.max_age_ms = declared.max_age_ms;
    }
}
