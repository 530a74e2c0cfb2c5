//! The snapshot file format: a header, followed by the state in fixed-size chunks.
//!
//! ```text
//!  0                    header length (a multiple of 512)
//!  ├────────────────────┼────────┬─────────┬───────┬────────┬─────────┬───────┬─ ─ ─
//!  │ header … CRC-32C   │ length │ CRC-32C │ chunk │ length │ CRC-32C │ chunk │
//!  └────────────────────┴────────┴─────────┴───────┴────────┴─────────┴───────┴─ ─ ─
//!  header fields, with their sizes in bytes:
//!    magic (8), version (4), group (4), cluster id (16), header length (4), chunk length (4),
//!    length of the data (8), CRC-32C over the lengths and checksums of all chunks (4),
//!    length of the metadata (4), length of the list of attachments (8), their chunks (8), their bytes (8),
//!    metadata (a SnapshotMeta), zero padding, CRC-32C of the header (4)
//! ```
//!
//! The chunks are also the unit of transfer between nodes, and both sender and receiver verify
//! them. Each checksum is seeded with the cluster id, the snapshot's last entry and the chunk
//! number, so a misplaced chunk or one from another snapshot fails it.

use std::io;
use std::path::PathBuf;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_raft::level::Level;
use quorate_raft::snapshot::{LevelTooNew, SnapshotId, SnapshotMeta};
use quorate_raft::types::on_disk::{FileInfo, Files};
use quorate_raft::types::{ClusterId, EntryId, GroupId};

use crate::disk::Disk;
use crate::error::LogError;
use crate::format::version;
use crate::log::read::read_chunk;
use crate::snapshot::attachment::{self, Attachments, MAX_LIST_BYTES, Stored, read_verified};

/// The settings that all snapshots of a node share.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct SnapshotOptions {
    /// The cluster to which the state belongs.
    pub cluster: ClusterId,
    /// The Raft group; always 0 today.
    pub group: GroupId,
    /// The length of a chunk in the snapshots that this node takes, in bytes: at least 1, at most
    /// [`MAX_CHUNK_BYTES`]. A snapshot from a peer keeps its own length.
    pub chunk_bytes: usize,
    /// The highest feature level that this binary supports. A snapshot of a higher level is refused
    /// when its header is read. A caller that does not use the state passes `Level::MAX`.
    pub max_level: Level,
}

/// The origin of a snapshot.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Origin {
    /// This node took the snapshot from its own state. So its log held all entries that the
    /// snapshot covers.
    Taken,
    /// The snapshot came from a peer. Until the snapshot is installed, the log may lack entries
    /// that the snapshot covers.
    Received,
    /// This node's state machine keeps its state on disk. The file holds only the rest, and is valid
    /// only together with storage that opens at its [`SnapshotMeta::checkpoint_id`].
    Checkpoint,
}

impl Origin {
    pub(crate) fn suffix(self) -> &'static str {
        match self {
            Origin::Taken => ".taken",
            Origin::Received => ".received",
            Origin::Checkpoint => ".checkpoint",
        }
    }
}

/// A header that was read and checked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Header {
    pub(crate) meta: SnapshotMeta,
    pub(crate) header_len: u32,
    pub(crate) chunk_bytes: u32,
    /// The length of the data: the list of attachments, and then the state.
    pub(crate) content_bytes: u64,
    pub(crate) check: u32,
    pub(crate) list_bytes: u64,
    pub(crate) attached_chunks: u64,
    pub(crate) attached_bytes: u64,
}

/// An open snapshot with a valid header. It stays readable when the file is removed.
#[derive(Debug)]
pub struct SnapshotFile<D: Disk> {
    disk: D,
    file: D::File,
    name: String,
    header: Header,
    cluster: ClusterId,
    attachments: Attachments,
    /// Whether the attachments are in this file, as in a backup.
    is_backup: bool,
}

