//! Expressions for guards, assignments, timeouts and `where` filters: a statically typed subset of
//! [CEL](https://cel.dev).
//!
//! [`Expression::parse`] compiles a text against the fields in scope, and [`Expression::eval`]
//! computes its [`Data`]. Evaluation is deterministic and charged to a
//! [`Meter`](crate::meter::Meter), so every node gets the same result or the same error.

mod backoff;
pub(crate) mod data;
pub(crate) mod eval;
pub(crate) mod parser;

pub use data::{Data, Type};
pub use eval::{EvalError, EvalErrorKind, Expression, MAX_EXPRESSION_BYTES, Scope};
pub use parser::{CompileError, Declarations};
