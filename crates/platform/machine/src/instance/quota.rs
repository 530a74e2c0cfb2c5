//! What instances may do above the storage [quota](crate::quota).
//!
//! Above the quota, nothing new may begin, but what exists may end. Callers cannot create instances
//! or definitions. An instance can still take as many steps as its definition has states. After
//! that it must be in a loop, and is throttled to one step a minute, whatever drives it. A step
//! into a final state never waits. Each invocation runs one item at a time, so that a backlog can
//! finish and free its space.
//!
//! The same rules hold while the disks are above their watermark. Free space differs between nodes,
//! so the leader watches it, and sets a flag here through the log.

use quorate_api::storage::StorageUsage;
use quorate_definition::StateId;

use super::Database;
use super::record::Instance;
use crate::error::Reason;
use crate::quota::LOOP_PAUSE_MS_OVER_QUOTA;

/// How much each attempt may append above the quota. It lets a handler that logs finish, but does
/// not let it fill the disk.
const APPEND_ALLOWANCE_BYTES: u64 = 256 << 10;

/// An operation that would use more storage.
#[derive(Copy, Clone)]
pub(crate) enum Demand<'a> {
    /// An instance that no parent waits for, a definition, or an event that a caller defers.
    NewData,
    /// The instance that a message creates.
    Receiver,
    /// The next item of a run with `running` items. `slowed_ms` is set if a throttled loop opened
    /// the run.
    Item { running: u32, slowed_ms: Option<u64> },
    /// A transition of an instance into this state.
    Step(&'a Instance<'a>, StateId),
    /// An append by an attempt that has already stored this many bytes above the quota.
    Append { used_allowance: u64 },
}

impl Instance<'_> {
    /// How long a new task or a compensation step must wait after the current revision.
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

    pub(crate) fn used_bytes(&self) -> u64 {
        self.quota.data_bytes() + self.catalog.stored_bytes()
    }

    /// Decides whether an operation is allowed, given the quota. This is the only such check. On
    /// failure, a caller is rejected, and any other work waits.
    pub(crate) fn admit(&self, demand: Demand<'_>) -> Result<(), Reason> {
        let Err(reason) = self.check_quota() else { return Ok(()) };
        // Use the absolute difference, because after a restore `since_ms` can lie in the future.
        let has_paused =
            |since_ms: u64| self.now_ms().abs_diff(since_ms) >= LOOP_PAUSE_MS_OVER_QUOTA;
        let is_allowed = match demand {
            Demand::NewData => false,
            Demand::Append { used_allowance } => used_allowance < APPEND_ALLOWANCE_BYTES,
            // Exclude queued jobs from the usage, or a backlog of messages could wait for the space
            // that only its delivery frees. Messages can cause more messages, so exclude at most
            // one quota's worth.
            Demand::Receiver => {
                let quota_bytes = self.quota.settings().quota_bytes;
                let excused_bytes = self.quota.job_bytes().min(quota_bytes);
                !self.quota.is_watermark_reached && self.used_bytes() - excused_bytes < quota_bytes
            }
            Demand::Item { running, slowed_ms } => running == 0 && slowed_ms.is_none_or(has_paused),
            Demand::Step(instance, to) => {
                self.pause_after_step_ms(instance, to).is_none()
                    || instance.record.paced_ms.is_none_or(has_paused)
            }
        };
        if is_allowed { Ok(()) } else { Err(reason) }
    }

    pub(crate) fn is_within_quota(&self) -> bool {
        self.check_quota().is_ok()
    }

    /// The minimum time between two steps of a loop. `None` while below the quota.
    pub(crate) fn loop_pause_ms(&self) -> Option<u64> {
        (!self.is_within_quota()).then_some(LOOP_PAUSE_MS_OVER_QUOTA)
    }

    /// The pause that must follow if the transition of an instance into `to` is a step of a loop.
    pub(crate) fn pause_after_step_ms(&self, instance: &Instance<'_>, to: StateId) -> Option<u64> {
        let Instance { record, definition, .. } = instance;
        self.loop_pause_ms().filter(|_| {
            record.revisions_over_quota >= definition.state_count() && !definition.is_final(to)
        })
    }

    /// Checks that neither the quota nor the disk watermark has been reached.
    fn check_quota(&self) -> Result<(), Reason> {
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
}