impl<D: Disk + Clone> SnapshotFile<D> {
    /// Opens the newest snapshot in the directory, if there is one. Checkpoints do not count.
    ///
    /// # Errors
    /// [`LogError::Corrupt`], [`LogError::ClusterMismatch`] or [`LogError::NewerFormat`] if the
    /// header is not valid; [`LogError::LevelTooNew`]; [`LogError::Io`].
    pub fn newest(
        disk: &D,
        options: &SnapshotOptions,
    ) -> Result<Option<SnapshotFile<D>>, LogError> {
        let Some((last, origin)) = list_full(disk)?.pop() else { return Ok(None) };
        SnapshotFile::open_as(disk, options, last, origin).map(Some)
    }

    /// Opens the snapshot that ends with this entry; `None` if it was removed.
    ///
    /// # Errors
    /// As [`SnapshotFile::newest`].
    pub fn open(
        disk: &D,
        options: &SnapshotOptions,
        last: EntryId,
    ) -> Result<Option<SnapshotFile<D>>, LogError> {
        let found = list_full(disk)?.into_iter().rev().find(|(id, _)| *id == last);
        found.map(|(_, origin)| SnapshotFile::open_as(disk, options, last, origin)).transpose()
    }

    /// Opens the checkpoint that ends with this entry, if there is one.
    ///
    /// # Errors
    /// As [`SnapshotFile::newest`].
    pub fn open_checkpoint(
        disk: &D,
        options: &SnapshotOptions,
        last: EntryId,
    ) -> Result<Option<SnapshotFile<D>>, LogError> {
        let exists = list(disk)?.contains(&(last, Origin::Checkpoint));
        exists.then(|| SnapshotFile::open_as(disk, options, last, Origin::Checkpoint)).transpose()
    }

    /// Opens a backup: a snapshot file outside of a data directory. It may belong to any cluster.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if the file is not a backup, is incomplete, or has a damaged header;
    /// [`LogError::OlderFormat`], [`LogError::NewerFormat`], [`LogError::LevelTooNew`],
    /// [`LogError::Io`].
    pub fn open_backup(
        disk: &D,
        name: &str,
        max_level: Level,
    ) -> Result<SnapshotFile<D>, LogError> {
        let failed = |error| LogError::io("cannot read", name, error);
        let file = disk.open(name).map_err(failed)?;
        let len = disk.len(&file).map_err(failed)?;
        let front = read_chunk(disk, &file, 0, HEADER_FIXED_BYTES).map_err(failed)?;
        if front.is_empty() {
            return Err(LogError::corrupt(name, 0, "the file is empty"));
        }
        if !front.starts_with(&MAGIC[..front.len().min(MAGIC.len())]) {
            return Err(LogError::corrupt(name, 0, "this is not a backup (bad magic number)"));
        }
        let mut cluster = ClusterId([0; 16]);
        if let Some(id) = front.get(CLUSTER_AT..CLUSTER_AT + cluster.0.len()) {
            cluster.0.copy_from_slice(id);
        }
        let options = SnapshotOptions { cluster, group: GroupId(0), chunk_bytes: 1, max_level };
        let header = Header::read(disk, &file, name, &options)?;
        let whole = header.name().bytes;
        if len != whole {
            let reason = format!(
                "the file has {len} bytes, but the complete backup has {whole}; copy it again"
            );
            return Err(LogError::corrupt(name, len.min(whole), reason));
        }
        SnapshotFile::new(disk, file, name.to_owned(), header, cluster, true)
    }

    pub(crate) fn open_as(
        disk: &D,
        options: &SnapshotOptions,
        last: EntryId,
        origin: Origin,
    ) -> Result<SnapshotFile<D>, LogError> {
        let name = file_name(last, origin);
        let failed = |error| LogError::io("cannot read", &name, error);
        let file = disk.open_read_only(&name).map_err(failed)?;
        let header = Header::read(disk, &file, &name, options)?;
        let len = disk.len(&file).map_err(failed)?;
        if header.meta.last != last || header.file_bytes() != len {
            let reason = format!(
                "snapshot has {len} bytes and ends with {}, which contradicts its header or file name",
                header.meta.last
            );
            return Err(LogError::corrupt(&name, len, reason));
        }
        SnapshotFile::new(disk, file, name, header, options.cluster, false)
    }

