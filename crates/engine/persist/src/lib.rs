//! The disk work of a node, as synchronous steps over the [`Disk`](quorate_wal::disk::Disk) trait.
//!
//! A step carries out an [`Effect`](quorate_replica::effect::Effect) of the replica, and returns
//! the [`Input`](quorate_replica::input::Input) that answers it, or a [`Failure`]. The caller only
//! decides when it runs. The runtime calls the steps on its threads and logs their results. The
//! simulator calls them in separate events, and injects faults in between.
//!
//! A step that returns a `LogError` fails only if the disk does, and the node must then stop. Where
//! it returns a `Failure`, a full disk is transient and any other error fatal, unless the step says
//! otherwise.
//!
//! - [`log`]: writes, syncs, reads and compacts the log.
//! - [`checkpoint`]: saves a state on disk, in a store or a database.
//! - [`snapshot`]: writes or pins a snapshot of the state.
//! - [`transfer`]: reads chunks of snapshots for peers, and stores those that they send.
//! - [`state`]: opens the state at a start, and replaces it with a snapshot.
//! - [`upgrade`]: describes the data of an earlier release to the peers.

#![expect(missing_debug_implementations, reason = "the steps hold closures and open files")]

pub mod checkpoint;
pub mod failure;
pub mod log;
pub mod snapshot;
pub mod state;
pub mod transfer;
pub mod upgrade;

pub use failure::{Failure, Transient};
pub use snapshot::SnapshotDir;
pub use state::StateDir;
