//! The points at which a restore has set log time back (ADR 7).
//!
//! Retention and lookups by time need timestamps that never decrease along the event log. After a
//! reset, older events have timestamps in the future. They keep their recorded values, but are
//! treated as if they happened at the time of the reset, which restores the order.

use std::sync::Arc;

use quorate_replica::state_machine::Context;
use serde::{Deserialize, Serialize};

/// The points at which a restore has set log time back, oldest first. The list stays short.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct TimeResets(Arc<Vec<Reset>>);

#[derive(Copy, Clone, Debug, Serialize, Deserialize)]
struct Reset {
    /// The log index of the first command after log time was set back.
    index: u64,
    /// The timestamp of the command at `index`.
    time_ms: u64,
}

impl TimeResets {
    /// Records that log time went back before `entry`.
    pub(super) fn record(&mut self, entry: &Context) {
        let reset = Reset { index: entry.entry.index.0, time_ms: entry.timestamp_ms };
        Arc::make_mut(&mut self.0).push(reset);
    }

    /// Caps `time_ms`, a timestamp of the entry at `index`, by each later reset of log time.
    pub(super) fn of_entry(&self, index: u64, time_ms: u64) -> u64 {
        let later = self.0.iter().filter(|reset| reset.index > index);
        later.map(|reset| reset.time_ms).fold(time_ms, u64::min)
    }
}
