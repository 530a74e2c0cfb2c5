//! The thread that merges runs and reclaims space.
//!
//! Leveled compaction keeps the number of runs small. It goes by the size of tables, so it does not
//! see that a few tombstones free many large values. Commits therefore estimate the garbage that
//! they create, and a major compaction runs when it is worth rewriting all tables.
//!
//! A compaction that meets damage would meet it again each time, so compactions are then suspended.
//! Commits merge the new runs with each other instead, which reads no old table.

use std::io::{self, ErrorKind};
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use lsm_tree::compaction::filter::Context;
use lsm_tree::compaction::{CompactionFilter, Factory, ItemAccessor, Leveled, PullDown, Verdict};
use lsm_tree::file::{BLOBS_FOLDER, fsync_directory};
use lsm_tree::{AbstractTree, SeqNo};

use super::damage::Health;
use super::tree::Tree;
use super::{lock, space};

const TABLE_BYTES: u64 = 16 << 20;
/// The tables of commits are merged when there are this many.
const MERGE_THRESHOLD: u8 = 6;
/// Commits wait at this many unmerged runs. Every lookup has to visit each of them.
const MAX_NEW_RUNS: usize = 48;
const MIN_GARBAGE_BYTES: u64 = 1 << 20;
/// How long to wait before retrying a compaction on a full disk, or the removal of pinned files.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Schedule {
    has_work: bool,
    /// Until the first commit, no compaction starts before this time. After a restart it would
    /// compete with the replay of the log.
    not_before: Option<Instant>,
    /// An estimate of the bytes that were replaced or deleted since the last major compaction.
    garbage_bytes: u64,
    /// Whether a write has found the disk full since the last major compaction.
    is_space_short: bool,
    /// When the last compaction failed, if it did so because the disk was full.
    failed_at: Option<Instant>,
    /// Whether a compaction has met damage.
    is_suspended: bool,
    /// Whether views have kept files that nothing else will remove.
    pub(super) needs_sweep: bool,
}

impl Schedule {
    pub(super) fn new(garbage_bytes: u64) -> Schedule {
        Schedule {
            has_work: true,
            not_before: Some(Instant::now() + RETRY_INTERVAL),
            garbage_bytes,
            is_space_short: false,
            failed_at: None,
            is_suspended: false,
            needs_sweep: false,
        }
    }

    pub(super) fn on_commit(&mut self, garbage_bytes: u64) {
        self.has_work = true;
        self.not_before = None;
        self.garbage_bytes = self.garbage_bytes.saturating_add(garbage_bytes);
    }

    pub(super) fn on_full_disk(&mut self) {
        self.has_work = true;
        self.is_space_short = true;
    }

    fn is_due(&self) -> bool {
        self.has_work
            && !self.is_suspended
            && self.not_before.is_none_or(|at| Instant::now() >= at)
            && self.failed_at.is_none_or(|at| at.elapsed() >= RETRY_INTERVAL)
    }
}

impl Tree {
    pub(super) fn update_schedule(&self, update: impl FnOnce(&mut Schedule)) {
        let mut schedule = lock(&self.schedule);
        let before = schedule.garbage_bytes;
        update(&mut schedule);
        if schedule.garbage_bytes != before {
            space::save_garbage_bytes(&self.health.directory, schedule.garbage_bytes);
        }
        self.changed.notify_all();
    }

    /// Slows commits down to the speed of compactions.
    pub(super) fn wait_for_compactions(&self) -> io::Result<()> {
        let mut schedule = lock(&self.schedule);
        while self.latest().new_runs >= MAX_NEW_RUNS {
            self.health.check()?;
            if schedule.is_suspended {
                drop(schedule);
                return self.merge_new_runs();
            }
            if schedule.failed_at.is_some() {
                return Err(io::Error::new(
                    ErrorKind::StorageFull,
                    "no space to compact the store",
                ));
            }
            schedule = self.changed.wait(schedule).unwrap_or_else(PoisonError::into_inner);
        }
        Ok(())
    }

    /// Merges the first level into one run. No commit may run meanwhile, because `lsm-tree` would
    /// take the merged run for newer than that commit.
    fn merge_new_runs(&self) -> io::Result<()> {
        self.write(|| self.lsm.compact(Arc::new(PullDown(0, 0)), SeqNo::MAX))?;
        if self.latest().new_runs >= MAX_NEW_RUNS {
            // `lsm-tree` leaves the tables alone that it was merging when it panicked.
            let message = "the store is damaged, and cannot be compacted any more";
            return Err(io::Error::new(ErrorKind::InvalidData, message));
        }
        Ok(())
    }

