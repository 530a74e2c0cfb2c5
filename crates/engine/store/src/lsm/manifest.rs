//! The manifest: the durable list of the store's files. Replacing it is what makes a commit, a step
//! of a compaction or an install take effect.
//!
//! ```text
//! manifest = format:u8 postcard(Manifest) xxh3-128:u128
//! ```

use std::io;
use std::path::Path;
use std::sync::Arc;

use quorate_raft::types::{FIRST_FORMAT, Index, is_readable};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::damage::{damaged, read_error};
use super::disk::{self, AnyDisk};
use super::file::{FileMeta, TableFile};
use super::folder::table_ids;
use super::version::{Run, Version};

pub(super) const MANIFEST_FILE: &str = "manifest";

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
    files: Vec<FileMeta>,
}

impl Manifest {
    pub(super) fn encode(version: &Version) -> Vec<u8> {
        let runs = version.trees.iter().flat_map(|(tree, runs)| {
            runs.iter().map(|run| StoredRun {
                tree: *tree,
                from: run.from.to_vec(),
                files: run.files.iter().map(|file| file.meta.clone()).collect(),
            })
        });
        let manifest = Manifest {
            has_tree_per_first_byte: version.has_tree_per_first_byte,
            compacted: version.compacted.0,
            runs: runs.collect(),
        };
        let mut bytes = postcard::to_extend(&manifest, vec![FIRST_FORMAT])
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
        if !is_readable(format) {
            let message = format!(
                "{} has the format {format}, which this binary does not read",
                path.display()
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, message));
        }
        postcard::from_bytes(body).map_err(|error| damaged(path, error))
    }

    /// Returns `None` if there is no store on `disk` yet.
    pub(super) fn read(disk: &AnyDisk) -> io::Result<Option<Manifest>> {
        let path = disk::path_of(disk, MANIFEST_FILE);
        match disk::read(disk, MANIFEST_FILE) {
            Ok(bytes) => Manifest::decode(&bytes, &path).map(Some),
            // The first manifest comes before any table. Without this check, a store that has lost
            // its manifest would pass for an empty one.
            Err(error)
                if error.kind() == io::ErrorKind::NotFound && table_ids(disk)?.is_empty() =>
            {
                Ok(None)
            }
            Err(error) => Err(read_error(&path, &error)),
        }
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
        for StoredRun { tree, from, files } in self.runs {
            let files = files.into_iter().map(|meta| open(meta).map(Arc::new));
            let files = files.collect::<io::Result<_>>()?;
            let run = Run { id: next_run_id(), files, from: from.into() };
            version.trees.entry(tree).or_default().push(run);
        }
        Ok(version)
    }
}
