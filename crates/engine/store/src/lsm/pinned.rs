//! A pinned checkpoint: its files for peers and backups, and the repair of damaged ones (ADR 9).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_raft::types::EntryId;
use quorate_raft::types::on_disk::{FileInfo, Files, KeyValue, PeerScan, Pinned};
use xxhash_rust::xxh3::xxh3_128;

use super::damage::is_damage;
use super::directory::{Directory, RunWriter};
use super::file::TableFile;
use super::folder::table_name;
use super::manifest::{MANIFEST_FILE, Manifest};
use super::merge::Merge;
use super::successor;
use super::version::{Run, Version};
use crate::Slice;
use crate::store::{last_checkpoint, read_slice, scan};

/// A repair reads its own entries in pages of this size.
const PAGE_BYTES: usize = 1 << 20;

/// Its files are the tables, followed by their manifest.
pub(super) struct PinnedVersion {
    directory: Arc<Directory>,
    version: Arc<Version>,
    list: Vec<FileInfo>,
    tables: Vec<Arc<TableFile>>,
    manifest: Vec<u8>,
}

impl PinnedVersion {
    pub(super) fn new(directory: Arc<Directory>) -> io::Result<PinnedVersion> {
        let version = directory.latest()?;
        let tables: Vec<_> = version.files().cloned().collect();
        let manifest = Manifest::encode(&version);
        let list = tables.iter().map(|file| FileInfo {
            name: table_name(file.meta.id),
            bytes: file.meta.bytes,
            checksum: file.meta.checksum,
        });
        let bytes = manifest.len() as u64;
        let checksum = xxh3_128(&manifest);
        let list = list.chain([FileInfo { name: MANIFEST_FILE.into(), bytes, checksum }]).collect();
        Ok(PinnedVersion { directory, version, list, tables, manifest })
    }

    /// Writes the files that take the place of `file`: whatever must lie on top of the `older` runs
    /// for its range of keys to read as it does at this checkpoint.
    ///
    /// That includes changes from newer runs, which is harmless, because those runs hide them. For
    /// the same reason it does not matter what has been committed since the checkpoint.
    fn rewrite(
        &self,
        file: &TableFile,
        from: &Slice,
        older: &[Run],
        peers: &mut PeerScan<'_>,
    ) -> io::Result<Vec<Arc<TableFile>>> {
        let mut from = Slice::new(&file.meta.first_key).max(from.clone());
        let to = successor(&file.meta.last_key);
        let live = |record: io::Result<(Slice, Option<Slice>)>| {
            record.map(|(key, value)| Some((key, value?))).transpose()
        };
        let mut below = Merge::range(older, &from, &to).filter_map(live);
        let mut next_below = below.next().transpose()?;
        let mut writer = RunWriter::new(&self.directory)?;
        loop {
            let page = match scan(&*self.version, &from, Some(&to), PAGE_BYTES) {
                Err(error) if is_damage(&error) => peers(&from, &to)?,
                page => page?,
            };
            if page.is_empty() {
                break;
            }
            for (key, value) in page {
                let key = Slice::from(key);
                let value = Slice::from(value);
                if !(&from..&to).contains(&&key) {
                    return Err(io::Error::other("a peer has sent a key that is out of order"));
                }
                from = successor(&key);
                let mut is_unchanged = false;
                while let Some((old_key, old_value)) = next_below.take_if(|(old, _)| *old <= key) {
                    if old_key < key {
                        writer.write(&old_key, None)?;
                    } else {
                        is_unchanged = old_value == value;
                    }
                    next_below = below.next().transpose()?;
                }
                if !is_unchanged {
                    writer.write(&key, Some(&value))?;
                }
            }
        }
        for deleted in next_below.map(Ok).into_iter().chain(below) {
            writer.write(&deleted?.0, None)?;
        }
        writer.finish()
    }

    /// Puts `new` in the place of `old`, if the store still has that.
    fn replace(&self, tree: u8, old: &Arc<TableFile>, new: &[Arc<TableFile>]) -> io::Result<()> {
        self.directory.edit(|version| {
            for run in version.trees.entry(tree).or_default() {
                if let Some(at) = run.files.iter().position(|file| Arc::ptr_eq(file, old)) {
                    run.files = [&run.files[..at], new, &run.files[at + 1..]].concat().into();
                    // A merge that is reading the old file must start over.
                    run.id = self.directory.next_run_id();
                }
            }
            Ok(())
        })
    }
}

impl Files for PinnedVersion {
    fn list(&self) -> &[FileInfo] {
        &self.list
    }

    fn read(&self, file: usize, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        match self.tables.get(file) {
            Some(table) => table.read_at(offset, buffer),
            None => read_slice(&self.manifest, offset, buffer),
        }
    }

    fn path(&self, file: usize) -> Option<PathBuf> {
        self.tables.get(file)?.real_path()
    }
}

impl Pinned for PinnedVersion {
    fn last(&self) -> io::Result<EntryId> {
        last_checkpoint(&*self.version)
    }

    fn verify(&self, file: usize) -> io::Result<()> {
        self.tables.get(file).map_or(Ok(()), |table| table.verify())
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, max_bytes: usize) -> io::Result<Vec<KeyValue>> {
        scan(&*self.version, from, to, max_bytes)
    }

    fn repair(&self, peers: &mut PeerScan<'_>) -> io::Result<()> {
        for (tree, runs) in &self.version.trees {
            // The oldest come first, because rewriting a file reads the runs below it.
            let mut runs = runs.clone();
            for at in (0..runs.len()).rev() {
                let mut files = Vec::new();
                for file in runs[at].files.iter() {
                    if !file.is_damaged() {
                        files.push(Arc::clone(file));
                        continue;
                    }
                    let new = self.rewrite(file, &runs[at].from, &runs[at + 1..], peers);
                    let new = self.directory.check_space(new)?;
                    self.replace(*tree, file, &new)?;
                    tracing::info!(file = %file.path().display(), "replaced a damaged file");
                    files.extend(new);
                }
                runs[at].files = files.into();
            }
        }
        Ok(())
    }
}
