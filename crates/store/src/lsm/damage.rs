//! Detects and remembers damage (ADR 70).
//!
//! `lsm-tree` verifies the checksum of every block that it reads. The checks here cover what it
//! does not verify in version 3.1.10: the manifest, missing files, and some metadata of files.
//!
//! Damage fails only the operation that meets it. The store remembers the file, so that it can
//! report the damage for as long as it uses that file, also after a restart.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};

use lsm_tree::Checksum;
use lsm_tree::file::{BLOBS_FOLDER, CURRENT_VERSION_FILE, TABLES_FOLDER, fsync_directory};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

use super::version::Version;
use super::{directory, lock};

/// Lists the damaged files, one to a line, relative to the store's directory.
pub(super) const DAMAGE_FILE: &str = "damaged";

/// What is known to be wrong with a store.
#[derive(Debug)]
pub(super) struct Health {
    pub(super) directory: PathBuf,
    /// The failure that has ended all writing.
    failure: OnceLock<(ErrorKind, String)>,
    damaged_files: Mutex<BTreeSet<PathBuf>>,
    pub(super) is_closed: AtomicBool,
}

impl Health {
    pub(super) fn new(directory: PathBuf) -> Health {
        Health {
            directory,
            failure: OnceLock::new(),
            damaged_files: Mutex::default(),
            is_closed: AtomicBool::new(false),
        }
    }

    /// Returns the first failure of a write, other than a full disk or damage.
    pub(super) fn check(&self) -> io::Result<()> {
        self.failure.get().map_or(Ok(()), |(kind, text)| Err(io::Error::new(*kind, text.clone())))
    }

    pub(super) fn fail(&self, error: &io::Error) {
        self.failure.get_or_init(|| (error.kind(), error.to_string()));
    }

    pub(super) fn is_damaged(&self) -> bool {
        !lock(&self.damaged_files).is_empty()
    }

    /// Converts the error of a read from the file at `path`. If it shows damage, logs that once
    /// and remembers the file.
    pub(super) fn on_read_error(&self, path: &Path, error: lsm_tree::Error) -> io::Error {
        // This is how a disk reports a sector that it can no longer read.
        let is_bad_sector = |error: &io::Error| {
            rustix::io::Errno::from_io_error(error) == Some(rustix::io::Errno::IO)
        };
        let error = if let lsm_tree::Error::Io(error) = &error
            && is_bad_sector(error)
        {
            damaged(path, error)
        } else {
            convert(path, error)
        };
        if error.kind() == ErrorKind::InvalidData {
            let mut files = lock(&self.damaged_files);
            if files.insert(path.to_owned()) {
                tracing::error!(%error, "found damage in the store; whatever needs that data fails");
                self.save(&files);
            }
        }
        error
    }

    /// Reads all files of `version`, and returns the first error.
    pub(super) fn check_all_files(&self, version: &Version) -> io::Result<()> {
        version.files().try_for_each(|(path, checksum)| self.check_file(path, checksum))
    }

