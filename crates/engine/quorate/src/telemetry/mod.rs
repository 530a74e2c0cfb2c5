//! What a node reports about itself: [`metrics`], their export to [`prometheus`], and proposal
//! [`traces`].

pub(crate) mod metrics;
#[cfg(feature = "prometheus")]
pub(crate) mod prometheus;
pub(crate) mod traces;
