//! Reads the statechart: the tree of states, and their transitions, timers and limits.

mod actions;
pub(super) mod events;
mod limit;
pub(crate) mod outline;
mod send;
mod timers;
pub(crate) mod transitions;