    /// Reads the files again in which an earlier process has found damage. An operator may have
    /// put a good copy back, or the fault may have been in memory rather than on the disk.
    pub(super) fn recheck_damaged_files(&self, version: &Version) -> io::Result<()> {
        let list = match fs::read(self.directory.join(DAMAGE_FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            list => list?,
        };
        let listed: BTreeSet<PathBuf> =
            String::from_utf8_lossy(&list).lines().map(|name| self.directory.join(name)).collect();
        for (path, checksum) in version.files().filter(|(path, _)| listed.contains(*path)) {
            if let Err(error) = self.check_file(path, checksum)
                && error.kind() != ErrorKind::InvalidData
            {
                return Err(error);
            }
        }
        self.save(&lock(&self.damaged_files));
        Ok(())
    }

    /// Forgets the damaged files that `latest` no longer uses.
    pub(super) fn forget_unused_files(&self, latest: &Version) {
        let mut files = lock(&self.damaged_files);
        let len = files.len();
        files.retain(|damaged| latest.files().any(|(path, _)| path == damaged));
        if files.len() < len {
            self.save(&files);
        }
    }

    fn check_file(&self, path: &Path, checksum: Checksum) -> io::Result<()> {
        let check = || {
            let mut buffer = vec![0; 64 << 10];
            let mut file = File::open(path)?;
            let mut hasher = Xxh3Default::new();
            while let len @ 1.. = file.read(&mut buffer)? {
                hasher.update(&buffer[..len]);
            }
            if hasher.digest128() != checksum.into_u128() {
                return Err(invalid("wrong checksum".to_owned()));
            }
            Ok(())
        };
        check().map_err(|error| self.on_read_error(path, error.into()))
    }

    fn save(&self, files: &BTreeSet<PathBuf>) {
        // After closing, the directory may belong to another store.
        if self.is_closed.load(Ordering::Acquire) {
            return;
        }
        let path = self.directory.join(DAMAGE_FILE);
        let write = || {
            let mut list = File::create(&path)?;
            for name in files.iter().flat_map(|file| file.strip_prefix(&self.directory)) {
                writeln!(list, "{}", name.display())?;
            }
            list.sync_all()?;
            fsync_directory(&self.directory)
        };
        // If this fails, the damage is found again when that part is next read.
        let _ = if files.is_empty() { fs::remove_file(&path) } else { write() };
    }
}

/// Converts an error about `path` to one of the kinds that `OnDisk` defines.
pub(super) fn convert(path: &Path, error: lsm_tree::Error) -> io::Error {
    use ErrorKind::{InvalidData, InvalidInput, NotFound, QuotaExceeded, UnexpectedEof};
    if let lsm_tree::Error::Io(error) = error {
        let kind = error.kind();
        // `InvalidInput` comes from seeking to an impossible offset.
        if [InvalidData, InvalidInput, NotFound, UnexpectedEof].contains(&kind) {
            return damaged(path, &error);
        }
        let kind = if kind == QuotaExceeded { ErrorKind::StorageFull } else { kind };
        io::Error::new(kind, format!("{}: {error}", path.display()))
    } else if let lsm_tree::Error::InvalidVersion(version) = error {
        let message = format!("the store in {} has the unknown format {version}", path.display());
        io::Error::new(ErrorKind::Unsupported, message)
    } else {
        damaged(path, &format_args!("{error:?}"))
    }
}

fn damaged(path: &Path, cause: &dyn std::fmt::Display) -> io::Error {
    invalid(format!("{} is damaged: {cause}", path.display()))
}

fn invalid(message: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, message)
}

/// Returns the id of the manifest that is current on disk, and its checksum.
pub(super) fn read_current(directory: &Path) -> io::Result<(u64, [u8; 16])> {
    let mut file = File::open(directory.join(CURRENT_VERSION_FILE))?;
    let mut id = [0; 8];
    let mut checksum = [0; 16];
    file.read_exact(&mut id)?;
    file.read_exact(&mut checksum)?;
    Ok((u64::from_le_bytes(id), checksum))
}

pub(super) fn check_before_open(directory: &Path) -> io::Result<()> {
    if !directory.join(CURRENT_VERSION_FILE).try_exists()? {
        // The folder for blobs is created last. Without this check, the tree would start as empty.
        if directory.join(BLOBS_FOLDER).try_exists()? {
            return Err(invalid(format!("the file `{CURRENT_VERSION_FILE}` is missing")));
        }
        return Ok(());
    }
    let (id, checksum) = read_current(directory)?;
    if xxh3_128(&fs::read(directory.join(format!("v{id}")))?).to_le_bytes() != checksum {
        return Err(invalid(format!("the manifest v{id} has a wrong checksum")));
    }
    // The first manifest names no files.
    for folder in [TABLES_FOLDER, BLOBS_FOLDER].into_iter().filter(|_| id > 0) {
        for entry in fs::read_dir(directory.join(folder))? {
            let entry = entry?;
            if directory::is_id(&entry.file_name().to_string_lossy()) {
                check_section_count(&entry.path())?;
            }
        }
    }
    Ok(())
}

/// Files without a table of contents pass, because a crash leaves such files behind. If the
/// manifest names one, opening the tree fails.
fn check_section_count(path: &Path) -> io::Result<()> {
    const MAX_SECTIONS: u32 = 64;
    let file = File::open(path)?;
    // The file ends with the offset and the length of its table of contents.
    let Some(trailer) = file.metadata()?.len().checked_sub(16) else { return Ok(()) };
    let offset = u64::from_le_bytes(read_at(&file, trailer)?);
    if offset < trailer
        && read_at(&file, offset)? == *b"TOC!"
        && u32::from_le_bytes(read_at(&file, offset + 4)?) > MAX_SECTIONS
    {
        return Err(invalid(format!("{} has a wrong number of sections", path.display())));
    }
    Ok(())
}

pub(super) fn check_after_open(version: &Version) -> io::Result<()> {
    const LINK_BYTES: u64 = 32;
    for table in version.tables() {
        let Some(links) = table.regions.linked_blob_files else { continue };
        let count = u32::from_le_bytes(read_at(&File::open(&*table.path)?, *links.offset())?);
        if 4 + u64::from(count) * LINK_BYTES != u64::from(links.size()) {
            return Err(invalid(format!("{} has a wrong number of links", table.path.display())));
        }
    }
    Ok(())
}

fn read_at<const N: usize>(file: &File, offset: u64) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact_at(&mut bytes, offset)?;
    Ok(bytes)
}
