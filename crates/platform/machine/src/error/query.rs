//! The error of a query.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use quorate_replica::state_machine::StorageFailure;

/// A page of events ends when their data and contexts reach this size, in bytes. Limiting only
/// their number would allow huge pages.
pub(crate) const PAGE_BYTES: usize = 4 << 20;

/// Returns what a piece of JSON counts against the size of a page, in bytes. Each object counts 64
/// bytes more, because a small one takes a hundred times its size in memory while the page is built.
///
/// ```
/// assert_eq!(quorate_machine::page_bytes(br#"[{"a":1},2]"#), 11 + 64);
/// ```
pub fn page_bytes(json: &[u8]) -> usize {
    json.len() + 64 * json.iter().filter(|byte| **byte == b'{').count()
}

/// The most names compared for a "did you mean" hint. Bounded, because a query may delay `apply`.
pub(crate) const MAX_SUGGESTION_CANDIDATES: usize = 100;

/// The error of a query.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum QueryError {
    /// The feed no longer keeps the events after the requested position.
    #[error("the events after this position are no longer retained")]
    Gone,
    /// The feed position is unknown: it belongs to another cluster, a restore has undone it, or
    /// this view has not reached it.
    #[error("this position is not in the history of this cluster")]
    UnknownPosition,
    /// The store cannot read data that the query needs. Other queries and other nodes may succeed.
    #[error("cannot read the stored state: {message}")]
    Storage {
        /// `InvalidData` if the store is damaged.
        kind: io::ErrorKind,
        /// The store's description of the error.
        message: String,
    },
    /// No machine has this name.
    #[error("machine {machine:?} not found{}", hint(.suggestion.as_ref()))]
    MachineNotFound {
        /// The requested machine name.
        machine: String,
        /// An existing machine name that is similar to the requested name, for a "did you mean"
        /// hint.
        suggestion: Option<String>,
    },
    /// The machine does not have this version.
    #[error("machine {machine:?} has no version {version}; the latest is {latest}")]
    UnknownVersion {
        /// The name of the machine.
        machine: String,
        /// The requested version.
        version: u64,
        /// The newest version of the machine.
        latest: u64,
    },
    /// The machine has no instance with this id.
    #[error("instance {id:?} not found in machine {machine:?}")]
    InstanceNotFound {
        /// The name of the machine.
        machine: String,
        /// The id of the instance.
        id: String,
    },
    /// Neither the newest version of the machine nor an older version with instances has this
    /// state.
    #[error("machine {machine:?} has no state {state:?}{}", hint(.suggestion.as_ref()))]
    UnknownState {
        /// The name of the machine.
        machine: String,
        /// The requested state name.
        state: String,
        /// An existing state name that is similar to the requested name, for a "did you mean" hint.
        suggestion: Option<String>,
    },
    /// A feed filter names a state but no machine, and no machine has this state.
    #[error("no machine has a state {state:?}{}", hint(.suggestion.as_ref()))]
    UnknownStateInAnyMachine {
        /// The requested state name.
        state: String,
        /// An existing state name that is similar to the requested name, for a "did you mean" hint.
        suggestion: Option<String>,
    },
    /// The machine has no task with this name, or no open task with this id.
    #[error("task {task:?} not found in machine {machine:?}{}", hint(.suggestion.as_ref()))]
    TaskNotFound {
        /// The name of the machine.
        machine: String,
        /// The requested task name or task id.
        task: String,
        /// An existing task name that is similar to the requested one, for a "did you mean" hint.
        suggestion: Option<String>,
    },
    /// The instance has no stream with this name.
    #[error("the instance has no stream {stream:?}{}", hint(.suggestion.as_ref()))]
    StreamNotFound {
        /// The requested stream name.
        stream: String,
        /// A declared stream name that is similar to the requested one, for a "did you mean" hint.
        suggestion: Option<String>,
    },
    /// The stream's retention has removed the record at this offset.
    #[error("offset {offset} has expired; the first retained offset is {first_offset}")]
    OffsetExpired {
        /// The requested offset.
        offset: u64,
        /// The lowest offset that the stream still retains.
        first_offset: u64,
    },
    /// The stream has not reached this offset.
    #[error("offset {offset} is beyond the end of the stream, whose next offset is {next_offset}")]
    OffsetBeyondEnd {
        /// The requested offset.
        offset: u64,
        /// The greatest offset at which a read can start.
        next_offset: u64,
    },
    /// An import has reserved this stream offset, and has not written its record yet.
    #[error("the record at offset {offset} has not been imported yet")]
    StreamImporting {
        /// The requested offset.
        offset: u64,
    },
    /// The pagination cursor belongs to a different stream.
    #[error("the cursor is of another stream, or its instance was deleted and the id used again")]
    ForeignCursor,
    /// The pagination cursor was not returned by a previous page of this list.
    #[error("invalid cursor: it is not from this list, or the index that sorted the list is gone")]
    InvalidCursor,
    /// The order of a list is neither the id nor a part of an index.
    #[error("cannot sort by {order_by:?}")]
    InvalidOrder {
        /// The requested order.
        order_by: String,
    },
    /// No index has the instances that match the filter in the requested order.
    #[error("no index serves the order {order_by} with this filter")]
    MissingIndex {
        /// The part by which the list should be sorted.
        order_by: String,
        /// An index that would, as an item of `indexes`.
        index: String,
        /// Whether the machine has new indexes that cannot be used yet.
        is_building: bool,
    },
    /// The `where` expression of a list query is invalid.
    #[error("invalid `where` expression: {what}")]
    Condition {
        /// The error message.
        what: String,
    },
    /// The history no longer has this revision.
    #[error(
        "revision {from} has been compacted; the oldest available revision is {oldest_revision}"
    )]
    Compacted {
        /// The first revision of the instance's history that the query asked for.
        from: u64,
        /// The oldest revision in the history.
        oldest_revision: u64,
    },
}

fn hint(suggestion: Option<&String>) -> String {
    suggestion.map(|name| format!("; did you mean {name:?}?")).unwrap_or_default()
}

/// Runs a query, and converts a storage failure into an error. Queries share their read functions
/// with `apply`, and those functions unwind if the store fails.
pub(crate) fn reading<T>(query: impl FnOnce() -> Result<T, QueryError>) -> Result<T, QueryError> {
    catch_unwind(AssertUnwindSafe(query)).unwrap_or_else(|payload| {
        let failure = payload.downcast().unwrap_or_else(|other| resume_unwind(other));
        let StorageFailure(error) = *failure;
        Err(QueryError::Storage { kind: error.kind(), message: error.to_string() })
    })
}
