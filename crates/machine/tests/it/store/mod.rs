//! The feed, principals and snapshots.

mod feed;
mod principals;
pub(crate) mod snapshot;
