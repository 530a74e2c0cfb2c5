//! Attachments: the files of a state machine's storage that belong to a snapshot (ADR 9).
//!
//! The data of a snapshot begins with the list of its attachments:
//!
//! ```text
//! list = (length of the file:u64 XXH3-128:u128 length of the name:u16 name)*
//! ```
//!
//! Between nodes and in a backup, the chunks of the attachments follow those of the snapshot file.
//! Each attachment starts a new chunk. In a data directory, each is a file of its own, named after
//! the snapshot and its checksum, so that the storage can link it instead of copying it.

use std::io;

use bytes::{Buf, BufMut};
use quorate_raft::types::on_disk::{FileInfo, Files};
use xxhash_rust::xxh3::Xxh3Default;

use crate::disk::Disk;
use crate::error::LogError;
use crate::log::read::read_chunk;
use crate::snapshot::file::{CHUNK_HEADER_BYTES, Header, SNAPSHOT_DIR, parse_name};

/// How much of a file is in memory while it is checked or copied.
const BUFFER_BYTES: usize = 1 << 20;
/// The longest list, in bytes. That is enough for many terabytes of files.
pub(crate) const MAX_LIST_BYTES: u64 = 256 << 20;

/// The attachments of a snapshot, and where their chunks are.
#[derive(Clone, Debug, Default)]
pub(crate) struct Attachments {
    pub(crate) files: Vec<FileInfo>,
    /// For each file, the number of its first chunk, and the offset of that in a backup.
    starts: Vec<(u64, u64)>,
    chunk_bytes: u64,
}

/// The part of an attachment that one chunk holds.
#[derive(Copy, Clone, Debug)]
pub(crate) struct Piece {
    pub(crate) file: usize,
    pub(crate) offset: u64,
    pub(crate) len: usize,
    /// Where the chunk is in a backup.
    pub(crate) backup_offset: u64,
}

impl Attachments {
    /// Returns the encoded list, and enters its totals in `header`.
    pub(crate) fn encode(files: &[FileInfo], header: &mut Header) -> Vec<u8> {
        let mut list = Vec::new();
        for FileInfo { name, bytes, checksum } in files {
            list.put_u64_le(*bytes);
            list.put_u128_le(*checksum);
            list.put_u16_le(u16::try_from(name.len()).expect("the name of a file is short"));
            list.put_slice(name.as_bytes());
            header.attached_bytes += bytes;
            header.attached_chunks += bytes.div_ceil(header.chunk_bytes.into());
        }
        header.list_bytes = list.len() as u64;
        list
    }

    /// Returns `None` if the list is malformed, or does not have the totals in `header`.
    pub(crate) fn decode(mut list: &[u8], header: &Header) -> Option<Attachments> {
        let chunk_bytes = u64::from(header.chunk_bytes);
        let mut attachments = Attachments { chunk_bytes, ..Attachments::default() };
        let mut chunks = 0_u64;
        let mut bytes = 0_u64;
        while !list.is_empty() {
            let file_bytes = list.try_get_u64_le().ok()?;
            let checksum = list.try_get_u128_le().ok()?;
            let name_len = list.try_get_u16_le().ok()?;
            let name = str::from_utf8(list.split_off(..name_len.into())?).ok()?.to_owned();
            let offset = header.file_bytes() + bytes + chunks * CHUNK_HEADER_BYTES as u64;
            attachments.starts.push((1 + header.chunks() + chunks, offset));
            attachments.files.push(FileInfo { name, bytes: file_bytes, checksum });
            bytes =
                bytes.checked_add(file_bytes).filter(|bytes| *bytes <= header.attached_bytes)?;
            chunks += file_bytes.div_ceil(chunk_bytes);
        }
        ((bytes, chunks) == (header.attached_bytes, header.attached_chunks)).then_some(attachments)
    }

    /// Finds what the chunk `number` holds, if it belongs to an attachment.
    pub(crate) fn piece(&self, number: u64) -> Option<Piece> {
        let file = self.starts.partition_point(|(first, _)| *first <= number).checked_sub(1)?;
        let (first, start) = self.starts[file];
        let offset = (number - first).checked_mul(self.chunk_bytes)?;
        let rest = self.files[file].bytes.checked_sub(offset).filter(|rest| *rest > 0)?;
        let len = usize::try_from(rest.min(self.chunk_bytes)).ok()?;
        let backup_offset = start + offset + (number - first) * CHUNK_HEADER_BYTES as u64;
        Some(Piece { file, offset, len, backup_offset })
    }

