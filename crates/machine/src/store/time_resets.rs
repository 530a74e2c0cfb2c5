//! The points at which a restore has set log time back (ADR 72).
//!
//! Retention, ages and the search of the feed by time rely on times that never decrease along the
//! event log. After a reset, the log holds times that are still to come. These keep their recorded
//! values, but *count* as the time of the reset, which puts all times in order again.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Head;
use super::instance::Instance;
use super::log::EventId;

/// All resets, oldest first. Each takes a restore, so there are few.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct TimeResets(Arc<Vec<Reset>>);

#[derive(Copy, Clone, Debug, Serialize, Deserialize)]
struct Reset {
    /// The index of the first command after the reset.
    index: u64,
    /// The id of the first event after the reset.
    event: EventId,
    /// The timestamp of that command.
    time_ms: u64,
}

impl TimeResets {
    /// The time that counts for something that the entry at `index` recorded at `time_ms`.
    pub(crate) fn effective_ms(&self, index: u64, time_ms: u64) -> u64 {
        let later = self.0.iter().filter(|reset| reset.index > index);
        later.map(|reset| reset.time_ms).fold(time_ms, u64::min)
    }

    /// The time from which the age of an instance in its state counts.
    pub(crate) fn since_ms(&self, instance: &Instance) -> u64 {
        let later = self.0.iter().filter(|reset| reset.event > instance.entered);
        later.map(|reset| reset.time_ms).fold(instance.since_ms, u64::min)
    }
}

impl Head {
    /// Records that log time went back to `time_ms` before the entry at `index`.
    pub(crate) fn reset_time(&mut self, index: u64, time_ms: u64) {
        let reset = Reset { index, event: self.log.next_id(), time_ms };
        Arc::make_mut(&mut self.time_resets.0).push(reset);
        self.log.opened_ms = self.log.opened_ms.map(|opened_ms| opened_ms.min(time_ms));
        self.feed.cap_times(time_ms);
    }
}
