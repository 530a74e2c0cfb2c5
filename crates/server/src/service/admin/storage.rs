//! The replicated storage settings: the quota, and the retention of the feed.

use std::time::Duration;

use quorate_api::access::Role;
use quorate_api::problem::WasApplied;
use quorate_api::storage::{StorageChange, StorageUsage};
use quorate_machine::{Command, Reply};

use crate::error::{ApiError, Result};
use crate::service::{Read, RequestContext, Service};

impl Service {
    pub(crate) async fn get_storage(&self, context: &RequestContext) -> Result<Read<StorageUsage>> {
        self.authorize(context, Role::Reader)?;
        self.read(context, |registry, _| Ok(registry.storage())).await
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
        let read = self.read(context, |registry, _| Ok(registry.storage())).await;
        Ok(read.map_err(|error| error.with_applied(WasApplied::Yes))?.value)
    }

    /// The number of instances and the storage usage in this node's state. Needs no leader. `None`
    /// if the node does not respond in time.
    pub(in crate::service) async fn local_usage(
        &self,
        timeout: Duration,
    ) -> Option<(u64, StorageUsage)> {
        let read = self.node.read_stale(|registry| (registry.instances(), registry.storage()));
        Some(tokio::time::timeout(timeout, read).await.ok()?.ok()?.value)
    }
}
