//! Streams: append-only sequences of records that belong to an instance, but are stored apart from
//! it (`docs/reference/streams.md`, ADR 17).
//!
//! This module knows nothing about states or leases. An instance is identified by the event that
//! created it, its *owner*.
//!
//! | file | contents | keys |
//! |---|---|---|
//! | `command` | what enters the log | |
//! | `head` | what is stored for a whole stream | `STREAM` owner, name |
//! | `record` | an item, or the end of an attempt | `STREAM_RECORD` stream, offset |
//! | `write` | appends and imports records | |
//! | `retention` | removes expired records and deleted streams | `STREAM_DUE` time, stream; `DELETED_STREAM` sequence |
//! | `audit` | recounts, for tests | |

mod audit;
mod command;
mod head;
mod record;
mod retention;
mod write;

use std::ops::Range;

use quorate_api::stream::StreamCursor;
use quorate_definition::field::Field;
use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;
use serde::{Deserialize, Serialize};

pub use self::command::AppendCommand;
pub(crate) use self::command::{check_extents, check_records};
pub(crate) use self::head::{Head, StreamKey};
pub use self::record::{RecordContent, StoredRecord};
use self::retention::Due;
use crate::quota::Quota;
use crate::storage::Storage;

/// Whether stream items that were stored with the type `old` are all valid for the type `new`.
pub(crate) fn admits_stored_items(new: &Field, old: &Field) -> bool {
    new.accepts_all(old) && adds_only_optional_members(new, old)
}

/// Whether all object members that `new` adds to `old` are optional. Stored items get no defaults.
fn adds_only_optional_members(new: &Field, old: &Field) -> bool {
    if let Some(item) = new.item() {
        // A new map can replace an old object, so check its item type against each old member.
        let mut earlier = old.item().into_iter().chain(old.members());
        return earlier.all(|old| adds_only_optional_members(item, old));
    }
    new.members().iter().all(|member| match old.member(&member.name) {
        Some(old) => adds_only_optional_members(member, old),
        None => member.is_optional(),
    })
}

/// Where a read of a stream starts.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum StreamStart {
    /// Starts at the oldest record that has not expired.
    Oldest,
    /// Starts at the record with this offset.
    Offset(u64),
    /// Starts after the last record of an earlier page, given that page's cursor.
    After(StreamCursor),
}

/// The in-memory metadata that all streams share.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Streams {
    last_number: u64,
    /// A lower bound for the first entry in the index of stream expiry times. Scans start here, to
    /// skip the tombstones of entries that were already deleted.
    first_due: Option<Due>,
    /// The sequence numbers of the deleted streams that still have records.
    deleted: Range<u64>,
    /// A compaction waits until the deleted streams with lower sequence numbers are removed.
    awaited: u64,
}

/// Write access to streams. It borrows only the parts of the state that this module may change.
pub(crate) struct StreamWriter<'a> {
    streams: &'a mut Streams,
    storage: &'a mut Storage,
    quota: &'a mut Quota,
    entry: &'a Context,
    meter: &'a Meter,
}

impl Streams {
    pub(crate) fn writer<'a>(
        &'a mut self,
        storage: &'a mut Storage,
        quota: &'a mut Quota,
        entry: &'a Context,
        meter: &'a Meter,
    ) -> StreamWriter<'a> {
        StreamWriter { streams: self, storage, quota, entry, meter }
    }
}
