//! When blocked fan-outs try again.
//!
//! | key | value |
//! |---|---|
//! | `RETRY` time, parent, number | nothing |

use quorate_definition::meter::Meter;
use quorate_store::Slice;
use serde::{Deserialize, Serialize};

use crate::cost::SEEK_COST;
use crate::events::EventId;
use crate::outbox::FanOutKey;
use crate::storage::Storage;
use crate::storage::audit::Audit;
use crate::storage::key::{Key, kind, last_number, second_last_number};

const RETRY: u8 = kind::FAN_OUTS + 2;

/// The metadata of the schedule.
#[derive(Copy, Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Schedule {
    /// Nothing is due before this log time. `None` if the schedule is empty.
    next_ms: Option<u64>,
}

fn retry_key(time_ms: u64, key: FanOutKey) -> Key {
    Key::new(RETRY).number(time_ms).number(key.owner.0).number(key.number)
}

/// Reads the time and the fan-out from a `RETRY` key.
fn parse_retry_key(key: &[u8]) -> (u64, FanOutKey) {
    let time_ms = last_number(&key[..=size_of::<u64>()]);
    (time_ms, FanOutKey { owner: EventId(second_last_number(key)), number: last_number(key) })
}

impl Schedule {
    /// The log time at which the schedule needs a timer entry.
    pub(crate) fn wake_at_ms(self) -> Option<u64> {
        self.next_ms
    }

    pub(crate) fn add(&mut self, storage: &mut Storage, time_ms: u64, key: FanOutKey) {
        storage.insert(retry_key(time_ms, key), Slice::new(&[]));
        self.next_ms = Some(self.next_ms.map_or(time_ms, |next_ms| next_ms.min(time_ms)));
    }

    pub(crate) fn remove(storage: &mut Storage, time_ms: u64, key: FanOutKey) {
        storage.delete(retry_key(time_ms, key));
    }

    /// Iterates over the blocked fan-outs, in the order in which they try again.
    pub(crate) fn entries(storage: &Storage) -> impl Iterator<Item = (u64, FanOutKey)> {
        storage.scan(&Key::new(RETRY)).map(|(key, _)| parse_retry_key(&key))
    }

    /// Returns up to `limit` fan-outs that are due, and notes when the next one is. The caller must
    /// remove the returned fan-outs from the schedule.
    pub(crate) fn take_due(
        &mut self,
        storage: &Storage,
        now_ms: u64,
        limit: usize,
        meter: &Meter,
    ) -> Vec<FanOutKey> {
        if self.next_ms.is_none_or(|time_ms| time_ms > now_ms) {
            return Vec::new();
        }
        meter.charge(SEEK_COST);
        let mut due = Vec::new();
        self.next_ms = None;
        for (time_ms, key) in Schedule::entries(storage) {
            if time_ms > now_ms || due.len() == limit {
                self.next_ms = Some(time_ms);
                break;
            }
            due.push(key);
        }
        due
    }

    pub(crate) fn audit_entry(time_ms: u64, key: FanOutKey, audit: &mut Audit) {
        audit.expect_key(retry_key(time_ms, key));
    }
}
