//! The event log, the quota, principals, snapshots, and failures of the store.

mod failures;
mod feed;
mod large_contexts;
mod metrics;
mod principals;
mod quota;
pub(crate) mod snapshot;
mod space;
mod statistics;
mod time_resets;
