//! Reading instances, and following their changes.

pub(crate) mod list;
pub(crate) mod query;
pub(crate) mod wait;
pub(crate) mod watch;
