//! Retention: evicts events from the feed, and garbage-collects those that no history needs.
//!
//! Both are deterministic steps of the state machine, so all nodes keep the same events. Eviction
//! only moves the start of a machine's feed. Removing events means rewriting blocks, so a *sweep*
//! over the old blocks starts only when a quarter of the log is garbage.
//!
//! Events that leave a history count as garbage once the feed evicts the event that deleted or
//! displaced them, because they are older and so are evicted too. That event may be small, and stay
//! for days longer. A sweep therefore also starts when a quarter of the log is *excess*: bytes
//! beyond the combined size of the feed and all histories.
//!
//! Wake entries do this work when the cluster is idle. They could not keep up with busy writers,
//! so each command that fills a block also does cleanup in proportion to the block's size.

use std::sync::Arc;

use quorate_api::storage::StorageSettings;
use quorate_definition::meter::{COPY_BYTES_PER_UNIT, Meter};
use quorate_replica::state_machine::Context;
use quorate_store::Slice;
use serde::{Deserialize, Serialize};

use super::EventLog;
use super::blocks::{Block, block_key};
use super::event::Event;
use super::history::{History, skip_pointer_key};
use crate::cost::{LOOKUP_COST, SEEK_COST};
use crate::limits::Limits;
use crate::storage::Storage;

/// Garbage collection starts when garbage exceeds `1 / GARBAGE_FRACTION` of the event log. It scans
/// this many bytes per byte written, so the log grows by at most that fraction until it ends.
const GARBAGE_FRACTION: u64 = 4;

/// The progress of garbage collection in the event log. A *sweep* is one pass over its blocks.
#[derive(Copy, Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Sweep {
    /// The estimated bytes of garbage that have accrued since garbage collection last started.
    pub(super) garbage_bytes: u64,
    /// The log's size beyond the feed and all histories at the last full garbage collection, minus
    /// what was removed since. These bytes do not count toward the next collection, or data that
    /// cannot be removed, such as context snapshots in use by the feed, would trigger it forever.
    swept_excess_bytes: u64,
    /// An exclusive upper bound for the numbers of the blocks that have evicted events.
    evicted_below: u64,
    /// The next block to garbage-collect. The current pass stops before the block `end`.
    next: u64,
    end: u64,
    /// The size of the blocks that the current command has filled.
    pub(super) written_bytes: u64,
}

impl Sweep {
    pub(super) fn is_running(&self) -> bool {
        self.next < self.end
    }
}

/// Finds the history of the instance that an event is about, if that instance exists.
pub(crate) type FindHistory<'a> = dyn Fn(&Storage, &Event<'_>, &Meter) -> Option<History> + 'a;

impl EventLog {
    /// Whether wake entries have retention work to do: garbage collection or eviction.
    pub(crate) fn has_backlog(&self, settings: &StorageSettings, limits: &Limits) -> bool {
        self.sweep.is_running()
            || self.has_much_garbage()
            || self.has_much_excess()
            || self.must_evict(settings, limits)
    }

    pub(super) fn must_evict(&self, settings: &StorageSettings, limits: &Limits) -> bool {
        self.next_victim(settings, limits).is_some()
    }

    /// Runs after each command: evicts some events that exceed the retention settings, and collects
    /// garbage in proportion to the size of the blocks that the command has filled.
    pub(crate) fn clean_up(
        &mut self,
        storage: &mut Storage,
        settings: &StorageSettings,
        histories: &FindHistory<'_>,
        meter: &Meter,
    ) {
        // Close the newest block once its first event expires, since only closed blocks are
        // evicted.
        if self.blocks.opened_ms.is_some_and(|opened_ms| opened_ms < self.min_time_ms(settings)) {
            self.close_block(storage);
        }
        let written_bytes = std::mem::take(&mut self.sweep.written_bytes);
        self.evict(storage, settings, written_bytes, meter);
        let mut unswept_bytes = written_bytes.saturating_mul(GARBAGE_FRACTION);
        while unswept_bytes > 0
            && let Some(bytes) = self.sweep_next_block(storage, histories, meter)
        {
            unswept_bytes = unswept_bytes.saturating_sub(bytes);
        }
    }

    /// Leaves the pending garbage collection of [`clean_up`](Self::clean_up) to wake entries.
    /// Otherwise skipped work would accumulate, and the next call would do all of it in one entry.
    pub(crate) fn postpone_clean_up(&mut self) {
        self.sweep.written_bytes = 0;
    }

    /// Runs one step of garbage collection and compaction, in a wake entry. A compaction ends only
    /// once `is_rest_removed` says that the deleted data outside the event log is gone too.
    pub(crate) fn maintain(
        &mut self,
        storage: &mut Storage,
        settings: &StorageSettings,
        histories: &FindHistory<'_>,
        entry: &Context,
        is_rest_removed: bool,
    ) {
        let meter = Meter::new(storage.limits.sweep_budget);
        while !meter.is_exhausted() && self.sweep_next_block(storage, histories, &meter).is_some() {
        }
        if is_rest_removed || !self.purges.is_sweeping() {
            self.advance_compaction(storage, settings, entry.entry.index.0);
        }
    }

    /// Starts garbage collection over the whole event log, replacing any pass in progress.
    pub(super) fn start_full_sweep(&mut self, storage: &mut Storage) {
        if self.blocks.opened_ms.is_some() {
            self.close_block(storage);
        }
        self.sweep.swept_excess_bytes = self.excess_bytes();
        self.start_sweep(self.blocks.open_block);
    }

