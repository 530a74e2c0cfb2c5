//! The event log: a record of every change, in the order of the log entries that caused them.
//!
//! One log serves two kinds of readers. The *history* of an instance is a linked list of its
//! events. The *feed* is the recent part of the log, which watches follow. An event is removed once
//! it is in neither a history nor the feed.
//!
//! | file | contents | keys |
//! |---|---|---|
//! | `event`, `ended_task`, `origin` | what an event holds | |
//! | `context` | stores a large context as a delta against a snapshot | `BASE_CONTEXT` event |
//! | `blocks` | packs events into blocks | `BLOCK` number |
//! | `history` | the chain of an instance, and its rejections | `SKIP_POINTER` instance, revision; `REJECTION` instance, number |
//! | `feed`, `read` | each machine's retained events, and queries | `SEGMENT` machine, block |
//! | `retention` | evicts from the feed, and removes garbage from the log | |
//! | `purge` | hides and removes the events of purged instances | see there |
//! | `epochs`, `time_resets` | keep positions and times meaningful after a restore | |
//!
//! In keys, an instance is identified by the event that created it, which distinguishes it from
//! earlier instances with the same id.

mod blocks;
mod context;
mod ended_task;
mod epochs;
mod event;
mod feed;
mod history;
mod origin;
mod purge;
mod read;
mod retention;
mod time_resets;

use std::io;

use quorate_api::feed::{LogPosition, Position};
use quorate_definition::Definition;
use quorate_replica::state_machine::Context;
use serde::{Deserialize, Serialize};

use self::blocks::Blocks;
pub(crate) use self::blocks::EventId;
pub(crate) use self::context::NewContext;
pub(crate) use self::ended_task::{Attempt, EndedTask, Recorded, SentMessage, SpawnedWork};
use self::epochs::Epochs;
pub(crate) use self::event::{Details, Event, EventKind, Signature};
use self::feed::{EventSize, Feed};
pub(crate) use self::history::{History, HistoryRange};
pub(crate) use self::origin::{Address, Origin};
use self::purge::Purges;
pub(crate) use self::purge::is_purged_after;
pub use self::purge::{COMPACTION_DELAY_MS, Purge};
pub(crate) use self::read::{Delivery, FeedReader};
pub use self::read::{FeedEvent, FeedPage};
use self::retention::Sweep;
use self::time_resets::TimeResets;
use crate::storage::Storage;
use crate::storage::audit::Audit;
use crate::storage::key::{Feature, Key, kind};
use crate::storage::record::to_slice;
use crate::topic::Topic;

/// The metadata of the event log. A clone is cheap.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct EventLog {
    now_ms: u64,
    epochs: Epochs,
    time_resets: TimeResets,
    blocks: Blocks,
    /// The size of the events in all histories, in bytes.
    history_bytes: u64,
    sweep: Sweep,
    feed: Feed,
    pub(crate) purges: Purges,
}

impl EventLog {
    pub(crate) fn load(storage: &Storage) -> io::Result<EventLog> {
        let mut log: EventLog = storage.load_metadata(&Feature::Events.key())?;
        log.feed.rebuild_eviction_order();
        Ok(log)
    }

    pub(crate) fn save(&self, storage: &mut Storage) {
        storage.put(Feature::Events.key(), to_slice(self));
    }

    /// Records the timestamp and the leader's term id (epoch) of the entry about to be applied.
    pub(crate) fn begin(&mut self, entry: &Context) {
        if entry.timestamp_ms < self.now_ms {
            self.time_resets.record(entry);
            self.blocks.cap_time(entry.timestamp_ms);
            self.feed.cap_times(entry.timestamp_ms);
            self.purges.cap_times(entry.timestamp_ms);
        }
        self.now_ms = entry.timestamp_ms;
        self.epochs.observe(entry);
        self.feed.begin(entry);
    }

    /// The timestamp of the last entry, in milliseconds since the Unix epoch.
    pub(crate) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    pub(crate) fn next_id(&self) -> EventId {
        self.blocks.next_id()
    }

