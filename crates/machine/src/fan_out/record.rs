//! What is stored for fan-outs. All of it counts towards the quota.
//!
//! | key | value |
//! |---|---|
//! | `FAN_OUT` parent, number | a [`FanOut`] |
//! | `ITEM` parent, number, index | an [`Item`] that has started |
//!
//! A parent is given by the event that created it.

use std::ops::Range;
use std::sync::Arc;

use quorate_definition::Definition;
use quorate_definition::fan_out::FanOutId;
use quorate_definition::meter::{COPY_BYTES_PER_UNIT, Meter};
use quorate_store::Slice;
use serde::{Deserialize, Serialize};

use crate::catalog::MachineId;
use crate::cost::{INDEX_ENTRY_COST, LOOKUP_COST, SEEK_COST};
use crate::error::{ItemError, Reason};
use crate::events::{EventId, Origin};
use crate::instance::{Apply, Database};
use crate::outbox::{FanOutKey, ItemKey, Outcome};
use crate::schedule::Schedule;
use crate::storage::broken_invariant;
use crate::storage::key::{Key, kind, last_number};
use crate::storage::record::{decode, to_slice};

pub(super) const FAN_OUT: u8 = kind::FAN_OUTS;
const ITEM: u8 = kind::FAN_OUTS + 1;

/// The logical size of a fan-out, without its capture and its items.
pub(super) const FAN_OUT_BYTES: u64 = 256;
/// The logical size of the key of an item.
const ITEM_KEY_BYTES: u64 = 32;
/// The bounds of the wait before a blocked fan-out tries again. It doubles each time.
const MIN_RETRY_MS: u64 = 1_000;
const MAX_RETRY_MS: u64 = 60_000;

