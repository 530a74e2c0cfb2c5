//! The manifest: the durable list of the store's files. Replacing it is what makes a commit, a step
//! of a compaction or an install take effect.
//!
//! ```text
//! manifest = format:u8 postcard(Manifest) xxh3-128:u128
//! ```

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use quorate_raft::types::{FORMAT_VERSION, Index};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::damage::damaged;
use super::file::{FileMeta, TABLES_FOLDER, TableFile, read_error};
use super::version::{Run, Version};

pub(super) const MANIFEST_FILE: &str = "manifest";
pub(super) const TEMPORARY_FILE: &str = "manifest.tmp";

/// The stored form of a [`Version`].
#[derive(Serialize, Deserialize)]
pub(super) struct Manifest {
    has_tree_per_first_byte: bool,
    compacted: u64,
    /// Within a tree, newest first.
    runs: Vec<StoredRun>,
}

#[derive(Serialize, Deserialize)]
struct StoredRun {
    tree: u8,
    from: Vec<u8>,
    garbage_bytes: u64,
    files: Vec<FileMeta>,
}

impl Manifest {
    pub(super) fn encode(version: &Version) -> Vec<u8> {
        let runs = version.trees.iter().flat_map(|(tree, runs)| {
            runs.iter().map(|run| StoredRun {
                tree: *tree,
                from: run.from.to_vec(),
                garbage_bytes: run.garbage_bytes,
                files: run.files.iter().map(|file| file.meta.clone()).collect(),
            })
        });
        let manifest = Manifest {
            has_tree_per_first_byte: version.has_tree_per_first_byte,
            compacted: version.compacted.0,
            runs: runs.collect(),
        };
        let mut bytes = postcard::to_extend(&manifest, vec![FORMAT_VERSION])
            .expect("numbers and byte strings can be encoded");
        bytes.extend(xxh3_128(&bytes).to_le_bytes());
        bytes
    }

    /// `path` is for error messages.
    pub(super) fn decode(bytes: &[u8], path: &Path) -> io::Result<Manifest> {
        let checked = bytes.split_last_chunk().and_then(|(body, checksum)| {
            body.split_first().filter(|_| xxh3_128(body).to_le_bytes() == *checksum)
        });
        let (&format, body) = checked.ok_or_else(|| damaged(path, "wrong checksum"))?;
        if format != FORMAT_VERSION {
            let message =
                format!("{} has the format {format}, not {FORMAT_VERSION}", path.display());
            return Err(io::Error::new(io::ErrorKind::Unsupported, message));
        }
        postcard::from_bytes(body).map_err(|error| damaged(path, error))
    }

    /// Returns `None` if there is no store in `directory` yet.
    pub(super) fn read(directory: &Path) -> io::Result<Option<Manifest>> {
        let path = directory.join(MANIFEST_FILE);
        // The folder is created after the first manifest. Without this check, a store that has lost
        // its manifest would pass for an empty one.
        if !path.try_exists()? && !directory.join(TABLES_FOLDER).try_exists()? {
            return Ok(None);
        }
        let bytes = fs::read(&path).map_err(|error| read_error(&path, error.into()))?;
        Manifest::decode(&bytes, &path).map(Some)
    }

    /// Replaces the manifest in `directory`, which the caller must then sync. After an error, the
    /// old one is still in place.
    pub(super) fn write(version: &Version, directory: &Path) -> io::Result<()> {
        let temporary = directory.join(TEMPORARY_FILE);
        let write = || {
            let mut file = File::create(&temporary)?;
            file.write_all(&Manifest::encode(version))?;
            file.sync_all()?;
            fs::rename(&temporary, directory.join(MANIFEST_FILE))
        };
        write().inspect_err(|_| drop(fs::remove_file(&temporary)))
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &FileMeta> {
        self.runs.iter().flat_map(|run| &run.files)
    }

    /// Opens the files with `open`, in the order of [`files`](Self::files).
    pub(super) fn into_version(
        self,
        mut next_run_id: impl FnMut() -> u64,
        mut open: impl FnMut(FileMeta) -> io::Result<TableFile>,
    ) -> io::Result<Version> {
        let mut version = Version {
            has_tree_per_first_byte: self.has_tree_per_first_byte,
            compacted: Index(self.compacted),
            ..Version::default()
        };
        for StoredRun { tree, from, garbage_bytes, files } in self.runs {
            let files = files.into_iter().map(|meta| open(meta).map(Arc::new));
            let files = files.collect::<io::Result<_>>()?;
            let run = Run { id: next_run_id(), files, from: from.into(), garbage_bytes };
            version.trees.entry(tree).or_default().push(run);
        }
        Ok(version)
    }
}
