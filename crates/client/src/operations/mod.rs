//! The methods of [`Client`](crate::Client), one for each operation of the API, grouped by
//! resource. An operation with options returns a builder, which is defined beside it; `draft` has
//! what the builders share. The plain administrative methods are `generated`.

#[macro_use]
pub(crate) mod draft;

mod access;
pub(crate) mod backup;
pub(crate) mod batch;
pub(crate) mod bulk;
mod cluster;
pub(crate) mod deployment;
mod generated;
pub(crate) mod incidents;
pub(crate) mod leases;
pub(crate) mod list;
pub(crate) mod machines;
pub(crate) mod migration;
pub(crate) mod pipeline;
pub(crate) mod read;
mod tasks;
pub(crate) mod transaction;
pub(crate) mod wait;
pub(crate) mod watch;
pub(crate) mod write;
