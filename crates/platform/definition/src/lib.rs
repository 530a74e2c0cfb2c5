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
//! assert!(door.allowed(&door.configuration(door.initial())).eq(["open"]));
//! # Ok::<(), &str>(())
//! ```
//!
//! A module uses only those above it in this table, and `cargo xtask tidy` checks that.
//!
//! | module | contents |
//! |---|---|
//! | `foundation` | names, limits, hashes, and the [`meter`] that bounds the work of `apply` |
//! | `syntax` | TOML and JSON as one tree with source positions; [`Diagnostic`]s |
//! | [`expr`] | values, types and expressions; [`field`] validates values, and [`object`] reads them from JSON |
//! | `model` | the compiled [`Definition`]: its states, [`task`]s, [`invocation`]s, [`message`]s and [`stream`]s |
//! | `check` | validates a syntax tree and builds the model; [`parse`] starts here |
//! | [`link`], [`diagram`], [`internal`] | checks between machines; diagrams; what converters need |

mod check;
pub mod diagram;
pub mod expr;
mod foundation;
pub mod internal;
pub mod link;
mod model;
mod syntax;

pub use check::parse::{
    BUILT_IN, Checked, InvalidDefinition, MAX_SOURCE_BYTES, parse, parse_bytes,
};
pub use check::schema::JSON_SCHEMA;
pub use expr::{field, object};
pub use foundation::hash::Hash;
pub use foundation::limits::{
    MAX_DESCRIPTION_BYTES, MAX_EVENTS, MAX_INDEX_PARTS, MAX_REGIONS, MAX_RUNNING_TIMERS,
    MAX_STATE_DEPTH, MAX_STATES, MAX_TAGS, MAX_TIMEOUT_MS, MAX_TRANSITIONS, MAX_WILDCARDS,
};
pub use foundation::meter;
pub use foundation::names::{
    LEAF_SEPARATOR, MAX_ID_BYTES, MAX_NAME_BYTES, MAX_PATH_BYTES, NameError, check_event, check_id,
    check_name, check_path, is_built_in_event, is_wildcard, is_within_path,
};
pub use foundation::quote::quoted;
pub use foundation::suggest::did_you_mean;
pub use model::chart::{
    Actions, Assignments, DeclaredError, Handler, Repeat, Schedule, Setting, State, StateId, Timer,
    TimerId, TimerKind, Transition,
};
pub use model::configuration::Configuration;
pub use model::cron::{Cron, CronError, MAX_CRON_BYTES};
pub use model::definition::{Definition, Migration};
pub use model::paths::ancestor_paths;
pub use model::reachability::Position;
pub use model::{invocation, message, stream, task};
pub use syntax::diagnostic::{Diagnostic, Severity, Span};
pub use syntax::format::Format;
