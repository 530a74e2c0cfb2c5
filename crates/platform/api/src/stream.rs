//! Streams: the append-only sequences of typed items that an instance has outside its context
//! (`docs/reference/streams.md`).
//!
//! A writer sends an [`Append`], and receives an [`Outcome`](crate::outcome::Outcome). A reader
//! receives a [`StreamPage`], and passes its cursor to fetch the next one.
//!
//! ```
//! use quorate_api::stream::{AttemptEnd, StreamRecord};
//! use serde_json::json;
//!
//! let record: StreamRecord = serde_json::from_value(json!({
//!     "offset": 7,
//!     "time_ms": 1_704_164_645_000_u64,
//!     "attempt": { "task": "reply", "task_id": "t-5be0cd19137e2179-815", "number": 1, "first_offset": 4 },
//!     "ended": "lease_expired"
//! }))?;
//! // The items of this attempt, from offset 4 on, are not a whole reply.
//! assert_eq!(record.ended, Some(AttemptEnd::LeaseExpired));
//! # Ok::<(), serde_json::Error>(())
//! ```

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

pub use crate::token::StreamCursor;
use crate::token::{Lease, TaskId};

/// The largest item, in bytes of JSON.
pub const MAX_ITEM_BYTES: usize = 256 << 10;
/// The maximum number of items or records in an [`Append`].
pub const MAX_APPEND_ITEMS: usize = 1_000;
/// The maximum number of bytes of JSON in all items of an [`Append`].
pub const MAX_APPEND_BYTES: usize = 512 << 10;
/// The maximum number of records in a [`StreamPage`].
pub const MAX_PAGE_RECORDS: usize = 1_000;
/// A [`StreamPage`] ends with the record that brings it to this size, in bytes.
pub const MAX_PAGE_BYTES: usize = 1 << 20;

/// Appends items to a stream, all or none.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Append {
    /// 1 to 1,000 values of the stream's type. Each has at most 256 KiB of JSON, and all together
    /// at most 512 KiB.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub items: Vec<Value>,
    /// For a handler: the lease of its attempt, with which the items are tagged. The append is
    /// rejected with `lease_lost` if the attempt has ended, has timed out or was cancelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<Lease>,
    /// Operators only, instead of `items` and `lease`: exported records with consecutive offsets,
    /// which the import of the instance has reserved. If that had a session, use the same one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub records: Vec<StreamRecord>,
}

/// Items that were appended to a stream.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Appended {
    /// The offset of the first of the items. The others follow it directly.
    pub offset: u64,
    /// The number of items that were ever appended to the stream, including these.
    pub length: u64,
    /// The log index of the append.
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
}

/// A record of a stream. It has either `item` or `ended`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StreamRecord {
    /// The number of records before this one, including those that have expired.
    pub offset: u64,
    /// When the record was appended, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The item. It can be `null` if the stream's type allows that.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub item: Option<Value>,
    /// The attempt that has appended the item, or that has ended. Absent for the items of
    /// transitions and of callers without a lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<StreamAttempt>,
    /// How `attempt` has ended. None of its items follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<AttemptEnd>,
}

/// Keeps a `null`, which serde would treat as a missing field.
fn present<'de, D: Deserializer<'de>>(source: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(source).map(Some)
}

/// An attempt at a task that has appended to a stream.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StreamAttempt {
    /// The name of the task.
    pub task: String,
    /// Identifies the task through all its attempts.
    pub task_id: TaskId,
    /// The number of the attempt, from 1. It repeats after a release or an operator's retry.
    pub number: u32,
    /// The offset of the attempt's first item, which identifies the attempt within the stream. A
    /// reader that has started after this offset has only a part of the attempt's items.
    pub first_offset: u64,
}

/// How an attempt has ended. Only with `completed` are its items all that it meant to append.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum AttemptEnd {
    /// The handler succeeded, and all its items were stored.
    Completed,
    /// The handler succeeded, but items may be missing: an append failed, or the cluster was
    /// restored from a backup during the attempt.
    Incomplete,
    /// The handler failed, or an operator ran it again because its output was invalid.
    Failed,
    /// The attempt took longer than the task's `timeout`.
    TimedOut,
    /// The worker neither renewed its lease nor reported in time.
    LeaseExpired,
    /// The worker released the task, for example because it was stopping.
    Released,
    /// The task was cancelled, for example because the instance left its state.
    Cancelled,
    /// An end that this client does not know. No server sends it.
    #[serde(other)]
    Other,
}

impl AttemptEnd {
    /// Returns the name that the end has in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            AttemptEnd::Completed => "completed",
            AttemptEnd::Incomplete => "incomplete",
            AttemptEnd::Failed => "failed",
            AttemptEnd::TimedOut => "timed_out",
            AttemptEnd::LeaseExpired => "lease_expired",
            AttemptEnd::Released => "released",
            AttemptEnd::Cancelled => "cancelled",
            AttemptEnd::Other => "other",
        }
    }
}

/// Which records a stream has.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StreamExtent {
    /// The offset of the oldest record that has not expired, or `next_offset` if there is none.
    pub first_offset: u64,
    /// The offset of the next record to be appended.
    pub next_offset: u64,
    /// The number of items that were ever appended. The ends of attempts do not count.
    pub length: u64,
}

/// Consecutive records of a stream.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct StreamPage {
    /// Oldest first. There may be fewer than the limit if they are large.
    pub records: Vec<StreamRecord>,
    /// Pass this as `after` to continue without a gap or a repeat.
    pub cursor: StreamCursor,
    /// Whether further records can be read immediately.
    pub more: bool,
    /// The offset of the stream's oldest record that has not expired.
    pub first_offset: u64,
    /// The offset of the next record to be appended to the stream.
    pub next_offset: u64,
    /// The number of items that were ever appended. The ends of attempts do not count.
    pub length: u64,
    /// Set if the stream has ended, and no record follows this page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<StreamEnd>,
}

/// The final state that has ended a stream. The deletion of its instance is an error instead.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct StreamEnd {
    /// The final state of the instance.
    pub state: String,
    /// The `error` code of that state, if it declares one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
