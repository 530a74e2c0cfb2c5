//! Helpers that run the binary: once, as a `dev` cluster, or as a single server.

pub(crate) mod dev;
pub(crate) mod run;
pub(crate) mod server;
