//! Declared state machines as a replicated
//! [`StateMachine`](quorate_replica::state_machine::StateMachine).
//!
//! The [`Registry`] holds every [`Definition`] and its instances. A [`Command`] changes it and
//! yields a [`Reply`]. The crate is deterministic: its only clock is the timestamp of the log
//! entry, and it reaches the disk only through a [`Store`](quorate_store::Store).
//!
//! | module | contents |
//! |---|---|
//! | `command` | commands, replies and rejection reasons, and the checks that need no state |
//! | `apply` | the effect of each command; [`fire`](fn@fire) decides a single proposal |
//! | `store` | the state: machines, instances, indexes, the event log, principals and webhooks |
//! | `query` | read-only queries, on a [`View`] |
//! | [`task`] | the work that states invoke: its commands, its state and its queries |
//! | [`simulation`] | one machine in memory, with a simulated clock |
//! | `time_zone` | the replicated rules of time zones, for cron timers |
//! | `wire` | the Protocol Buffers encoding of commands and replies |
//!
//! The definition language is in [`quorate_definition`]. Its main items are re-exported here.

mod apply;
mod command;
mod limits;
mod query;
mod registry;
pub mod simulation;
mod store;
pub mod task;
mod time_zone;
mod wire;

pub use apply::chart::MAX_MICROSTEPS;
pub use apply::fire::{Decision, EvalContext, fire};
pub use apply::payload::Payload;
pub use command::bulk::{BulkAction, BulkCommand, BulkReply};
pub use command::error::CheckError;
pub use command::import::ImportCommand;
pub use command::reason::{FieldSource, Reason};
pub use command::reply::{
    DefineOutcome, Defined, InstanceState, Migrated, Rejected, Reply, TableChanged, Transacted,
};
pub use command::signed::{
    MAX_SIGNED_BYTES, SignatureError, SignedProposal, Statement, verify_signature,
};
pub use command::table_outcome::TableOutcome;
pub use command::webhook::{
    DeliveryFailure, FailureKind, MAX_WEBHOOK_ERROR_BYTES, WebhookChange, WebhookSettings,
};
pub use command::{
    Command, MAX_DATA_BYTES, MAX_DEFINITION_BYTES, MAX_TRANSACTION_STEPS, ProposeCommand, Trigger,
};
pub use limits::{Limits, MAX_STATES_IN_USE, Tuning};
pub use query::QueryError;
pub use query::count::Tally;
pub use query::feed::{FeedEvent, FeedPage};
pub use query::instances::{Filter, MAX_LIST_SCAN};
pub use query::metrics::{Activity, StateUsage};
pub use quorate_api::feed::{EventFilter, LogPosition, Position};
pub use quorate_api::history::HistoryKind;
pub use quorate_api::outcome::{Committed, Created, Ignored, RejectionCode};
pub use quorate_api::proposal::Expect;
pub use quorate_api::storage::{StorageChange, StorageSettings, StorageUsage};
pub use quorate_api::token::Etag;
pub use quorate_definition::expr::{EvalError, EvalErrorKind, Kind, Timestamp};
pub use quorate_definition::field::{Field, FieldError, FieldErrorKind};
pub use quorate_definition::meter::Meter;
pub use quorate_definition::task::{STOPPED_EVENT, Task as TaskDefinition};
pub use quorate_definition::{
    BUILT_IN, Checked, Definition, Diagnostic, Format, Hash, JSON_SCHEMA, MAX_ID_BYTES,
    MAX_NAME_BYTES, MAX_SOURCE_BYTES, NameError, Severity, Span, StateId, check_event, check_id,
    check_name, check_path, diagram, did_you_mean, is_wildcard, is_within_path, parse, parse_bytes,
    xstate,
};
pub use registry::{ApplyObserver, MAX_FEATURE_LEVEL, Registry, StateObserver};
pub use store::View;
pub use store::checkpoint::snapshot_totals;
pub use store::counters::{Counted, MAX_SERIES, MAX_SERIES_PER_MACHINE, OVERFLOW_LABEL, Series};
pub use store::instance::StateChange;
pub use store::parked::{MAX_PARKED_BYTES, MAX_PARKED_EVENTS, Parked, ParkedEvents};
pub use store::principals::{
    AccessChange, MAX_GRANTS, Principal, Principals, PublicKey, Requester, principal_of,
};
pub use store::statistics::MAX_TRIGGERS_PER_EDGE;
pub use store::webhooks::{MAX_WEBHOOKS, Retry, Webhook, Webhooks};
pub use time_zone::{TimeZoneError, TimeZones};
