//! Task queues, their limits and their workers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::TaskStatus;

/// The response to `GET /v1/task-queues`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct TaskQueueList {
    /// The server's time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The queues that the caller may read, sorted by machine and task.
    pub queues: Vec<TaskQueue>,
}

/// All open tasks with one name in one machine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct TaskQueue {
    /// The machine name.
    pub machine: String,
    /// The name of the task.
    pub task: String,
    /// Whether an operator has paused the queue, so that no task starts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// Whether the machine is paused as a whole, so that the tasks of later versions will be too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub machine_paused: bool,
    /// Whether ready suspects wait for a worker that holds no other suspect.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_suspects: bool,
    /// Whether the tasks of a key run strictly in the order of their creation.
    pub ordered: bool,
    /// The limits in effect: those of the definition, with the overrides applied.
    pub limits: TaskLimits,
    /// The limits that an operator has set.
    pub overrides: TaskLimits,
    /// The open tasks by status.
    pub counts: TaskCounts,
    /// `counts` by the path of the invoking state.
    pub states: BTreeMap<String, TaskCounts>,
    /// When the ready task that has waited the longest became ready, in milliseconds since the Unix
    /// epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_ready_ms: Option<u64>,
    /// The number of attempts that have ever started.
    pub started: u64,
    /// The number of tasks that have ever completed.
    pub completed: u64,
    /// The number of attempts that have ever failed.
    pub failed_attempts: u64,
    /// How long tasks were ready before an attempt started.
    pub wait: TaskDurations,
    /// How long attempts ran.
    pub run: TaskDurations,
    /// The number of workers for this task that any node has heard from recently.
    pub workers: u64,
}

/// How long a task must have been ready before the lack of a worker is reported, in milliseconds.
/// Workers need a moment to connect after a start.
pub const MIN_UNPOLLED_MS: u64 = 10_000;

impl TaskQueue {
    /// What needs an operator at the Unix time `now_ms`, or `None` if all is well. Failed tasks do
    /// not count, because they are reported as incidents.
    pub fn problems(&self, now_ms: u64) -> Option<TaskQueueProblems> {
        let waited_ms = now_ms.saturating_sub(self.oldest_ready_ms.unwrap_or(now_ms));
        let has_worker = self.workers > 0 || self.counts.running > 0;
        let is_unpolled = !self.paused && !has_worker && waited_ms >= MIN_UNPOLLED_MS;
        is_unpolled.then(|| TaskQueueProblems {
            machine: self.machine.clone(),
            task: self.task.clone(),
            unpolled: self.counts.ready,
        })
    }
}

/// A task queue that needs an operator.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct TaskQueueProblems {
    /// The machine name.
    pub machine: String,
    /// The name of the task.
    pub task: String,
    /// The number of ready tasks. There is no worker, and one of them has waited for 10 seconds.
    pub unpolled: u64,
}

/// Limits on the tasks of a queue, across all workers.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TaskLimits {
    /// The maximum number of concurrent tasks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<ConcurrencyLimit>,
    /// The rate limit for starting attempts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<RateLimit>,
}

/// How many tasks may run concurrently. A cancelled task counts until its worker has stopped.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ConcurrencyLimit {
    /// The limit for the whole queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max: Option<u32>,
    /// The limit for each key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub per_key: Option<u32>,
}

/// How many attempts may start in any interval of `per_ms`.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RateLimit {
    /// The limit for the whole queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max: Option<u32>,
    /// The limit for each key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub per_key: Option<u32>,
    /// The length of the sliding window, in milliseconds.
    pub per_ms: u64,
}

/// Numbers of open tasks, by status.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct TaskCounts {
    /// Waiting for the time of their next attempt.
    pub scheduled: u64,
    /// Waiting for a worker, or for capacity under their limits.
    pub ready: u64,
    /// Leased to a worker.
    pub running: u64,
    /// Waiting for an operator.
    pub failed: u64,
    /// Cancelled, but still leased to a worker.
    pub cancelling: u64,
}

impl TaskCounts {
    /// The number of tasks with this status.
    pub const fn get(&self, status: TaskStatus) -> u64 {
        match status {
            TaskStatus::Scheduled => self.scheduled,
            TaskStatus::Ready => self.ready,
            TaskStatus::Running => self.running,
            TaskStatus::Failed => self.failed,
            TaskStatus::Cancelling => self.cancelling,
        }
    }
}

/// A summary of all durations so far. The percentiles are absent until there is one.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct TaskDurations {
    /// The number of durations.
    pub count: u64,
    /// Their sum, in milliseconds.
    pub total_ms: u64,
    /// The median in milliseconds, within 1.6 %.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub median_ms: Option<u64>,
    /// The 90th percentile, like `median_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub p90_ms: Option<u64>,
}

/// The body of `PATCH /v1/machines/{machine}/task-queues/{task}`. What is absent stays as it is.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct UpdateTaskQueue {
    /// Pauses or resumes the queue. Running tasks can finish either way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
    /// Replaces all overrides; `{}` returns to the limits of the definition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overrides: Option<TaskLimits>,
}

/// The response to a change of a task queue.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct TaskQueueUpdated {}

/// The response to `GET /v1/workers`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct WorkerList {
    /// The workers that the reachable nodes have heard from recently, sorted by machine and id.
    pub workers: Vec<WorkerInfo>,
}

/// A worker, as the nodes remember it outside the log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct WorkerInfo {
    /// The id that the worker sends with its polls.
    pub worker: String,
    /// The machine name.
    pub machine: String,
    /// The names of the tasks that it handles, sorted.
    pub tasks: Vec<String>,
    /// The principal as which it authenticates; absent without TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub principal: Option<String>,
    /// The node that has heard from it last.
    pub node: u64,
    /// When that was, in milliseconds since the Unix epoch. A waiting poll counts as now.
    pub last_seen_ms: u64,
}
