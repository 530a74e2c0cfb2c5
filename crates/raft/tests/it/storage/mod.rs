//! Nodes whose disks have lost data.

pub(crate) mod rejoin;
pub(crate) mod repair;
pub(crate) mod rollback;
