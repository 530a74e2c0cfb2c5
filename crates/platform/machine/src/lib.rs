//! Declared state machines as a replicated
//! [`StateMachine`](quorate_replica::state_machine::StateMachine).
//!
//! The [`Registry`] holds every [`Definition`] and its instances. A [`Command`] changes it and
//! yields a [`Reply`]. The crate is deterministic: its time is the timestamp of the log entry,
//! or a test clock that commands move, and it reaches the disk only through a
//! [`Store`](quorate_store::Store).
//!
//! Each feature is one module, which owns its keys, records, commands and queries. A module uses
//! only those above it in this table, and `cargo xtask tidy` checks that.
//!
//! | module | contents |
//! |---|---|
//! | `limits`, `cost` | the limits on the state, and on the work of one log entry |
//! | `topic` | what an entry has changed, for the requests that wait |
//! | `storage` | the table, and the encoding of keys and records |
//! | `error` | why commands and queries fail |
//! | `test_clock` | a clock that only commands move |
//! | `time_zone` | the replicated rules of time zones, for cron timers |
//! | `chart` | the pure interpreter; [`fire`] decides a single proposal |
//! | `catalog` | definitions and their versions |
//! | `events` | the event log: histories, the feed and retention |
//! | `statistics` | counts and durations of transitions |
//! | `suspension` | the machines whose background work is suspended |
//! | `quota` | how much is stored |
//! | `job` | the queues of work that is left to later entries, such as messages |
//! | `blocked` | waiting work and incidents |
//! | `stream` | the records of streams, and their retention |
//! | [`task`] | the queues and leases of tasks |
//! | `instance` | records and indexes; the `Apply` context in which later modules change them |
//! | `deployment` | adds definitions atomically, if they are compatible with the versions in use |
//! | `invocation` | starts the tasks and children of an instance, and handles their outcomes |
//! | `transition` | the write path; proposals, timers and deletions |
//! | `worker` | polls, reports, and leases that expire |
//! | `append` | writes to a stream without a transition |
//! | `messaging` | delivers messages |
//! | `executor` | runs one job |
//! | `repair` | retries, resolves and discards incidents |
//! | `migration` | moves an instance to a newer version |
//! | `bulk` | jobs that change many instances, incidents or tasks |
//! | `scheduler` | runs the background work of machines round-robin, within one budget |
//! | `access` | principals and signed proposals |
//! | `upgrade` | numbered migrations of the table |
//! | `state` | the [`Registry`]: decodes, dispatches and rolls back commands; the [`View`] |
//! | [`simulation`] | one machine in memory, with a simulated clock |
//!
//! The comments use the terms of `docs/reference/glossary.md`. These are the most frequent, and those
//! that only this crate has:
//!
//! | term | meaning |
//! |---|---|
//! | run | one execution of a state's `invoke`, from entering the state until its work has ended |
//! | item | one task or child instance of a run. A `forEach` has many |
//! | attempt | one execution of a task by a worker, under a lease |
//! | suspect | a task whose worker has gone silent, so that it may have crashed that worker |
//! | table | the ordered key-value store that holds all records. *Metadata* stays in memory |
//! | entry | an entry of the Raft log. In a *wake entry*, the scheduler does background work |
//! | cost, budget | deterministic units of work, which a meter counts; the most that may be spent |
//! | job | a queued piece of background work, such as a message to deliver. Not a *bulk job* |
//! | blocked work | work that has failed: it is *waiting* for a retry, or it is an *incident* |
//! | catch up | to run an instance's overdue timers and deferred events, before anything newer |
//! | housekeeping | the background work that belongs to no machine, such as the retention of the feed |
//! | epoch | a random id of a leader's term. It tells apart log indexes that repeat after a restore |
//! | audit | a check in tests that the records, indexes and counters agree |
//!
//! The definition language is in [`quorate_definition`]. Its main items are re-exported here.

mod access;
mod append;
mod blocked;
mod bulk;
mod catalog;
mod chart;
mod cost;
mod deployment;
mod error;
mod events;
mod executor;
mod instance;
mod invocation;
mod job;
mod limits;
mod messaging;
mod migration;
mod quota;
mod repair;
mod scheduler;
pub mod simulation;
mod state;
mod statistics;
mod storage;
mod stream;
mod suspension;
pub mod task;
mod test_clock;
mod time_zone;
mod topic;
mod transition;
mod upgrade;
mod worker;

pub use access::{
    AccessChange, MAX_GRANTS, MAX_SIGNED_BYTES, Principal, Principals, PublicKey, Requester,
    SignedProposal, Statement, principal_of, verify_signature,
};
pub use append::CHECK_BUDGET;
pub use bulk::{BulkAction, BulkCommand, BulkJob, BulkPosition};
pub use catalog::{DefineOutcome, MAX_DEFINITION_BYTES};
pub use chart::{Decision, EvalContext, Payload, StateChange, Trigger, fire};
pub use deployment::{CanonicalDefinition, DefineCommand, Defined, FileFinding, FindingSeverity};
pub use error::{
    CheckError, FieldSource, Hazard, InstanceState, MAX_DATA_BYTES, MAX_MICROSTEPS, Mismatch,
    QueryError, Reason, Rejected, SignatureError, TableOutcome, page_bytes,
};
pub use events::{COMPACTION_DELAY_MS, FeedEvent, FeedPage, Purge};
pub use instance::{
    ChangeFilter, Committed, Created, Deferred, Deleted, Filter, Ignored, Import, ImportCommand,
    MAX_LIST_SCAN, ProposeCommand, StateUsage, Tally,
};
pub use invocation::RepairAction;
pub use limits::{Limits, MAX_STATES_IN_USE};
pub use migration::{MigrateCommand, MigratedGroup};
pub use quorate_api::feed::{EventFilter, LogPosition, Position};
pub use quorate_api::history::HistoryKind;
pub use quorate_api::outcome::RejectionCode;
pub use quorate_api::proposal::Expect;
pub use quorate_api::storage::{StorageChange, StorageSettings, StorageUsage};
pub use quorate_api::token::Etag;
pub use quorate_definition::expr::{EvalError, EvalErrorKind, Kind, Timestamp, bind};
pub use quorate_definition::field::{Field, FieldError, FieldErrorKind};
pub use quorate_definition::meter::Meter;
pub use quorate_definition::task::Task as TaskDefinition;
pub use quorate_definition::{
    BUILT_IN, Checked, Configuration, Definition, Diagnostic, Format, Hash, JSON_SCHEMA,
    LEAF_SEPARATOR, MAX_ID_BYTES, MAX_NAME_BYTES, MAX_SOURCE_BYTES, NameError, Severity, Span,
    StateId, check_event, check_id, check_name, check_path, diagram, did_you_mean,
    is_built_in_event, is_wildcard, is_within_path, link, parse, parse_bytes,
};
pub use quorate_store::Tuning;
pub use repair::RepairCommand;
pub use state::{
    ApplyObserver, Command, FinalOutcome, MAX_FEATURE_LEVEL, MAX_TRANSACTION_STEPS, Registry,
    Reply, StateObserver, TableChanged, Transacted, View, check_deployment, snapshot_totals,
};
pub use statistics::{
    Activity, Counted, MAX_SERIES, MAX_SERIES_PER_MACHINE, MAX_TRIGGERS_PER_EDGE, OVERFLOW_LABEL,
    Series,
};
pub use stream::{AppendCommand, RecordContent, StoredRecord, StreamStart};
pub use test_clock::{ClockCommand, PendingWork};
pub use time_zone::{TimeZoneError, TimeZones};
pub use topic::Topic;