    pub(crate) fn new(
        disk: &D,
        file: D::File,
        name: String,
        header: Header,
        cluster: ClusterId,
        is_backup: bool,
    ) -> Result<SnapshotFile<D>, LogError> {
        let attachments = header.read_attachments(disk, &file, &name, cluster)?;
        Ok(SnapshotFile { disk: disk.clone(), file, name, header, cluster, attachments, is_backup })
    }

    /// The metadata: what the snapshot covers.
    pub fn meta(&self) -> &SnapshotMeta {
        &self.header.meta
    }

    /// The cluster to which the state belongs.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Identifies the contents: two snapshots with the same id have the same bytes.
    pub fn name(&self) -> SnapshotId {
        self.header.name()
    }

    /// The number of chunks in the snapshot file, without those of attachments. The header counts as
    /// one chunk.
    pub fn chunks(&self) -> u64 {
        1 + self.header.chunks()
    }

    /// The bytes of chunk `number` as they are in the file: chunk 0 is the header, the others hold
    /// the state, each with length and checksum. `None` after the last chunk.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if the disk no longer holds the bytes that were written;
    /// [`LogError::Io`].
    pub fn chunk(&self, number: u64) -> Result<Option<Bytes>, LogError> {
        let read = |range| {
            self.header.read_chunk(&self.disk, &self.file, &self.name, self.cluster, number, range)
        };
        self.header.chunk_range(number).map(read).transpose()
    }

    /// Reads the whole snapshot with its attachments, and checks it.
    ///
    /// # Errors
    /// [`LogError::Corrupt`], [`LogError::Io`].
    pub fn check(&self) -> Result<(), LogError> {
        self.check_up_to(u64::MAX)
    }

    /// As [`check`](Self::check), but of the attachments above `max_bytes` it reads only the end.
    pub(crate) fn check_up_to(&self, max_bytes: u64) -> Result<(), LogError> {
        let mut number = 1;
        let mut check = 0;
        while let Some(chunk) = self.chunk(number)? {
            check = extend_checksum(check, &chunk);
            number += 1;
        }
        self.verify_checksum(check)?;
        for (file, info) in self.list().iter().enumerate() {
            let checked = if info.bytes <= max_bytes {
                read_verified(self, file, |_, _| Ok(()))
            } else {
                self.read(file, info.bytes - 1, &mut [0])
            };
            checked.map_err(|error| self.attachment_error(info, error))?;
        }
        Ok(())
    }

    fn attachment_error(&self, file: &FileInfo, error: io::Error) -> LogError {
        use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
        if !self.is_backup && [InvalidData, NotFound, UnexpectedEof].contains(&error.kind()) {
            let reason = "a file of the snapshot is missing or damaged";
            return LogError::corrupt(&attachment::file_name(&self.name, file), 0, reason);
        }
        error.downcast().unwrap_or_else(|error| LogError::io("cannot read", &self.name, error))
    }

    /// Reads the whole state into memory.
    pub(crate) fn read_state(&self) -> Result<Bytes, LogError> {
        let mut state = Vec::new();
        io::Read::read_to_end(&mut self.reader(), &mut state).map_err(|error| {
            error.downcast().unwrap_or_else(|error| LogError::io("cannot read", &self.name, error))
        })?;
        Ok(state.into())
    }

    /// Compares `check` with the checksum in the header of the snapshot file. The caller computes
    /// `check` over all data chunks of the file.
    fn verify_checksum(&self, check: u32) -> Result<(), LogError> {
        if check == self.header.check {
            return Ok(());
        }
        Err(LogError::corrupt(&self.name, 0, "snapshot chunks do not match the header"))
    }

    /// Returns a reader for the state in this snapshot. It verifies the checksum of each chunk
    /// before it returns bytes from that chunk.
    pub fn reader(&self) -> SnapshotReader<'_, D> {
        let skip = self.header.list_bytes;
        SnapshotReader { file: self, next: 1, rest: Bytes::new(), skip, check: 0 }
    }
}

/// The attachments. Only the snapshot of a state machine on disk has any.
impl<D: Disk + Clone> Files for SnapshotFile<D> {
    fn list(&self) -> &[FileInfo] {
        &self.attachments.files
    }

