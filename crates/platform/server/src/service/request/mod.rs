//! What all operations share.
//!
//! - `context`: the caller and the options of a request, and the role checks
//! - `write`: proposing commands
//! - `admission`: how much work each client may have in the log
//! - `shares`: the limits on memory, requests and expensive work
//! - `interrupt`: ending requests that wait or stream

pub(super) mod admission;
pub(super) mod context;
mod cursor;
pub(super) mod interrupt;
pub(super) mod read;
pub(super) mod shares;
pub(super) mod write;
