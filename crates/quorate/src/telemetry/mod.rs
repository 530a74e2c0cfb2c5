//! What a node reports about itself: [`metrics`] and proposal [`traces`].

pub(crate) mod metrics;
pub(crate) mod traces;
