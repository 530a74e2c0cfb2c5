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
mod instance;
mod json;
mod keys;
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
mod webhooks;
mod wire;
mod wording;

pub use check_error::CheckError;
pub use command::{
    Command, MAX_DATA_BYTES, MAX_DEFINITION_BYTES, MAX_TRANSACTION_STEPS, ProposeCommand, TakeCommand,
    Trigger,
};
pub use definition::{BUILT_IN, Definition, InvalidDefinition, StateId};
pub use diagnostic::{Diagnostic, Severity, Span};
pub use expression::ExpressionFault;
pub use feed::{FeedEvent, FeedPage};
pub use fields::{FieldFault, MAX_FIELDS, Misfit};
pub use fire::{Decision, Subject, fire};
pub use format::Format;
pub use hash::Hash;
pub use instance::Step;
pub use limits::Limits;
pub use meter::Meter;
pub use names::{MAX_ID_BYTES, MAX_NAME_BYTES, check_id, check_name};
pub use parse::{Checked, MAX_SOURCE_BYTES, parse, parse_bytes};
pub use payload::Payload;
pub use principals::{AccessChange, MAX_GRANTS, Principal, Principals, PublicKey, Requester};
pub use query::{Filter, MAX_LIST_SCAN, QueryError};
pub use quorate_api::feed::{EventFilter, Place};
pub use quorate_api::history::HistoryKind;
pub use quorate_api::outcome::{Committed, Created, Ignored, RejectionCode};
pub use quorate_api::proposal::Expect;
pub use reason::{Reason, ValueOf};
pub use registry::{MAX_FEATURE_LEVEL, Registry};
pub use reply::{
    DefineOutcome, Defined, InstanceState, Migrated, Rejected, Reply, TableChanged, TakenReply, Transacted,
};
pub use signed::{MAX_SIGNED_BYTES, SignatureError, SignedProposal, Statement, verify_signature};
pub use snapshot::snapshot_totals;
pub use suggest::did_you_mean;
pub use table_outcome::TableOutcome;
pub use validate::{MAX_DESCRIPTION_BYTES, MAX_EVENTS, MAX_STATES, MAX_TAGS, MAX_TRANSITIONS};
pub use webhooks::{MAX_WEBHOOK_ERROR_BYTES, MAX_WEBHOOKS, Webhook, WebhookChange, Webhooks};
