//! Detects and remembers damage.
//!
//! `lsm-tree` verifies the checksum of every block that it reads. The checks here cover what it
//! does not verify in version 3.1.10: the manifest, missing files, and some metadata of files.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use lsm_tree::file::{BLOBS_FOLDER, CURRENT_VERSION_FILE, TABLES_FOLDER, fsync_directory};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

use super::version::Version;

/// Exists once damage has been found, and holds its description.
const MARKER_FILE: &str = "damaged";

/// Whether the store can still be written.
#[derive(Debug)]
pub(super) struct Health {
    pub(super) directory: PathBuf,
    failure: OnceLock<(ErrorKind, String)>,
    pub(super) is_closed: AtomicBool,
}

impl Health {
    pub(super) fn new(directory: PathBuf) -> Health {
        Health { directory, failure: OnceLock::new(), is_closed: AtomicBool::new(false) }
    }

    /// Returns the first damage, or the first failure of a write other than a full disk.
    pub(super) fn check(&self) -> io::Result<()> {
        self.failure.get().map_or(Ok(()), |(kind, text)| Err(io::Error::new(*kind, text.clone())))
    }

    pub(super) fn fail(&self, error: &io::Error) {
        self.failure.get_or_init(|| (error.kind(), error.to_string()));
    }

    /// Converts `error` to one of the kinds that `OnDisk` defines, and remembers damage.
    pub(super) fn report(&self, error: lsm_tree::Error) -> io::Error {
        use ErrorKind::{InvalidData, InvalidInput, NotFound, QuotaExceeded, UnexpectedEof};
        let directory = self.directory.display();
        let cause = if let lsm_tree::Error::Io(error) = error {
            let kind = error.kind();
            // `InvalidInput` comes from seeking to an impossible offset.
            if ![InvalidData, InvalidInput, NotFound, UnexpectedEof].contains(&kind) {
                let kind = if kind == QuotaExceeded { ErrorKind::StorageFull } else { kind };
                return io::Error::new(kind, format!("{directory}: {error}"));
            }
            error.to_string()
        } else if let lsm_tree::Error::InvalidVersion(version) = error {
            let message = format!("the store in {directory} has the unknown format {version}");
            return io::Error::new(ErrorKind::Unsupported, message);
        } else {
            format!("{error:?}")
        };
        // After closing, the directory may belong to another store.
        if !self.is_closed.load(Ordering::Acquire) {
            // If this fails, the damage is found again when that part is next read.
            let _ = self.write_marker(&cause);
        }
        let error = invalid(format!("the store in {directory} is damaged: {cause}"));
        self.fail(&error);
        error
    }

    fn write_marker(&self, cause: &str) -> io::Result<()> {
        let mut marker = File::create_new(self.directory.join(MARKER_FILE))?;
        fsync_directory(&self.directory)?;
        marker.write_all(cause.as_bytes())
    }
}

fn invalid(message: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, message)
}

/// Returns the id of the manifest that is current on disk, and its checksum.
pub(super) fn read_current(directory: &Path) -> io::Result<(u64, [u8; 16])> {
    let mut file = File::open(directory.join(CURRENT_VERSION_FILE))?;
    let (mut id, mut checksum) = ([0; 8], [0; 16]);
    file.read_exact(&mut id)?;
    file.read_exact(&mut checksum)?;
    Ok((u64::from_le_bytes(id), checksum))
}

pub(super) fn check_before_open(directory: &Path) -> io::Result<()> {
    let marker = directory.join(MARKER_FILE);
    if marker.try_exists()? {
        return Err(invalid(String::from_utf8_lossy(&fs::read(marker)?).into_owned()));
    }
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
            check_section_count(&entry?.path())?;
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

/// Reads all files. This tells whether a panic in `lsm-tree` came from damage or from a bug.
pub(super) fn check_everything(version: &Version) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    for (path, checksum) in version.files() {
        let (mut file, mut hasher) = (File::open(path)?, Xxh3Default::new());
        while let len @ 1.. = file.read(&mut buffer)? {
            hasher.update(&buffer[..len]);
        }
        if hasher.digest128() != checksum.into_u128() {
            return Err(invalid(format!("{} has a wrong checksum", path.display())));
        }
    }
    Ok(())
}

fn read_at<const N: usize>(file: &File, offset: u64) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact_at(&mut bytes, offset)?;
    Ok(bytes)
}
