//! Machines: their definitions, and migrations between versions.

pub(crate) mod definitions;
pub(crate) mod deployment;
