//! Commands that run a node or work on its files. None of them is a client of a running cluster.

pub(crate) mod config;
pub(crate) mod log;
pub(crate) mod recover;
pub(crate) mod server;
