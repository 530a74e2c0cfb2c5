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
        /// The attempts that have started. [`View::leased_tasks`](crate::View::leased_tasks) has
        /// their inputs.
        leases: Vec<Lease>,
        /// The log index of the command, which that view must have reached.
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
    /// The number of tasks whose wait has ended.
    pub retried: u64,
    /// The index of each id whose task did not wait, with its status if the task is open.
    pub skipped: Vec<(usize, Option<TaskStatus>)>,
}

/// What became of a report.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReportResult {
    /// Its effect on the task.
    pub result: ReportStatus,
    /// Why the task has failed, unless that is the error in the report itself.
    pub error: Option<Failure>,
}

/// A lease after its renewal.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RenewalResult {
    /// Whether the handler should go on.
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
