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
//! - `record`, `segment`, [`spare`]: the files of the log.
//! - [`log`]: the writer.
//! - `recovery`, `tail`, `salvage`: handling torn writes and damage.
//! - `meeting`: choosing the snapshot from which a node starts.
//! - `manifest`: the file that records where the log begins.
//! - `closed`: the proof of a clean shutdown.
//! - `index`, [`read`]: reading entries from the disk.
//! - [`snapshot_file`], [`snapshot_writer`], [`incoming`]: snapshots.
//! - `compaction`, [`identity`], [`inspect`].
//! - `founding`: creating a new cluster from the log of an old cluster or from a backup.

pub mod disk;
pub mod error;

mod batch;
mod record;
mod segment;
pub mod spare;

mod index;
pub mod log;
pub mod read;

mod closed;
mod compaction;
pub mod incoming;
mod manifest;
mod meeting;
pub mod snapshot_file;
pub mod snapshot_writer;

mod open;
mod recovery;
mod salvage;
mod scan;
mod tail;

pub mod data_dir;
pub mod identity;
mod small_file;

mod founding;
mod given_up;
mod overlay;

pub mod inspect;
pub mod real_disk;

pub use data_dir::DataDir;
pub use error::LogError;
pub use founding::{Founding, found, found_from_backup};
pub use given_up::GivenUp;
pub use identity::{Identity, NodeRecord, PeerClaim, Wanted, owner_of};
pub use incoming::Incoming;
pub use log::{Content, Log};
pub use open::LogOptions;
pub use overlay::Overlay;
pub use read::ReadPlan;
pub use real_disk::RealDisk;
pub use snapshot_file::{SnapshotFile, SnapshotOptions, SnapshotReader};
pub use snapshot_writer::SnapshotWriter;
pub use spare::Spare;
