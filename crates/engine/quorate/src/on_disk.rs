//! The parts of [`OnDisk`](crate::OnDisk), the interface between a node and the `Table` of the crate
//! `quorate-store`. They let the node send, scrub and repair individual files.
//!
//! For a database of your own, implement [`Database`](crate::Database) instead.

pub use quorate_replica::state_machine::{
    Checkpoint, FileInfo, Files, KeyValue, PeerScan, Pinned, Storage,
};
