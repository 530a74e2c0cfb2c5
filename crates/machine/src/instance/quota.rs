//! What instances may do above the storage [quota](crate::quota).
//!
//! Above the quota, nothing new may begin, but what exists may end. Callers cannot create instances
//! or definitions. An instance can still take as many steps as its definition has states. After
//! that it must be going round in a loop, which is slowed down: callers, timers and tasks each take
//! one step a minute. A step into a final state never waits.
//!
//! The same rules hold while the disks are above their watermark. Free space differs between nodes, so
//! the leader watches it, and sets a flag here through the log.

use quorate_api::storage::StorageUsage;

use super::Database;
use super::record::Instance;
use crate::error::Reason;

/// The least time between two steps of a loop above the quota. Timeouts and the outcomes of tasks
/// cannot be rejected, and one that leads back to its state would otherwise fill the disk.
pub(crate) const LOOP_PAUSE_MS_OVER_QUOTA: u64 = 60_000;

impl Instance<'_> {
    /// How long a new task or `invoke.stopped` must wait after the current revision.
    pub(crate) fn loop_pause_ms(&self) -> u64 {
        let is_looping = self.record.revisions_over_quota > self.definition.state_count();
        if is_looping { LOOP_PAUSE_MS_OVER_QUOTA } else { 0 }
    }
}

impl Database {
    pub(crate) fn storage_usage(&self) -> StorageUsage {
        StorageUsage {
            settings: *self.quota.settings(),
            used_bytes: self.used_bytes(),
            feed_bytes: self.events.feed_bytes(),
            watermark_reached: self.quota.is_watermark_reached,
            pending_purges: self.events.purges.pending(),
            compacting: self.events.purges.is_compacting(self.now_ms()),
            compaction_index: self.events.purges.compaction_index,
        }
    }

    fn used_bytes(&self) -> u64 {
        self.quota.data_bytes() + self.catalog.stored_bytes()
    }

    /// Checks that the quota and the disks leave room for something new.
    pub(crate) fn check_quota(&self) -> Result<(), Reason> {
        if self.quota.is_watermark_reached {
            return Err(Reason::DiskSpaceLow);
        }
        let used_bytes = self.used_bytes();
        let quota_bytes = self.quota.settings().quota_bytes;
        if used_bytes < quota_bytes {
            return Ok(());
        }
        Err(Reason::QuotaExceeded { used_bytes, quota_bytes })
    }

    /// Checks that an instance may take a step at `now_ms`: it is not in a loop above the quota, or
    /// its last step was long enough ago.
    pub(crate) fn check_pace(&self, instance: &Instance<'_>, now_ms: u64) -> Result<(), Reason> {
        let idle_ms = now_ms.saturating_sub(instance.record.changed_ms);
        if idle_ms < LOOP_PAUSE_MS_OVER_QUOTA { self.check_quota_for(instance) } else { Ok(()) }
    }

    /// Checks that the next revision of an instance would not be a step of a loop above the quota.
    pub(crate) fn check_quota_for(&self, instance: &Instance<'_>) -> Result<(), Reason> {
        if instance.record.revisions_over_quota < instance.definition.state_count() {
            return Ok(());
        }
        self.check_quota()
    }
}
