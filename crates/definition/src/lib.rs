//! The language in which Quorate state machines are declared: parser, checker, expressions and
//! diagrams.
//!
//! [`parse`] turns TOML or JSON into an immutable [`Definition`], or into [`Diagnostic`]s
//! that point into the source. The language is described in `docs/reference/machines.md` and
//! `docs/reference/statecharts.md`, and its expressions in `docs/reference/expressions.md`. This
//! crate does no I/O and does not depend on the replication engine.
//!
//! ```
//! use quorate_definition::{Format, parse};
//!
//! let source = r#"
//!     format = 1
//!     machine = "door"
//!     version = 1
//!     initial = "Closed"
//!     states.Closed.on.open = "Open"
//!     states.Open.on.close = "Closed"
//! "#;
//! let door = parse(source, Format::Toml).definition.ok_or("invalid definition")?;
//! assert!(door.allowed(door.initial()).eq(["open"]));
//! # Ok::<(), &str>(())
//! ```
//!
//! A source passes through `syntax` (text to a tree with spans) and `check` (tree to a validated
//! draft), which compiles guards and assignments with [`expr`]. At run time, [`object`] reads the
//! JSON of a proposal, [`field`] validates its values, and [`meter`] bounds the work.

mod check;
pub mod diagram;
pub mod expr;
mod foundation;
pub mod link;
mod model;
mod syntax;
pub mod xstate;

pub use check::parse::{Checked, MAX_SOURCE_BYTES, parse, parse_bytes};
pub use check::read::chart::timers::MAX_RUNNING_TIMERS;
pub use check::read::chart::transitions::MAX_TIMEOUT_MS;
pub use check::read::document::{
    MAX_DESCRIPTION_BYTES, MAX_EVENTS, MAX_STATE_DEPTH, MAX_STATES, MAX_TAGS, MAX_TRANSITIONS,
    MAX_WILDCARDS,
};
pub use expr::{field, object};
pub use foundation::hash::Hash;
pub use foundation::meter;
pub use foundation::names::{
    MAX_ID_BYTES, MAX_NAME_BYTES, MAX_PATH_BYTES, NameError, check_event, check_id, check_name,
    check_path, is_built_in_event, is_wildcard, is_within_path,
};
pub use foundation::suggest::did_you_mean;
pub use model::chart::{
    Assignments, Handler, Repeat, Schedule, Setting, State, StateId, Timer, TimerId, TimerKind,
    Transition,
};
pub use model::cron::{Cron, CronError, MAX_CRON_BYTES};
pub use model::definition::{BUILT_IN, Definition, InvalidDefinition, Migration};
pub use model::paths::ancestor_paths;
pub use model::{fan_out, message, task};
pub use syntax::diagnostic::{Diagnostic, Severity, Span};
pub use syntax::format::Format;
pub use syntax::wording::quoted;

/// A [JSON Schema](https://json-schema.org) (draft 7) of definition files, for editors. It checks
/// their structure, but not their targets or expressions.
pub const JSON_SCHEMA: &str = include_str!("../schema.json");
