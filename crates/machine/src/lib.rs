//! quorate-machine: declared state machines. A definition describes states, events and transitions as data. Proposals move the instances of a definition.
//! [`Registry`] is the replicated state machine with all definitions and instances.
//!
//! *Knows nothing of* disks, sockets, clocks, Raft roles or HTTP. The only time is the timestamp of the applied entry, and every function is pure.
//!
//! Reading order: [`Definition`] (a machine), [`fire`](fn@fire) (the effect of one proposal), [`Registry`] (the replicated state), [`parse`](fn@parse) (from
//! TOML or JSON to a definition).

#![forbid(unsafe_code)]

#[path = "store/indexes.rs"]
mod agenda;
#[path = "command/any_object.rs"]
mod any_object;
#[path = "../../definition/src/syntax/canonical.rs"]
mod canonical;
#[path = "command/error.rs"]
mod check_error;
mod command;
#[path = "apply/condition.rs"]
mod condition;
#[path = "../../definition/src/expr/data.rs"]
mod data;
#[path = "../../definition/src/definition.rs"]
mod definition;
#[path = "../../definition/src/diagnostic.rs"]
mod diagnostic;
#[path = "../../definition/src/diagram.rs"]
pub mod diagram;
#[path = "../../definition/src/check/draft.rs"]
mod draft;
#[path = "../../definition/src/expr/eval.rs"]
mod expression;
#[path = "store/feed.rs"]
mod feed;
#[path = "../../definition/src/check/fields.rs"]
mod fields;
#[path = "apply/fire.rs"]
mod fire;
#[path = "../../definition/src/syntax/format.rs"]
mod format;
#[path = "../../definition/src/hash.rs"]
mod hash;
#[path = "store/instance.rs"]
mod instance;
#[path = "../../definition/src/syntax/json.rs"]
mod json;
#[path = "../../definition/src/check/keys.rs"]
mod keys;
mod limits;
#[path = "../../definition/src/check/lint.rs"]
mod lint;
#[path = "store/machine.rs"]
mod machine;
#[path = "../../definition/src/check/members.rs"]
mod members;
#[path = "../../definition/src/meter.rs"]
mod meter;
#[path = "apply/migration.rs"]
mod migration;
#[path = "../../definition/src/names.rs"]
mod names;
#[path = "../../definition/src/parse.rs"]
mod parse;
#[path = "../../definition/src/expr/parser.rs"]
mod parse_expression;
#[path = "apply/payload.rs"]
mod payload;
#[path = "store/principals.rs"]
mod principals;
#[path = "apply/signed.rs"]
mod propose_signed;
#[path = "store/query.rs"]
mod query;
#[path = "command/reason.rs"]
mod reason;
mod registry;
#[path = "command/reply.rs"]
mod reply;
#[path = "store/request_id.rs"]
mod request_text;
#[path = "command/signed.rs"]
mod signed;
#[path = "wire/snapshot.rs"]
mod snapshot;
#[path = "../../definition/src/suggest.rs"]
mod suggest;
#[path = "command/table_outcome.rs"]
mod table_outcome;
#[path = "apply/take.rs"]
mod take;
#[path = "../../definition/src/syntax/toml.rs"]
mod toml_tree;
#[path = "apply/transaction.rs"]
mod transaction;
#[path = "../../definition/src/check/transitions.rs"]
mod transitions;
#[path = "../../definition/src/check/document.rs"]
mod validate;
#[path = "../../definition/src/syntax/tree.rs"]
mod value;
#[path = "store/webhooks.rs"]
mod webhooks;
mod wire;
#[path = "../../definition/src/check/wording.rs"]
mod wording;

pub use check_error::CheckError;
pub use command::{
    Command, MAX_DATA_BYTES, MAX_DEFINITION_BYTES, MAX_TRANSACTION_STEPS, ProposeCommand, TakeCommand,
    Trigger,
};
pub use definition::{BUILT_IN, Definition, InvalidDefinition, StateId};
pub use diagnostic::{Diagnostic, Severity, Span};
pub use expression::EvalErrorKind;
pub use feed::{FeedEvent, FeedPage};
pub use fields::{FieldError, FieldErrorKind, MAX_FIELDS};
pub use fire::{Decision, EvalContext, fire};
pub use format::Format;
pub use hash::Hash;
pub use instance::StateChange;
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
pub use reason::{FieldSource, Reason};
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
