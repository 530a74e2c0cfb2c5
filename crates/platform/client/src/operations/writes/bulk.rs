//! Starts bulk jobs, and waits for them.

use std::time::Duration;

use quorate_api::bulk::{Bulk, BulkJob, BulkOutcome, BulkStatus};
use quorate_api::incident::RepairIncidents;
use quorate_api::migration::Migrate;
use quorate_api::task::RetryAllTasks;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::http::Operation;
use crate::operations::draft::{Draft, ResponseFuture};
use crate::{Client, ClientError, Machine};

/// The interval between two reads of a running job.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Bulk jobs. [`BulkOperation`] has the errors of all of them.
impl Client {
    /// Proposes an event to, or deletes, all instances that match a filter.
    ///
    /// # Examples
    ///
    /// ```
    #[doc = connect!()]
    /// use quorate_client::api::bulk::Bulk;
    ///
    /// # client.create("lifecycle", ()).await?;
    /// let start = Bulk { all: true, event: Some("start".into()), ..Bulk::default() };
    /// let job = client.bulk("lifecycle", &start).await?;
    /// println!("started {}; {} were rejected", job.counts.changed, job.counts.failed);
    /// assert_eq!(client.count("lifecycle").await?.states["Init"], 0);
    /// # Ok(()) }
    /// ```
    pub fn bulk(&self, machine: impl Machine, request: &Bulk) -> BulkOperation {
        BulkOperation::new(self, machine.name(), &["bulk"], request)
    }

    /// Migrates instances to the latest version. It needs the role `definer`.
    ///
    /// # Examples
    ///
    /// ```
    #[doc = connect!()]
    /// use quorate_client::api::migration::Migrate;
    ///
    /// let plan = client.migrate("lifecycle", &Migrate { dry_run: true, ..Migrate::default() }).await?;
    /// if plan.counts.failed == 0 {
    ///     client.migrate("lifecycle", &Migrate { version: plan.version, ..Migrate::default() }).await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn migrate(&self, machine: impl Machine, request: &Migrate) -> BulkOperation {
        BulkOperation::new(self, machine.name(), &["migration"], request)
    }

    /// Retries, resolves or discards incidents. It needs the role `operator`.
    pub fn repair_incidents(
        &self,
        machine: impl Machine,
        request: &RepairIncidents,
    ) -> BulkOperation {
        BulkOperation::new(self, machine.name(), &["incidents", "repair"], request)
    }

    /// Immediately retries all tasks that are in backoff. It needs the role `operator`.
    pub fn retry_all_tasks(&self, machine: impl Machine, request: &RetryAllTasks) -> BulkOperation {
        BulkOperation::new(self, machine.name(), &["tasks", "retry-all"], request)
    }

    /// Waits until a job has ended, and calls `on_progress` each time that it is still running.
    ///
    /// # Errors
    ///
    /// Those of [`Client::bulk_job`]. The timeout applies to each read, and the job continues after an error.
    pub async fn wait_for_bulk_job(
        &self,
        mut job: BulkJob,
        mut on_progress: impl FnMut(&BulkJob),
    ) -> Result<BulkJob, ClientError> {
        while job.status == BulkStatus::Running {
            on_progress(&job);
            tokio::time::sleep(POLL_INTERVAL).await;
            job = self.bulk_job(job.id).await?;
        }
        Ok(job)
    }
}

/// A request that starts a bulk job, or makes its dry run. Awaiting it also waits for the job to end.
///
/// The job runs in the cluster, so it continues if the future is dropped or fails. An instance that the job
/// cannot change is not an error, and neither is a cancellation: check `counts.failed` and `status`.
///
/// # Errors
///
/// Refused with `invalid_argument` if the fields contradict each other. Rejected if the machine, a name
/// or the condition is invalid, or if too many jobs are running. See also the
/// [common errors](Client#errors).
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct BulkOperation {
    draft: Draft,
    path: &'static [&'static str],
    body: Map<String, Value>,
}

impl BulkOperation {
    fn new(
        client: &Client,
        machine: &str,
        path: &'static [&'static str],
        request: impl Serialize,
    ) -> Self {
        let mut draft = Draft::new(client, machine);
        BulkOperation { body: draft.encode("request", request), draft, path }
    }

    write_options!();

    /// Starts the job without waiting for it. A dry run always runs to completion.
    ///
    /// # Errors
    ///
    /// See [`BulkOperation`].
    pub async fn start(mut self) -> Result<BulkJob, ClientError> {
        let path = [&["v1", "machines", &self.draft.machine], self.path].concat();
        loop {
            let mut job = match self.draft.send(Operation::post(&path).json(&self.body)?).await? {
                BulkOutcome::Accepted(job) => job,
                BulkOutcome::Rejected(rejection) => return Err(rejection.into()),
            };
            let Some(cursor) = job.cursor.take() else { return Ok(job) };
            self.body.insert("cursor".to_owned(), cursor.into());
        }
    }
}

impl IntoFuture for BulkOperation {
    type Output = Result<BulkJob, ClientError>;
    type IntoFuture = ResponseFuture<BulkJob>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let client = self.draft.client.clone();
            let job = self.start().await?;
            client.wait_for_bulk_job(job, |_| {}).await.map_err(ClientError::after_start)
        })
    }
}
