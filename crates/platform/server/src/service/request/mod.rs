//! What all operations share.
//!
//! - `context`: the caller and the options of a request, and the role checks
//! - `read`, `read_rounds`: reading the state
//! - `write`: proposing commands
//! - `apply_time`: each principal's share of the thread that applies commands
//! - `shares`: the limits on memory, requests and expensive work
//! - `interrupt`: ending requests that wait or stream

pub(super) mod apply_time;
pub(super) mod context;
pub(super) mod interrupt;
pub(super) mod read;
pub(super) mod read_rounds;
pub(super) mod shares;
pub(super) mod write;
