//! Single tasks, as instances, lists and histories show them.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::token::{Lease, TaskId};

/// An open task. Its times are in milliseconds since the Unix epoch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Task {
    /// The id, which is the same in all attempts.
    pub id: TaskId,
    /// The name of the task.
    pub task: String,
    /// The id of the instance that invoked it.
    pub instance: String,
    /// The version that started the task's run, and to which its input belongs. A migration of the
    /// instance changes neither.
    pub version: u64,
    /// The path of the invoking state.
    pub state: String,
    /// What the task is waiting for.
    pub status: TaskStatus,
    /// Whether a worker stopped responding while it held the task, which may have crashed it. A
    /// worker receives only one such task at a time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub suspect: bool,
    /// The value of the task's `key`, if it declares one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Tasks with a higher priority start first.
    pub priority: i64,
    /// The number of the running or the last attempt; 0 before the first.
    pub attempt: u32,
    /// The number of the last attempt that the retry policy allows.
    pub max_attempts: u32,
    /// When the instance entered the invoking state.
    pub created_ms: u64,
    /// When a ready task became ready, or when a scheduled one will.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready_ms: Option<u64>,
    /// The worker that holds the lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker: Option<String>,
    /// The lease of the running attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<Lease>,
    /// When the running attempt started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_ms: Option<u64>,
    /// When the lease ends, unless it is renewed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_expires_ms: Option<u64>,
    /// The last progress that a handler recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Value>,
    /// The last error. For a failed task, the reason why it needs an operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<TaskError>,
    /// An output that was reported, but could not be applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Value>,
    /// The input. Present only when the task is read by its id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<Map<String, Value>>,
    /// The most recent attempts that have ended, oldest first.
    pub attempts: Vec<Attempt>,
}

/// The status of an open task.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum TaskStatus {
    /// It waits for the time of its next attempt.
    Scheduled,
    /// It waits for a worker, or for capacity under its limits.
    Ready,
    /// A worker holds its lease.
    Running,
    /// It waits for an operator.
    Failed,
    /// Its state was exited, but a worker still holds its lease.
    Cancelling,
}

impl TaskStatus {
    /// Every status.
    pub const ALL: [TaskStatus; 5] = [
        TaskStatus::Scheduled,
        TaskStatus::Ready,
        TaskStatus::Running,
        TaskStatus::Failed,
        TaskStatus::Cancelling,
    ];

    /// The name, as it appears in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            TaskStatus::Scheduled => "scheduled",
            TaskStatus::Ready => "ready",
            TaskStatus::Running => "running",
            TaskStatus::Failed => "failed",
            TaskStatus::Cancelling => "cancelling",
        }
    }
}

/// Why an attempt or a task has failed. Texts that are too long are truncated.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TaskError {
    /// What guards read as `event.error.code`. Quorate's own codes are `lease_expired`, `timeout`,
    /// `outcome_unknown`, `input_invalid`, `output_invalid` and `transition_failed`.
    pub code: String,
    /// A human-readable explanation.
    pub message: String,
    /// The stack trace of the handler.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
}

/// An attempt that has ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Attempt {
    /// Its number, from 1. A released attempt leaves its number to the next one.
    pub attempt: u32,
    /// The worker that held the lease.
    pub worker: String,
    /// When it started, in milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// When it ended, in milliseconds since the Unix epoch.
    pub ended_ms: u64,
    /// How it ended.
    pub outcome: AttemptOutcome,
    /// Why it failed, or why its output could not be applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<TaskError>,
}

/// How an attempt ended.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum AttemptOutcome {
    /// The handler succeeded.
    Completed,
    /// The handler failed, or its lease ended.
    Failed,
    /// The worker released the task.
    Released,
}

impl AttemptOutcome {
    /// The name, as it appears in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            AttemptOutcome::Completed => "completed",
            AttemptOutcome::Failed => "failed",
            AttemptOutcome::Released => "released",
        }
    }
}

/// A task that a record of the history has ended or cancelled.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct EndedTask {
    /// The task id.
    pub id: TaskId,
    /// The name of the task.
    pub task: String,
    /// When the task was created, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// Its input; absent if that exceeds 4 KiB, or could not be evaluated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<Map<String, Value>>,
    /// The size of the input in bytes, if it was too large to be recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub omitted_bytes: Option<u64>,
    /// How it ended.
    pub outcome: TaskOutcome,
    /// Its most recent attempts, oldest first.
    pub attempts: Vec<Attempt>,
}

/// How a task ended. `resolved` means that it had failed, and an operator completed it.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum TaskOutcome {
    /// A worker completed it.
    Completed,
    /// Its last attempt failed.
    Failed,
    /// Its state was exited.
    Cancelled,
    /// It had failed, and an operator completed it.
    Resolved,
}

impl TaskOutcome {
    /// The name, as it appears in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            TaskOutcome::Completed => "completed",
            TaskOutcome::Failed => "failed",
            TaskOutcome::Cancelled => "cancelled",
            TaskOutcome::Resolved => "resolved",
        }
    }
}

/// The response to `GET /v1/machines/{machine}/tasks`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct TaskList {
    /// The tasks, without their inputs. A page may be short or empty even though more follow.
    pub tasks: Vec<Task>,
    /// The value of `?cursor=` for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// The maximum number of ids in a [`RetryTasks`].
pub const MAX_RETRIED_IDS: usize = 1_000;

/// The body of `POST /v1/machines/{machine}/tasks/retry`. It needs either `ids` or `all`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RetryTasks {
    /// The ids of up to 1,000 tasks.
    pub ids: Vec<TaskId>,
    /// Selects only tasks with this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
}

/// Starts a bulk job that immediately retries all tasks that are in backoff.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RetryAllTasks {
    /// Selects only tasks with this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// Only reports what would happen. This is a read, and starts no job.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// With `dry_run`, the `cursor` of the previous response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

/// The response to `POST /v1/machines/{machine}/tasks/retry`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct TasksRetried {
    /// The number of tasks whose wait has ended.
    pub retried: u64,
    /// Those of the `ids` that were not waiting for a retry.
    pub skipped: Vec<SkippedTask>,
}

/// A task that was not waiting for a retry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct SkippedTask {
    /// The task id.
    pub id: TaskId,
    /// Its status; absent if there is no such open task. To run a `failed` one, retry its incident.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<TaskStatus>,
}
