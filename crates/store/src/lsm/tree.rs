//! An open tree: commits, and cleaning up after failures.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError, RwLock, RwLockWriteGuard, Weak};
use std::{fs, mem};

use lsm_tree::config::{CompressionPolicy, PartitioningPolicy};
use lsm_tree::file::{BLOBS_FOLDER, TABLES_FOLDER, fsync_directory};
use lsm_tree::{
    AbstractTree, AnyTree, Cache, CompressionType, Config, DescriptorTable, KvSeparationOptions,
    SeqNo, SequenceNumberCounter,
};

use super::compaction::{Hooks, Schedule};
use super::damage::{self, Health};
use super::version::Version;
use super::{directory, lock, space};
use crate::Changes;

/// Values of this size go to blob files, which compactions do not rewrite while most of their
/// contents are live.
const MIN_BLOB_BYTES: u32 = 4 << 10;
const MAX_OPEN_FILES: usize = 128;
/// One in this many changes is looked up, to estimate how much garbage a commit creates.
const SAMPLE_INTERVAL: u64 = 61;

pub(super) struct Tree {
    pub(super) lsm: AnyTree,
    pub(super) health: Arc<Health>,
    pub(super) hooks: Hooks,
    latest: RwLock<Arc<Version>>,
    /// All versions that may still be read.
    published: Mutex<Vec<Weak<Version>>>,
    /// Shared by whoever writes new files, and exclusive while unreferenced files are removed.
    pub(super) files: RwLock<()>,
    pub(super) schedule: Mutex<Schedule>,
    /// Signals changes of `schedule` and new versions.
    pub(super) changed: Condvar,
    change_count: AtomicU64,
    descriptors: Arc<DescriptorTable>,
}

impl Tree {
    pub(super) fn open(directory: &Path, cache_bytes: u64) -> io::Result<Tree> {
        let directory = std::path::absolute(directory)?;
        fs::create_dir_all(&directory)?;
        directory.parent().map_or(Ok(()), fsync_directory)?;
        directory::check_for_stray_files(&directory)?;
        let health = Arc::new(Health::new(directory));
        Tree::recover(&health, cache_bytes)
            .map_err(|error| damage::convert(&health.directory, error))
    }

