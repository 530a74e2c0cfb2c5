//! quorate-wal: the write-ahead log, which keeps Raft's log on disk.
//!
//! After [`Log::sync`] has returned, all entries written before the call survive any crash, in order. Entries that were written but not synced may be
//! lost in a crash, but the log never has a gap.
//!
//! Checksums detect damage. If the log can identify the damaged entries, it reports their ids, so that peers can send them again. Otherwise the log
//! refuses to open, and the error names the file and the offset. The log never guesses.
//!
//! This crate stores entries and the hard state (term and vote). It *knows nothing* of roles, quorums, peers, sockets, clocks, threads, or the
//! meaning of a command. It accesses the disk only through the trait [`disk::Disk`].
//!
//! The types enforce this order when a node starts:
//!
//! 1. [`DataDir::open`] locks the data directory.
//! 2. [`Identity::open_or_create`] checks which node owns the directory.
//! 3. [`Log::open`] takes the directory and recovers the log.
//!
//! `docs/log-format.md` describes the format, the crash model and each case of recovery.
//!
//! Reading order:
//!
//! - [`disk`]: the trait for disk access.
//! - `record`, `segment`, [`preallocated`]: the files of the log.
//! - [`log`]: the writer.
//! - `recovery`, `tail`, `salvage`: handling torn writes and damage.
//! - `selection`: choosing the snapshot from which a node starts.
//! - `manifest`: the file that records where the log begins.
//! - `closed`: the proof of a clean shutdown.
//! - `index`, [`read`]: reading entries from the disk.
//! - [`snapshot_file`], [`snapshot_writer`], [`incoming`]: snapshots.
//! - `compaction`, [`identity`], [`inspect`].
//! - `plan`: creating a new cluster from the log of an old cluster or from a backup.

pub mod disk;
pub mod error;
mod format;
mod log;
mod meta;
mod recovery;
mod snapshot;
mod tools;

pub use disk::overlay::{Overlay, OverlayFile};
pub use disk::real::RealDisk;
pub use error::LogError;
pub use log::preallocate::PreallocatedSegment;
pub use log::read::ReadPlan;
pub use log::{Log, WriteRequest};
pub use meta::data_dir::DataDir;
pub use meta::identity::{self, Identity, NodeRecord, Owner, PeerIdentity, owner_of};
pub use meta::tombstone::Tombstone;
pub use recovery::open::LogOptions;
pub use snapshot::file::{MAX_CHUNK_BYTES, SnapshotFile, SnapshotOptions, SnapshotReader};
pub use snapshot::incoming::{self, IncomingSnapshot};
pub use snapshot::writer::SnapshotWriter;
pub use tools::bootstrap::{BootstrapPlan, bootstrap_from_backup, bootstrap_from_log};
pub use tools::inspect;
