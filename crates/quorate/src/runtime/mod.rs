//! The threads of a running node.
//!
//! [`start`] assembles a node and hands it to the [`supervisor`]. The [`event_loop`] owns the
//! replica: it feeds it the [`event`]s from its inbox and passes blocking work to the [`workers`].

mod bootstrap;
pub(crate) mod clock;
pub(crate) mod event;
pub(crate) mod event_loop;
pub(crate) mod inbox_budget;
pub(crate) mod start;
mod supervisor;
mod tickets;
pub(crate) mod workers;
