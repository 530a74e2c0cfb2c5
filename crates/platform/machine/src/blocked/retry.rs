//! Schedules the retries of waiting work.
//!
//! Waiting work is polled rather than woken, so no wake-up can be missed. A *round* is one pass
//! over a machine's waiting work, oldest first. The machine *pauses* briefly after a batch of
//! retries without progress, which bounds the cost of a backlog. It *rests*, with exponential
//! backoff, after a whole round during which nothing changed in the cluster. It must still retry
//! eventually, because a guard can depend on the time.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::record::{Blocked, Status, records_of};
use super::{Backlog, BlockedWork, BlockedWriter};
use crate::cost::{SEEK_COST, record_cost};
use crate::quota::LOOP_PAUSE_MS_OVER_QUOTA;
use crate::storage::key::last_number;
use crate::storage::record::decode;

/// The initial backoff between passes over waiting work. It equals the delay imposed on a looping
/// instance over the storage quota, so that the instance can proceed at the next retry.
const FIRST_REST_MS: u64 = LOOP_PAUSE_MS_OVER_QUOTA;

/// A machine's progress in retrying its waiting work.
#[derive(Copy, Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Round {
    /// The sequence number of the next waiting work to retry, or 0 if no pass is in progress.
    next: u64,
    /// The highest sequence number that the current pass over the waiting work retries. It is fixed
    /// when the pass starts, so that new arrivals cannot starve the oldest work.
    last: u64,
    /// The value of `BlockedWork::changes` when the latest pass of retries began, if any has.
    changes: Option<u64>,
    /// The log time at which the machine last paused its retries.
    paused_ms: u64,
    /// The backoff before the next pass of retries, if the state does not change in the meantime.
    rest_ms: u64,
}

impl BlockedWork {
    /// Records a state change that may unblock waiting work, which ends the backoff of its retries.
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
                // Retry now if a restore has set log time back to before the retries were paused.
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
    /// Reads a machine's next waiting work to retry. Returns `None` after each complete pass.
    pub(crate) fn next_waiting(&mut self, machine: &str) -> Option<Blocked> {
        let round = &mut self.work.machines.get_mut(machine)?.round;
        if round.next == 0 {
            let has_rested = round.changes.replace(self.work.changes) == Some(self.work.changes);
            // Double the backoff that has actually elapsed, which a restore may have shortened.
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
