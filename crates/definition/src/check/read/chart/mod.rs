//! Reads the statechart: the tree of states, and their transitions, timers and limits.

pub(crate) mod events;
pub(crate) mod outline;
pub(crate) mod send;
pub(crate) mod timers;
pub(crate) mod transitions;
