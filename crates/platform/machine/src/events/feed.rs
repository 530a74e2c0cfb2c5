//! The feed: the part of the event log that readers can still follow.
//!
//! Each machine has its own start position in the feed, so that the traffic of one machine does not
//! evict the events of another. The events of one machine in one block form a [`Segment`]. Segments
//! are the unit of eviction, and let the readers of a quiet machine skip all other blocks.

use std::sync::Arc;

use quorate_api::feed::LogPosition;
use quorate_definition::BUILT_IN;
use quorate_replica::state_machine::Context;
use serde::{Deserialize, Serialize};

use super::event::Event;
use super::time_resets::TimeResets;
use crate::storage::audit::Audit;
use crate::storage::key::{Key, kind, last_number};
use crate::storage::record::{decode, to_slice};
use crate::storage::{SharedMap, SharedSet, Storage, broken_invariant, record};

/// The metadata of the feed: its bounds and sizes, in total and for each machine.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Feed {
    /// The position of the newest event, or where the feed began.
    pub(super) end: LogPosition,
    /// The position at which the feed starts for a machine that has no entry in `machines`.
    pub(super) start: FeedStart,
    /// The size of the events that are not evicted, in bytes.
    pub(super) bytes: u64,
    /// The feed metadata of each machine. The key is the name, because events outlive their
    /// machine. A deleted machine keeps its entry until all its events are evicted.
    #[serde(with = "record::map")]
    machines: SharedMap<Arc<str>, MachineFeed>,
    /// The machines that have events in the open (newest, not yet full) block of the event log.
    open: Arc<Vec<Arc<str>>>,
    #[serde(skip)]
    order: EvictionOrder,
}

/// The start of a feed, given by its newest evicted event. All later events can be read.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub(super) struct FeedStart {
    pub(super) position: LogPosition,
    /// The time of the newest evicted event. `None` if nothing has been evicted.
    pub(super) time_ms: Option<u64>,
}

/// The bounds and sizes of one machine's events in the feed.
#[derive(Copy, Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct MachineFeed {
    pub(super) start: FeedStart,
    /// The position of the machine's newest event.
    pub(super) end: LogPosition,
    /// A summary of the machine's events in the newest block, which is not yet full.
    open: Option<Segment>,
    /// The size of the machine's unevicted events in full blocks, in bytes.
    closed_bytes: u64,
    /// The time of the machine's last event in its oldest unevicted full block, if it has one.
    oldest_ms: Option<u64>,
    /// The number of the first block that may hold unevicted events of the machine.
    pub(super) first_block: u64,
    /// Whether the machine was deleted, and has not been defined again.
    is_deleted: bool,
    /// Whether a machine of this name was ever deleted, so that old events may name unknown states.
    pub(super) was_deleted: bool,
}

/// A summary of one machine's events in one block of the event log. It is the unit of eviction.
#[derive(Copy, Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Segment {
    end: LogPosition,
    end_ms: u64,
    pub(super) bytes: u64,
    /// The bytes of the event log that become garbage once the feed evicts these events.
    pub(super) garbage_bytes: u64,
}

/// The amounts that one event adds to the byte counters of its [`Segment`].
pub(super) struct EventSize {
    pub(super) bytes: u64,
    pub(super) garbage_bytes: u64,
}

/// The machines that have evictable events, sorted by age and by size to choose the next victim.
#[derive(Clone, Debug, Default)]
struct EvictionOrder {
    by_age: SharedSet<(u64, Arc<str>)>,
    by_size: SharedSet<(u64, Arc<str>)>,
    deleted_by_age: SharedSet<(u64, Arc<str>)>,
    deleted_bytes: u64,
}

impl EvictionOrder {
    fn insert(&mut self, name: &Arc<str>, machine: &MachineFeed) {
        let Some(oldest_ms) = machine.oldest_ms else { return };
        self.by_age.insert_mut((oldest_ms, Arc::clone(name)));
        self.by_size.insert_mut((machine.closed_bytes, Arc::clone(name)));
        if machine.is_deleted {
            self.deleted_by_age.insert_mut((oldest_ms, Arc::clone(name)));
            self.deleted_bytes += machine.closed_bytes;
        }
    }

