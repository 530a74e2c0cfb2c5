//! Zero-fills the next segment's file ahead of time.
//!
//! The first write to a merely allocated block also changes file system metadata, which `fdatasync`
//! must then flush. Syncing a small batch to blocks that were written before takes about half as
//! long.
//!
//! The file gets a segment's name only afterwards, so the zeros can never overwrite a batch.

use std::io;

use crate::disk::Disk;
use crate::error::LogError;
use crate::format::segment::reserve;

/// A file of zeros that becomes the next segment. There is at most one, because its file name is
/// fixed.
#[derive(Debug)]
pub struct PreallocatedSegment<F> {
    pub(crate) file: F,
    pub(crate) len: u64,
}

impl<F> PreallocatedSegment<F> {
    /// Allocates a file of `len` bytes, fills it with zeros and syncs it.
    ///
    /// This can take a second, so call it on a separate thread. Take `len` from
    /// [`Log::preallocation_due`](crate::Log::preallocation_due), and pass the result to
    /// [`Log::set_preallocated`](crate::Log::set_preallocated).
    ///
    /// # Errors
    /// [`LogError::Full`] if there is no space, in which case nothing is left behind; otherwise
    /// [`LogError::Io`].
    pub fn prepare<D: Disk<File = F>>(
        disk: &D,
        len: u64,
    ) -> Result<PreallocatedSegment<F>, LogError> {
        let file = reserve(disk, PREALLOCATED_FILE, len)?;
        if let Err(error) = write_zeros(disk, &file, len) {
            // The disk can be full although the file was preallocated: some file systems do not
            // really reserve the space.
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
        // One large sync at the end would stall the log's own syncs.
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
    /// The disk had no space for the pre-zeroed file. The log asks for one again after it has moved
    /// on to the next segment.
    NoSpace,
}

impl<F> NextFile<F> {
    /// Hands the pre-zeroed file for the next segment to the caller, if the file is ready and is
    /// `len` bytes long.
    pub(crate) fn take(&mut self, len: u64) -> Option<PreallocatedSegment<F>> {
        match std::mem::replace(self, NextFile::Missing) {
            NextFile::Ready(preallocated) if preallocated.len == len => return Some(preallocated),
            NextFile::Missing | NextFile::NoSpace => {}
            next @ (NextFile::Requested | NextFile::Ready(_)) => *self = next,
        }
        None
    }
}

pub(crate) const PREALLOCATED_FILE: &str = "wal/next.tmp";
/// How many zeros are written and synced in one step, in bytes.
const STEP_BYTES: usize = 256 << 10;
