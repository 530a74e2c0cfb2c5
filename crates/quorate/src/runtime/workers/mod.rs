//! The threads that may block. Each takes jobs from its own bounded queue and reports the results
//! to the event loop.

pub(crate) mod log;
pub(crate) mod snapshot;