    fn remove(&mut self, name: &Arc<str>, machine: &MachineFeed) {
        let Some(oldest_ms) = machine.oldest_ms else { return };
        self.by_age.remove_mut(&(oldest_ms, Arc::clone(name)));
        self.by_size.remove_mut(&(machine.closed_bytes, Arc::clone(name)));
        if machine.is_deleted {
            self.deleted_by_age.remove_mut(&(oldest_ms, Arc::clone(name)));
            self.deleted_bytes -= machine.closed_bytes;
        }
    }
}

fn segment_key(machine: &str, block: u64) -> Key {
    Key::new(kind::SEGMENT).text(machine).number(block)
}

impl Feed {
    /// Starts the feed if this is the first entry to be applied.
    pub(super) fn begin(&mut self, entry: &Context) {
        if self.end.index == 0 {
            self.start.position = LogPosition { index: entry.entry.index.0, sub: 0 };
            self.end = self.start.position;
            // Register the built-in machine, which unlike other machines has no `Defined` event.
            let built_in = MachineFeed { start: self.start, ..MachineFeed::default() };
            self.machines.insert_mut(BUILT_IN.into(), built_in);
        }
    }

    pub(super) fn machine(&self, name: &str) -> Option<&MachineFeed> {
        self.machines.get(name)
    }

    pub(super) fn machines(&self) -> impl Iterator<Item = (&str, &MachineFeed)> {
        self.machines.iter().map(|(name, machine)| (&**name, machine))
    }

    pub(super) fn start_of(&self, machine: &str) -> FeedStart {
        self.machine(machine).map_or(self.start, |machine| machine.start)
    }

