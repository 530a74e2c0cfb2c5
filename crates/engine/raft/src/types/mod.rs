//! The vocabulary of the protocol: plain data without behaviour.
//!
//! Ids, terms and indices are defined here. The submodules add log [entries](entry), the
//! [messages](message) between nodes, [snapshot] metadata, [feature levels](level), and the
//! [baseline] of a level.

pub mod baseline;
pub mod entry;
mod format;
mod id;
pub mod level;
pub mod mac;
pub mod message;
pub mod on_disk;
pub mod snapshot;

pub use format::{FIRST_FORMAT, FORMAT_VERSION, is_readable};
pub use id::*;
