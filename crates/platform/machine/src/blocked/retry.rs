//! Schedules the retries of waiting work.
//!
//! Waiting work is polled rather than woken, so no wake-up can be missed. Each machine retries its
//! waiting work in *rounds*, oldest first. It *pauses* briefly after a batch without progress,
//! which bounds the cost of any backlog. It *rests* after a whole round during which nothing
//! changed in the cluster. Rests end too, because a guard can read the time, but they back off
//! exponentially.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::record::{Blocked, Status, records_of};
use super::{Backlog, BlockedWork, BlockedWriter};
use crate::cost::{SEEK_COST, record_cost};
use crate::quota::LOOP_PAUSE_MS_OVER_QUOTA;
use crate::storage::key::last_number;
use crate::storage::record::decode;

/// The length of the first rest. It equals the pause of a throttled loop, which can then proceed.
const FIRST_REST_MS: u64 = LOOP_PAUSE_MS_OVER_QUOTA;

/// A machine's progress in retrying its waiting work.
#[derive(Copy, Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Round {
    /// The number from which the round continues, or 0 between rounds.
    next: u64,
    /// The last number of the round, fixed at its start, so that new arrivals cannot starve the
    /// oldest work.
    last: u64,
    /// The count of changes when the round began. `None` before the first round.
    changes: Option<u64>,
    /// The log time at which the last pause began.
    paused_ms: u64,
    /// The length of the rest that follows if nothing changes.
    rest_ms: u64,
}

impl BlockedWork {
    /// Records a change that may have ended a wait.
    pub(crate) fn note_change(&mut self) {
        // Count only while work is blocked, so that a rejected command otherwise changes nothing.
        if !self.machines.is_empty() {
            self.changes += 1;
        }
    }

    /// Returns each machine that has waiting work, with the log time of its next retry.
    pub(crate) fn retries(
        &self,
        now_ms: u64,
        pause_ms: u64,
    ) -> impl Iterator<Item = (&Arc<str>, u64)> {
        self.machines.iter().filter(|(_, backlog)| backlog.waiting > 0).filter_map(
            move |(name, Backlog { round, .. })| {
                let is_resting = round.next == 0 && round.changes == Some(self.changes);
                let delay_ms = if is_resting { round.rest_ms } else { pause_ms };
                // If a restore has set the time back to before the pause began, retry now.
                let at_ms = if round.paused_ms > now_ms {
                    now_ms
                } else {
                    round.paused_ms.checked_add(delay_ms)?
                };
                Some((name, at_ms.max(now_ms)))
            },
        )
    }
}

impl BlockedWriter<'_> {
    /// Reads the next waiting work of a machine's round. Returns `None` at the end of the round.
    pub(crate) fn next_waiting(&mut self, machine: &str) -> Option<Blocked> {
        let round = &mut self.work.machines.get_mut(machine)?.round;
        if round.next == 0 {
            let has_rested = round.changes.replace(self.work.changes) == Some(self.work.changes);
            // Double the time actually rested, so that a rest cut short by a restore counts less.
            let rested_ms =
                self.entry.timestamp_ms.saturating_sub(round.paused_ms).min(round.rest_ms);
            let doubled_ms = if has_rested { rested_ms.saturating_mul(2) } else { 0 };
            round.rest_ms = doubled_ms.max(FIRST_REST_MS);
            round.last = self.work.last_number;
        }
        let key = |number| records_of(machine, Status::Waiting).number(number);
        let record = self.storage.range(&key(round.next), &key(round.last + 1)).next();
        round.next = record.as_ref().map_or(0, |(key, _)| last_number(key) + 1);
        self.meter
            .charge(SEEK_COST + record.as_ref().map_or(0, |(_, record)| record_cost(record.len())));
        record.map(|(_, record)| decode(&record))
    }

    pub(crate) fn pause(&mut self, machine: &str) {
        if let Some(backlog) = self.work.machines.get_mut(machine) {
            backlog.round.paused_ms = self.entry.timestamp_ms;
        }
    }
}
