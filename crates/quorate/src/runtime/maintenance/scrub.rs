//! Reads the storage again and again, so that damage is found while the peers have good copies.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorate_replica::state_machine::Storage;

use super::{Shared, Sleeper};
use crate::error::NodeError;
use crate::telemetry::metrics::Counters;

/// Each pass counts as this many bytes more, so that a small store is not read all the time.
const BYTES_PER_PASS: u64 = 16 << 20;

pub(crate) struct ScrubWorker {
    pub(in crate::runtime) storage: Arc<dyn Storage>,
    /// At least 1.
    pub(in crate::runtime) bytes_per_second: u64,
    pub(in crate::runtime) shared: Arc<Shared>,
    pub(in crate::runtime) counters: Arc<Counters>,
    pub(in crate::runtime) sleeper: Sleeper,
}

impl ScrubWorker {
    /// Runs until the event loop has exited.
    pub(crate) fn run(self) -> Result<(), NodeError> {
        // A node that has just started needs its disk to catch up.
        let mut bytes = BYTES_PER_PASS;
        while self
            .sleeper
            .sleep(Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64))
        {
            bytes = if let Some(bytes) = self.storage.scrub() {
                self.counters.scrubbed_bytes.inc_by(bytes);
                bytes
            } else {
                self.shared.status().scrubbed_at = Some(SystemTime::now());
                BYTES_PER_PASS
            };
        }
        Ok(())
    }
}
