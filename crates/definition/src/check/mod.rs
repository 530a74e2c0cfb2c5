//! Validates a syntax tree and turns it into a [`draft`], reporting every error instead of stopping
//! at the first.
//!
//! [`document`] is the entry point; [`fields`], [`transitions`], [`indexes`] and [`migration`] read
//! one part each, and [`lint`] adds warnings. [`keys`], [`members`] and [`wording`] are their
//! helpers.
//!
//! Every node repeats these checks when it applies a definition. A stricter rule must therefore
//! depend on a new feature level, or be a warning.

pub(crate) mod document;
pub(crate) mod draft;
pub(crate) mod fields;
pub(crate) mod indexes;
pub(crate) mod keys;
pub(crate) mod lint;
pub(crate) mod members;
pub(crate) mod migration;
pub(crate) mod transitions;
pub(crate) mod wording;
