//! An open store, and the changes to it.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, Weak};

use quorate_raft::types::Index;
use quorate_raft::types::on_disk::Files;

use super::compaction::Compactor;
use super::damage::{damaged, is_damage, read_error};
use super::disk::{self, AnyDisk};
use super::file::{self, FileWriter, TableFile};
use super::folder::{Folder, TABLES_FOLDER, table_ids, table_name};
use super::manifest::{MANIFEST_FILE, Manifest};
use super::version::{Run, Version};
use super::{LsmTuning, lock};
use crate::store::read_file;
use crate::{Changes, Slice};

/// Files have this share of the store's size, so that a compaction needs little free space.
const FILES_PER_STORE: u64 = 64;
const MAX_FILE_BYTES: u64 = 32 << 20;
/// Space that is reserved for committing and compacting deletions after the disk has filled up.
const RESERVE_FILE: &str = "reserve";
/// The size of that space, in files.
const RESERVE_FILES: u64 = 4;

pub(super) struct Directory {
    folder: Arc<Folder>,
    pub(super) compactor: Compactor,
    pub(super) tuning: LsmTuning,
    /// The layout of an empty store.
    has_tree_per_first_byte: bool,
    /// `None` while the manifest is damaged.
    latest: RwLock<Option<Arc<Version>>>,
    /// Held while the manifest is replaced. Has the files that it no longer lists.
    retired: Mutex<Vec<Retired>>,
    /// The failure that has ended all writing.
    failure: OnceLock<(ErrorKind, String)>,
    next_run_id: AtomicU64,
    /// The id from which scrubbing continues.
    scrub_from: AtomicU64,
}

/// A file that exists only for as long as a view needs it.
struct Retired {
    file: Weak<TableFile>,
    /// [`Version::compacted`] when the file was last listed.
    compacted: Index,
}

impl Directory {
    pub(super) fn new(
        folder: Folder,
        tuning: LsmTuning,
        has_tree_per_first_byte: bool,
    ) -> Directory {
        Directory {
            folder: Arc::new(folder),
            compactor: Compactor::default(),
            tuning,
            has_tree_per_first_byte,
            latest: RwLock::new(None),
            retired: Mutex::default(),
            failure: OnceLock::new(),
            next_run_id: AtomicU64::new(0),
            scrub_from: AtomicU64::new(0),
        }
    }

    fn disk(&self) -> &AnyDisk {
        &*self.folder.disk
    }