    /// The number of the chunk that holds the byte at `offset` of a file.
    pub(crate) fn chunk_at(&self, file: usize, offset: u64) -> u64 {
        self.starts[file].0 + offset / self.chunk_bytes
    }

    /// The number of the first chunk after a file.
    pub(crate) fn chunk_after(&self, file: usize) -> u64 {
        self.starts[file].0 + self.files[file].bytes.div_ceil(self.chunk_bytes)
    }
}

/// The name of an attachment of the snapshot file `snapshot`.
pub(crate) fn file_name(snapshot: &str, file: &FileInfo) -> String {
    format!("{snapshot}.{:032x}", file.checksum)
}

/// If `name` is that of an attachment, returns the name of its snapshot file.
pub(crate) fn owner(name: &str) -> Option<&str> {
    let (owner, checksum) = name.rsplit_once('.')?;
    (checksum.len() == 32 && checksum.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(owner)
}

/// Removes the attachments of the snapshots that no longer exist.
pub(crate) fn remove_orphans<D: Disk>(disk: &D) -> Result<(), LogError> {
    let failed = |error| LogError::io("cannot clean up", SNAPSHOT_DIR, error);
    let names = disk.list(SNAPSHOT_DIR).map_err(failed)?;
    let is_orphan = |owner: &str| {
        parse_name(owner).is_some() && names.binary_search_by(|name| (**name).cmp(owner)).is_err()
    };
    for name in names.iter().filter(|name| owner(name).is_some_and(is_orphan)) {
        disk.remove(&format!("{SNAPSHOT_DIR}/{name}")).map_err(failed)?;
    }
    Ok(())
}

/// Passes a whole file to `write` in pieces, each with its offset.
///
/// # Errors
/// Fails with `InvalidData` if the file does not have the checksum in the list, and with any error
/// of `files` or `write`.
pub fn read_verified(
    files: &dyn Files,
    file: usize,
    mut write: impl FnMut(u64, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let FileInfo { name, bytes, checksum } = &files.list()[file];
    let piece_len =
        |offset: u64| usize::try_from(bytes - offset).unwrap_or(usize::MAX).min(BUFFER_BYTES);
    let mut buffer = vec![0; piece_len(0)];
    let mut hasher = Xxh3Default::new();
    for offset in (0..*bytes).step_by(BUFFER_BYTES) {
        let piece = &mut buffer[..piece_len(offset)];
        files.read(file, offset, piece)?;
        hasher.update(piece);
        write(offset, piece)?;
    }
    if hasher.digest128() != *checksum {
        let reason = "the file does not match its checksum";
        return Err(io::Error::new(io::ErrorKind::InvalidData, LogError::corrupt(name, 0, reason)));
    }
    Ok(())
}

/// Copies `files` to attachments of the snapshot file `snapshot`, and syncs each.
pub(crate) fn copy<D: Disk>(files: &dyn Files, disk: &D, snapshot: &str) -> io::Result<()> {
    for (file, info) in files.list().iter().enumerate() {
        let copy = match disk.create(&file_name(snapshot, info)) {
            // Equal files share one attachment.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
            created => created?,
        };
        read_verified(files, file, |offset, piece| disk.write_at(&copy, piece, offset))?;
        disk.sync(&copy)?;
    }
    Ok(())
}

/// The attachments of a snapshot file in a data directory.
pub(crate) struct Stored<'a, D> {
    pub(crate) disk: &'a D,
    pub(crate) snapshot: &'a str,
    pub(crate) files: &'a [FileInfo],
}

impl<D: Disk> Files for Stored<'_, D> {
    fn list(&self) -> &[FileInfo] {
        self.files
    }

    fn read(&self, file: usize, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        // An empty attachment has no chunk, so a transfer creates no file for it.
        if buffer.is_empty() {
            return Ok(());
        }
        let file = self.disk.open_read_only(&file_name(self.snapshot, &self.files[file]))?;
        let bytes = read_chunk(self.disk, &file, offset, buffer.len())?;
        io::Read::read_exact(&mut &bytes[..], buffer)
    }
}
