//! Small metadata files that are replaced atomically: write a temporary file, sync it, rename it,
//! and sync the directory.
//!
//! ```text
//!  0        8         12       16        20
//!  ├────────┼─────────┼────────┼─────────┼──────────┤
//!  │ magic  │ version │ length │ CRC-32C │ body     │
//!  └────────┴─────────┴────────┴─────────┴──────────┘
//! ```

use std::io;

use bytes::{Buf, BufMut};

use crate::disk::Disk;
use crate::error::LogError;
use crate::format::segment::TMP_SUFFIX;
use crate::format::version;

/// Reads and checks the whole file `name`, and returns its contents without the header. Returns
/// `None` if the file does not exist.
pub(crate) fn read<D: Disk>(
    disk: &D,
    name: &str,
    magic: [u8; 8],
) -> Result<Option<Vec<u8>>, LogError> {
    Ok(read_versioned(disk, name, magic)?.map(|(_, body)| body))
}

/// Like [`read`], and also returns the format version of the file.
pub(crate) fn read_versioned<D: Disk>(
    disk: &D,
    name: &str,
    magic: [u8; 8],
) -> Result<Option<(u32, Vec<u8>)>, LogError> {
    let failed = |error| LogError::io("cannot read", name, error);
    let file = match disk.open(name) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed(error)),
    };
    let len = disk.len(&file).map_err(failed)?;
    let len = usize::try_from(len).ok().filter(|len| *len <= MAX_SMALL_FILE_BYTES);
    let Some(len) = len else { return Err(LogError::corrupt(name, 0, "file is too long")) };
    let bytes = crate::log::read::read_chunk(disk, &file, 0, len).map_err(failed)?;
    let mut fields = &bytes[..];
    if bytes.len() < HEADER_LEN || !bytes.starts_with(&magic) {
        return Err(LogError::corrupt(name, 0, "bad magic number"));
    }
    fields.advance(magic.len());
    let found = fields.get_u32_le();
    let body_len = fields.get_u32_le() as usize;
    let checksum = fields.get_u32_le();
    if fields.len() != body_len || checksum_of(&bytes[..HEADER_LEN - 4], fields) != checksum {
        return Err(LogError::corrupt(name, 0, "checksum mismatch"));
    }
    // Check the version after the checksum, so that a damaged version number is reported as damage
    // and not as another format.
    version::check(name, found)?;
    Ok(Some((found, fields.to_vec())))
}

/// Replaces a small file durably.
///
/// # Errors
/// [`LogError::Full`] if the disk has no space: the old file is unchanged. [`LogError::Io`].
pub(crate) fn replace<D: Disk>(
    disk: &D,
    name: &str,
    magic: [u8; 8],
    body: &[u8],
) -> Result<(), LogError> {
    replace_versioned(disk, name, magic, version::FIRST, body)
}

/// Like [`replace`], with the format version of `body`.
pub(crate) fn replace_versioned<D: Disk>(
    disk: &D,
    name: &str,
    magic: [u8; 8],
    version: u32,
    body: &[u8],
) -> Result<(), LogError> {
    assert!(
        body.len() <= MAX_SMALL_FILE_BYTES - HEADER_LEN,
        "the file is within the limit for reading"
    );
    let failed = |error| LogError::io("cannot write", name, error);
    let mut bytes = Vec::with_capacity(HEADER_LEN + body.len());
    bytes.put_slice(&magic);
    bytes.put_u32_le(version);
    bytes.put_u32_le(u32::try_from(body.len()).expect("the length was checked"));
    bytes.put_u32_le(checksum_of(&bytes, body));
    bytes.put_slice(body);

    let tmp_name = format!("{name}{TMP_SUFFIX}");
    match disk.remove(&tmp_name) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
        Ok(()) | Err(_) => {}
    }
    let written = disk.create(&tmp_name).and_then(|file| {
        disk.write_at(&file, &bytes, 0)?;
        disk.sync(&file)
    });
    if let Err(error) = written {
        // If the temporary file cannot be removed now, the next attempt removes it.
        let _ = disk.remove(&tmp_name);
        return Err(LogError::io_or_full("cannot write", name, error));
    }
    disk.rename(&tmp_name, name).map_err(failed)?;
    disk.sync_dir(name.rsplit_once('/').map_or("", |(directory, _)| directory)).map_err(failed)
}

fn checksum_of(header: &[u8], body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(header), body)
}

const HEADER_LEN: usize = 20;
/// The size limit in bytes, including the header, for a file that this module reads or writes.
const MAX_SMALL_FILE_BYTES: usize = 1 << 20;
