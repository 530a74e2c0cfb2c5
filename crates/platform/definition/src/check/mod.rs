//! Compiles a source into a definition, reporting every error instead of stopping at the first.
//!
//! A module uses only those above it in this table, and `cargo xtask tidy` checks that.
//!
//! | module | contents |
//! |---|---|
//! | [`schema`] | the keys that each part of a definition accepts |
//! | [`draft`] | a validated definition, as it was written |
//! | [`read`], [`write`](mod@write) | from a syntax tree to a draft; from a draft to its canonical tree |
//! | [`reads`] | the parts of built-in events that the expressions of a draft read |
//! | [`build`], [`lint`] | from a draft to a definition; likely mistakes in that definition |
//! | [`parse`] | the entry points, which run these steps |
//!
//! A node runs [`read`] and [`build`] whenever it loads a stored definition, so they must accept all
//! that a release has ever stored. A new refusal belongs in [`lint`], which judges only new content.

mod build;
mod draft;
mod lint;
pub(crate) mod parse;
pub(crate) mod read;
mod reads;
pub(crate) mod schema;
mod write;
