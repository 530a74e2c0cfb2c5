//! Snapshot files.
//!
//! `file` defines the format and reads it, `writer` creates a snapshot of this node's state, and
//! `incoming` assembles one from the chunks that a peer sends.

pub(crate) mod file;
pub mod incoming;
pub(crate) mod writer;

pub(crate) use file::{file_name, list, parse_name};
