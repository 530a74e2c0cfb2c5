//! Changing instances, one at a time or many together.

pub(crate) mod batch;
pub(crate) mod bulk;
pub(crate) mod pipeline;
pub(crate) mod single;
pub(crate) mod transaction;
