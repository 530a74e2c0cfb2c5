//! What the upload needs from its cluster. The tests put a simulated one in its place.

use quorate::ClusterId;
use quorate::internal::{Entry, SnapshotMeta};
use quorate::on_disk::FileInfo;
use quorate_api::feed::Position;
use quorate_machine::Purge;

use crate::backup::Result;
use crate::backup::archive::names::PartName;

/// The state of the cluster, as a linearizable read sees it.
#[derive(Copy, Clone)]
pub(in crate::backup) struct Present {
    pub(in crate::backup) cluster: ClusterId,
    /// The last entry that was applied.
    pub(in crate::backup) index: u64,
    /// The log time. No later entry has a timestamp up to this one.
    pub(in crate::backup) complete_ms: u64,
    /// The end of the feed.
    pub(in crate::backup) position: Option<Position>,
    /// The number of purges so far.
    pub(in crate::backup) purges: u64,
    /// The last compaction that the node's files reflect.
    pub(in crate::backup) compacted_index: u64,
    /// Whether the cluster has had an archive at this location.
    pub(in crate::backup) knows_location: bool,
}

pub(in crate::backup) trait Source {
    type Checkpoint: Checkpoint;

    async fn present(&self) -> Result<Present>;

    /// The least amount of log, in bytes, after which a new base is due.
    fn min_log_bytes(&self) -> u64;

    /// Whether a position is from this cluster's history.
    async fn has_position(&self, position: Position) -> Result<bool>;

    /// Commits an entry that makes [`Present::knows_location`] true.
    async fn remember_location(&self) -> Result<()>;

    /// Returns the next entries from the index `from`, which must have been applied. There are none if
    /// that entry is gone, or must not be restored.
    async fn entries(&self, from: u64) -> Result<Vec<Entry>>;

    /// Keeps the entries after this index, if there is disk space.
    async fn retain_log(&self, after: u64);

    /// Returns the next purges from this number on, as far as they are still listed.
    async fn purges(&self, first: u64) -> Result<Vec<Purge>>;

    /// Takes a checkpoint that is at least as new as the present.
    async fn checkpoint(&self) -> Result<Self::Checkpoint>;
}

pub(in crate::backup) trait Checkpoint {
    fn meta(&self) -> &SnapshotMeta;

    fn state(&self) -> &[u8];

    fn files(&self) -> &[FileInfo];

    /// Compares one of the files with its checksum.
    async fn verify(&self, file: usize) -> Result<()>;

    async fn read(&self, file: usize, part: PartName) -> Result<Vec<u8>>;
}
