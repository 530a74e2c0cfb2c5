//! How little one client can slow the others down.

pub(crate) mod neighbour;
pub(crate) mod watchers;
