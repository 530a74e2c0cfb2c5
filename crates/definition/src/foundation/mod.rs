//! Small building blocks that depend on no other part of the crate.

pub(crate) mod double;
pub(crate) mod hash;
pub mod meter;
pub(crate) mod names;
pub(crate) mod suggest;
