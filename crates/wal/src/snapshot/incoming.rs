//! Receives a snapshot from a peer, chunk by chunk, into a temporary file.
//!
//! Each chunk is verified on arrival. Chunks survive a restart, so an interrupted transfer resumes
//! where it stopped. The file gets a snapshot's name when the log installs it.

use std::io;

use bytes::Bytes;
use quorate_raft::snapshot::{SnapshotId, SnapshotMeta};

use crate::disk::Disk;
use crate::error::LogError;
use crate::log::read::read_chunk;
use crate::snapshot::file::{
    Header, Origin, SNAPSHOT_DIR, SnapshotOptions, extend_checksum, file_name,
};

/// An incomplete snapshot from a peer. There is at most one.
#[derive(Debug)]
pub struct IncomingSnapshot<D: Disk> {
    disk: D,
    file: D::File,
    options: SnapshotOptions,
    header: Header,
    /// The number of the next snapshot chunk to receive. Invariant: all earlier chunks are in the
    /// file and were checked.
    next: u64,
    check: u32,
}

impl<D: Disk + Clone> IncomingSnapshot<D> {
    /// Begins to receive a snapshot; `first` is its header. Chunks of the same snapshot from an
    /// earlier attempt are kept. Chunks of any other snapshot are removed, so that two snapshots
    /// are never mixed.
    ///
    /// # Errors
    /// [`LogError::Corrupt`], [`LogError::ClusterMismatch`], [`LogError::NewerFormat`],
    /// [`LogError::LevelTooNew`] if this node cannot use a snapshot with this header: nothing has
    /// changed. [`LogError::Full`]: the chunks of an earlier attempt are kept. [`LogError::Io`].
    pub fn begin(
        disk: &D,
        options: SnapshotOptions,
        first: &Bytes,
    ) -> Result<IncomingSnapshot<D>, LogError> {
        let header = Header::decode(INCOMING_FILE, first, &options)?;
        let failed = |error| LogError::io_or_full("cannot write", INCOMING_FILE, error);
        match disk.open(INCOMING_FILE) {
            Ok(file) => {
                let front = read_chunk(disk, &file, 0, first.len()).map_err(failed)?;
                if front == *first {
                    let mut incoming = IncomingSnapshot {
                        disk: disk.clone(),
                        file,
                        options,
                        header,
                        next: 1,
                        check: 0,
                    };
                    incoming.resume(first)?;
                    return Ok(incoming);
                }
                disk.remove(INCOMING_FILE).map_err(failed)?;
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed(error)),
        }
        let file = disk.create(INCOMING_FILE).map_err(failed)?;
        disk.write_at(&file, first, 0).map_err(failed)?;
        Ok(IncomingSnapshot { disk: disk.clone(), file, options, header, next: 1, check: 0 })
    }

    /// Resumes a snapshot transfer: keeps the intact chunks at the beginning of the temporary file,
    /// and writes them again. The rewrite is needed after a failed sync, when the page cache may
    /// hold bytes that no later sync would write to the disk.
    fn resume(&mut self, first: &Bytes) -> Result<(), LogError> {
        let failed = |error| LogError::io_or_full("cannot write", INCOMING_FILE, error);
        self.disk.write_at(&self.file, first, 0).map_err(failed)?;
        while let Some((offset, len)) = self.header.chunk_range(self.next) {
            let chunk = read_chunk(&self.disk, &self.file, offset, len)
                .map_err(|error| LogError::io("cannot read", INCOMING_FILE, error))?;
            if self.header.check_chunk(self.options.cluster, self.next, &chunk).is_none() {
                break;
            }
            self.disk.write_at(&self.file, &chunk, offset).map_err(failed)?;
            self.check = extend_checksum(self.check, &chunk);
            self.next += 1;
        }
        Ok(())
    }

    /// The identity of the snapshot.
    pub fn name(&self) -> SnapshotId {
        self.header.name()
    }

    /// The number of the next snapshot chunk to receive; equal to [`IncomingSnapshot::chunks`] if
    /// the snapshot is complete.
    pub fn next(&self) -> u64 {
        self.next
    }

    /// The number of chunks in which the snapshot is sent. The header counts as one chunk.
    pub fn chunks(&self) -> u64 {
        1 + self.header.chunks()
    }

    /// Stores the next chunk of the incoming snapshot. Returns false and changes nothing if `chunk`
    /// is out of order or damaged.
    ///
    /// # Errors
    /// [`LogError::Full`]: request the chunk again when there is space. [`LogError::Io`].
    pub fn take(&mut self, number: u64, chunk: &Bytes) -> Result<bool, LogError> {
        let whole = self.header.check_chunk(self.options.cluster, number, chunk).is_some();
        if number != self.next || !whole {
            return Ok(false);
        }
        let (offset, _) = self.header.chunk_range(number).expect("a verified chunk has an offset");
        let written = self.disk.write_at(&self.file, chunk, offset);
        written.map_err(|error| LogError::io_or_full("cannot write", INCOMING_FILE, error))?;
        self.check = extend_checksum(self.check, chunk);
        self.next += 1;
        assert!(self.next <= self.chunks(), "there are no more chunks than the header says");
        Ok(true)
    }

    /// Makes the complete snapshot durable in its temporary file. After that the protocol may
    /// decide to install it.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if the chunks do not match the header: the file was removed.
    /// [`LogError::Io`].
    ///
    /// # Panics
    /// If a chunk is missing.
    pub fn finish(self) -> Result<SnapshotMeta, LogError> {
        assert!(self.next == self.chunks(), "all chunks must have been received");
        if self.check != self.header.check {
            remove(&self.disk)?;
            let reason = "snapshot chunks do not match the header";
            return Err(LogError::corrupt(INCOMING_FILE, 0, reason));
        }
        self.disk
            .sync(&self.file)
            .map_err(|error| LogError::io_or_full("cannot sync", INCOMING_FILE, error))?;
        Ok(self.header.meta)
    }
}

/// Durably renames the completely received snapshot to its final name. From then on the install
/// must be completed: after a crash, the next startup completes it.
pub(crate) fn adopt<D: Disk>(disk: &D, meta: &SnapshotMeta) -> Result<(), LogError> {
    let failed = |error| LogError::io("cannot install", INCOMING_FILE, error);
    let name = file_name(meta.last, Origin::Received);
    match disk.rename(INCOMING_FILE, &name) {
        // The snapshot already has its final name: an earlier attempt to install it renamed it, and
        // then failed because the disk was full.
        Err(error) if error.kind() == io::ErrorKind::NotFound && disk.open(&name).is_ok() => {}
        renamed => renamed.map_err(failed)?,
    }
    disk.sync_dir(SNAPSHOT_DIR).map_err(failed)
}

/// Renames a locally written snapshot file to `INCOMING_FILE`. The log can then install the
/// snapshot as if it came from a peer.
pub(crate) fn stage_as_incoming<D: Disk>(disk: &D, meta: &SnapshotMeta) -> Result<(), LogError> {
    let renamed = disk.rename(&file_name(meta.last, Origin::Taken), INCOMING_FILE);
    renamed.map_err(|error| LogError::io("cannot rename", INCOMING_FILE, error))
}

/// Removes the incomplete snapshot.
pub fn remove<D: Disk>(disk: &D) -> Result<(), LogError> {
    match disk.remove(INCOMING_FILE) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(LogError::io("cannot remove", INCOMING_FILE, error))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// The temporary file for a snapshot that is being received. Its directory entry need not be synced
/// before the snapshot is complete.
const INCOMING_FILE: &str = "snapshot/incoming.part";