    fn recover(health: &Arc<Health>, cache_bytes: u64) -> lsm_tree::Result<Tree> {
        let directory = &health.directory;
        damage::check_before_open(directory)?;
        let hooks = Hooks::new(health);
        let seqno = SequenceNumberCounter::default();
        let descriptors = Arc::new(DescriptorTable::new(MAX_OPEN_FILES));
        let blobs = KvSeparationOptions::default()
            .compression(CompressionType::Lz4)
            .separation_threshold(MIN_BLOB_BYTES)
            .staleness_threshold(1.0 / 3.0)
            // A merge rewrites only this share of the stale files, which limits its extra space.
            .age_cutoff(0.25);
        // The tables of commits and of the first level are rewritten too soon to compress them.
        let compression = [CompressionType::None, CompressionType::None, CompressionType::Lz4];
        // Partitions go through the cache, so memory does not grow with the data. The first two
        // levels are bounded, and every lookup visits them.
        let is_partitioned = [false, false, true];
        let lsm = Config::new(directory, seqno.clone(), SequenceNumberCounter::default())
            .use_cache(Arc::new(Cache::with_capacity_bytes(cache_bytes)))
            .use_descriptor_table(Some(Arc::clone(&descriptors)))
            .index_block_partitioning_policy(PartitioningPolicy::new(is_partitioned))
            .filter_block_partitioning_policy(PartitioningPolicy::new(is_partitioned))
            .data_block_compression_policy(CompressionPolicy::new(compression))
            .with_kv_separation(Some(blobs))
            .with_compaction_filter_factory(Some(Arc::new(hooks.clone())))
            .open()?;
        seqno.set(lsm.get_highest_persisted_seqno().map_or(1, |highest| highest + 1));
        let latest = Arc::new(Version::current(&lsm, health));
        damage::check_after_open(&latest)?;
        health.recheck_damaged_files(&latest)?;
        for entry in fs::read_dir(directory)? {
            // A crash while `current` was being replaced leaves its temporary file.
            let entry = entry?;
            if entry.file_name().as_encoded_bytes().starts_with(b".tmp") {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(Tree {
            lsm,
            health: Arc::clone(health),
            hooks,
            published: Mutex::new(vec![Arc::downgrade(&latest)]),
            latest: RwLock::new(latest),
            files: RwLock::new(()),
            schedule: Mutex::new(Schedule::new(space::load_garbage_bytes(directory))),
            changed: Condvar::new(),
            change_count: AtomicU64::new(0),
            descriptors,
        })
    }

    pub(super) fn latest(&self) -> Arc<Version> {
        Arc::clone(&self.latest.read().unwrap_or_else(PoisonError::into_inner))
    }

    pub(super) fn commit(&self, changes: &mut Changes<'_>) -> io::Result<()> {
        self.wait_for_compactions()?;
        let garbage_bytes = self.write(|| self.ingest(changes))?;
        let _ = space::grow_reserve(&self.health.directory, &self.latest());
        self.update_schedule(|schedule| schedule.on_commit(garbage_bytes));
        Ok(())
    }

    /// Returns an estimate of the bytes that the changes replace or delete.
    fn ingest(&self, changes: &mut Changes<'_>) -> lsm_tree::Result<u64> {
        let mut ingestion = self.lsm.ingestion()?;
        let mut garbage_bytes = 0;
        for (key, value) in changes {
            if self.change_count.fetch_add(1, Ordering::Relaxed).is_multiple_of(SAMPLE_INTERVAL) {
                // An estimate is no reason to fail the commit if the old value is damaged.
                garbage_bytes += SAMPLE_INTERVAL * self.latest().stored_bytes(&key).unwrap_or(0);
            }
            match value {
                Some(value) => ingestion.write(key, value)?,
                None => ingestion.write_tombstone(key)?,
            }
        }
        // `finish` syncs the blob files, but not their directory.
        fsync_directory(&self.health.directory.join(BLOBS_FOLDER))?;
        ingestion.finish()?;
        Ok(garbage_bytes)
    }

    pub(super) fn clear(&self) -> io::Result<()> {
        self.health.check()?;
        let files = self.lock_files();
        let cleared = self.lsm.clear().and_then(|()| self.publish());
        cleared.map_err(|error| self.recover_from(self.explain(error), &files))?;
        self.update_schedule(|schedule| *schedule = Schedule::new(0));
        // `clear` itself removes no files.
        self.sweep(&files)
    }

    pub(super) fn close(&self) {
        self.health.is_closed.store(true, Ordering::Release);
        self.hooks.interrupt();
        self.update_schedule(|_| ());
    }

    /// Runs a commit or a compaction, and publishes its result.
    pub(super) fn write<T>(&self, f: impl FnOnce() -> lsm_tree::Result<T>) -> io::Result<T> {
        self.health.check()?;
        let files = self.files.read().unwrap_or_else(PoisonError::into_inner);
        let run = || f().and_then(|result| self.publish().map(|()| result));
        // Some damage makes `lsm-tree` panic.
        let result = catch_unwind(AssertUnwindSafe(run))
            .unwrap_or_else(|_| Err(io::Error::new(ErrorKind::InvalidData, "a panic").into()));
        drop(files);
        result.map_err(|error| self.recover_from(self.explain(error), &self.lock_files()))
    }

    /// Converts the error of a write. If it looks like damage, this reads all files, because
    /// `lsm-tree` does not say which one it is. If they are intact, the cause is a bug.
    fn explain(&self, error: lsm_tree::Error) -> io::Error {
        let description = error.to_string();
        let error = damage::convert(&self.health.directory, error);
        if error.kind() != ErrorKind::InvalidData {
            return error;
        }
        self.health.check_all_files(&self.latest()).err().unwrap_or_else(|| {
            io::Error::other(format!("a write failed although all files are intact: {description}"))
        })
    }

    /// Lets reads see the current version.
    fn publish(&self) -> lsm_tree::Result<()> {
        let mut published = lock(&self.published);
        // Views hold their own files, so the tree needs to keep no older version.
        self.lsm.get_version_history_lock().maintenance(&self.health.directory, SeqNo::MAX)?;
        let new = Arc::new(Version::current(&self.lsm, &self.health));
        self.health.forget_unused_files(&new);
        published.retain(|version| version.strong_count() > 0);
        published.push(Arc::downgrade(&new));
        let old =
            mem::replace(&mut *self.latest.write().unwrap_or_else(PoisonError::into_inner), new);
        // This may delete files, so it happens after unlocking.
        drop(old);
        Ok(())
    }

    fn lock_files(&self) -> RwLockWriteGuard<'_, ()> {
        self.hooks.interrupt();
        let files = self.files.write().unwrap_or_else(PoisonError::into_inner);
        self.hooks.resume();
        files
    }

    /// Prepares for further writes if the disk is full, or a compaction was interrupted or has met
    /// damage. Any other error ends all writing.
    fn recover_from(&self, mut error: io::Error, files: &RwLockWriteGuard<'_, ()>) -> io::Error {
        if error.kind() == ErrorKind::StorageFull {
            space::release_reserve(&self.health.directory);
            self.update_schedule(Schedule::on_full_disk);
        }
        let recoverable = [ErrorKind::StorageFull, ErrorKind::Interrupted, ErrorKind::InvalidData];
        if recoverable.contains(&error.kind()) {
            match self.sweep(files) {
                Ok(()) => return error,
                Err(other) => error = other,
            }
        }
        self.health.fail(&error);
        error
    }

    /// Removes the files that no version refers to.
    pub(super) fn sweep(&self, _files: &RwLockWriteGuard<'_, ()>) -> io::Result<()> {
        let directory = &self.health.directory;
        let latest = self.latest();
        if damage::read_current(directory)?.0 != latest.id {
            return Err(io::Error::other("the new manifest of the store could not be synced"));
        }
        let versions: Vec<_> = lock(&self.published).iter().filter_map(Weak::upgrade).collect();
        let files = versions.iter().flat_map(|version| version.files());
        let referenced: BTreeSet<_> = files.map(|(path, _)| path).collect();
        for folder in [TABLES_FOLDER, BLOBS_FOLDER] {
            for entry in fs::read_dir(directory.join(folder))? {
                let path = entry?.path();
                let id = path.file_name().and_then(|name| name.to_str()?.parse().ok());
                let Some(id) = id.filter(|_| !referenced.contains(&*path)) else { continue };
                // An open file keeps its space.
                self.descriptors.remove_for_table(&(self.lsm.id(), id).into());
                self.descriptors.remove_for_blob_file(&(self.lsm.id(), id).into());
                remove_if_present(&path)?;
            }
        }
        remove_if_present(&directory.join(format!("v{}", latest.id + 1)))?;
        let has_pinned_files = referenced.len() > latest.files().count();
        self.update_schedule(|schedule| schedule.needs_sweep = has_pinned_files);
        Ok(())
    }
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
