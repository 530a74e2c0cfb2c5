//! Starts the clusters under test and generates load on them.

pub(crate) mod embedded;
pub(crate) mod node;
pub(crate) mod process;
pub(crate) mod production;
pub(crate) mod server;
pub(crate) mod slow_link;
