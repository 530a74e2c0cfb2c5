//! [`Disk`] on the operating system's file system.

use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::FallocateFlags;
use rustix::io::{Errno, retry_on_intr};

use crate::disk::{Disk, LockGuard};
use crate::error::LogError;

/// A directory in the operating system's file system. Clones are cheap and refer to the same
/// directory.
#[derive(Clone, Debug)]
pub struct RealDisk {
    dir: Arc<Path>,
    writable: bool,
}

impl RealDisk {
    /// Opens the directory at `path`, creating it with mode 0700 if necessary.
    ///
    /// # Errors
    /// [`LogError::NotADirectory`] if `path` is a file, otherwise [`LogError::NotWritable`].
    pub fn open(path: impl AsRef<Path>) -> Result<RealDisk, LogError> {
        let path = path.as_ref();
        if path.is_file() {
            return Err(LogError::NotADirectory);
        }
        let names = names_to_sync(path);
        make_dir(path)
            .and_then(|()| check_dir(path))
            .and_then(|()| names.iter().try_for_each(|directory| sync_parent(directory)))
            .map_err(|source| LogError::NotWritable { source })?;
        Ok(RealDisk { dir: path.into(), writable: true })
    }

    /// Opens an existing directory for reading only.
    ///
    /// # Errors
    /// [`LogError::Io`] if there is no such directory.
    pub fn read_only(path: impl AsRef<Path>) -> Result<RealDisk, LogError> {
        let path = path.as_ref();
        check_dir(path)
            .map_err(|error| LogError::io("cannot read", "the data directory", error))?;
        Ok(RealDisk { dir: path.into(), writable: false })
    }

    /// Opens the parent directory of the file `path` in read-only mode. Returns the directory and
    /// the name of the file.
    ///
    /// # Errors
    /// [`LogError::Io`] if there is no such directory, or if the name is not UTF-8.
    pub fn directory_of(path: &Path) -> Result<(RealDisk, String), LogError> {
        let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
        let disk = RealDisk::read_only(directory.unwrap_or(Path::new(".")))?;
        match path.file_name().and_then(|name| name.to_str()) {
            Some(name) => Ok((disk, name.to_owned())),
            None => {
                let error =
                    io::Error::new(io::ErrorKind::InvalidInput, "the file name is not valid UTF-8");
                Err(LogError::io("cannot read", &path.to_string_lossy(), error))
            }
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        if name.is_empty() { self.dir.to_path_buf() } else { self.dir.join(name) }
    }

    fn options(&self) -> OpenOptions {
        let mut options = OpenOptions::new();
        options.read(true).write(self.writable).mode(0o600);
        options
    }
}

impl Disk for RealDisk {
    type File = File;

    fn real_path(&self, name: &str) -> Option<PathBuf> {
        Some(self.path(name))
    }

    fn create_dir(&self, name: &str) -> io::Result<()> {
        make_dir(&self.path(name))
    }

    fn open(&self, name: &str) -> io::Result<File> {
        self.options().open(self.path(name))
    }

    fn open_read_only(&self, name: &str) -> io::Result<File> {
        File::open(self.path(name))
    }

    fn create(&self, name: &str) -> io::Result<File> {
        self.options().create_new(true).open(self.path(name))
    }

    fn read_at(&self, file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        file.read_at(buffer, offset)
    }

    fn write_at(&self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        file.write_all_at(bytes, offset)
    }

    fn allocate(&self, file: &File, len: u64) -> io::Result<()> {
        match retry_on_intr(|| rustix::fs::fallocate(file, FallocateFlags::empty(), 0, len)) {
            Ok(()) => Ok(()),
            Err(error) if error == Errno::OPNOTSUPP || error == Errno::NOSYS => {
                write_zeros(file, len)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn set_len(&self, file: &File, len: u64) -> io::Result<()> {
        file.set_len(len)
    }

    fn len(&self, file: &File) -> io::Result<u64> {
        Ok(file.metadata()?.len())
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        file.sync_data()
    }

    fn sync_dir(&self, name: &str) -> io::Result<()> {
        File::open(self.path(name))?.sync_all()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        std::fs::rename(self.path(from), self.path(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        std::fs::remove_file(self.path(name))
    }

    fn link(&self, from: &Path, to: &str) -> io::Result<()> {
        std::fs::hard_link(from, self.path(to))
    }

    fn available_bytes(&self) -> io::Result<u64> {
        let disk = rustix::fs::statvfs(&*self.dir)?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    #[cfg(target_os = "linux")]
    fn evict(&self, file: &File) {
        let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
    }

    fn list(&self, name: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(self.path(name))? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                // The lossy conversion is harmless. Quorate creates only UTF-8 names, so a file
                // with any other name is foreign and is never opened.
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        names.sort();
        Ok(names)
    }

    fn lock(&self, name: &str) -> io::Result<LockGuard> {
        let file = self.options().create(true).open(self.path(name))?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(LockedFile(file))),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

/// A file that is unlocked when it is dropped. Closing it would not be enough, because a child process
/// shares the lock until it executes its program.
#[derive(Debug)]
struct LockedFile(File);

impl Drop for LockedFile {
    fn drop(&mut self) {
        // If this fails, the lock still ends when the last copy of the file is closed.
        let _ = self.0.unlock();
    }
}

/// Creates a directory and its parents, readable by the owner only.
fn make_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

fn check_dir(path: &Path) -> io::Result<()> {
    if std::fs::metadata(path)?.is_dir() {
        Ok(())
    } else {
        Err(io::ErrorKind::NotADirectory.into())
    }
}

/// The directories whose names must be made durable before the data directory at `path` is used:
/// the directory itself, and its missing parents. A name is durable only after the parent directory
/// was synced.
fn names_to_sync(path: &Path) -> Vec<&Path> {
    let missing = |directory: &&Path| !directory.as_os_str().is_empty() && !directory.exists();
    let above = path.ancestors().skip(1).take_while(missing);
    std::iter::once(path).chain(above).collect()
}

/// Syncs the parent of the directory `path`, so that the directory survives a crash. Skips the sync
/// if permission to open the parent is denied: the node then assumes that it did not create the
/// directory itself.
fn sync_parent(path: &Path) -> io::Result<()> {
    let path = path.canonicalize()?;
    let Some(parent) = path.parent() else { return Ok(()) };
    match File::open(parent) {
        Ok(parent) => parent.sync_all(),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        Err(error) => Err(error),
    }
}

/// Writes `len` zeros: the fallback for file systems that do not support `fallocate`.
fn write_zeros(file: &File, len: u64) -> io::Result<()> {
    let zeros = vec![0; ZEROS_BYTES];
    let mut offset = 0;
    while offset < len {
        let step = usize::try_from(len - offset).map_or(ZEROS_BYTES, |left| left.min(ZEROS_BYTES));
        file.write_all_at(&zeros[..step], offset)?;
        offset += step as u64;
    }
    Ok(())
}

const ZEROS_BYTES: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::names_to_sync;

    #[test]
    fn each_created_directory_is_synced_into_its_parent() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let at = |name: &str| dir.path().join(name);
        assert_eq!(names_to_sync(&at("a/b/c")), [at("a/b/c"), at("a/b"), at("a")]);
        std::fs::create_dir_all(at("a/b")).expect("a directory");
        assert_eq!(names_to_sync(&at("a/b/c")), [at("a/b/c")]);
        assert_eq!(names_to_sync(dir.path()), [dir.path()]);
        assert_eq!(
            names_to_sync(Path::new("no-such/node")),
            [Path::new("no-such/node"), Path::new("no-such")]
        );
    }
}