    fn read(&self, file: usize, mut offset: u64, mut buffer: &mut [u8]) -> io::Result<()> {
        let SnapshotFile { disk, name, header, attachments, .. } = self;
        if !self.is_backup {
            return Stored { disk, snapshot: name, files: self.list() }.read(file, offset, buffer);
        }
        while !buffer.is_empty() {
            let number = attachments.chunk_at(file, offset);
            let piece = attachments.piece(number).filter(|piece| piece.file == file);
            let piece = piece.ok_or(io::ErrorKind::UnexpectedEof)?;
            let range = (piece.backup_offset, CHUNK_HEADER_BYTES + piece.len);
            let chunk = header.read_chunk(disk, &self.file, name, self.cluster, number, range);
            let chunk = chunk.map_err(into_io_error)?;
            let skip = usize::try_from(offset - piece.offset).map_err(io::Error::other)?;
            let rest = chunk.get(CHUNK_HEADER_BYTES + skip..).filter(|rest| !rest.is_empty());
            let len = io::Write::write(&mut buffer, rest.ok_or(io::ErrorKind::UnexpectedEof)?)?;
            offset += len as u64;
        }
        Ok(())
    }

    fn path(&self, file: usize) -> Option<PathBuf> {
        let name = attachment::file_name(&self.name, &self.list()[file]);
        self.disk.real_path(&name).filter(|_| !self.is_backup)
    }
}

/// Damage gets the kind `InvalidData`, and keeps its [`LogError`] inside.
fn into_io_error(error: LogError) -> io::Error {
    if let LogError::Io { source, .. } = error {
        return source;
    }
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Reads the state of a snapshot from beginning to end. An error of kind `InvalidData` means damage
/// and holds the [`LogError`].
pub struct SnapshotReader<'a, D: Disk> {
    file: &'a SnapshotFile<D>,
    next: u64,
    rest: Bytes,
    /// What is left of the list of attachments, which precedes the state.
    skip: u64,
    check: u32,
}

impl<D: Disk> std::fmt::Debug for SnapshotReader<'_, D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotReader").field("file", &self.file.name).finish_non_exhaustive()
    }
}

impl<D: Disk + Clone> io::Read for SnapshotReader<'_, D> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            let Some(chunk) = self.file.chunk(self.next).map_err(into_io_error)? else {
                return self.file.verify_checksum(self.check).map(|()| 0).map_err(into_io_error);
            };
            self.check = extend_checksum(self.check, &chunk);
            self.rest = chunk.slice(CHUNK_HEADER_BYTES..);
            self.next += 1;
            let skipped = usize::try_from(self.skip).unwrap_or(usize::MAX).min(self.rest.len());
            self.rest.advance(skipped);
            self.skip -= skipped as u64;
        }
        let len = buffer.len().min(self.rest.len());
        buffer[..len].copy_from_slice(&self.rest[..len]);
        self.rest.advance(len);
        Ok(len)
    }
}

impl Header {
    /// The header of a snapshot without data.
    pub(crate) fn new(meta: SnapshotMeta, options: &SnapshotOptions) -> Header {
        assert!(
            (1..=MAX_CHUNK_BYTES).contains(&options.chunk_bytes),
            "a chunk fits into one frame"
        );
        Header {
            header_len: header_len(&meta),
            meta,
            chunk_bytes: u32::try_from(options.chunk_bytes).expect("the limit fits in 32 bits"),
            content_bytes: 0,
            check: 0,
            list_bytes: 0,
            attached_chunks: 0,
            attached_bytes: 0,
        }
    }

    /// The number of chunks into which the snapshot's state is split. The header is not counted.
    pub(crate) fn chunks(&self) -> u64 {
        self.content_bytes.div_ceil(u64::from(self.chunk_bytes))
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        u64::from(self.header_len) + self.chunks() * CHUNK_HEADER_BYTES as u64 + self.content_bytes
    }

