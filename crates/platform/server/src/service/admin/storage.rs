//! The replicated storage settings, and the maintenance of the nodes' files.

use std::time::{Duration, SystemTime};

use quorate::status::StorageStatus;
use quorate_api::access::Role;
use quorate_api::problem::WasApplied;
use quorate_api::storage::{
    MaintenanceStarted, NodeStorage, StorageChange, StorageUsage, Verification,
};
use quorate_machine::{Command, Reply};

use crate::error::{ApiError, Result};
use crate::service::request::read::with_timeout;
use crate::service::{Read, RequestContext, Service};

impl Service {
    pub(crate) async fn get_storage(&self, context: &RequestContext) -> Result<Read<StorageUsage>> {
        self.authorize(context, Role::Reader)?;
        self.read(context, |registry, _| Ok(registry.storage_usage())).await
    }

    /// Changes the settings that `change` names, and returns all of them.
    pub(crate) async fn set_storage(
        &self,
        context: &RequestContext,
        change: StorageChange,
    ) -> Result<StorageUsage> {
        self.authorize_operator(context, "storage")?;
        let StorageChange { quota_bytes, feed_max_age_ms, feed_max_bytes } = change;
        // Elsewhere 0 often means "no limit". Here it would reject all work, or discard the feed.
        if [quota_bytes, feed_max_age_ms, feed_max_bytes].contains(&Some(0)) {
            let hint = "omit a field to keep its value; for no limit, use a very large number";
            return Err(ApiError::invalid_argument("a storage setting must be at least 1", hint));
        }
        let Reply::Table(_) = self.execute_admin(context, Command::Configure(change)).await? else {
            return Err(ApiError::unexpected_reply());
        };
        let read = self.read(context, |registry, _| Ok(registry.storage_usage())).await;
        Ok(read.map_err(|error| error.with_applied(WasApplied::Yes))?.value)
    }

    /// Makes every node read and hash its whole state. Each reports the result in its status.
    pub(crate) async fn verify_storage(
        &self,
        context: &RequestContext,
    ) -> Result<MaintenanceStarted> {
        self.authorize_operator(context, "storage")?;
        let interrupt = self.register_interrupt(context)?;
        let started = interrupt.guard(with_timeout(context.timeout, self.node.verify_storage()));
        let index = started.await?.unwrap_or(Err(quorate::ProposeError::TimedOut))?;
        Ok(MaintenanceStarted { index: index.0 })
    }

    /// Starts to remove deleted and purged data from the files of every node.
    pub(crate) async fn compact_storage(
        &self,
        context: &RequestContext,
    ) -> Result<MaintenanceStarted> {
        self.authorize_operator(context, "storage")?;
        if self.get_pause_status(context).await?.value.paused {
            return Err(ApiError::refused(
                "the cluster is paused after a restore",
                "run `quorate cluster resume` first",
            ));
        }
        let Reply::Table(changed) = self.execute_admin(context, Command::Compact).await? else {
            return Err(ApiError::unexpected_reply());
        };
        Ok(MaintenanceStarted { index: changed.index })
    }

    /// The number of instances and the storage usage in this node's state. Needs no leader. `None`
    /// if the node does not respond in time.
    pub(in crate::service) async fn local_usage(
        &self,
        timeout: Duration,
    ) -> Option<(u64, StorageUsage)> {
        let read = self.node.peek(|registry| (registry.instances(), registry.storage_usage()));
        Some(tokio::time::timeout(timeout, read).await.ok()?.ok()?.value)
    }
}

/// A shorter trend says little: a node's files grow and shrink with each checkpoint.
const MIN_TREND_PERIOD: Duration = Duration::from_secs(10 * 60);

/// Converts the status of a node's disk. `None` until the node has measured it.
pub(super) fn node_storage(status: &StorageStatus) -> Option<NodeStorage> {
    let unix_ms = |time: SystemTime| {
        u64::try_from(time.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_millis()).ok()
    };
    let verification = status.verification.clone().map(|verification| Verification {
        index: verification.index.0,
        bytes: verification.bytes,
        hash: verification.hash.map(|hash| format!("{hash:016x}")),
        error: verification.error,
    });
    // Once little disk space is left, a rough estimate is better than none.
    let is_tight = status.available_bytes / 2 < status.reserved_bytes;
    let is_reliable = is_tight || status.trend_period >= MIN_TREND_PERIOD;
    (status.total_bytes > 0).then(|| NodeStorage {
        total_bytes: status.total_bytes,
        available_bytes: status.available_bytes,
        reserved_bytes: status.reserved_bytes,
        full_in_s: status.time_until_full.filter(|_| is_reliable).map(|time| time.as_secs()),
        snapshot_needs_bytes: status.snapshot_needs_bytes,
        scrubbed_ms: status.scrubbed_at.and_then(unix_ms),
        compacted_index: status.compacted_index.0,
        verification,
    })
}
