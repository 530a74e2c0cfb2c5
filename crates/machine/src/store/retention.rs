//! Retention: evicts events from the feed, and removes those from the log that no history needs.
//!
//! Both are steps of the state machine, so all nodes keep the same events. Eviction only moves the
//! start of a share, and follows each command. Removing events means rewriting blocks, so a *sweep*
//! over the old blocks starts only when a quarter of the log is garbage, and proceeds in timer
//! entries of its own.

use std::sync::Arc;

use quorate_definition::meter::{COPY_BYTES_PER_UNIT, ITEMS_PER_UNIT, Meter};
use quorate_store::Slice;
use serde::{Deserialize, Serialize};

use super::feed::Start;
use super::log::{Block, Frame};
use super::{View, broken_invariant, key};
use crate::apply::cost::{LOOKUP_COST, SEEK_COST};

/// A sweep starts when garbage is this fraction of the log.
const GARBAGE_FRACTION: u64 = 4;

/// The progress of garbage collection.
#[derive(Copy, Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sweep {
    /// An estimate of the garbage that has accrued since the last sweep started, in bytes.
    garbage_bytes: u64,
    /// No block from this one on has evicted events.
    evicted_below: u64,
    /// The next block of the sweep in progress, and the block before which it ends.
    next: u64,
    end: u64,
}

impl View {
    /// Whether retention has work left that no command should wait for.
    pub(crate) fn has_retention_backlog(&self) -> bool {
        let sweep = &self.head.sweep;
        sweep.next < sweep.end || self.is_sweep_due() || self.next_victim().is_some()
    }

    /// Evicts the segments that the feed's settings no longer cover.
    pub(crate) fn evict(&mut self, meter: &Meter) {
        // In a quiet cluster, the open block may not fill up for a long time.
        if self.head.log.opened_ms.is_some_and(|opened_ms| self.is_too_old(opened_ms)) {
            self.close_block();
        }
        for _ in 0..self.limits.max_evictions {
            let Some(machine) = self.next_victim().map(str::to_owned) else { return };
            meter.charge(SEEK_COST + self.head.feed.shares.len() / ITEMS_PER_UNIT);
            self.evict_segment(&machine);
        }
    }

    fn is_too_old(&self, time_ms: u64) -> bool {
        time_ms.saturating_add(self.head.settings.feed_max_age_ms) < self.head.now_ms
    }

    /// Returns the machine that must lose its oldest segment, if any.
    fn next_victim(&self) -> Option<&str> {
        let (feed, settings) = (&self.head.feed, &self.head.settings);
        let oldest_ms = feed.oldest_ms?;
        let mut shares = feed.shares.iter().filter(|(_, share)| share.oldest_ms.is_some());
        // Deleted machines count as one. Otherwise, defining and deleting machines under new names
        // would add shares without limit.
        let is_deleted = |name: &str| !self.head.machines.contains_key(name);
        let deleted = shares.clone().filter(|(name, share)| share.was_deleted && is_deleted(name));
        let oldest_deleted = || deleted.clone().min_by_key(|(_, share)| share.oldest_ms);
        let victim = if self.is_too_old(oldest_ms) {
            shares.find(|(_, share)| share.oldest_ms == Some(oldest_ms))
        } else if feed.bytes > settings.feed_max_bytes {
            let largest = shares.max_by_key(|(_, share)| share.bytes)?;
            let deleted_bytes: u64 = deleted.clone().map(|(_, share)| share.bytes).sum();
            if deleted_bytes >= largest.1.bytes { oldest_deleted() } else { Some(largest) }
        } else if feed.shares.len() > self.limits.max_definitions.saturating_mul(2) {
            oldest_deleted()
        } else {
            None
        };
        victim.map(|(machine, _)| machine.as_str())
    }

    fn evict_segment(&mut self, machine: &str) {
        let oldest: Vec<_> = self.segments(machine, 0).take(2).collect();
        let (block, segment) =
            oldest.first().unwrap_or_else(|| broken_invariant("a segment is missing"));
        self.table.delete(key::segment(machine, *block));
        let (feed, sweep) = (&mut self.head.feed, &mut self.head.sweep);
        sweep.garbage_bytes += segment.garbage_bytes;
        sweep.evicted_below = sweep.evicted_below.max(block + 1);
        feed.bytes -= segment.bytes;
        let shares = Arc::make_mut(&mut feed.shares);
        let share = shares.get_mut(machine).expect("the victim has a share");
        share.start = Start { position: segment.end, time_ms: Some(segment.end_ms) };
        share.bytes -= segment.bytes;
        share.first_block = block + 1;
        share.oldest_ms = oldest.get(1).map(|(_, next)| next.end_ms);
        if share.bytes == 0 && !self.head.machines.contains_key(machine) {
            feed.start = feed.start.max(share.start);
            shares.remove(machine);
        }
        feed.oldest_ms = shares.values().filter_map(|share| share.oldest_ms).min();
    }

    fn is_sweep_due(&self) -> bool {
        self.head.sweep.garbage_bytes > self.head.log.bytes / GARBAGE_FRACTION
    }

    /// Continues the sweep, or starts one if it is due.
    pub(crate) fn sweep(&mut self) {
        let Sweep { next, end, evicted_below, .. } = self.head.sweep;
        if next >= end && self.is_sweep_due() {
            let next = self.head.log.first_block;
            self.head.sweep = Sweep { garbage_bytes: 0, evicted_below, next, end: evicted_below };
        }
        let meter = Meter::new(self.limits.sweep_budget);
        while self.head.sweep.next < self.head.sweep.end && !meter.is_exhausted() {
            let Sweep { next, end, .. } = self.head.sweep;
            let Some(block) = self.block_from(next).filter(|block| block.number < end) else {
                self.head.sweep.next = end;
                return;
            };
            let is_removed = self.sweep_block(&block, &meter);
            self.head.sweep.next = block.number + 1;
            if is_removed && self.head.log.first_block == next {
                self.head.log.first_block = block.number + 1;
            }
        }
    }

    /// Rewrites a block without its garbage. Returns true if nothing is left of it.
    fn sweep_block(&mut self, block: &Block, meter: &Meter) -> bool {
        meter.charge(SEEK_COST + block.bytes.len() / COPY_BYTES_PER_UNIT);
        let mut kept = Vec::new();
        for frame in block.frames() {
            if self.is_needed(&frame, meter) {
                kept.extend_from_slice(frame.bytes);
            } else if let Some(instance) = frame.event().landmark {
                self.table.delete(key::landmark(instance, frame.event().revision));
            }
        }
        self.head.log.bytes -= (block.bytes.len() - kept.len()) as u64;
        if kept.is_empty() {
            self.table.delete(key::block(block.number));
        } else if kept.len() < block.bytes.len() {
            self.table.put(key::block(block.number), Slice::new(&kept));
        }
        kept.is_empty()
    }

    /// Whether the feed or a history has the event.
    fn is_needed(&self, frame: &Frame<'_>, meter: &Meter) -> bool {
        let event = frame.event();
        meter.charge(1);
        let share = self.head.feed.shares.get(event.machine);
        if share.is_some_and(|share| event.position() > share.start.position) {
            return true;
        }
        meter.charge(LOOKUP_COST);
        let machine = self.head.machines.get(event.machine);
        let loaded = machine.and_then(|machine| self.load(machine, event.id, meter));
        loaded.is_some_and(|loaded| loaded.instance.history.contains(frame.id, &event))
    }
}