    /// Opens the files that the manifest lists, or creates an empty store.
    pub(super) fn load(&self) -> io::Result<()> {
        let Some(manifest) = Manifest::read(self.disk())? else { return self.clear() };
        let suspects = self.folder.damaged.read_list()?;
        let version = manifest.into_version(
            || self.next_run_id(),
            |meta| TableFile::open(self.folder.listed_file(meta.id), meta),
        )?;
        // An operator may have put a good copy back, or the fault may have been in memory.
        for file in version.files().filter(|file| suspects.contains(&file.meta.id)) {
            file.verify().or_else(|error| if is_damage(&error) { Ok(()) } else { Err(error) })?;
        }
        self.folder.damaged.write_list();
        self.prepare_folder(&version)?;
        *self.latest.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(version));
        Ok(())
    }

    /// Creates the folder, or removes the files from it that an earlier process has left behind.
    fn prepare_folder(&self, version: &Version) -> io::Result<()> {
        self.disk().create_dir(TABLES_FOLDER)?;
        // This also covers the manifest of a process that crashed before it could sync it. That must
        // be durable before the files of its predecessor are removed.
        self.sync_dir("")?;
        let _ = self.disk().remove(&disk::temporary_name(MANIFEST_FILE));
        let listed = ids_of(version);
        for id in table_ids(self.disk())?.into_iter().filter(|id| !listed.contains(id)) {
            // A file that stays only takes up space, and the next start tries again.
            let _ = self.disk().remove(&table_name(id));
        }
        Ok(())
    }

    /// Waits for a compaction step or a new manifest that is under way, because another store may
    /// take the directory over next.
    pub(super) fn close(&self) {
        self.fail(&io::Error::other("the store is closed"));
        self.compactor.stop();
        let _publishing = lock(&self.retired);
        self.folder.close();
    }

    pub(super) fn latest(&self) -> io::Result<Arc<Version>> {
        let latest = self.latest.read().unwrap_or_else(PoisonError::into_inner).clone();
        latest
            .ok_or_else(|| damaged(&disk::path_of(self.disk(), MANIFEST_FILE), "it cannot be read"))
    }

    pub(super) fn is_damaged(&self) -> bool {
        !self.folder.damaged.is_empty() || self.latest().is_err()
    }

    pub(super) fn next_run_id(&self) -> u64 {
        self.next_run_id.fetch_add(1, Ordering::Relaxed)
    }

    /// A full compaction is complete only once no view keeps an older file.
    pub(super) fn compacted(&self) -> Index {
        let latest = self.latest().map_or(Index(0), |version| version.compacted);
        let retired = lock(&self.retired);
        let kept = retired.iter().filter(|retired| retired.file.strong_count() > 0);
        kept.map(|retired| retired.compacted).fold(latest, Index::min)
    }

    /// Writes one new run for each tree that the changes touch.
    pub(super) fn commit(&self, changes: &mut Changes<'_>) -> io::Result<()> {
        self.compactor.catch_up(self)?;
        let runs = self.check_space(self.write_runs(changes))?;
        self.edit(|version| {
            for (tree, run) in runs {
                version.trees.entry(tree).or_default().insert(0, run);
            }
            Ok(())
        })?;
        let _ = self.resize_reserve();
        Ok(())
    }

    fn write_runs(&self, changes: &mut Changes<'_>) -> io::Result<Vec<(u8, Run)>> {
        let before = self.latest()?;
        let mut changes = changes.peekable();
        let mut runs = Vec::new();
        while let Some(tree) = changes.peek().map(|(key, _)| before.tree_of(key)) {
            let mut writer = RunWriter::new(self)?;
            while let Some((key, value)) = changes.next_if(|(key, _)| before.tree_of(key) == tree) {
                writer.write(&key, value.as_deref())?;
            }
            let id = self.next_run_id();
            let files = writer.finish()?.into();
            runs.push((tree, Run { id, files, from: Slice::default() }));
        }
        Ok(runs)
    }

    pub(super) fn clear(&self) -> io::Result<()> {
        let has_tree_per_first_byte = self.has_tree_per_first_byte;
        self.replace(Version { has_tree_per_first_byte, ..Version::default() })
    }

    /// Links the files into the folder under new ids. They come in the order of their manifest,
    /// which is the last one.
    pub(super) fn install(&self, files: &dyn Files) -> io::Result<()> {
        let path = Path::new("the snapshot");
        let (_, tables) = (files.list().split_last())
            .filter(|(manifest, _)| manifest.name == MANIFEST_FILE)
            .ok_or_else(|| damaged(path, "it has no manifest"))?;
        let manifest = Manifest::decode(&read_file(files, tables.len())?, path)?;
        let expected = manifest.files().map(|meta| (meta.bytes, meta.checksum));
        if !expected.eq(tables.iter().map(|file| (file.bytes, file.checksum))) {
            return Err(damaged(path, "its files are not those of its manifest"));
        }
        self.disk().create_dir(TABLES_FOLDER)?;
        self.sync_dir("")?;
        let mut positions = 0..;
        let version = manifest.into_version(
            || self.next_run_id(),
            |meta| {
                let name = self.folder.new_file();
                let position = positions.next().unwrap_or_default();
                link_or_copy(files, position, self.disk(), &table_name(name.id))?;
                let file = TableFile::open(name, meta)?;
                file.check_is_open().map(|()| file)
            },
        );
        let version = self.check_space(version)?;
        self.sync_dir(TABLES_FOLDER)?;
        self.replace(version)
    }

    fn replace(&self, new: Version) -> io::Result<()> {
        let mut retired = lock(&self.retired);
        let was_open = self.latest().is_ok();
        self.compactor.on_replaced();
        self.publish(new, &mut retired)?;
        if was_open { Ok(()) } else { self.prepare_folder(&*self.latest()?) }
    }

    /// Changes the latest version, durably.
    pub(super) fn edit(
        &self,
        change: impl FnOnce(&mut Version) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut retired = lock(&self.retired);
        let mut version = Version::clone(&*self.latest()?);
        change(&mut version)?;
        self.publish(version, &mut retired)
    }

    fn publish(&self, new: Version, retired: &mut Vec<Retired>) -> io::Result<()> {
        self.check()?;
        self.check_space(disk::replace(self.disk(), MANIFEST_FILE, &Manifest::encode(&new)))?;
        new.files().for_each(|file| file.set_listed(true));
        // After a failed sync, either manifest may survive a crash, so all files must stay.
        self.sync_dir("")?;

        let listed = ids_of(&new);
        let old =
            self.latest.write().unwrap_or_else(PoisonError::into_inner).replace(Arc::new(new));
        retired.retain(|retired| retired.file.strong_count() > 0);
        if let Some(old) = &old {
            for file in old.files().filter(|file| !listed.contains(&file.meta.id)) {
                file.set_listed(false);
                retired.push(Retired { file: Arc::downgrade(file), compacted: old.compacted });
            }
        }
        self.folder.damaged.retain(|id| listed.contains(&id));
        Ok(())
    }

    /// Verifies the next file. After the last one, verifies the manifest.
    pub(super) fn scrub(&self) -> Option<u64> {
        let from = self.scrub_from.load(Ordering::Relaxed);
        let version = self.latest().ok()?;
        let next = version.files().filter(|file| file.meta.id >= from);
        let next = next.min_by_key(|file| file.meta.id).cloned();
        drop(version);
        self.scrub_from.store(next.as_ref().map_or(0, |file| file.meta.id + 1), Ordering::Relaxed);
        let result = match &next {
            Some(file) => file.scrub(),
            None => self.scrub_manifest(),
        };
        // Damage has been logged already.
        if let Some(error) = result.err().filter(|error| !is_damage(error)) {
            tracing::warn!(%error, "cannot scrub the store");
        }
        next.map(|file| file.meta.bytes)
    }

    /// Memory has an intact copy of the manifest, so it needs no peer.
    fn scrub_manifest(&self) -> io::Result<()> {
        let Err(error) = Manifest::read(self.disk()) else { return Ok(()) };
        tracing::error!(%error, "writing the manifest of the store again");
        self.edit(|_| Ok(()))
    }

    /// Returns the failure that has ended all writing.
    pub(super) fn check(&self) -> io::Result<()> {
        self.failure.get().map_or(Ok(()), |(kind, text)| Err(io::Error::new(*kind, text.clone())))
    }

    /// A failure ends all writing, because a later sync could succeed although names were lost. So it
    /// never counts as a full disk, after which the caller would try again.
    fn sync_dir(&self, name: &str) -> io::Result<()> {
        self.disk().sync_dir(name).map_err(io::Error::other).inspect_err(|error| self.fail(error))
    }

    fn fail(&self, error: &io::Error) {
        self.failure.get_or_init(|| (error.kind(), error.to_string()));
    }

    /// Releases the reserve if `result` shows that the disk is full.
    pub(super) fn check_space<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.map_err(|error| {
            if ![ErrorKind::StorageFull, ErrorKind::QuotaExceeded].contains(&error.kind()) {
                return error;
            }
            let _ = self.disk().remove(RESERVE_FILE);
            io::Error::new(ErrorKind::StorageFull, error)
        })
    }

    /// Gives the reserve the size that suits the store. It shrinks only by more than one doubling,
    /// so that a store near a boundary does not resize it all the time.
    pub(super) fn resize_reserve(&self) -> io::Result<()> {
        let disk = self.disk();
        let stored_bytes: u64 = self.latest()?.files().map(|file| file.meta.bytes).sum();
        let bytes =
            (RESERVE_FILES * self.file_bytes(stored_bytes)).min(stored_bytes).next_power_of_two();
        let reserved_bytes = disk.open(RESERVE_FILE).and_then(|file| disk.len(&file)).unwrap_or(0);
        let may_grow = reserved_bytes < bytes && disk.available_bytes()? >= 4 * bytes;
        if may_grow || reserved_bytes > 2 * bytes {
            disk.allocate(&disk::recreate(disk, RESERVE_FILE)?, bytes)?;
        }
        Ok(())
    }

    fn file_bytes(&self, store_bytes: u64) -> u64 {
        (store_bytes / FILES_PER_STORE).min(MAX_FILE_BYTES).max(self.tuning.min_file_bytes)
    }
}

