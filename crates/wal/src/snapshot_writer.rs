//! Writes a snapshot of this node's own state: under a temporary name, synced, renamed, and the folder synced. A
//! crash leaves the whole snapshot or none. The log is compacted only after [`SnapshotWriter::finish`] has returned.

use std::io;

use bytes::BufMut;
use quorate_raft::planted::{self, Bug};
use quorate_raft::snapshot::{SnapshotMeta, SnapshotName};

use crate::disk::Disk;
use crate::error::LogError;
use crate::segment::BESIDE;
use crate::snapshot_file::{
    Header, Origin, PIECE_BYTES_MAX, PIECE_HEAD_BYTES, SNAPSHOT_DIR, SnapshotOptions, chain, file_name,
    header_len, piece_check,
};

/// A snapshot that is being written. The state is written to it as a stream; at most one piece is in memory.
pub struct SnapshotWriter<D: Disk> {
    disk: D,
    file: D::File,
    options: SnapshotOptions,
    header: Header,
    /// The buffer for the next piece of snapshot data to write. Its first bytes are reserved for the length and the checksum of the piece.
    piece: Vec<u8>,
    /// How many pieces of snapshot data have been written to the file.
    pieces: u64,
    beside: String,
}

impl<D: Disk + Clone> SnapshotWriter<D> {
    /// Begins a snapshot with this metadata. Only one is written at a time: the temporary file of an earlier one is
    /// removed.
    ///
    /// # Errors
    /// [`LogError::Full`] if the disk has no space, else [`LogError::Io`].
    ///
    /// # Panics
    /// If `options.piece_bytes` is out of its range.
    pub fn begin(
        disk: D,
        options: SnapshotOptions,
        meta: SnapshotMeta,
    ) -> Result<SnapshotWriter<D>, LogError> {
        assert!((1..=PIECE_BYTES_MAX).contains(&options.piece_bytes), "a piece fits into one frame");
        assert!(meta.membership_index <= meta.last.index, "a snapshot covers the membership that it carries");
        let beside = format!("{}{BESIDE}", file_name(meta.last, Origin::Taken));
        let failed = |error| failed(&beside, error);
        for name in disk.list(SNAPSHOT_DIR).map_err(failed)? {
            if name.ends_with(BESIDE) {
                disk.remove(&format!("{SNAPSHOT_DIR}/{name}")).map_err(failed)?;
            }
        }
        let file = disk.create(&beside).map_err(failed)?;
        let header = Header {
            header_len: header_len(&meta),
            meta,
            piece_bytes: u32::try_from(options.piece_bytes).expect("the bound fits 32 bits"),
            content_bytes: 0,
            check: 0,
        };
        let mut piece = Vec::with_capacity(PIECE_HEAD_BYTES + options.piece_bytes);
        piece.resize(PIECE_HEAD_BYTES, 0);
        Ok(SnapshotWriter { disk, file, options, header, piece, pieces: 0, beside })
    }

    /// Makes the snapshot durable under its final name.
    ///
    /// # Errors
    /// [`LogError::Full`] if the disk has no space: there is no snapshot, and nothing else has changed.
    /// [`LogError::Io`] is fatal, as for the log.
    pub fn finish(self) -> Result<SnapshotName, LogError> {
        let (disk, beside) = (self.disk.clone(), self.beside.clone());
        let finished = self.complete();
        if matches!(finished, Err(LogError::Full { .. })) {
            let _ = disk.remove(&beside);
        }
        finished
    }

    /// Removes the incomplete snapshot and frees its space.
    ///
    /// # Errors
    /// [`LogError::Io`]: the next [`SnapshotWriter::begin`] removes the file.
    pub fn discard(self) -> Result<(), LogError> {
        self.disk.remove(&self.beside).map_err(|error| LogError::io("cannot remove", &self.beside, error))
    }

    /// The [`LogError`] for an error that the state machine returned while it wrote its state: [`LogError::Full`] if
    /// the disk has no space.
    pub fn failure(&self, error: io::Error) -> LogError {
        failed(&self.beside, error)
    }

    fn complete(mut self) -> Result<SnapshotName, LogError> {
        let beside = self.beside.clone();
        let failed = |error| failed(&beside, error);
        if self.piece.len() > PIECE_HEAD_BYTES {
            self.put_piece().map_err(failed)?;
        }
        assert!(self.pieces == self.header.pieces(), "the pieces hold the whole state");
        let header = self.header.encode(&self.options);
        self.disk.write_at(&self.file, &header, 0).map_err(failed)?;
        if !planted::is(Bug::SnapshotNotSynced) {
            self.disk.sync(&self.file).map_err(failed)?;
        }
        let name = file_name(self.header.meta.last, Origin::Taken);
        self.disk.rename(&self.beside, &name).map_err(failed)?;
        if !planted::is(Bug::SnapshotNameNotSynced) {
            self.disk.sync_dir(SNAPSHOT_DIR).map_err(failed)?;
        }
        Ok(self.header.name())
    }

    fn put_piece(&mut self) -> io::Result<()> {
        let number = self.pieces + 1;
        let content = &self.piece[PIECE_HEAD_BYTES..];
        let len = u32::try_from(content.len()).expect("a piece is at most a few MiB");
        let check = piece_check(self.options.cluster, self.header.meta.last, number, content);
        let mut head = &mut self.piece[..PIECE_HEAD_BYTES];
        head.put_u32_le(len);
        head.put_u32_le(check);
        self.header.content_bytes += u64::from(len);
        let (offset, _) = self.header.place(number).expect("the piece is counted in the length of the state");
        self.disk.write_at(&self.file, &self.piece, offset)?;
        self.header.check = chain(self.header.check, &self.piece);
        self.pieces = number;
        self.piece.truncate(PIECE_HEAD_BYTES);
        Ok(())
    }
}

impl<D: Disk + Clone> io::Write for SnapshotWriter<D> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = PIECE_HEAD_BYTES + self.options.piece_bytes - self.piece.len();
        let len = room.min(bytes.len());
        self.piece.extend_from_slice(&bytes[..len]);
        if len == room {
            self.put_piece()?;
        }
        assert!(
            self.piece.len() < PIECE_HEAD_BYTES + self.options.piece_bytes,
            "a full piece is written at once"
        );
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn failed(name: &str, error: io::Error) -> LogError {
    LogError::of_growing("cannot write", name, error)
}
