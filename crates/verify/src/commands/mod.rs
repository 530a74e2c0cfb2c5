//! The subcommands.

pub(crate) mod coverage;
pub(crate) mod damage;
pub(crate) mod explore;
pub(crate) mod linearizability;
pub(crate) mod parallel;
pub(crate) mod partitions;
pub(crate) mod run;
pub(crate) mod shrink;
pub(crate) mod sweep;
