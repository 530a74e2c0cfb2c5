//! Throughput and latency of a healthy cluster, and the baselines to compare them with.

pub(crate) mod children;
pub(crate) mod compare;
pub(crate) mod connector;
pub(crate) mod engine;
pub(crate) mod floor;
pub(crate) mod live;
pub(crate) mod queries;
pub(crate) mod reads;
