//! The calls of a worker: poll, report, renew, and wait for tasks or for cancellations.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::TaskError;
use crate::token::{Lease, TaskId};

/// The largest `max` of a [`Poll`].
pub const MAX_POLL_TASKS: u32 = 1_000;
/// The most task names in a [`Poll`].
pub const MAX_POLL_NAMES: usize = 256;
/// The maximum number of machines in a [`WaitForTasks`].
pub const MAX_WAIT_MACHINES: usize = 10_000;
/// The maximum number of [`Report`]s in one request.
pub const MAX_REPORTS: usize = 1_000;
/// The maximum number of leases in a [`Renew`] or a [`WaitForCancellations`].
pub const MAX_RENEWALS: usize = 10_000;
/// The largest progress of a [`Renewal`], in bytes of JSON.
pub const MAX_PROGRESS_BYTES: usize = 4 << 10;
/// The longest worker id, in bytes.
pub const MAX_WORKER_BYTES: usize = 128;

/// The body of `POST /v1/machines/{machine}/tasks/poll`: reports outcomes, then leases tasks, in
/// one log entry.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Poll {
    /// Identifies this run of the worker, as in `HOST:PID:RANDOM`: 1 to 128 bytes, without control
    /// characters.
    pub worker: String,
    /// The names of the tasks that the worker handles, 1 to 256. They are served round-robin. The
    /// machine must have at least one of them.
    pub tasks: Vec<String>,
    /// The maximum number of tasks to lease, from 1 (the default) to 1,000. The response may have
    /// fewer, even if more are ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max: Option<u32>,
    /// Leases only tasks with this key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The outcomes of up to 1,000 earlier tasks. A poll with reports never waits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reports: Vec<Report>,
}

/// The response to a poll.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(bound = ""))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Polled<I = Map<String, Value>> {
    /// The tasks to run. It can be empty before `wait` has passed: poll again, with a new
    /// idempotency key.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<LeasedTask>))]
    pub tasks: Vec<LeasedTask<I>>,
    /// The names in the poll that the machine does not have. Only a poll without reports lists them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unknown_tasks: Vec<String>,
    /// One result for each report, in the same order.
    pub results: Vec<ReportResult>,
}

/// An attempt at a task, which the worker must now run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(bound = ""))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct LeasedTask<I = Map<String, Value>> {
    /// The same in all attempts, so the handler can use it as an idempotency key.
    pub id: TaskId,
    /// The name of the task.
    pub task: String,
    /// The id of the instance that invoked it.
    pub instance: String,
    /// The version that started the task's run, and to which its input belongs. A migration of the
    /// instance changes neither.
    pub version: u64,
    /// The value of the task's `key`, if it declares one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The input, as it was evaluated when the task was created.
    #[cfg_attr(feature = "openapi", schema(value_type = Map<String, Value>))]
    pub input: I,
    /// The number of this attempt, from 1.
    pub attempt: u32,
    /// The number of the last attempt that the retry policy allows.
    pub max_attempts: u32,
    /// Names this attempt in renewals and in its report.
    pub lease: Lease,
    /// How long a renewal keeps the lease, in milliseconds.
    pub lease_ms: u64,
    /// The milliseconds from this response until the lease ends, unless it is renewed.
    pub expires_in_ms: u64,
    /// The milliseconds from this response until the attempt times out. Then stop the handler, and
    /// report within `lease_ms`.
    pub timeout_ms: u64,
    /// The last progress that an earlier attempt recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Value>,
    /// The W3C `traceparent` of the request that caused the task, if that request was sampled. Use it
    /// as the parent of the handler's spans.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traceparent: Option<String>,
}

/// The body of `POST /v1/machines/{machine}/tasks/report`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ReportTasks {
    /// The outcomes of up to 1,000 tasks.
    pub reports: Vec<Report>,
}

/// The response to `POST /v1/machines/{machine}/tasks/report`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Reported {
    /// One result for each report, in the same order.
    pub results: Vec<ReportResult>,
}

/// How an attempt has ended. Any report about a cancelled task confirms that it has stopped.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(tag = "action", rename_all = "snake_case", deny_unknown_fields)]
pub enum Report {
    /// The handler succeeded.
    Complete {
        /// The lease of the attempt.
        lease: Lease,
        /// What the handler returned. Undeclared fields are ignored. If the task declares an
        /// output, this must be an object or `null`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        output: Option<Value>,
        /// Whether an append of this attempt has failed. Its records then end as `incomplete`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        append_failed: bool,
    },
    /// The handler failed.
    Fail {
        /// The lease of the attempt.
        lease: Lease,
        /// What went wrong.
        error: TaskError,
        /// Makes this the last attempt, whatever the retry policy says.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        permanent: bool,
        /// The milliseconds until the next attempt, instead of the delay of the retry policy.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        delay_ms: Option<u64>,
        /// As for a completion. It matters only with the code `output_invalid`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        append_failed: bool,
    },
    /// The worker returns the task to its queue, without using up an attempt.
    Release {
        /// The lease of the attempt.
        lease: Lease,
        /// The milliseconds until the task is ready again; 0 by default.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        delay_ms: Option<u64>,
    },
}