/// Writes ascending keys into as many files as they need.
pub(super) struct RunWriter<'a> {
    directory: &'a Directory,
    /// The size of the store with the files that are finished, before compression.
    store_bytes: u64,
    current: Option<FileWriter>,
    finished: Vec<Arc<TableFile>>,
}

impl RunWriter<'_> {
    pub(super) fn new(directory: &Directory) -> io::Result<RunWriter<'_>> {
        directory.check()?;
        let store_bytes = directory.latest()?.files().map(|file| file.meta.entry_bytes).sum();
        Ok(RunWriter { directory, store_bytes, current: None, finished: Vec::new() })
    }

    /// The size at which a file is finished, before compression.
    pub(super) fn file_bytes(&self) -> u64 {
        self.directory.file_bytes(self.store_bytes)
    }

    pub(super) fn finished_len(&self) -> usize {
        self.finished.len()
    }

    pub(super) fn write(&mut self, key: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        let max_bytes = self.file_bytes();
        let Directory { folder, tuning, .. } = self.directory;
        let file = match &mut self.current {
            Some(file) => file,
            None => self.current.insert(FileWriter::create(folder, tuning.block_bytes)?),
        };
        file.write(key, value)?;
        if file.entry_bytes() >= max_bytes { self.finish_file() } else { Ok(()) }
    }

    /// Appends a file that exists already.
    pub(super) fn push(&mut self, file: Arc<TableFile>) -> io::Result<()> {
        self.finish_file()?;
        self.finished.push(file);
        Ok(())
    }

    /// Makes the files durable, so that a manifest can list them.
    pub(super) fn finish(mut self) -> io::Result<Vec<Arc<TableFile>>> {
        self.finish_file()?;
        self.directory.sync_dir(TABLES_FOLDER)?;
        Ok(self.finished)
    }

    fn finish_file(&mut self) -> io::Result<()> {
        if let Some(file) = self.current.take() {
            self.store_bytes += file.entry_bytes();
            self.finished.push(file.finish()?);
        }
        Ok(())
    }
}

