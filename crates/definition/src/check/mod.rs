//! Validates a syntax tree and turns it into a [`draft`], reporting every error instead of stopping
//! at the first.
//!
//! [`document`] is the entry point. [`outline`] finds the tree of states; [`fields`],
//! [`transitions`], [`timers`], [`tasks`], [`invoke`], [`fan_out`], [`send`], [`events`],
//! [`indexes`] and [`migration`] read one part each.
//! [`build`] makes the definition, and [`lint`] examines it. [`keys`], [`members`] and [`wording`]
//! are their helpers.
//!
//! Every node repeats these checks when it applies a definition. A stricter rule therefore changes
//! what `apply` does (`docs/reference/compatibility.md`), unless it is a warning.

pub(crate) mod build;
pub(crate) mod document;
pub(crate) mod draft;
pub(crate) mod events;
pub(crate) mod fan_out;
pub(crate) mod fields;
pub(crate) mod indexes;
pub(crate) mod invoke;
pub(crate) mod keys;
pub(crate) mod lint;
pub(crate) mod members;
pub(crate) mod migration;
pub(crate) mod outline;
#[cfg(test)]
mod schema;
pub(crate) mod send;
pub(crate) mod tasks;
pub(crate) mod timers;
pub(crate) mod transitions;
pub(crate) mod wording;