    /// The position of the newest event, or of the feed's start if there is none. Its index is 0
    /// until the first entry is applied.
    pub(crate) fn end(&self) -> LogPosition {
        self.feed.end
    }

    /// The epoch (the random id of the leader's term) and the index of the last applied entry.
    pub(crate) fn last_entry(&self) -> (u64, u64) {
        self.epochs.last()
    }

    /// Converts an applied log position to a feed position, by adding the id of its leader's term.
    pub(crate) fn position(&self, log: LogPosition) -> Position {
        Position { epoch: self.epochs.of(log.index), log }
    }

    /// Whether the entry at `index` was applied in the leader term `epoch`, and survived restores.
    pub(crate) fn has_entry(&self, epoch: u64, index: u64) -> bool {
        self.epochs.contains(epoch, index)
    }

    pub(crate) fn feed_bytes(&self) -> u64 {
        self.feed.bytes
    }

    /// The uncompressed size of the event log in the table, without the block still being filled.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.blocks.stored_bytes
    }

    /// Appends an event that records the definition or the deletion of a machine.
    pub(crate) fn append_machine_event(
        &mut self,
        storage: &mut Storage,
        entry: &Context,
        definition: &Definition,
        kind: EventKind<'_>,
    ) {
        let mut event = Event::new(entry, definition, kind, Details::of(entry, None));
        self.append(storage, &mut event, |bytes| bytes);
        // The requests that wait for its tasks may have to fail now.
        let name = definition.name();
        storage.changed.extend([Topic::tasks(name), Topic::cancellations(name)]);
        self.feed.set_deleted(name, matches!(kind, EventKind::Deleted { .. }));
    }

    /// Appends an event that belongs only to the feed, and not to an instance's history.
    pub(crate) fn append_to_feed(&mut self, storage: &mut Storage, mut event: Event<'_>) {
        self.append(storage, &mut event, |bytes| bytes);
    }

    /// Appends an event to the event log and the feed. `garbage` receives the event's size, and
    /// returns how many bytes become garbage once the feed evicts the event.
    fn append(
        &mut self,
        storage: &mut Storage,
        event: &mut Event<'_>,
        garbage: impl FnOnce(u64) -> u64,
    ) {
        let Event { machine, id, .. } = *event;
        storage.changed.extend([
            Topic::FEED,
            Topic::machine(machine),
            Topic::instance(machine, id),
        ]);
        if matches!(
            event.kind,
            EventKind::Migrated { .. }
                | EventKind::Deleted { .. }
                | EventKind::Purged { .. }
                | EventKind::Incident { .. }
        ) {
            storage.changed.push(Topic::outcome(machine, id));
        }
        if matches!(event.kind, EventKind::Incident { .. }) {
            storage.changed.push(Topic::INCIDENTS);
        }
        let blocks = &mut self.blocks;
        self.feed.append(event, blocks.open_block, |event| {
            let bytes = blocks.push(event);
            EventSize { bytes, garbage_bytes: garbage(bytes) }
        });
        if self.blocks.is_full(storage.limits.event_block_bytes) {
            self.close_block(storage);
        }
    }

    /// Writes the block that is being filled to the table, and starts a new block.
    fn close_block(&mut self, storage: &mut Storage) {
        self.feed.close_segments(storage, self.blocks.open_block);
        self.sweep.written_bytes += self.blocks.close(storage);
    }

    pub(crate) fn audit(&self, storage: &Storage, audit: &mut Audit) {
        // Accept every key of these kinds, because unreferenced records remain until garbage
        // collection. The audit therefore detects a leak only once everything has been deleted.
        for kind in [kind::BLOCK, kind::SKIP_POINTER, kind::BASE_CONTEXT] {
            audit.records(storage, &Key::new(kind));
        }
        self.feed.audit(storage, audit);
        self.audit_purges(storage, audit);
    }
}