/// One run of an invocation.
///
/// It copies what it needs to cancel its items, because it can outlive its parent and even the
/// parent's machine.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct FanOut {
    pub(super) key: FanOutKey,
    pub(super) parent: Origin,
    /// With `version` and `id`, the declaration with which it has started.
    pub(super) machine_id: MachineId,
    pub(super) version: u64,
    pub(super) id: FanOutId,
    /// The path of the invoking state.
    pub(super) state: Arc<str>,
    pub(super) work: Work,
    /// The number of the parent's ancestors.
    pub(super) depth: u8,
    pub(super) max_running: u32,
    pub(super) fail_fast: bool,

    pub(super) phase: Phase,
    pub(super) total: u32,
    /// Items start in order, so this is also the index of the next one.
    pub(super) started: u32,
    pub(super) completed: u32,
    pub(super) failed: u32,
    /// The size of the outputs and the error messages of the items, in bytes.
    pub(super) result_bytes: u64,
    /// The failure that has made it stop.
    pub(super) error: Option<ItemError>,
    /// While it is stopping, the items before this index have been cancelled.
    pub(super) cancelled: u32,

    pub(super) blocked: Option<Blocked>,
    /// The wait after which it has last tried again, in milliseconds.
    pub(super) retry_delay_ms: u64,
    /// Whether the outbox has a `Continue` for it.
    pub(super) is_scheduled: bool,
    /// Whether it is to be removed once it has ended.
    pub(super) is_released: bool,
    /// The time of its `RETRY` key.
    pub(super) indexed_retry_ms: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Work {
    Tasks {
        name: Arc<str>,
    },
    /// Without a `cancel_event`, they are abandoned. `roles` are the `sendRoles` for that event.
    Children {
        machine: Arc<str>,
        cancel_event: Option<Arc<str>>,
        roles: Vec<String>,
    },
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Phase {
    Running,
    Stopping,
    Ended,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Blocked {
    pub(super) problem: Problem,
    /// The log time at which it tries again.
    retry_ms: u64,
}

/// Why a fan-out cannot go on.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Problem {
    /// The storage quota leaves no room for new items.
    Quota,
    /// This child, and maybe others, have rejected their cancellation.
    CancelRejected { id: String, reason: Reason },
    /// All items have ended, but `onDone` or `onError` cannot be taken.
    Transition(Reason),
}

/// A child or a task of a fan-out.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Item {
    pub(super) target: Target,
    pub(super) status: ItemStatus,
    /// The logical size with which it was last read or written, or 0 if it is new.
    #[serde(skip)]
    pub(super) bytes: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Target {
    /// It could not be created.
    None,
    Child {
        id: String,
    },
    Task {
        number: u64,
        epoch: u64,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ItemStatus {
    Running,
    Cancelling,
    CancelRejected,
    Ended(Outcome),
}

impl Item {
    pub(super) fn new(target: Target, status: ItemStatus) -> Item {
        Item { target, status, bytes: 0 }
    }

    pub(super) fn decode(record: &[u8], meter: &Meter) -> Item {
        meter.charge(LOOKUP_COST + record.len() / COPY_BYTES_PER_UNIT);
        Item { bytes: ITEM_KEY_BYTES + record.len() as u64, ..decode(record) }
    }
}

impl FanOut {
    pub(super) fn running(&self) -> u32 {
        self.started - self.completed - self.failed
    }

    pub(super) fn item(&self, index: u32) -> ItemKey {
        ItemKey { fan_out: self.key, index }
    }

    pub(super) fn can_start(&self) -> bool {
        self.phase == Phase::Running
            && self.started < self.total
            && self.running() < self.max_running
            && self.blocked.is_none()
    }

    pub(super) fn can_cancel(&self) -> bool {
        self.phase == Phase::Stopping && self.cancelled < self.started && self.running() > 0
    }

    pub(super) fn can_finish(&self) -> bool {
        let has_no_more = match self.phase {
            Phase::Running => self.started == self.total,
            Phase::Stopping => true,
            Phase::Ended => false,
        };
        let has_tried =
            matches!(&self.blocked, Some(Blocked { problem: Problem::Transition(_), .. }));
        has_no_more && self.running() == 0 && !has_tried
    }

    /// Counts an item that has ended.
    pub(super) fn count(&mut self, outcome: &Outcome) {
        match outcome {
            Ok(output) => {
                self.completed += 1;
                self.result_bytes += output.len() as u64;
            }
            Err(error) => {
                self.failed += 1;
                self.result_bytes += error.message().len() as u64;
                if self.fail_fast && self.phase == Phase::Running {
                    self.error = Some(error.clone());
                    self.stop();
                }
            }
        }
    }

    /// Starts no further items, and begins to cancel those that are running.
    pub(super) fn stop(&mut self) {
        if self.phase == Phase::Running {
            self.phase = Phase::Stopping;
        }
        // Neither the quota nor a transition of the parent is in the way any more.
        self.blocked.take_if(|it| !matches!(it.problem, Problem::CancelRejected { .. }));
    }

    pub(super) fn block(&mut self, problem: Problem, now_ms: u64) {
        self.retry_delay_ms = (2 * self.retry_delay_ms).clamp(MIN_RETRY_MS, MAX_RETRY_MS);
        let retry_ms = now_ms.saturating_add(self.retry_delay_ms);
        self.blocked = Some(Blocked { problem, retry_ms });
    }

    /// Makes it try again whatever has failed.
    pub(super) fn unblock(&mut self) {
        self.blocked = None;
        self.cancelled = 0;
    }
}

fn key_of(kind: u8, key: FanOutKey) -> Key {
    Key::new(kind).number(key.owner.0).number(key.number)
}

pub(super) fn item_key(key: ItemKey) -> Key {
    key_of(ITEM, key.fan_out).number(key.index.into())
}

pub(super) fn read_fan_out(db: &Database, key: FanOutKey, meter: &Meter) -> Option<FanOut> {
    meter.charge(LOOKUP_COST);
    db.storage.get(&key_of(FAN_OUT, key)).map(|record| decode(&record))
}

/// The machine of a fan-out's parent. It is not charged, because the caller goes on to read the
/// same record.
pub(crate) fn machine_of_fan_out(db: &Database, key: FanOutKey) -> Option<Arc<str>> {
    Some(read_fan_out(db, key, &Meter::default())?.parent.instance.machine)
}

/// Reads a fan-out that an item or an index refers to.
pub(super) fn indexed_fan_out(db: &Database, key: FanOutKey, meter: &Meter) -> FanOut {
    read_fan_out(db, key, meter).unwrap_or_else(|| broken_invariant("a fan-out is missing"))
}

/// Reads the first `limit` fan-outs of a parent that have one of these `numbers`.
pub(super) fn fan_outs_of(
    db: &Database,
    owner: EventId,
    numbers: &Range<u64>,
    limit: usize,
    meter: &Meter,
) -> Vec<FanOut> {
    let [from, to] =
        [numbers.start, numbers.end].map(|number| key_of(FAN_OUT, FanOutKey { owner, number }));
    let records = db.storage.range(&from, &to).take(limit);
    let fan_outs: Vec<FanOut> = records.map(|(_, record)| decode(&record)).collect();
    meter.charge(SEEK_COST + LOOKUP_COST * fan_outs.len());
    fan_outs
}

/// The definition with which a fan-out has started, unless its machine has been deleted.
pub(super) fn definition_of<'a>(db: &'a Database, fan_out: &FanOut) -> Option<&'a Arc<Definition>> {
    let machine = db.catalog.get(&fan_out.parent.instance.machine)?;
    (machine.id() == fan_out.machine_id).then(|| &machine.known_version(fan_out.version).definition)
}

pub(super) fn read_item(db: &Database, key: ItemKey, meter: &Meter) -> Item {
    let record = db.storage.get(&item_key(key));
    Item::decode(&record.unwrap_or_else(|| broken_invariant("an item is missing")), meter)
}

/// Iterates over the items of a fan-out, starting with `first`. Yields each index and record.
pub(super) fn items_from(db: &Database, first: ItemKey) -> impl Iterator<Item = (u32, Slice)> {
    let index = |key: &[u8]| {
        u32::try_from(last_number(key)).unwrap_or_else(|_| broken_invariant("invalid index"))
    };
    let entries = db.storage.scan_from(&key_of(ITEM, first.fan_out), &item_key(first));
    entries.map(move |(key, record)| (index(&key), record))
}

impl Apply<'_> {
    pub(super) fn insert_fan_out(&mut self, fan_out: &FanOut) {
        let db = &mut *self.db;
        self.meter.charge(INDEX_ENTRY_COST);
        db.quota.resize(0, FAN_OUT_BYTES);
        db.storage.insert(key_of(FAN_OUT, fan_out.key), to_slice(fan_out));
    }

    /// Saves a fan-out that has been inserted, and keeps its `RETRY` key consistent with it.
    pub(super) fn write_fan_out(&mut self, fan_out: &mut FanOut) {
        self.update_retry_key(fan_out);
        self.meter.charge(INDEX_ENTRY_COST);
        self.db.storage.put(key_of(FAN_OUT, fan_out.key), to_slice(fan_out));
    }

    fn update_retry_key(&mut self, fan_out: &mut FanOut) {
        let db = &mut *self.db;
        let retry_ms = fan_out.blocked.as_ref().map(|blocked| blocked.retry_ms);
        let indexed_ms = std::mem::replace(&mut fan_out.indexed_retry_ms, retry_ms);
        if indexed_ms == retry_ms {
            return;
        }
        if let Some(time_ms) = indexed_ms {
            Schedule::remove(&mut db.storage, time_ms, fan_out.key);
        }
        if let Some(time_ms) = retry_ms {
            db.schedule.add(&mut db.storage, time_ms, fan_out.key);
        }
    }

    pub(super) fn write_item(&mut self, key: ItemKey, item: &mut Item) {
        let db = &mut *self.db;
        let record = to_slice(item);
        self.meter.charge(INDEX_ENTRY_COST + record.len() / COPY_BYTES_PER_UNIT);
        let old_bytes = std::mem::replace(&mut item.bytes, ITEM_KEY_BYTES + record.len() as u64);
        db.quota.resize(old_bytes, item.bytes);
        if old_bytes == 0 {
            db.storage.insert(item_key(key), record);
        } else {
            db.storage.put(item_key(key), record);
        }
    }

    /// Removes the last items of a fan-out that has ended, as far as the budget goes. Once there are
    /// none, removes the fan-out itself and returns true.
    pub(super) fn remove_fan_out(&mut self, fan_out: &mut FanOut) -> bool {
        while fan_out.started > 0 {
            if self.meter.is_exhausted() {
                return false;
            }
            let key = fan_out.item(fan_out.started - 1);
            let item = read_item(self.db, key, self.meter);
            self.db.quota.resize(item.bytes, 0);
            self.db.storage.delete(item_key(key));
            fan_out.started -= 1;
            match item.status {
                ItemStatus::Ended(Ok(_)) => fan_out.completed -= 1,
                ItemStatus::Ended(Err(_)) => fan_out.failed -= 1,
                ItemStatus::Running | ItemStatus::Cancelling | ItemStatus::CancelRejected => {
                    broken_invariant("a fan-out has ended before one of its items")
                }
            }
        }
        self.update_retry_key(fan_out);
        self.db.quota.resize(FAN_OUT_BYTES, 0);
        self.db.storage.delete(key_of(FAN_OUT, fan_out.key));
        true
    }
}
