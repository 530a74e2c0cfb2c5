//! The interface between a [`Table`](crate::Table) and a storage engine.

use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::Slice;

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
}

/// A storage engine. Its reads see the latest commit, and may run while another is in progress.
pub trait Store: Reader + 'static {
    /// Opens or creates the store in `directory`. It is called before any other method, and again
    /// if it fails.
    ///
    /// # Errors
    ///
    /// Fails with [`io::ErrorKind::InvalidData`] if the store is too damaged to be read at all. It
    /// must then stay as it is, until [`clear`](Self::clear) replaces it by an empty one.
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

    /// Returns whether the store is known to be damaged, as
    /// [`OnDisk::is_damaged`](quorate_raft::types::on_disk::OnDisk::is_damaged) describes.
    fn is_damaged(&self) -> bool;
}
