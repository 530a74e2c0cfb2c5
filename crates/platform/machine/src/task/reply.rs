//! The replies to task commands. They are cached for retries and hashed to compare nodes, so they
//! hold no inputs, and no messages whose wording a release could change.

use quorate_api::task as api;
use quorate_api::task::{Lease, LeaseStatus, ReportStatus, TaskStatus};
use serde::{Deserialize, Serialize};

use crate::error::Failure;

/// The reply to a [`TaskCommand`](super::TaskCommand) that was not rejected.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TaskReply {
    /// The reply to `Poll`.
    Polled {
        /// The result of each report, in order.
        results: Vec<ReportResult>,
        /// The leases of the attempts that the poll has started. Read their inputs with
        /// [`View::leased_tasks`](crate::View::leased_tasks).
        leases: Vec<Lease>,
        /// The log index of the poll. Read the task inputs from a view that has applied this index.
        index: u64,
    },
    /// The reply to `Renew`: the result for each lease, in order.
    Renewed(Vec<RenewalResult>),

    /// The reply to `Update` and `Pause`.
    Done,
    /// The reply to `Retry`.
    Retried(RetryStep),
}

/// What one `Retry` command has done.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RetryStep {
    /// The number of waiting tasks that were made ready.
    pub retried: u64,
    /// For each id that was skipped, its index in the request and the task's status if it is open.
    pub skipped: Vec<(usize, Option<TaskStatus>)>,
}

/// The result of one report.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReportResult {
    /// The report's effect on the task.
    pub result: ReportStatus,
    /// Why the task failed, if the reason differs from the error that the worker reported.
    pub error: Option<Failure>,
}

/// The result of renewing one lease.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RenewalResult {
    /// Whether the handler should continue.
    pub status: LeaseStatus,
    /// The milliseconds from the renewal until the lease ends; 0 if it is lost.
    pub expires_in_ms: u64,
}

impl From<ReportStatus> for ReportResult {
    fn from(result: ReportStatus) -> ReportResult {
        ReportResult { result, error: None }
    }
}

impl From<ReportResult> for api::ReportResult {
    fn from(ReportResult { result, error }: ReportResult) -> api::ReportResult {
        api::ReportResult { result, error: error.map(Into::into) }
    }
}
