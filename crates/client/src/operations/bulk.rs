//! Operations on all instances that match a filter.

use quorate_api::bulk::{Bulk, BulkOutcome};

use crate::client::Client;
use crate::error::ClientError;
use crate::http::Operation;
use crate::operations::options::WriteOptions;

/// Bulk operations.
impl Client {
    /// Carries out one step of proposing an event to, or deleting, all instances that match a
    /// filter. After an error, repeat the step with the same cursor: no instance is changed twice.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use quorate_client::api::bulk::{Bulk, BulkOutcome};
    /// use quorate_client::{Client, WriteOptions};
    ///
    /// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let (state, event) = (Some("Dead".into()), Some("redrive".into()));
    /// let mut bulk = Bulk { state, event, ..Bulk::default() };
    /// loop {
    ///     let step = match client.bulk("jobs", &bulk, &WriteOptions::default()).await? {
    ///         BulkOutcome::Processed(step) => step,
    ///         BulkOutcome::Rejected(rejection) => return Err(rejection.detail.into()),
    ///     };
    ///     println!("redrove {} jobs", step.counts.committed);
    ///     let Some(cursor) = step.cursor else { return Ok(()) };
    ///     bulk.cursor = Some(cursor);
    /// }
    /// # }
    /// ```
    pub async fn bulk(
        &self,
        machine: &str,
        bulk: &Bulk,
        options: &WriteOptions,
    ) -> Result<BulkOutcome, ClientError> {
        let operation = Operation::post(&["v1", "machines", machine, "bulk"]).json(bulk)?;
        self.call(&operation.options(&self.with_key(options))?).await
    }
}
