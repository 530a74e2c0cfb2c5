//! The points at which a restore has set log time back (ADR 72).
//!
//! Retention and the search of the feed by time rely on times that never decrease along the
//! event log. After a reset, the log holds times that are still to come. These keep their recorded
//! values, but *count* as the time of the reset, which puts all times in order again.

use std::sync::Arc;

use quorate_replica::state_machine::Context;
use serde::{Deserialize, Serialize};

/// All resets, oldest first. Each takes a restore, so there are few.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct TimeResets(Arc<Vec<Reset>>);

#[derive(Copy, Clone, Debug, Serialize, Deserialize)]
struct Reset {
    /// The index of the first command after the reset.
    index: u64,
    /// The timestamp of that command.
    time_ms: u64,
}

impl TimeResets {
    /// Records that log time went back before `entry`.
    pub(super) fn record(&mut self, entry: &Context) {
        let reset = Reset { index: entry.entry.index.0, time_ms: entry.timestamp_ms };
        Arc::make_mut(&mut self.0).push(reset);
    }

    /// The time that counts for something that the entry at `index` recorded at `time_ms`.
    pub(super) fn of_entry(&self, index: u64, time_ms: u64) -> u64 {
        let later = self.0.iter().filter(|reset| reset.index > index);
        later.map(|reset| reset.time_ms).fold(time_ms, u64::min)
    }
}