    /// Assigns the event's numbers, calls `write` to add it to `open_block`, and updates the sizes.
    pub(super) fn append(
        &mut self,
        event: &mut Event<'_>,
        open_block: u64,
        write: impl FnOnce(&Event<'_>) -> EventSize,
    ) {
        let Some(machine) = self.machines.get_mut(event.machine) else {
            let new = MachineFeed {
                start: self.start,
                first_block: open_block,
                ..MachineFeed::default()
            };
            self.machines.insert_mut(event.machine.into(), new);
            return self.append(event, open_block, write);
        };
        event.sub = if self.end.index == event.index { self.end.sub + 1 } else { 0 };
        let size = write(event);

        self.end = event.position();
        self.bytes += size.bytes;
        machine.end = event.position();
        let segment = machine.open.get_or_insert_with(|| {
            Arc::make_mut(&mut self.open).push(event.machine.into());
            Segment::default()
        });
        segment.end = event.position();
        segment.end_ms = event.time_ms;
        segment.bytes += size.bytes;
        segment.garbage_bytes += size.garbage_bytes;
    }

    /// Writes the summary of each machine's events in `block`, which is being closed, to the table.
    pub(super) fn close_segments(&mut self, storage: &mut Storage, block: u64) {
        for name in std::mem::take(&mut self.open).iter() {
            self.update(name, |machine| {
                let segment = machine.open.take().expect("the machine is in the open block");
                storage.insert(segment_key(name, block), to_slice(&segment));
                machine.closed_bytes += segment.bytes;
                machine.oldest_ms.get_or_insert(segment.end_ms);
            });
        }
    }

    pub(super) fn set_deleted(&mut self, name: &str, is_deleted: bool) {
        self.update(&name.into(), |machine| {
            machine.is_deleted = is_deleted;
            machine.was_deleted |= is_deleted;
        });
    }

    /// Caps the in-memory timestamps of the feed at `max_ms`, after a restore has set log time
    /// back. Timestamps in the table are capped when they are read.
    pub(super) fn cap_times(&mut self, max_ms: u64) {
        let cap = |time_ms: &mut Option<u64>| *time_ms = time_ms.map(|ms| ms.min(max_ms));
        cap(&mut self.start.time_ms);
        for name in self.machines.clone().keys() {
            self.update(name, |machine| {
                cap(&mut machine.oldest_ms);
                cap(&mut machine.start.time_ms);
                if let Some(segment) = &mut machine.open {
                    segment.end_ms = segment.end_ms.min(max_ms);
                }
            });
        }
    }

    /// Returns the machine whose oldest events must be evicted next, if the feed exceeds a limit on
    /// age, size or number of machines. Events before `min_time_ms` have expired.
    pub(super) fn next_victim(
        &self,
        min_time_ms: u64,
        max_bytes: u64,
        max_machines: usize,
    ) -> Option<&Arc<str>> {
        let (oldest_ms, oldest) = self.order.by_age.first()?;
        if *oldest_ms < min_time_ms {
            return Some(oldest);
        }
        // All deleted machines count as a single machine. Otherwise, defining and deleting machines
        // under new names would make the feed grow without limit.
        let oldest_deleted = || self.order.deleted_by_age.first().map(|(_, name)| name);
        if self.bytes > max_bytes {
            let (bytes, largest) = self.order.by_size.last()?;
            return if self.order.deleted_bytes >= *bytes {
                oldest_deleted()
            } else {
                Some(largest)
            };
        }
        if self.machines.size() > max_machines { oldest_deleted() } else { None }
    }

    /// Evicts a machine's events in its oldest block. Returns the block number and their summary.
    pub(super) fn evict(
        &mut self,
        storage: &mut Storage,
        time_resets: &TimeResets,
        name: &Arc<str>,
    ) -> (u64, Segment) {
        let mut segments = self.segments(storage, name, 0);
        let (block, segment) =
            segments.next().unwrap_or_else(|| broken_invariant("a segment is missing"));
        let end_ms = |segment: Segment| time_resets.of_entry(segment.end.index, segment.end_ms);
        let next_ms = segments.next().map(|(_, next)| end_ms(next));
        drop(segments);

        storage.delete(segment_key(name, block));
        self.bytes -= segment.bytes;
        let machine = self.update(name, |machine| {
            machine.start = FeedStart { position: segment.end, time_ms: Some(end_ms(segment)) };
            machine.closed_bytes -= segment.bytes;
            machine.first_block = block + 1;
            machine.oldest_ms = next_ms;
        });
        if machine.is_deleted && machine.oldest_ms.is_none() && machine.open.is_none() {
            self.start = self.start.max(machine.start);
            self.machines.remove_mut(name);
        }
        (block, segment)
    }

    /// Iterates over the full blocks with a machine's unevicted events, from the block `from` on.
    pub(super) fn segments<'a>(
        &self,
        storage: &'a Storage,
        machine: &str,
        from: u64,
    ) -> impl Iterator<Item = (u64, Segment)> + use<'a> {
        let first = self.machine(machine).map_or(0, |machine| machine.first_block).max(from);
        let entries = storage.range(&segment_key(machine, first), &segment_key(machine, u64::MAX));
        entries.map(|(key, bytes)| (last_number(&key), decode(&bytes)))
    }

    /// Returns the last full block below `end` that has unevicted events of a machine.
    pub(super) fn last_block_before(
        &self,
        storage: &Storage,
        machine: &str,
        end: u64,
    ) -> Option<u64> {
        let first = segment_key(machine, self.machine(machine)?.first_block);
        storage
            .range_rev(&first, &segment_key(machine, end))
            .next()
            .map(|(key, _)| last_number(&key))
    }

    pub(super) fn rebuild_eviction_order(&mut self) {
        for (name, machine) in &self.machines {
            self.order.insert(name, machine);
        }
    }

    /// Applies `change` to a machine's feed and updates the eviction order. Returns the new value.
    fn update(&mut self, name: &Arc<str>, change: impl FnOnce(&mut MachineFeed)) -> MachineFeed {
        let machine = self.machines.get_mut(name).expect("a machine outlives its events");
        self.order.remove(name, machine);
        change(machine);
        self.order.insert(name, machine);
        *machine
    }

    pub(super) fn audit(&self, storage: &Storage, audit: &mut Audit) {
        let mut total_bytes = 0;
        for (name, machine) in self.machines() {
            let mut closed_bytes = 0;
            for (block, segment) in self.segments(storage, name, 0) {
                audit.expect_key(segment_key(name, block));
                closed_bytes += segment.bytes;
            }
            audit.compare("bytes of a machine's feed", machine.closed_bytes, closed_bytes);
            total_bytes += closed_bytes + machine.open.map_or(0, |segment| segment.bytes);
        }
        audit.compare("bytes of the feed", self.bytes, total_bytes);
    }
}
