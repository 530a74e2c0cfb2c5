//! The store's directory on a [`Disk`]. The type of the disk is erased here, so that the rest of the
//! store is not generic, and the simulator runs the same machine code as a node.

use std::any::Any;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_wal::disk::{Disk, LockGuard};

/// An open file of an [`AnyDisk`].
pub(super) type File = Arc<dyn Any + Send + Sync>;
pub(super) type AnyDisk = dyn Disk<File = File> + Send + Sync;

pub(super) fn erase(disk: impl Disk<File: Send + Sync> + Send + Sync + 'static) -> Arc<AnyDisk> {
    Arc::new(Erased(disk))
}

pub(super) fn read_exact(
    disk: &AnyDisk,
    file: &File,
    buffer: &mut [u8],
    offset: u64,
) -> io::Result<()> {
    let mut filled = 0;
    while filled < buffer.len() {
        match disk.read_at(file, &mut buffer[filled..], offset + filled as u64) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(len) => filled += len,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Reads a small file.
pub(super) fn read(disk: &AnyDisk, name: &str) -> io::Result<Vec<u8>> {
    let file = disk.open_read_only(name)?;
    let mut bytes = vec![0; usize::try_from(disk.len(&file)?).map_err(io::Error::other)?];
    read_exact(disk, &file, &mut bytes, 0)?;
    Ok(bytes)
}

/// Creates an empty file, in place of any that has this name.
pub(super) fn recreate(disk: &AnyDisk, name: &str) -> io::Result<File> {
    match disk.create(name) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            disk.remove(name)?;
            disk.create(name)
        }
        file => file,
    }
}

/// Replaces a small file atomically. The caller must then sync the directory. After an error, the
/// old file is still in place.
pub(super) fn replace(disk: &AnyDisk, name: &str, bytes: &[u8]) -> io::Result<()> {
    let temporary = temporary_name(name);
    let write = || {
        let file = recreate(disk, &temporary)?;
        disk.write_at(&file, bytes, 0)?;
        disk.sync(&file)?;
        disk.rename(&temporary, name)
    };
    write().inspect_err(|_| drop(disk.remove(&temporary)))
}

pub(super) fn temporary_name(name: &str) -> String {
    format!("{name}.tmp")
}

/// How messages name a file.
pub(super) fn path_of(disk: &AnyDisk, name: &str) -> PathBuf {
    disk.real_path(name).unwrap_or_else(|| name.into())
}

struct Erased<D>(D);

fn downcast<T: 'static>(file: &File) -> &T {
    file.downcast_ref().expect("a store has one disk, which has opened all of its files")
}

impl<D: Disk<File: Send + Sync + 'static>> Disk for Erased<D> {
    type File = File;

    fn create_dir(&self, name: &str) -> io::Result<()> {
        self.0.create_dir(name)
    }

    fn open(&self, name: &str) -> io::Result<File> {
        Ok(Arc::new(self.0.open(name)?))
    }

    fn open_read_only(&self, name: &str) -> io::Result<File> {
        Ok(Arc::new(self.0.open_read_only(name)?))
    }

    fn create(&self, name: &str) -> io::Result<File> {
        Ok(Arc::new(self.0.create(name)?))
    }

    fn read_at(&self, file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.read_at(downcast(file), buffer, offset)
    }

    fn write_at(&self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_at(downcast(file), bytes, offset)
    }

    fn allocate(&self, file: &File, len: u64) -> io::Result<()> {
        self.0.allocate(downcast(file), len)
    }

    fn set_len(&self, file: &File, len: u64) -> io::Result<()> {
        self.0.set_len(downcast(file), len)
    }

    fn len(&self, file: &File) -> io::Result<u64> {
        self.0.len(downcast(file))
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        self.0.sync(downcast(file))
    }

    fn sync_dir(&self, name: &str) -> io::Result<()> {
        self.0.sync_dir(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn list(&self, name: &str) -> io::Result<Vec<String>> {
        self.0.list(name)
    }

    fn lock(&self, name: &str) -> io::Result<LockGuard> {
        self.0.lock(name)
    }

    fn link(&self, from: &Path, to: &str) -> io::Result<()> {
        self.0.link(from, to)
    }

    fn available_bytes(&self) -> io::Result<u64> {
        self.0.available_bytes()
    }

    fn evict(&self, file: &File) {
        self.0.evict(downcast(file));
    }

    fn real_path(&self, name: &str) -> Option<PathBuf> {
        self.0.real_path(name)
    }
}
