//! The interface between a [`Table`](crate::Table) and a storage engine.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quorate_raft::types::EntryId;
use quorate_raft::types::on_disk::{Files, KeyValue, Storage};

use crate::Slice;

/// Holds the term and index of the last checkpoint. A store without it counts as empty.
pub(crate) const LAST_KEY: &[u8] = b"\0last";
pub(crate) const MAX_KEY_BYTES: usize = u16::MAX as usize;
/// The most records of one layer or file over which [`Reader::step_back`] steps.
pub(crate) const STEP_LEN: usize = 16;
/// Greater than all keys.
pub(crate) static END: [u8; MAX_KEY_BYTES + 1] = [0xff; MAX_KEY_BYTES + 1];

/// Keys and their values in ascending key order. An error ends the iteration.
pub type Entries<'a> = Box<dyn Iterator<Item = io::Result<(Slice, Slice)>> + 'a>;

/// Like [`Entries`], with `None` for each deleted key that the store still has to step over.
pub type Records<'a> = Box<dyn Iterator<Item = io::Result<(Slice, Option<Slice>)>> + 'a>;

/// Distinct keys in ascending order, each with its new value, or `None` to delete it.
pub type Changes<'a> = dyn Iterator<Item = (Slice, Option<Slice>)> + 'a;

/// Read access to an ordered map of byte strings. Damaged data is never returned; reading it fails
/// with [`io::ErrorKind::InvalidData`], which does not affect other reads or commits.
pub trait Reader: Send + Sync {
    /// Returns the value of `key`.
    ///
    /// # Errors
    ///
    /// Fails if the storage cannot be read or is damaged.
    fn get(&self, key: &[u8]) -> io::Result<Option<Slice>>;

    /// Iterates over the entries with `from <= key < to`, as they were when it was called.
    fn range(&self, from: &[u8], to: &[u8]) -> Entries<'_> {
        Box::new(
            self.records(from, to)
                .filter_map(|record| record.map(|(key, value)| Some((key, value?))).transpose()),
        )
    }

    /// Like [`range`](Self::range), but also yields tombstones, so that each step takes little
    /// time. A store without tombstones yields only values.
    fn records(&self, from: &[u8], to: &[u8]) -> Records<'_>;

    /// Returns a key below `to` from which only a few [`records`](Self::records) lead up to `to`, so
    /// that a range can be read backward in small parts. It may return `None` if there is no record
    /// with `from <= key < to`.
    ///
    /// # Errors
    ///
    /// Fails if the storage cannot be read or is damaged.
    fn step_back(&self, from: &[u8], to: &[u8]) -> io::Result<Option<Slice>>;
}

/// A storage engine. Its reads see the latest commit, and may run while another is in progress.
pub trait Store: Reader + Storage + 'static {
    /// Opens or creates the store in `directory`. It is called before any other method, and again
    /// if it fails.
    ///
    /// # Errors
    ///
    /// Fails with [`io::ErrorKind::InvalidData`] if the store is too damaged to be read at all. It
    /// must then stay as it is, until [`clear`](Self::clear) or [`install`](Self::install) replaces it.
    fn open(&self, directory: &Path) -> io::Result<()>;

    /// Pins the latest commit. This is cheap, but the store keeps the space of that commit until
    /// the view is dropped.
    fn view(&self) -> Arc<dyn Reader>;

    /// Applies `changes` atomically and durably. They need not fit in memory.
    ///
    /// # Errors
    ///
    /// After [`io::ErrorKind::StorageFull`], the commit can be retried.
    fn commit(&self, changes: &mut Changes<'_>) -> io::Result<()>;

    /// Deletes all entries atomically and durably. Existing views stay readable.
    ///
    /// # Errors
    ///
    /// Fails if the storage cannot be written.
    fn clear(&self) -> io::Result<()>;

    /// Replaces all entries, atomically and durably, with the files that [`Storage::pin`] has
    /// returned for a store of the same type. Existing views stay readable.
    ///
    /// # Errors
    ///
    /// Fails if the files cannot be read or are invalid, or if the storage cannot be written.
    fn install(&self, files: &dyn Files) -> io::Result<()>;
}

/// Reads the id of the last checkpoint, which is [`EntryId::ZERO`] if there is none.
pub(crate) fn last_checkpoint(reader: &dyn Reader) -> io::Result<EntryId> {
    let Some(last) = reader.get(LAST_KEY)? else { return Ok(EntryId::ZERO) };
    match last.as_chunks() {
        (&[term, index], []) => {
            Ok(EntryId::new(u64::from_le_bytes(term), u64::from_le_bytes(index)))
        }
        _ => Err(io::Error::other("the checkpoint has no valid id")),
    }
}

/// Implements [`Pinned::scan`](quorate_raft::types::on_disk::Pinned::scan).
pub(crate) fn scan(
    reader: &dyn Reader,
    from: &[u8],
    to: Option<&[u8]>,
    max_bytes: usize,
) -> io::Result<Vec<KeyValue>> {
    let mut page = Vec::new();
    let mut bytes = 0;
    for entry in reader.range(from, to.unwrap_or(&END)) {
        let (key, value) = match entry {
            Ok(entry) => entry,
            Err(error) if page.is_empty() => return Err(error),
            // Another node may be damaged here, but not further on.
            Err(_) => break,
        };
        bytes += key.len() + value.len();
        page.push((key.to_vec(), value.to_vec()));
        if bytes >= max_bytes {
            break;
        }
    }
    Ok(page)
}

/// Reads a whole file into memory.
pub(crate) fn read_file(files: &dyn Files, file: usize) -> io::Result<Vec<u8>> {
    let len = usize::try_from(files.list()[file].bytes).map_err(io::Error::other)?;
    let mut bytes = vec![0; len];
    files.read(file, 0, &mut bytes)?;
    Ok(bytes)
}

/// Implements [`Files::read`] for a file in memory.
pub(crate) fn read_slice(bytes: &[u8], offset: u64, buffer: &mut [u8]) -> io::Result<()> {
    let rest = usize::try_from(offset).ok().and_then(|offset| bytes.get(offset..));
    io::Read::read_exact(&mut rest.unwrap_or_default(), buffer)
}