impl Report {
    /// The lease of the attempt that this report ends.
    pub const fn lease(&self) -> Lease {
        match self {
            Report::Complete { lease, .. }
            | Report::Fail { lease, .. }
            | Report::Release { lease, .. } => *lease,
        }
    }
}

/// The result of one report.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct ReportResult {
    /// The effect of the report.
    pub result: ReportStatus,
    /// Why the report did not have the effect that it asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<TaskError>,
}

/// The effect of a report.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ReportStatus {
    /// The task has ended, and its invocation has the output.
    Completed,
    /// The task will be retried.
    Retrying,
    /// The task was returned to its queue.
    Released,
    /// That was the last attempt, and the definition handles the failure.
    Handled,
    /// The task waits for an operator.
    Failed,
    /// The task had been cancelled. The outcome was recorded, but not applied.
    Cancelled,
    /// The lease had ended, so the report changed nothing.
    LeaseLost,
    /// Earlier reports used up the budget of the log entry, the instance is still busy with its
    /// overdue timers, or the machine is suspended. Send this one again, with a new idempotency key.
    Unprocessed,
    /// A transaction had completed the task under this lease, so the report changed nothing.
    AlreadyCompleted,
}

impl ReportStatus {
    /// The name, as it appears in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            ReportStatus::Completed => "completed",
            ReportStatus::Retrying => "retrying",
            ReportStatus::Released => "released",
            ReportStatus::Handled => "handled",
            ReportStatus::Failed => "failed",
            ReportStatus::Cancelled => "cancelled",
            ReportStatus::LeaseLost => "lease_lost",
            ReportStatus::Unprocessed => "unprocessed",
            ReportStatus::AlreadyCompleted => "already_completed",
        }
    }
}

/// The body of `POST /v1/machines/{machine}/tasks/renew`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Renew {
    /// Up to 10,000 leases.
    pub leases: Vec<Renewal>,
}

/// One lease to renew.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Renewal {
    /// The lease that the poll returned.
    pub lease: Lease,
    /// Replaces the task's progress, which later attempts also receive: any JSON of up to 4 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Value>,
}

/// The response to `POST /v1/machines/{machine}/tasks/renew`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Renewed {
    /// One result for each lease of the request, in the same order.
    pub leases: Vec<RenewalResult>,
}

/// A lease after its renewal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct RenewalResult {
    /// Whether the handler should continue.
    pub status: LeaseStatus,
    /// The milliseconds from the renewal until the lease ends; 0 if it is lost.
    pub expires_in_ms: u64,
    /// Why the progress was not recorded. This does not affect the lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<TaskError>,
}

/// Whether a worker still has a task.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum LeaseStatus {
    /// The lease was renewed.
    Held,
    /// The lease is valid, but the task is cancelled or the attempt has timed out: stop the
    /// handler, and report its outcome.
    Cancelled,
    /// The lease has ended, and another worker may be running the task.
    Lost,
    /// A transaction has completed the task under this lease. Stop renewing, but let the handler end.
    Completed,
}

impl LeaseStatus {
    /// The name, as it appears in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            LeaseStatus::Held => "held",
            LeaseStatus::Cancelled => "cancelled",
            LeaseStatus::Lost => "lost",
            LeaseStatus::Completed => "completed",
        }
    }
}

/// The body of `POST /v1/tasks/ready`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct WaitForTasks {
    /// The worker id, as in its polls.
    pub worker: String,
    /// For each of up to 10,000 machines, the names of the tasks that the worker handles.
    pub machines: BTreeMap<String, Vec<String>>,
    /// Only tasks with this key count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
}

/// The response to `POST /v1/tasks/ready`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct ReadyMachines {
    /// The machines for which a poll could start a task now. No task is reserved.
    pub ready: Vec<String>,
    /// The machines in the request that do not exist.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unknown_machines: Vec<String>,
    /// For the other machines, the names in the request that they do not have.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unknown_tasks: BTreeMap<String, Vec<String>>,
}

/// The body of `POST /v1/machines/{machine}/tasks/cancellations`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct WaitForCancellations {
    /// The worker id, as in its polls.
    pub worker: String,
    /// The leases of the previous response. The request waits for one that is not among them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub known: Vec<Lease>,
}

/// The response to `POST /v1/machines/{machine}/tasks/cancellations`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Cancellations {
    /// The leases of all cancelled tasks that the worker has not reported yet.
    pub leases: Vec<Lease>,
}

/// The completion of a task, as a step of a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CompleteTask {
    /// The lease of the attempt. If it has ended, the transaction is rejected as `lease_lost`.
    pub lease: Lease,
    /// What the handler returned, as in a report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Value>,
    /// Whether an append of this attempt has failed, as in a report. The clients set it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub append_failed: bool,
}
