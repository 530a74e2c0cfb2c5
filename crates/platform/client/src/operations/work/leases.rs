//! The four calls of a worker: poll, report, renew, and wait for cancellations.

use std::time::Duration;

use quorate_api::task::{
    self, Cancellations, Lease, Poll, Polled, Renew, Renewal, RenewalResult, Renewed, Report,
    ReportResult, Reported, WaitForCancellations,
};

use super::tasks::{accepted, task_operation};
use crate::http::Operation;
use crate::operations::draft::{Draft, ResponseFuture};
use crate::{Client, ClientError, Machine};

/// The worker protocol. A [`Worker`](crate::Worker) makes these calls for you. They need the role
/// `worker`, which `proposer` includes.
impl Client {
    /// Leases ready tasks with these names. `worker` identifies this run of your program.
    ///
    /// The result can be empty before the [wait](PollTasks::wait) has passed. If you cancel the
    /// request, it may have leased tasks, whose attempts fail when their leases end.
    ///
    /// # Errors
    ///
    /// Rejected with `machine_not_found`, or with `task_not_found` if the machine has none of the
    /// tasks. See also the [common errors](Client#errors).
    ///
    /// # Examples
    ///
    /// ```
    #[doc = connect!()]
    /// use quorate_client::api::task::Report;
    ///
    /// # client.apply("mail", r#"
    /// #     format = 1
    /// #     machine = "mail"
    /// #     version = 1
    /// #     initial = "Sending"
    /// #     states.Sending.invoke = { task = "send", onDone = "Sent" }
    /// #     states.Sent.type = "final"
    /// # "#).await?;
    /// client.create("mail", ()).id("7").await?;
    /// for task in client.poll_tasks("mail", "my-worker", ["send"]).max(10).await?.tasks {
    ///     let report = Report::Complete { lease: task.lease, output: None, append_failed: false };
    ///     client.report_tasks("mail", vec![report]).await?;
    /// }
    /// assert_eq!(client.get("mail", "7").await?.state, "Sent");
    /// # Ok(()) }
    /// ```
    pub fn poll_tasks(
        &self,
        machine: impl Machine,
        worker: impl Into<String>,
        tasks: impl IntoIterator<Item = impl Into<String>>,
    ) -> PollTasks {
        let body = Poll {
            worker: worker.into(),
            tasks: tasks.into_iter().map(Into::into).collect(),
            max: None,
            key: None,
            reports: Vec::new(),
        };
        PollTasks { draft: Draft::new(self, machine.name()), body, wait: Duration::ZERO }
    }

    /// Ends up to 1,000 attempts, and returns the result of each, in order. Send a report again if
    /// its result is [`Unprocessed`](task::ReportStatus::Unprocessed).
    ///
    /// # Errors
    ///
    /// Rejected with `machine_not_found`. See also the [common errors](Client#errors). A lost lease
    /// or an invalid output is a result, and not an error.
    pub fn report_tasks(&self, machine: impl Machine, reports: Vec<Report>) -> ReportTasks {
        ReportTasks { draft: Draft::new(self, machine.name()), body: task::ReportTasks { reports } }
    }

    /// Renews up to 10,000 leases and records their progress. Returns the status of each, in order.
    ///
    /// # Errors
    ///
    /// Rejected with `machine_not_found`. See also the [common errors](Client#errors). A lost lease
    /// is a status, and not an error.
    pub async fn renew_leases(
        &self,
        machine: impl Machine,
        leases: Vec<Renewal>,
    ) -> Result<Vec<RenewalResult>, ClientError> {
        let operation = task_operation(machine.name(), "renew", &Renew { leases })?.random_key()?;
        let renewed: Renewed = accepted(self.call(&operation).await?)?;
        Ok(renewed.leases)
    }

    /// Returns the machines for which a poll could start a task. It waits for up to `wait`, in
    /// addition to the call timeout, while there is none.
    ///
    /// # Errors
    ///
    /// The [common errors](Client#errors). Unknown names are listed in the response.
    pub async fn wait_for_tasks(
        &self,
        request: &task::WaitForTasks,
        wait: Duration,
    ) -> Result<task::ReadyMachines, ClientError> {
        let operation = Operation::post(&["v1", "tasks", "ready"]).json(request)?;
        self.call(&operation.read_only().long_poll(wait)).await
    }

    /// Returns the leases of all cancelled tasks that `worker` has yet to report. It waits for up
    /// to `wait`, in addition to the call timeout, until one of them is not in `known`.
    ///
    /// # Errors
    ///
    /// `machine_not_found`, and the [common errors](Client#errors).
    pub async fn wait_for_cancellations(
        &self,
        machine: impl Machine,
        worker: &str,
        known: &[Lease],
        wait: Duration,
    ) -> Result<Vec<Lease>, ClientError> {
        let body = WaitForCancellations { worker: worker.to_owned(), known: known.to_vec() };
        let operation = task_operation(machine.name(), "cancellations", &body)?;
        let response = self.call(&operation.read_only().long_poll(wait)).await?;
        let cancellations: Cancellations = accepted(response)?;
        Ok(cancellations.leases)
    }
}

/// A request for tasks; [`Client::poll_tasks`] has its errors.
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct PollTasks {
    draft: Draft,
    body: Poll,
    wait: Duration,
}

impl PollTasks {
    /// Sets the maximum number of tasks to lease, from 1 (the default) to 1,000.
    pub fn max(mut self, max: u32) -> Self {
        self.body.max = Some(max);
        self
    }

    /// Selects the tasks whose `key` in the definition has this value, such as one tenant's.
    pub fn task_key(mut self, key: impl Into<String>) -> Self {
        self.body.key = Some(key.into());
        self
    }

    /// [Reports](Client::report_tasks) on earlier tasks first, in the same log entry. A poll with
    /// reports never waits.
    pub fn reports(mut self, reports: Vec<Report>) -> Self {
        self.body.reports = reports;
        self
    }

    /// Sets how long to wait for a task, in addition to the call timeout. Default: not at all.
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    write_options!();
}

impl IntoFuture for PollTasks {
    type Output = Result<Polled, ClientError>;
    type IntoFuture = ResponseFuture<Polled>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let operation = task_operation(&self.draft.machine, "poll", &self.body)?;
            accepted(self.draft.send(operation.long_poll(self.wait)).await?)
        })
    }
}

/// The outcomes of attempts; [`Client::report_tasks`] has its errors.
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct ReportTasks {
    draft: Draft,
    body: task::ReportTasks,
}

impl ReportTasks {
    write_options!();
}

impl IntoFuture for ReportTasks {
    type Output = Result<Vec<ReportResult>, ClientError>;
    type IntoFuture = ResponseFuture<Vec<ReportResult>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let operation = task_operation(&self.draft.machine, "report", &self.body)?;
            let reported: Reported = accepted(self.draft.send(operation).await?)?;
            Ok(reported.results)
        })
    }
}
