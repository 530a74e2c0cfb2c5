//! The storage quota and the retention of the feed.

use quorate_api::storage::{MaintenanceStarted, StorageChange, StorageUsage};

use crate::client::Client;
use crate::error::ClientError;
use crate::http::Operation;

/// Storage.
impl Client {
    /// Returns the replicated storage settings, and how much the cluster stores.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors); it needs the role `reader`.
    pub async fn storage(&self) -> Result<StorageUsage, ClientError> {
        self.call(&Operation::get(&["v1", "storage"])).await
    }

    /// Changes the settings that `change` names, and returns all of them with the usage.
    ///
    /// # Errors
    ///
    /// Refused with `invalid_argument` if a setting is 0. See also the
    /// [common errors](Client#errors); it needs the role `operator`.
    pub async fn set_storage(&self, change: &StorageChange) -> Result<StorageUsage, ClientError> {
        self.call(&Operation::put(&["v1", "storage"]).json(change)?).await
    }

    /// Makes every node read its whole state, and repair any damage. It returns at once; each node
    /// reports the result in its entry of [`cluster`](Self::cluster).
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors); it needs the role `operator`.
    pub async fn verify_storage(&self) -> Result<MaintenanceStarted, ClientError> {
        self.call_admin(&Operation::post(&["v1", "storage", "verify"]).idempotent()).await
    }

    /// Makes every node remove deleted and purged data from its files. It returns at once;
    /// [`cluster`](Self::cluster) shows the progress.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors); it needs the role `operator`.
    pub async fn compact_storage(&self) -> Result<MaintenanceStarted, ClientError> {
        self.call_admin(&Operation::post(&["v1", "storage", "compact"]).idempotent()).await
    }
}
