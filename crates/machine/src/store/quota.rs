//! The replicated storage settings, and the quota.
//!
//! The quota counts logical bytes, which are the same on every node, rather than the sizes of
//! files, which depend on compression and on when a node compacts.
//!
//! At the quota, new instances and definitions are rejected. Existing instances may use another
//! tenth; after that, they can only enter a final state or be forced, with little data, and
//! loops that need no caller run slowly. Tasks, migrations and deletions always work. A machine
//! that uses less than a thousandth of the quota is stopped only at 120 %, so that it keeps working
//! when another one fills the cluster.

use quorate_api::storage::{StorageChange, StorageUsage};

use super::{Head, View};
use crate::command::reason::Reason;

/// The most data of a proposal that finishes an instance beyond the headroom, in bytes.
pub(crate) const MAX_DATA_BYTES_OVER_QUOTA: usize = 1 << 10;
/// The least time between two steps of a loop beyond the headroom. Timeouts and the outcomes of
/// tasks cannot be rejected, and one that leads back to its state would otherwise fill the disk.
pub(crate) const LOOP_PAUSE_MS_OVER_QUOTA: u64 = 60_000;

/// What a command adds to the state.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Work {
    New,
    Existing,
}

impl Head {
    pub(crate) fn configure(&mut self, change: StorageChange) {
        let settings = &mut self.settings;
        settings.quota_bytes = change.quota_bytes.unwrap_or(settings.quota_bytes);
        settings.feed_max_age_ms = change.feed_max_age_ms.unwrap_or(settings.feed_max_age_ms);
        settings.feed_max_bytes = change.feed_max_bytes.unwrap_or(settings.feed_max_bytes);
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.totals.data_bytes + self.totals.definitions_bytes
    }

    /// Accounts for an instance or a task whose logical size has changed.
    pub(crate) fn resize(&mut self, machine: &str, old_bytes: u64, new_bytes: u64) {
        let machine = self.machine_mut(machine);
        machine.bytes = machine.bytes - old_bytes + new_bytes;
        self.totals.data_bytes = self.totals.data_bytes - old_bytes + new_bytes;
    }

    /// Checks that the quota leaves room for more work of a machine.
    pub(crate) fn check_quota(&self, machine: &str, work: Work) -> Result<(), Reason> {
        let (used_bytes, quota_bytes) = (self.used_bytes(), self.settings.quota_bytes);
        let headroom = match work {
            _ if used_bytes < quota_bytes => return Ok(()),
            _ if self.machines[machine].bytes < quota_bytes / 1_000 => quota_bytes / 5,
            Work::Existing => quota_bytes / 10,
            Work::New => 0,
        };
        if used_bytes - quota_bytes < headroom {
            return Ok(());
        }
        Err(Reason::QuotaExceeded { used_bytes, quota_bytes })
    }
}

impl View {
    /// Returns the storage settings, and how much is stored.
    pub fn storage(&self) -> StorageUsage {
        let head = &self.head;
        StorageUsage {
            settings: head.settings,
            used_bytes: head.used_bytes(),
            feed_bytes: head.feed.bytes,
        }
    }

    /// Returns the size of the event log's full blocks before compression, in bytes. It includes
    /// events that neither the feed nor a history needs, until they are removed.
    pub fn event_log_bytes(&self) -> u64 {
        self.head.log.bytes
    }
}
