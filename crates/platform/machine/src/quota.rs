//! The replicated storage settings, and how much of the quota is used.
//!
//! The quota counts logical bytes, which are the same on every node, rather than the sizes of
//! files, which depend on compression and on when a node compacts.

use quorate_api::storage::{StorageChange, StorageSettings};
use serde::{Deserialize, Serialize};

/// The minimum delay between the transitions of a looping instance while the storage quota is
/// exceeded. Timeouts and task outcomes cannot be rejected, so such a loop could fill the disk.
pub(crate) const LOOP_PAUSE_MS_OVER_QUOTA: u64 = 60_000;

/// The storage settings, and the number of bytes that count towards the storage quota.
#[derive(Copy, Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Quota {
    settings: StorageSettings,
    /// The uncompressed size of all stored data except definitions.
    data_bytes: u64,
    /// The part of `data_bytes` that queued and blocked jobs use.
    job_bytes: u64,
    pub(crate) is_watermark_reached: bool,
}

impl Quota {
    pub(crate) fn settings(&self) -> &StorageSettings {
        &self.settings
    }

    pub(crate) fn data_bytes(&self) -> u64 {
        self.data_bytes
    }

    pub(crate) fn configure(&mut self, change: StorageChange) {
        let settings = &mut self.settings;
        settings.quota_bytes = change.quota_bytes.unwrap_or(settings.quota_bytes);
        settings.feed_max_age_ms = change.feed_max_age_ms.unwrap_or(settings.feed_max_age_ms);
        settings.feed_max_bytes = change.feed_max_bytes.unwrap_or(settings.feed_max_bytes);
    }

    pub(crate) fn job_bytes(&self) -> u64 {
        self.job_bytes
    }

    /// Like [`resize`](Self::resize), but for the record of a job: also updates `job_bytes`.
    pub(crate) fn resize_job(&mut self, old_bytes: u64, new_bytes: u64) {
        self.job_bytes = self.job_bytes - old_bytes + new_bytes;
        self.resize(old_bytes, new_bytes);
    }

    /// Updates the usage when a record's logical size changes. An absent record has size 0.
    pub(crate) fn resize(&mut self, old_bytes: u64, new_bytes: u64) {
        self.data_bytes = self.data_bytes - old_bytes + new_bytes;
    }
}
