//! The data directory of one node, locked while it is in use.

use std::io;

use crate::disk::overlay::Overlay;
use crate::disk::{Disk, LockGuard};
use crate::error::LogError;
use crate::format::segment::SEGMENT_DIR;
use crate::format::small_file;
use crate::meta::identity::{NODE_FILE, NODE_MAGIC};
use crate::meta::manifest::{MANIFEST_FILE, MANIFEST_MAGIC};
use crate::snapshot::file::SNAPSHOT_DIR;

/// A data directory, locked against every other process until this value or the [`crate::Log`] that
/// owns it is dropped.
#[derive(Debug)]
pub struct DataDir<D: Disk> {
    disk: D,
    _lock: LockGuard,
}

impl<D: Disk> DataDir<D> {
    /// Locks the directory and creates the directories of the segments and of the snapshots.
    ///
    /// # Errors
    /// [`LogError::InUse`] if another process uses the directory; [`LogError::NotWritable`]; the
    /// errors of [`check_format`].
    pub fn open(disk: D) -> Result<DataDir<D>, LogError> {
        // This comes first, because even taking the lock can create a file.
        check_format(&disk)?;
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

    /// A view of the directory that keeps all changes in memory. It relies on this value's lock.
    pub fn overlay(&self) -> DataDir<Overlay<D>>
    where
        D: Clone,
    {
        DataDir { disk: Overlay::new(self.disk.clone()), _lock: Box::new(()) }
    }

    /// The disk that holds the directory.
    pub fn disk(&self) -> &D {
        &self.disk
    }
}

/// Checks that a data directory is empty or has a format version that this binary reads. Takes no
/// lock and changes nothing.
///
/// # Errors
/// [`LogError::OlderFormat`], [`LogError::NewerFormat`] or [`LogError::Io`]. Damage is not an error
/// here; opening the log reports it.
pub fn check_format<D: Disk>(disk: &D) -> Result<(), LogError> {
    // `LOG` still tells the version if `NODE` is lost or damaged.
    for (name, magic) in [(NODE_FILE, NODE_MAGIC), (MANIFEST_FILE, MANIFEST_MAGIC)] {
        match small_file::read(disk, name, magic) {
            Ok(Some(_)) => return Ok(()),
            Ok(None) | Err(LogError::Corrupt { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

const LOCK_FILE: &str = "LOCK";