    pub(crate) fn name(&self) -> SnapshotId {
        let attached = self.attached_bytes + self.attached_chunks * CHUNK_HEADER_BYTES as u64;
        let bytes = self.file_bytes() + attached;
        SnapshotId { last: self.meta.last, bytes, checksum: self.check }
    }

    /// The file offset and the length of chunk `number` of the snapshot. The length includes the
    /// chunk's length field and checksum.
    pub(crate) fn chunk_range(&self, number: u64) -> Option<(u64, usize)> {
        if number == 0 {
            return Some((0, self.header_len as usize));
        }
        let before = number - 1;
        if before >= self.chunks() {
            return None;
        }
        let chunk_bytes = u64::from(self.chunk_bytes);
        let offset =
            u64::from(self.header_len) + before * (CHUNK_HEADER_BYTES as u64 + chunk_bytes);
        let len = chunk_bytes.min(self.content_bytes - before * chunk_bytes);
        let len = usize::try_from(len).expect("a chunk is at most a few MiB");
        Some((offset, CHUNK_HEADER_BYTES + len))
    }

    /// Whether `chunk` is the chunk `number` of this snapshot, whose length is `len`.
    pub(crate) fn is_chunk(
        &self,
        cluster: ClusterId,
        number: u64,
        len: usize,
        chunk: &[u8],
    ) -> bool {
        let Some((mut header, content)) = chunk.split_at_checked(CHUNK_HEADER_BYTES) else {
            return false;
        };
        let stored = (header.get_u32_le() as usize, header.get_u32_le());
        chunk.len() == len
            && stored == (content.len(), chunk_checksum(cluster, self.meta.last, number, content))
    }

    /// Reads and checks the chunk `number`, which has this offset and length in `file`.
    fn read_chunk<D: Disk>(
        &self,
        disk: &D,
        file: &D::File,
        name: &str,
        cluster: ClusterId,
        number: u64,
        (offset, len): (u64, usize),
    ) -> Result<Bytes, LogError> {
        let bytes = read_chunk(disk, file, offset, len)
            .map_err(|error| LogError::io("cannot read", name, error))?;
        if number > 0 && !self.is_chunk(cluster, number, len, &bytes) {
            let reason = format!("checksum mismatch in snapshot chunk {number}");
            return Err(LogError::corrupt(name, offset, reason));
        }
        Ok(bytes)
    }

    /// Reads the list of attachments from the first chunks of `file`.
    pub(crate) fn read_attachments<D: Disk>(
        &self,
        disk: &D,
        file: &D::File,
        name: &str,
        cluster: ClusterId,
    ) -> Result<Attachments, LogError> {
        let mut list = Vec::new();
        for number in 1..=self.list_bytes.div_ceil(self.chunk_bytes.into()) {
            let range = self.chunk_range(number).expect("the list is part of the data");
            let chunk = self.read_chunk(disk, file, name, cluster, number, range)?;
            list.extend_from_slice(&chunk[CHUNK_HEADER_BYTES..]);
        }
        list.truncate(usize::try_from(self.list_bytes).unwrap_or(usize::MAX));
        let invalid = || LogError::corrupt(name, 0, "the list of the snapshot's files is invalid");
        Attachments::decode(&list, self).ok_or_else(invalid)
    }

    pub(crate) fn encode(&self, options: &SnapshotOptions) -> Bytes {
        let mut out = BytesMut::with_capacity(self.header_len as usize);
        out.put_slice(MAGIC);
        out.put_u32_le(version::FIRST);
        out.put_u32_le(options.group.0);
        out.put_slice(&options.cluster.0);
        out.put_u32_le(self.header_len);
        out.put_u32_le(self.chunk_bytes);
        out.put_u64_le(self.content_bytes);
        out.put_u32_le(self.check);
        let meta_len = u32::try_from(self.meta.encoded_len()).expect("a membership is bounded");
        out.put_u32_le(meta_len);
        out.put_u64_le(self.list_bytes);
        out.put_u64_le(self.attached_chunks);
        out.put_u64_le(self.attached_bytes);
        self.meta.encode(&mut out);
        assert!(out.len() + 4 <= self.header_len as usize, "the metadata fits in the header");
        out.put_bytes(0, self.header_len as usize - 4 - out.len());
        let checksum = crc32c::crc32c(&out);
        out.put_u32_le(checksum);
        out.freeze()
    }

