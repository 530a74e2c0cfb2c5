//! The objects of an archive, and what can be restored from them.
//!
//! The leader, a restore and a verification all read an archive through this module, so they cannot
//! disagree about it.

mod catalog;
mod chain;
mod location;
pub(super) mod names;
pub(super) mod objects;
mod ownership;
mod store;

pub use self::catalog::ArchiveSummary;
pub(super) use self::catalog::{Catalog, Fork};
pub use self::chain::RestorableRange;
pub(super) use self::chain::{Link, Route, timestamp};
pub use self::store::Archive;
pub(super) use self::store::in_time;
