//! quorate-machine: declared state machines. A definition describes states, events and transitions as data. Proposals move the instances of a definition.
//! [`Registry`] is the replicated state machine with all definitions and instances.
//!
//! *Knows nothing of* disks, sockets, clocks, Raft roles or HTTP. The only time is the timestamp of the applied entry, and every function is pure.
//!
//! Reading order: [`Definition`] (a machine), [`fire`](fn@fire) (the effect of one proposal), [`Registry`] (the replicated state), [`parse`](fn@parse) (from
//! TOML or JSON to a definition).

#![forbid(unsafe_code)]

mod agenda;
mod any_object;
mod canonical;
mod check_error;
mod command;
mod condition;
mod data;
mod definition;
mod diagnostic;
pub mod diagram;
mod draft;
mod expression;
mod feed;
mod fields;
mod fire;
mod format;
mod hash;
mod hooks;
mod instance;
mod json;
mod keys;
mod levels;
mod limits;
mod lint;
mod machine;
mod members;
mod meter;
mod migration;
mod names;
mod parse;
mod parse_expression;
mod payload;
mod principals;
mod propose_signed;
mod query;
mod reason;
mod registry;
mod reply;
mod request_text;
mod shared_map;
mod signed;
mod snapshot;
mod suggest;
mod table_outcome;
mod take;
mod toml_tree;
mod transaction;
mod transitions;
mod validate;
mod value;
mod wire;
mod wording;

pub use check_error::CheckError;
pub use command::{
    Command, DATA_BYTES_MAX, DEFINITION_BYTES_MAX, Proposal, TRANSACTION_STEPS_MAX, Take, Wish,
};
pub use definition::{BUILT_IN, Definition, InvalidDefinition, StateId};
pub use diagnostic::{Diagnostic, Severity, Span};
pub use expression::ExpressionFault;
pub use feed::{FeedEvent, FeedPage};
pub use fields::{FIELDS_MAX, FieldFault, Misfit};
pub use fire::{Decision, Subject, fire};
pub use format::Format;
pub use hash::Hash;
pub use hooks::{HOOK_ERROR_BYTES_MAX, HOOKS_LEN_MAX, Hook, HookChange, Hooks};
pub use instance::Step;
pub use levels::{CONTEXT_LEVEL, FEATURE_LEVEL_MAX, FEED_LEVEL, PRINCIPALS_LEVEL};
pub use limits::Limits;
pub use meter::Meter;
pub use names::{ID_BYTES_MAX, NAME_BYTES_MAX, check_id, check_name};
pub use parse::{Checked, SOURCE_BYTES_MAX, parse, parse_bytes};
pub use payload::Payload;
pub use principals::{AccessChange, GRANTS_LEN_MAX, Principal, Principals, PublicKey, Requester};
pub use query::{Filter, LIST_SCAN_MAX, QueryError};
pub use quorate_api::feed::{EventFilter, Place};
pub use quorate_api::history::HistoryKind;
pub use quorate_api::outcome::{Committed, Created, Ignored, RejectionCode};
pub use quorate_api::proposal::Expect;
pub use reason::{Reason, ValueOf};
pub use registry::Registry;
pub use reply::{
    DefineOutcome, Defined, InstanceState, Migrated, Rejected, Reply, TableChanged, TakenReply, Transacted,
};
pub use signed::{SIGNED_BYTES_MAX, SignatureFault, SignedProposal, Statement, is_signed};
pub use snapshot::snapshot_totals;
pub use suggest::did_you_mean;
pub use table_outcome::TableOutcome;
pub use validate::{DESCRIPTION_BYTES_MAX, EVENTS_MAX, STATES_MAX, TAGS_MAX, TRANSITIONS_MAX};