    /// Decodes and checks a snapshot header that was received from a peer or read from a file.
    /// `name` is the file name for errors.
    pub(crate) fn decode(
        name: &str,
        bytes: &Bytes,
        options: &SnapshotOptions,
    ) -> Result<Header, LogError> {
        let damage = |reason: &str| LogError::corrupt(name, 0, reason);
        if bytes.len() < HEADER_FIXED_BYTES + 4 || !bytes.starts_with(MAGIC) {
            return Err(damage("not a snapshot file"));
        }
        let (checked, mut checksum) = bytes.split_at(bytes.len() - 4);
        let mut fields = bytes.slice(MAGIC.len()..);
        let found = fields.get_u32_le();
        if crc32c::crc32c(checked) != checksum.get_u32_le() {
            return Err(damage("snapshot header checksum mismatch"));
        }
        version::check(name, found)?;
        let group = GroupId(fields.get_u32_le());
        let mut cluster = ClusterId([0; 16]);
        fields.copy_to_slice(&mut cluster.0);
        if cluster != options.cluster {
            return Err(LogError::ClusterMismatch {
                file: name.to_owned(),
                found: cluster,
                expected: options.cluster,
            });
        }
        let header_len = fields.get_u32_le();
        let chunk_bytes = fields.get_u32_le();
        let content_bytes = fields.get_u64_le();
        let check = fields.get_u32_le();
        let meta_len = fields.get_u32_le() as usize;
        let list_bytes = fields.get_u64_le();
        let attached_chunks = fields.get_u64_le();
        let attached_bytes = fields.get_u64_le();
        let is_valid = group == options.group
            && bytes.len() <= MAX_HEADER_BYTES
            && header_len as usize == bytes.len()
            && (1..=MAX_CHUNK_BYTES).contains(&(chunk_bytes as usize))
            && content_bytes <= MAX_CONTENT_BYTES
            && list_bytes <= content_bytes.min(MAX_LIST_BYTES)
            && attached_chunks <= attached_bytes
            && attached_bytes <= MAX_CONTENT_BYTES
            && meta_len <= fields.len();
        if !is_valid {
            return Err(damage("snapshot header is inconsistent or belongs to another group"));
        }
        let meta = SnapshotMeta::decode(&mut fields.split_to(meta_len))
            .map_err(|error| damage(&format!("invalid snapshot metadata: {error}")))?;
        LevelTooNew::check(meta.level, options.max_level).map_err(LogError::LevelTooNew)?;
        Ok(Header {
            meta,
            header_len,
            chunk_bytes,
            content_bytes,
            check,
            list_bytes,
            attached_chunks,
            attached_bytes,
        })
    }

    fn read<D: Disk>(
        disk: &D,
        file: &D::File,
        name: &str,
        options: &SnapshotOptions,
    ) -> Result<Header, LogError> {
        let failed = |error| LogError::io("cannot read", name, error);
        let front = read_chunk(disk, file, 0, HEADER_FIXED_BYTES).map_err(failed)?;
        if front.len() < HEADER_FIXED_BYTES {
            return Err(LogError::corrupt(name, 0, ENDS_EARLY));
        }
        let len = (&front[32..36]).get_u32_le() as usize;
        if !(HEADER_FIXED_BYTES..=MAX_HEADER_BYTES).contains(&len) {
            return Err(LogError::corrupt(name, 0, "not a snapshot file"));
        }
        let header = read_chunk(disk, file, 0, len).map_err(failed)?;
        if header.len() < len {
            return Err(LogError::corrupt(name, 0, ENDS_EARLY));
        }
        Header::decode(name, &header, options)
    }
}

/// The length of the header for this metadata.
fn header_len(meta: &SnapshotMeta) -> u32 {
    let len = (HEADER_FIXED_BYTES + meta.encoded_len() + 4).next_multiple_of(512);
    assert!(len <= MAX_HEADER_BYTES, "a membership is bounded");
    u32::try_from(len).expect("the limit fits in 32 bits")
}

