//! quorate-log: the write-ahead log, which keeps Raft's log on disk.
//!
//! After [`Log::sync`] has returned, all entries written before are on the disk in order, after any crash. Entries
//! that were written but not synced may be there or not, but never after a gap. Damage is found by checksums and
//! reported: either as entries whose ids are known and whose bytes peers can send again, or, if the extent of the
//! loss is unknown, as an error with file and offset, and the log refuses to open. The log never guesses.
//!
//! *Knows* entries and hard state as bytes with an index. *Knows nothing of* roles, quorums, peers, sockets, clocks,
//! threads, or the meaning of a command; of a disk only the trait [`disk::Disk`].
//!
//! The types enforce the order of a start: [`DataDir::open`] locks the folder, [`Identity::open_or_create`] checks
//! its owner, [`Log::open`] takes the folder and recovers the log. `docs/log-format.md` describes the format, the
//! crash model and each case of recovery.
//!
//! Reading order: [`disk`] (the trait), `record`, `segment` and [`spare`] (the files), [`log`] (the writer),
//! `recovery`, `tail` and `salvage` (a torn tail or damage), `meeting` (the snapshot from which a node starts),
//! `manifest` (where the log begins), `closed` (the proof of a clean shutdown), `index` and [`read`] (reading entries
//! back), [`snapshot_file`] with [`snapshot_writer`] and [`incoming`] (snapshots), `compaction`, [`identity`],
//! [`inspect`], `founding` (a new cluster from the log of an old one or from a backup).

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
pub use identity::{Identity, Wanted, owner_of};
pub use incoming::Incoming;
pub use log::{Content, Log};
pub use open::LogOptions;
pub use overlay::Overlay;
pub use read::ReadPlan;
pub use real_disk::RealDisk;
pub use snapshot_file::{SnapshotFile, SnapshotOptions, SnapshotReader};
pub use snapshot_writer::SnapshotWriter;
pub use spare::Spare;
