//! Expressions for guards, assignments, timers and `where` filters: a statically typed subset of
//! [CEL](https://cel.dev), described in `docs/reference/expressions.md`.
//!
//! [`Expression::parse`] compiles a text against the fields in scope, and [`Expression::eval`]
//! computes its [`Data`]. Evaluation is deterministic and charged to a
//! [`Meter`](crate::meter::Meter), so every node gets the same result or the same error.
//!
//! [`field`] belongs to this module because fields and expressions refer to each other: an
//! expression reads fields, and the default of a field can be an expression.
//!
//! ```
//! use quorate_definition::expr::{Declarations, Expression, Scope};
//! use quorate_definition::meter::Meter;
//!
//! let text = "[1, 2].map(n, timestamp('2028-01-31T09:00:00Z').addMonths(n))";
//! let expression = Expression::parse(text, Declarations { context: &[], event: None })?;
//! let value = expression.eval(&Scope::empty(&Meter::default()))?;
//! assert_eq!(value.to_string(), r#"["2028-02-29T09:00:00Z","2028-03-31T09:00:00Z"]"#);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod backoff;
mod calendar;
pub(crate) mod data;
pub(crate) mod eval;
pub mod field;
mod filter;
pub(crate) mod fit;
mod function;
mod infer;
pub(crate) mod lexer;
pub mod object;
pub(crate) mod parser;
pub(crate) mod reads;
mod time;
mod tree;
pub(crate) mod types;

pub use crate::foundation::double::Double;
pub use calendar::{ZONE_RULE_SECONDS, ZoneRules};
pub use data::Data;
pub use eval::{EvalError, EvalErrorKind, Expression, MAX_EXPRESSION_BYTES, Scope};
pub use filter::{Comparison, IndexPart, ParameterError, Predicate, bind};
pub use parser::{CompileError, Declarations};
pub use time::{Duration, Timestamp};
pub use types::{Kind, Member, Type};