/// Fills in the length and the checksum at the start of `chunk`.
pub(crate) fn seal_chunk(cluster: ClusterId, last: EntryId, number: u64, chunk: &mut [u8]) {
    let (mut header, content) = chunk.split_at_mut(CHUNK_HEADER_BYTES);
    header.put_u32_le(u32::try_from(content.len()).expect("a chunk is at most a few MiB"));
    header.put_u32_le(chunk_checksum(cluster, last, number, content));
}

/// Computes the checksum of one chunk of a snapshot.
fn chunk_checksum(cluster: ClusterId, last: EntryId, number: u64, content: &[u8]) -> u32 {
    let words = [last.term.0, last.index.0, number].map(u64::to_le_bytes);
    let seed = crc32c::crc32c_append(crc32c::crc32c(&cluster.0), words.as_flattened());
    crc32c::crc32c_append(seed, content)
}

/// Adds the length and the checksum of `chunk` to `check`, the running checksum over all chunks.
pub(crate) fn extend_checksum(check: u32, chunk: &[u8]) -> u32 {
    crc32c::crc32c_append(check, &chunk[..CHUNK_HEADER_BYTES])
}

/// Lists the snapshots on the disk, the newest last. Those that end with the same entry are in
/// the order of [`Origin`].
pub(crate) fn list<D: Disk>(disk: &D) -> Result<Vec<(EntryId, Origin)>, LogError> {
    let names = disk
        .list(SNAPSHOT_DIR)
        .map_err(|error| LogError::io("cannot list", SNAPSHOT_DIR, error))?;
    let mut found: Vec<(EntryId, Origin)> =
        names.iter().filter_map(|name| parse_name(name)).collect();
    found.sort_by_key(|(last, origin)| (last.index, last.term, *origin));
    Ok(found)
}

/// As [`list`], but without checkpoints.
pub(crate) fn list_full<D: Disk>(disk: &D) -> Result<Vec<(EntryId, Origin)>, LogError> {
    let mut found = list(disk)?;
    found.retain(|(_, origin)| *origin != Origin::Checkpoint);
    Ok(found)
}

/// The name of a snapshot's file.
pub(crate) fn file_name(last: EntryId, origin: Origin) -> String {
    let suffix = origin.suffix();
    format!("{SNAPSHOT_DIR}/{:016x}-{:016x}{suffix}", last.index.0, last.term.0)
}

pub(crate) fn parse_name(name: &str) -> Option<(EntryId, Origin)> {
    let (digits, origin) = [Origin::Taken, Origin::Received, Origin::Checkpoint]
        .into_iter()
        .find_map(|origin| Some((name.strip_suffix(origin.suffix())?, origin)))?;
    let (index, term) = digits.split_once('-')?;
    let number = |digits: &str| u64::from_str_radix(digits, 16).ok();
    let id = EntryId::new(number(term)?, number(index)?);
    (file_name(id, origin).strip_prefix(SNAPSHOT_DIR)?.strip_prefix('/')? == name)
        .then_some((id, origin))
}

/// The directory of the snapshots.
pub(crate) const SNAPSHOT_DIR: &str = "snapshot";
/// The maximum length of one chunk of a snapshot, in bytes. A chunk must fit into one network
/// frame.
pub const MAX_CHUNK_BYTES: usize = 4 << 20;
/// The size of the prefix of each snapshot chunk, in bytes: a length field and a checksum.
pub(crate) const CHUNK_HEADER_BYTES: usize = 8;
/// The longest header of a snapshot, in bytes.
pub(crate) const MAX_HEADER_BYTES: usize = 64 << 10;
/// The maximum size of the state in a snapshot, in bytes. The limit prevents an overflow when file
/// offsets are computed.
const MAX_CONTENT_BYTES: u64 = 1 << 56;
const HEADER_FIXED_BYTES: usize = 80;
/// The offset of the cluster id in the header.
const CLUSTER_AT: usize = 16;
const ENDS_EARLY: &str = "file ends within its header";
const MAGIC: &[u8; 8] = b"QRTESNP\n";
