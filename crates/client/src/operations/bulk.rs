//! Operations on all instances that match a filter.

use quorate_api::bulk::{Bulk, BulkOutcome};

use crate::error::ClientError;
use crate::http::Operation;
use crate::operations::Raw;
use crate::operations::options::WriteOptions;

/// Bulk operations.
impl Raw<'_> {
    /// Carries out one step of proposing an event to, or deleting, all instances that match a
    /// filter. After an error, repeat the step with the same cursor: no instance is changed twice.
    pub async fn bulk(
        self,
        machine: &str,
        bulk: &Bulk,
        options: &WriteOptions,
    ) -> Result<BulkOutcome, ClientError> {
        let operation = Operation::post(&["v1", "machines", machine, "bulk"]).json(bulk)?;
        self.0.call(&operation.options(&self.0.with_key(options))?).await
    }
}
