//! Tests of the table and the stores.

#![expect(clippy::unwrap_used, reason = "tests")]

mod lsm;
mod model;
mod syncs;
mod table;
mod tombstones;
