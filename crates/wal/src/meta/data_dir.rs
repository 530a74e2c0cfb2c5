//! The data directory of one node, locked while it is in use.

use std::io;

use crate::disk::Disk;
use crate::error::LogError;
use crate::format::segment::SEGMENT_DIR;
use crate::snapshot::file::SNAPSHOT_DIR;

/// A data directory, locked against every other process until this value or the [`crate::Log`] that
/// owns it is dropped.
#[derive(Debug)]
pub struct DataDir<D: Disk> {
    disk: D,
    /// Closing the file releases the lock.
    _lock: D::File,
}

impl<D: Disk> DataDir<D> {
    /// Locks the directory and creates the directories of the segments and of the snapshots.
    ///
    /// # Errors
    /// [`LogError::InUse`] if another process uses the directory; [`LogError::NotWritable`].
    pub fn open(disk: D) -> Result<DataDir<D>, LogError> {
        let lock = disk.lock(LOCK_FILE).map_err(|source| {
            if source.kind() == io::ErrorKind::WouldBlock {
                LogError::InUse
            } else {
                LogError::NotWritable { source }
            }
        })?;
        let directories = disk.create_dir(SEGMENT_DIR).and_then(|()| disk.create_dir(SNAPSHOT_DIR));
        let prepared = directories.and_then(|()| disk.sync_dir(""));
        prepared.map_err(|source| LogError::NotWritable { source })?;
        Ok(DataDir { disk, _lock: lock })
    }

    /// The disk that holds the directory.
    pub fn disk(&self) -> &D {
        &self.disk
    }
}

const LOCK_FILE: &str = "LOCK";
