//! The file of the next segment, written with zeros before the log needs it.
//!
//! The first write to a block that was only reserved also changes metadata of the file system, and each `fdatasync` has
//! to write that as well. With blocks that were written before, a small batch is durable in about half the time.
//!
//! The zeros are written only while the file is no segment yet. So they can never overwrite a batch.

use std::io;

use crate::disk::Disk;
use crate::error::LogError;
use crate::format::segment::reserve;

/// A file of zeros that becomes the next segment. There is at most one, because its file name is fixed.
#[derive(Debug)]
pub struct PreallocatedSegment<F> {
    pub(crate) file: F,
    pub(crate) len: u64,
}

impl<F> PreallocatedSegment<F> {
    /// Reserves a file of `len` bytes and writes it with zeros, durably. This may take a second, so a node does it on a
    /// thread of its own. Call it only with a length from [`Log::preallocation_due`](crate::Log::preallocation_due), and pass the
    /// result to [`Log::set_preallocated`](crate::Log::set_preallocated).
    ///
    /// # Errors
    /// [`LogError::Full`] if the disk has no space for the file: then nothing is left of it. [`LogError::Io`].
    pub fn prepare<D: Disk<File = F>>(disk: &D, len: u64) -> Result<PreallocatedSegment<F>, LogError> {
        let file = reserve(disk, PREALLOCATED_FILE, len)?;
        if let Err(error) = write_zeros(disk, &file, len) {
            // The disk can be full although the file was preallocated: some file systems do not really reserve the space.
            let _ = disk.remove(PREALLOCATED_FILE);
            return Err(LogError::io_or_full("cannot write", PREALLOCATED_FILE, error));
        }
        Ok(PreallocatedSegment { file, len })
    }
}

fn write_zeros<D: Disk>(disk: &D, file: &D::File, len: u64) -> io::Result<()> {
    let zeros = vec![0; STEP_BYTES];
    let mut offset = 0;
    while offset < len {
        let step = usize::try_from(len - offset).map_or(STEP_BYTES, |rest| rest.min(STEP_BYTES));
        disk.write_at(file, &zeros[..step], offset)?;
        // Sync after each small portion of the file. One large sync at the end would delay the syncs of the log.
        disk.sync(file)?;
        offset += step as u64;
    }
    Ok(())
}

/// The state of the pre-zeroed file for the next segment.
#[derive(Debug)]
pub(crate) enum NextFile<F> {
    /// The log has not yet requested a pre-zeroed file for its next segment.
    Missing,
    /// Another thread is preparing the file.
    Requested,
    /// The file is ready to become the next segment.
    Ready(PreallocatedSegment<F>),
    /// The disk had no space for the pre-zeroed file. The log asks for one again after it has moved on to the next segment.
    NoSpace,
}

impl<F> NextFile<F> {
    /// Hands the pre-zeroed file for the next segment to the caller, if the file is ready and is `len` bytes long.
    pub(crate) fn take(&mut self, len: u64) -> Option<PreallocatedSegment<F>> {
        match std::mem::replace(self, NextFile::Missing) {
            NextFile::Ready(preallocated) if preallocated.len == len => return Some(preallocated),
            NextFile::Missing | NextFile::NoSpace => {}
            next @ (NextFile::Requested | NextFile::Ready(_)) => *self = next,
        }
        None
    }
}

/// The name of the file that is filled with zeros in advance and then becomes the next log segment.
pub(crate) const PREALLOCATED_FILE: &str = "wal/next.tmp";
/// How many zeros are written and synced at once, in bytes.
const STEP_BYTES: usize = 256 << 10;