    fn start_sweep(&mut self, end: u64) {
        self.sweep.garbage_bytes = 0;
        self.sweep.next = self.blocks.first_block;
        self.sweep.end = end;
    }

    /// The retention cutoff: events before this time are too old for the feed.
    fn min_time_ms(&self, settings: &StorageSettings) -> u64 {
        self.now_ms.saturating_sub(settings.feed_max_age_ms)
    }

    fn next_victim(&self, settings: &StorageSettings, limits: &Limits) -> Option<&Arc<str>> {
        let max_machines = limits.max_definitions.saturating_mul(2);
        self.feed.next_victim(self.min_time_ms(settings), settings.feed_max_bytes, max_machines)
    }

    /// Evicts a bounded batch of events that exceed retention, or more to reach `min_bytes`.
    fn evict(
        &mut self,
        storage: &mut Storage,
        settings: &StorageSettings,
        min_bytes: u64,
        meter: &Meter,
    ) {
        let mut segments = 0;
        let mut bytes = 0;
        while segments < storage.limits.max_evictions || bytes < min_bytes {
            let Some(machine) = self.next_victim(settings, &storage.limits).cloned() else {
                return;
            };
            meter.charge(SEEK_COST);
            let (block, segment) = self.feed.evict(storage, &self.time_resets, &machine);
            self.sweep.garbage_bytes += segment.garbage_bytes;
            self.sweep.evicted_below = self.sweep.evicted_below.max(block + 1);
            segments += 1;
            bytes += segment.bytes;
        }
    }

    fn has_much_garbage(&self) -> bool {
        self.sweep.garbage_bytes > self.blocks.stored_bytes / GARBAGE_FRACTION
    }

    fn has_much_excess(&self) -> bool {
        self.excess_bytes()
            > self.sweep.swept_excess_bytes + self.blocks.stored_bytes / GARBAGE_FRACTION
    }

    fn excess_bytes(&self) -> u64 {
        self.blocks.stored_bytes.saturating_sub(self.feed.bytes + self.history_bytes)
    }

    /// Updates the byte counters after events or a context snapshot were removed from the table.
    pub(super) fn on_removed(&mut self, bytes: u64) {
        self.blocks.stored_bytes -= bytes;
        self.sweep.swept_excess_bytes = self.sweep.swept_excess_bytes.saturating_sub(bytes);
    }

    /// Garbage-collects the next block, and returns its former size. `None` if there is no work.
    fn sweep_next_block(
        &mut self,
        storage: &mut Storage,
        histories: &FindHistory<'_>,
        meter: &Meter,
    ) -> Option<u64> {
        if !self.sweep.is_running() {
            // Start no new pass until the running compaction has noticed that its own pass ended.
            if self.purges.is_sweeping() {
                return None;
            }
            if self.has_much_garbage() {
                self.start_sweep(self.sweep.evicted_below);
            } else if self.has_much_excess() {
                // Scan the whole log, not only evicted blocks: the deletion events that free
                // context snapshots are still in the feed.
                self.start_full_sweep(storage);
            } else {
                return None;
            }
        }
        let Sweep { next, end, .. } = self.sweep;
        let Some(block) = self.blocks.first_from(storage, next).filter(|block| block.number < end)
        else {
            self.sweep.next = end;
            return None;
        };
        let is_removed = self.remove_garbage(storage, &block, histories, meter);
        self.sweep.next = block.number + 1;
        if is_removed && self.blocks.first_block == next {
            self.blocks.first_block = block.number + 1;
        }
        Some(block.bytes.len() as u64)
    }

    /// Whether `event` deletes an instance whose other events have all been evicted. The instance's
    /// context snapshot can then be freed, although `event` may stay in the feed much longer.
    pub(super) fn is_last_of_instance(&self, event: &Event<'_>) -> bool {
        let machine = self.feed.machine(event.machine).filter(|_| event.is_deletion());
        machine.is_some_and(|machine| event.previous.block() < machine.first_block)
    }

    /// Rewrites a block without its unneeded events. Returns true if the block was deleted.
    fn remove_garbage(
        &mut self,
        storage: &mut Storage,
        block: &Block,
        histories: &FindHistory<'_>,
        meter: &Meter,
    ) -> bool {
        meter.charge(SEEK_COST + block.bytes.len() / COPY_BYTES_PER_UNIT);
        let mut kept = Vec::new();
        for frame in block.frames() {
            meter.charge(1);
            let event = frame.event();
            let is_in_feed = (self.feed.machine(event.machine))
                .is_some_and(|machine| event.position() > machine.start.position)
                && !self.is_purged(storage, &event);
            let is_in_history = || {
                histories(storage, &event, meter)
                    .is_some_and(|history| history.contains(frame.id, &event))
            };
            let is_kept = is_in_feed || is_in_history();
            if is_kept {
                kept.extend_from_slice(frame.bytes);
            } else if let Some(instance) = event.skip_pointer {
                storage.delete(skip_pointer_key(instance, event.revision));
            }
            if let Some(base) = event.released_base
                && (!is_kept || self.is_last_of_instance(&event))
            {
                meter.charge(LOOKUP_COST);
                // A retained deletion event is visited repeatedly, so its snapshot may be gone.
                if !event.is_deletion() || storage.get(&base.key()).is_some() {
                    storage.delete(base.key());
                    self.on_removed(base.bytes);
                }
            }
        }
        self.on_removed((block.bytes.len() - kept.len()) as u64);
        if kept.is_empty() {
            storage.delete(block_key(block.number));
        } else if kept.len() < block.bytes.len() {
            storage.put(block_key(block.number), Slice::new(&kept));
        }
        kept.is_empty()
    }
}
