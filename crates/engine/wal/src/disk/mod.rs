//! The file system interface, which lets the simulator replace the disk.
//!
//! `real` implements it with the operating system, and `overlay` adds a copy-on-write layer. The
//! `quorate-sim` crate has an implementation that loses and tears unsynced writes.

pub(crate) mod overlay;
pub(crate) mod real;

use std::fmt::Debug;
use std::io;
use std::path::{Path, PathBuf};

/// The guard of a file lock. Dropping it releases the lock.
pub type LockGuard = Box<dyn Debug + Send + Sync>;

/// A directory of files. Names are relative to it and contain at most one `/`.
///
/// # Crash model
///
/// Written bytes are durable only after [`sync`](Disk::sync) of their file. Creating, renaming or
/// removing a file is durable only after [`sync_dir`](Disk::sync_dir) of its directory.
pub trait Disk {
    /// An open file.
    type File;

    /// Creates the directory `name` and its parents, readable by the owner only. No error if it
    /// exists.
    fn create_dir(&self, name: &str) -> io::Result<()>;
    /// Opens an existing file for reading and writing.
    fn open(&self, name: &str) -> io::Result<Self::File>;
    /// Opens an existing file that the caller only reads, and so needs no permission to write.
    fn open_read_only(&self, name: &str) -> io::Result<Self::File> {
        self.open(name)
    }
    /// Creates a file with mode 0600. Fails with `AlreadyExists` if it exists.
    fn create(&self, name: &str) -> io::Result<Self::File>;
    /// Reads up to `buffer.len()` bytes at `offset`. Returns 0 at the end of the file.
    fn read_at(&self, file: &Self::File, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Writes all of `bytes` at `offset`.
    fn write_at(&self, file: &Self::File, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Reserves `len` bytes from the beginning of the file. Bytes that were not written read as
    /// zeros.
    fn allocate(&self, file: &Self::File, len: u64) -> io::Result<()>;
    /// Truncates or extends the file.
    fn set_len(&self, file: &Self::File, len: u64) -> io::Result<()>;
    /// The length of the file in bytes.
    fn len(&self, file: &Self::File) -> io::Result<u64>;
    /// Makes the file's data durable (`fdatasync`). After an error, every write since the last
    /// successful sync may be lost, so the caller must not retry.
    fn sync(&self, file: &Self::File) -> io::Result<()>;
    /// Makes the names in the directory `name` durable. The empty name is the top directory.
    fn sync_dir(&self, name: &str) -> io::Result<()>;
    /// Renames the file `from` to `to`. If `to` already exists, it is overwritten.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Creates `to` as a hard link to a file of the operating system. Fails if that is on another
    /// file system.
    fn link(&self, _from: &Path, _to: &str) -> io::Result<()> {
        Err(io::ErrorKind::CrossesDevices.into())
    }
    /// The free space in bytes, or `u64::MAX` if the disk has no fixed size.
    fn available_bytes(&self) -> io::Result<u64> {
        Ok(u64::MAX)
    }
    /// Asks the operating system to drop its copy of the file, so that reads reach the device.
    fn evict(&self, _file: &Self::File) {}
    /// The names of the files in directory `name`, sorted.
    fn list(&self, name: &str) -> io::Result<Vec<String>>;
    /// Locks the file `name` until the returned guard is dropped. Fails with `WouldBlock` if
    /// another process holds the lock.
    fn lock(&self, name: &str) -> io::Result<LockGuard>;
    /// The path of the file `name`, if the operating system has it.
    fn real_path(&self, _name: &str) -> Option<PathBuf> {
        None
    }
}
