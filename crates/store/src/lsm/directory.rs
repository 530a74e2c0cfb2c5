//! Tells the files of a store from others in its directory.

use std::fs::{self, DirEntry};
use std::io::{self, ErrorKind};
use std::path::Path;

use lsm_tree::file::{BLOBS_FOLDER, CURRENT_VERSION_FILE, TABLES_FOLDER, fsync_directory};

use super::damage::DAMAGE_FILE;

/// Whether `name` is an id as `lsm-tree` writes it in the names of its files.
pub(super) fn is_id(name: &str) -> bool {
    name.parse().is_ok_and(|id: u64| id.to_string() == name)
}

fn is_manifest(name: &str) -> bool {
    name.strip_prefix('v').is_some_and(is_id)
}

/// Refuses a file that someone else has left where `lsm-tree` would not ignore it. Among the tables
/// and blobs, it would take such a file for damage. Next to the manifests, it would delete any file
/// whose name starts with `v`.
pub(super) fn check_for_stray_files(directory: &Path) -> io::Result<()> {
    for entry in list(directory)? {
        let name = name_of(&entry);
        if name.starts_with('v') && !is_manifest(&name) {
            return Err(stray(&entry));
        }
    }
    for folder in [TABLES_FOLDER, BLOBS_FOLDER] {
        for entry in list(&directory.join(folder))? {
            let name = name_of(&entry);
            let is_own = is_id(&name) && !entry.file_type()?.is_dir();
            // `lsm-tree` skips the files in which macOS keeps its metadata.
            let is_skipped = name == ".DS_Store" || name.starts_with("._");
            if !is_own && !is_skipped {
                return Err(stray(&entry));
            }
        }
    }
    Ok(())
}

fn stray(entry: &DirEntry) -> io::Error {
    io::Error::other(format!(
        "{} does not belong to the store. Nothing was changed: move it elsewhere, and start again",
        entry.path().display()
    ))
}

/// Deletes a store that cannot be opened. The directory itself stays, because it may be a mount
/// point.
pub(super) fn remove_store(directory: &Path) -> io::Result<()> {
    // A store that has the folder for blobs but no `current` counts as damaged. So that folder goes
    // last, and what a crash leaves behind cannot pass for an empty store.
    let blobs = directory.join(BLOBS_FOLDER);
    fs::create_dir_all(&blobs)?;
    fsync_directory(directory)?;
    for entry in list(directory)? {
        let name = name_of(&entry);
        if name == TABLES_FOLDER {
            fs::remove_dir_all(entry.path())?;
        } else if name == CURRENT_VERSION_FILE || name == DAMAGE_FILE || is_manifest(&name) {
            fs::remove_file(entry.path())?;
        }
    }
    fsync_directory(directory)?;
    fs::remove_dir_all(blobs)?;
    fsync_directory(directory)
}

/// A missing directory has no entries.
fn list(directory: &Path) -> io::Result<Vec<DirEntry>> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.collect(),
    }
}

fn name_of(entry: &DirEntry) -> String {
    entry.file_name().to_string_lossy().into_owned()
}