fn ids_of(version: &Version) -> BTreeSet<u64> {
    version.files().map(|file| file.meta.id).collect()
}

/// Linking fails if the store has a file system of its own.
fn link_or_copy(files: &dyn Files, file: usize, disk: &AnyDisk, to: &str) -> io::Result<()> {
    const BUFFER_BYTES: usize = 1 << 20;
    if files.path(file).is_some_and(|from| disk.link(&from, to).is_ok()) {
        return Ok(());
    }
    let copy = disk.create(to)?;
    let mut buffer = Vec::new();
    let bytes = files.list()[file].bytes;
    for offset in (0..bytes).step_by(BUFFER_BYTES) {
        let len = usize::try_from(bytes - offset).unwrap_or(usize::MAX).min(BUFFER_BYTES);
        buffer.resize(len, 0);
        files.read(file, offset, &mut buffer)?;
        disk.write_at(&copy, &buffer, offset)?;
    }
    disk.sync(&copy)
}

/// Implements [`LsmStore::verify`](super::LsmStore::verify).
pub(super) fn verify(disk: &AnyDisk) -> io::Result<u64> {
    let Some(manifest) = Manifest::read(disk)? else { return Ok(0) };
    let mut damage = Vec::new();
    for meta in manifest.files() {
        let path = disk::path_of(disk, &table_name(meta.id));
        match file::verify(disk, meta).map_err(|error| read_error(&path, &error)) {
            Err(error) if is_damage(&error) => damage.push(error.to_string()),
            result => result?,
        }
    }
    if !damage.is_empty() {
        return Err(io::Error::new(ErrorKind::InvalidData, damage.join("; ")));
    }
    Ok(manifest.files().map(|meta| meta.bytes).sum())
}
