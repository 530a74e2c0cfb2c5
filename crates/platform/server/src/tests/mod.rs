//! Tests of whole servers. They are part of the library, because many of them look inside.

mod authorization;
mod batches;
mod config;
mod http;
mod import;
mod incidents;
mod limits;
mod links;
mod metrics;
mod panics;
mod revocation;
mod signatures;
mod start;
mod storage;
mod streams;
pub(crate) mod support;
mod tasks;
mod upgrades;
