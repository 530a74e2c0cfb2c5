//! What instances may do above the storage [quota](crate::quota).
//!
//! Above the quota, new work is refused, but existing work may finish. Callers cannot create
//! instances or definitions. An instance can still take as many transitions as its definition has
//! states. After that it must be in a loop, and is throttled to one transition a minute, except
//! into a final state. Each invocation runs one item at a time, so that a backlog can finish and
//! free its space.
//!
//! The same rules apply while free disk space is below the watermark. Free space differs between
//! nodes, so the leader monitors it, and sets a replicated flag through the log.

use quorate_api::storage::StorageUsage;
use quorate_definition::StateId;

use super::Database;
use super::record::Instance;
use crate::error::Reason;
use crate::quota::LOOP_PAUSE_MS_OVER_QUOTA;

/// The bytes that each task attempt may append to streams while the storage quota is exceeded. This
/// lets a handler that logs finish, but does not let it fill the disk.
const APPEND_ALLOWANCE_BYTES: u64 = 256 << 10;

/// An operation that would use more storage.
#[derive(Copy, Clone)]
pub(crate) enum Demand<'a> {
    /// Storing a definition, an instance that no parent awaits, or a caller's deferred event.
    NewData,
    /// Creating the instance to which a message is addressed.
    Receiver,
    /// Starting another task or child in a run that has `running` of them. `slowed_ms` is the run's
    /// start time, if its instance was then throttled for looping above the quota.
    Item { running: u32, slowed_ms: Option<u64> },
    /// A transition of the given instance into the given state.
    Step(&'a Instance<'a>, StateId),
    /// A stream append by a task attempt that has already stored `used_allowance` bytes over quota.
    Append { used_allowance: u64 },
}

impl Instance<'_> {
    /// The delay for a new task or compensation step: 0 unless the instance loops above the quota.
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

    /// Decides whether the storage quota allows an operation. On failure, a caller's command is
    /// rejected, and background work waits.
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

    /// The minimum time between the transitions of a looping instance. `None` below the quota.
    pub(crate) fn loop_pause_ms(&self) -> Option<u64> {
        (!self.is_within_quota()).then_some(LOOP_PAUSE_MS_OVER_QUOTA)
    }

    /// Returns the throttling delay after a transition into `to`, if `instance` loops over quota.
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