    /// Runs until the store is closed or has failed.
    pub(super) fn run_compactions(&self) {
        while self.wait_for_work() {
            let result = self.compact();
            self.update_schedule(|schedule| match result {
                Ok(has_changed) => {
                    schedule.has_work |= has_changed;
                    schedule.failed_at = None;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => schedule.has_work = true,
                Err(error) if error.kind() == ErrorKind::StorageFull => {
                    if schedule.failed_at.replace(Instant::now()).is_none() {
                        tracing::warn!(%error, "there is no space to compact the store");
                    }
                }
                Err(error) if error.kind() == ErrorKind::InvalidData => {
                    // The store may have been cleared since the compaction failed.
                    schedule.is_suspended = self.health.is_damaged();
                    tracing::error!(%error, "a compaction has met damage; deleted data keeps its space from now on");
                }
                Err(error) => {
                    tracing::error!(%error, "cannot compact the store");
                    self.health.fail(&error);
                }
            });
        }
        // A commit may be waiting, and has to see the failure.
        self.update_schedule(|_| ());
    }

    fn wait_for_work(&self) -> bool {
        let mut schedule = lock(&self.schedule);
        while !self.health.is_closed.load(Ordering::Acquire) && self.health.check().is_ok() {
            if schedule.is_due() {
                schedule.has_work = false;
                return true;
            }
            let waited = self.changed.wait_timeout(schedule, RETRY_INTERVAL);
            let (guard, wait) = waited.unwrap_or_else(PoisonError::into_inner);
            schedule = guard;
            schedule.has_work |= schedule.needs_sweep && wait.timed_out();
        }
        false
    }

    /// Does one step, and returns whether there may be more to do.
    fn compact(&self) -> io::Result<bool> {
        let needs_sweep = lock(&self.schedule).needs_sweep;
        if needs_sweep && let Ok(files) = self.files.try_write() {
            self.sweep(&files)?;
        }
        if self.reclaim()? {
            return Ok(true);
        }
        let before = self.latest().id;
        let leveled = Leveled::default()
            .with_l0_threshold(MERGE_THRESHOLD)
            .with_table_target_size(TABLE_BYTES);
        // Older versions of keys are always dropped. Views read them from the files that they pin.
        self.write(|| self.lsm.compact(Arc::new(leveled), SeqNo::MAX))?;
        if self.latest().id == before && self.latest().new_runs >= MAX_NEW_RUNS {
            // The strategy does nothing if it finds no small merge in the fullest level.
            self.compact_everything()?;
        }
        Ok(self.latest().id != before)
    }

    /// Runs a major compaction if there is enough garbage, and space for the result.
    fn reclaim(&self) -> io::Result<bool> {
        let table_bytes = self.latest().table_bytes;
        let blob_bytes = self.latest().blob_bytes;
        let (garbage_bytes, is_space_short) = {
            let schedule = lock(&self.schedule);
            (schedule.garbage_bytes, schedule.is_space_short)
        };
        let threshold = if is_space_short {
            table_bytes / 16
        } else {
            table_bytes.max(blob_bytes / 4).max(MIN_GARBAGE_BYTES)
        };
        if garbage_bytes <= threshold
            || space::available_bytes(&self.health.directory)?
                < table_bytes.saturating_sub(garbage_bytes)
        {
            return Ok(false);
        }
        self.compact_everything()?;
        self.update_schedule(|schedule| {
            schedule.garbage_bytes -= garbage_bytes.min(schedule.garbage_bytes);
            schedule.is_space_short = false;
        });
        // A merge only acts on what earlier merges have found out about blob files. The cheapest
        // one drops the dead files, and further major ones rewrite those that are partly dead.
        if self.latest().stale_blob_bytes > 0 {
            self.write(|| self.lsm.compact(Arc::new(PullDown(1, 1)), SeqNo::MAX))?;
        }
        let mut stale_bytes = u64::MAX;
        while (self.latest().blob_bytes / 3 + 1..stale_bytes)
            .contains(&self.latest().stale_blob_bytes)
        {
            stale_bytes = self.latest().stale_blob_bytes;
            self.compact_everything()?;
        }
        Ok(true)
    }

    fn compact_everything(&self) -> io::Result<()> {
        self.write(|| self.lsm.major_compact(TABLE_BYTES, SeqNo::MAX))
    }
}

/// A compaction filter that keeps everything. It is the only way to run code during a compaction.
#[derive(Clone)]
pub(super) struct Hooks {
    interrupts: Arc<AtomicUsize>,
    health: Arc<Health>,
}

impl Hooks {
    pub(super) fn new(health: &Arc<Health>) -> Hooks {
        Hooks { interrupts: Arc::default(), health: Arc::clone(health) }
    }

    /// Makes compactions fail with `Interrupted` until the matching [`resume`](Self::resume).
    pub(super) fn interrupt(&self) {
        self.interrupts.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn resume(&self) {
        self.interrupts.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Factory for Hooks {
    fn name(&self) -> &'static str {
        "hooks"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(self.clone())
    }
}

impl CompactionFilter for Hooks {
    fn filter_item(&mut self, _: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        match self.interrupts.load(Ordering::Relaxed) {
            0 => Ok(Verdict::Keep),
            _ => Err(io::Error::from(ErrorKind::Interrupted).into()),
        }
    }

    /// Syncs the names of rewritten blob files before the manifest refers to them.
    fn finish(self: Box<Self>) {
        if let Err(error) = fsync_directory(&self.health.directory.join(BLOBS_FOLDER)) {
            self.health.fail(&error);
            // There is no other way to keep the result from being installed.
            resume_unwind(Box::new(error));
        }
    }
}
