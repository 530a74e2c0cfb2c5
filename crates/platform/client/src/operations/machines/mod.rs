//! Machines: their definitions, and the way from one version to the next.

pub(crate) mod definitions;
pub(crate) mod deployment;
