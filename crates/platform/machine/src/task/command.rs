//! The task commands of workers and operators, and their conversion from request bodies.
//!
//! The log stores these types without field tags, so never change or reorder a field or a variant.
//! Add a new variant instead, and give it a new `StateMachine::required_level`.

use std::fmt;

use quorate_api::task as api;
use quorate_api::task::{Lease, TaskId, error_code};
use quorate_definition::task::{MAX_COUNT, MAX_KEY_BYTES};
use quorate_definition::{MAX_NAME_BYTES, check_name};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::error::{CheckError, HandlerError, MAX_OUTPUT_BYTES, at_most, malformed};

/// The length to which an error code is truncated, in bytes.
pub const MAX_CODE_BYTES: usize = 128;
/// The length to which an error message is truncated, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 2 << 10;
/// The length to which a stack trace is truncated, in bytes.
pub const MAX_STACK_BYTES: usize = 8 << 10;
/// The longest delay that a handler can ask for, and the longest period of an operator's rate, in
/// milliseconds: ten years.
pub const MAX_DELAY_MS: u64 = 3_650 * 24 * 60 * 60 * 1_000;

/// A command about the tasks of one machine. The [module](super) has an example.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TaskCommand {
    /// The machine's name.
    pub machine: String,
    /// The operation to perform on the machine's tasks.
    pub operation: Operation,
}

/// What a [`TaskCommand`] does.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Operation {
    /// Applies a worker's reports of finished attempts, and then leases new tasks to the worker.
    Poll {
        /// The outcomes of finished attempts; at most [`api::MAX_REPORTS`].
        reports: Vec<Report>,
        /// The tasks to start, if any.
        request: Option<LeaseRequest>,
    },
    /// Extends at most [`api::MAX_RENEWALS`] leases.
    Renew(Vec<Renewal>),
    /// Completes a task as a step of a transaction. The reply has the same form as for a proposal.
    /// If the step is rejected, the task keeps running.
    Complete {
        /// The lease of the attempt.
        lease: Lease,
        /// What the handler returned.
        output: Output,
        /// Whether one of the attempt's stream appends failed, as in a [`Report`].
        append_failed: bool,
    },

    /// Pauses or resumes a queue, or overrides its limits.
    Update {
        /// The name of the task.
        task: String,
        /// `Some(true)` pauses the queue, `Some(false)` resumes it, and `None` does neither.
        paused: Option<bool>,
        /// Limits that override those of the definition. If set, they replace earlier overrides.
        overrides: Option<FlowLimits>,
    },
    /// Pauses (`true`) or resumes all queues of the machine, and those that later versions add.
    Pause(bool),
    /// Retries tasks immediately, if they wait for a delay or are queued as suspects. The tasks
    /// keep their inputs and their attempt counts.
    Retry {
        /// Selects only the tasks with this name.
        task: Option<String>,
        /// The ids of the tasks to retry; at most [`api::MAX_RETRIED_IDS`].
        ids: Vec<TaskId>,
    },
}

/// The tasks that a worker asks for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LeaseRequest {
    /// The worker's id: 1 to [`api::MAX_WORKER_BYTES`] bytes, without control characters.
    pub worker: String,
    /// The names of the tasks that the worker can run: 1 to [`api::MAX_POLL_NAMES`], of which at
    /// least one must exist. Their queues are served round-robin.
    pub tasks: Vec<String>,
    /// The maximum number of tasks to start, from 1 to [`api::MAX_POLL_TASKS`].
    pub max: u32,
    /// Starts only tasks with this key.
    pub key: Option<String>,
}

/// A worker's report that an attempt has ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The lease of the attempt.
    pub lease: Lease,
    /// How the attempt ended.
    pub action: Action,
    /// Whether one of the attempt's stream appends failed, so that its records are incomplete.
    pub append_failed: bool,
}

/// How a handler ended an attempt. Delays are capped at [`MAX_DELAY_MS`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Action {
    /// The handler succeeded.
    Complete(Output),
    /// The handler failed.
    Fail {
        /// The error that the handler reported.
        error: HandlerError,
        /// Whether the error is permanent, so that the task is not retried.
        permanent: bool,
        /// The delay before the next attempt. If set, it overrides the task's retry policy.
        delay_ms: Option<u64>,
    },
    /// The handler returned the task to the queue. This does not count as an attempt.
    Release {
        /// The wait before the task is ready again.
        delay_ms: u64,
    },
}

/// What a handler returned.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Output {
    /// No output, which is treated as `{}`.
    None,
    /// At most [`MAX_OUTPUT_BYTES`] of JSON. Invalid JSON fails only its own task.
    Json(String),
    /// The output was too large for the log, and only its size in bytes is kept. The handler's
    /// success must still be recorded, or a retry would repeat the work.
    TooLarge(u64),
}

/// One lease to extend.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Renewal {
    /// The lease to extend.
    pub lease: Lease,
    /// Replaces the task's progress: JSON of at most [`api::MAX_PROGRESS_BYTES`].
    pub progress: Option<String>,
}

/// Limits on a queue. Each count is from 1 to 1,000,000, and `None` sets no limit.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct FlowLimits {
    /// The maximum number of leased tasks in the queue.
    pub max_running: Option<u32>,
    /// The maximum number of leased tasks for each key.
    pub max_running_per_key: Option<u32>,
    /// How many attempts may start within a period.
    pub rate: Option<RateLimit>,
}

/// A sliding-window limit on the number of attempts that start.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RateLimit {
    /// The maximum number of starts in the window, over all keys.
    pub max: Option<u32>,
    /// The maximum number of starts in the window, for each key.
    pub per_key: Option<u32>,
    /// The length of the window, in milliseconds.
    pub per_ms: u64,
}

impl TaskCommand {
    pub(crate) fn check(&self) -> Result<(), CheckError> {
        check_name(&self.machine).map_err(malformed("machine"))?;
        match &self.operation {
            Operation::Poll { reports, request } => {
                check_count("reports", reports.len(), 0, api::MAX_REPORTS)?;
                reports.iter().try_for_each(|report| report.action.check())?;
                request.iter().try_for_each(LeaseRequest::check)
            }
            Operation::Renew(renewals) => {
                check_count("leases", renewals.len(), 0, api::MAX_RENEWALS)?;
                let mut all = renewals.iter().filter_map(|renewal| renewal.progress.as_ref());
                all.try_for_each(|text| at_most("progress", text.len(), api::MAX_PROGRESS_BYTES))
            }
            Operation::Complete { output, .. } => output.check(),

            Operation::Update { task, overrides, .. } => {
                check_task(task)?;
                overrides.iter().try_for_each(FlowLimits::check)
            }
            Operation::Retry { task, ids } => {
                task.iter().try_for_each(|task| check_task(task))?;
                check_count("ids", ids.len(), 0, api::MAX_RETRIED_IDS)
            }
            Operation::Pause(_) => Ok(()),
        }
    }

    /// Whether the command may be a step of a transaction.
    pub(crate) fn is_step(&self) -> bool {
        matches!(self.operation, Operation::Complete { .. })
    }
}

impl LeaseRequest {
    fn check(&self) -> Result<(), CheckError> {
        check_count("length of worker", self.worker.len(), 1, api::MAX_WORKER_BYTES)?;
        if self.worker.contains(char::is_control) {
            return Err(malformed("worker")("must not contain control characters"));
        }
        check_count("tasks", self.tasks.len(), 1, api::MAX_POLL_NAMES)?;
        self.tasks.iter().try_for_each(|task| check_task(task))?;
        check_count("max", self.max, 1, api::MAX_POLL_TASKS)?;
        check_count("length of key", self.key.as_ref().map_or(0, String::len), 0, MAX_KEY_BYTES)
    }
}

impl Action {
    fn check(&self) -> Result<(), CheckError> {
        match self {
            Action::Complete(output) => output.check(),
            Action::Fail { error, .. } => {
                at_most("code", error.code.len(), MAX_CODE_BYTES)?;
                at_most("message", error.message.len(), MAX_MESSAGE_BYTES)?;
                at_most("stack", error.stack.as_ref().map_or(0, String::len), MAX_STACK_BYTES)
            }
            Action::Release { .. } => Ok(()),
        }
    }
}

impl Output {
    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            Output::Json(text) => Some(text),
            Output::None | Output::TooLarge(_) => None,
        }
    }

    pub(crate) fn check(&self) -> Result<(), CheckError> {
        at_most("output", self.text().map_or(0, str::len), MAX_OUTPUT_BYTES)
    }
}

impl FlowLimits {
    fn check(&self) -> Result<(), CheckError> {
        let check = |what, limit: Option<u32>| check_count(what, limit.unwrap_or(1), 1, MAX_COUNT);
        check("concurrency.max", self.max_running)?;
        check("concurrency.per_key", self.max_running_per_key)?;
        let Some(rate) = self.rate else { return Ok(()) };
        if rate.max.is_none() && rate.per_key.is_none() {
            return Err(malformed("rate")("must have `max` or `per_key`"));
        }
        check("rate.max", rate.max)?;
        check("rate.per_key", rate.per_key)?;
        check_count("rate.per_ms", rate.per_ms, 1, MAX_DELAY_MS)
    }
}

/// Checks the length of a task name, because a rejection echoes the name. No other check is needed:
/// a name that is invalid in another way is reported as not found.
fn check_task(name: &str) -> Result<(), CheckError> {
    check_count("length of a task's name", name.len(), 1, MAX_NAME_BYTES)
}

fn check_count<T>(what: &str, found: T, min: T, max: T) -> Result<(), CheckError>
where
    T: Copy + Ord + fmt::Display,
{
    if (min..=max).contains(&found) {
        return Ok(());
    }
    Err(malformed(what)(format!("must be {min} to {max}, found {found}")))
}

impl Operation {
    /// Builds the update of a queue from the body of a request.
    pub fn update(task: impl Into<String>, update: api::UpdateTaskQueue) -> Operation {
        Operation::Update {
            task: task.into(),
            paused: update.paused,
            overrides: update.overrides.map(FlowLimits::from),
        }
    }
}

impl From<api::Poll> for Operation {
    fn from(poll: api::Poll) -> Operation {
        let api::Poll { worker, tasks, max, key, reports } = poll;
        Operation::Poll {
            reports: reports.into_iter().map(Report::from).collect(),
            request: Some(LeaseRequest { worker, tasks, max: max.unwrap_or(1), key }),
        }
    }
}

impl From<api::ReportTasks> for Operation {
    fn from(body: api::ReportTasks) -> Operation {
        let reports = body.reports.into_iter().map(Report::from).collect();
        Operation::Poll { reports, request: None }
    }
}

impl From<api::Renew> for Operation {
    fn from(body: api::Renew) -> Operation {
        let convert = |renewal: api::Renewal| Renewal {
            lease: renewal.lease,
            progress: renewal.progress.map(|progress| progress.to_string()),
        };
        Operation::Renew(body.leases.into_iter().map(convert).collect())
    }
}

impl From<api::CompleteTask> for Operation {
    fn from(step: api::CompleteTask) -> Operation {
        let api::CompleteTask { lease, output, append_failed } = step;
        Operation::Complete { lease, output: output.into(), append_failed }
    }
}

impl From<api::Report> for Report {
    fn from(report: api::Report) -> Report {
        let lease = report.lease();
        let (action, append_failed) = match report {
            api::Report::Complete { output, append_failed, .. } => {
                (Action::Complete(output.into()), append_failed)
            }
            api::Report::Fail { error, permanent, delay_ms, append_failed, .. } => {
                (Action::Fail { error: error.into(), permanent, delay_ms }, append_failed)
            }
            api::Report::Release { delay_ms, .. } => {
                (Action::Release { delay_ms: delay_ms.unwrap_or(0) }, false)
            }
        };
        Report { lease, action, append_failed }
    }
}

impl From<Option<Value>> for Output {
    fn from(value: Option<Value>) -> Output {
        match value.map(|value| value.to_string()) {
            None => Output::None,
            Some(text) if text.len() > MAX_OUTPUT_BYTES => Output::TooLarge(text.len() as u64),
            Some(text) => Output::Json(text),
        }
    }
}

impl From<api::TaskError> for HandlerError {
    fn from(error: api::TaskError) -> HandlerError {
        let code = if error.code.is_empty() { error_code::DEFAULT } else { &error.code };
        HandlerError {
            code: shorten(code, MAX_CODE_BYTES),
            message: shorten(&error.message, MAX_MESSAGE_BYTES),
            stack: error.stack.map(|stack| shorten(&stack, MAX_STACK_BYTES)),
        }
    }
}

/// Truncates a long text by removing its middle, because some languages put the cause at the start
/// of a stack trace, and others at its end.
///
/// It also replaces U+0000. Errors often quote binary data, and they end up in the feed, whose
/// consumers may be unable to store that character (PostgreSQL cannot).
fn shorten(text: &str, max_bytes: usize) -> String {
    const GAP: &str = "…";
    let mut text = text.replace('\0', "\u{fffd}");
    if text.len() > max_bytes {
        let half = (max_bytes - GAP.len()) / 2;
        let is_boundary = |at: &usize| text.is_char_boundary(*at);
        let from = (0..=half).rfind(is_boundary).unwrap_or(0);
        let to = (text.len() - half..text.len()).find(is_boundary).unwrap_or(text.len());
        text.replace_range(from..to, GAP);
    }
    text
}

impl From<api::TaskLimits> for FlowLimits {
    fn from(limits: api::TaskLimits) -> FlowLimits {
        let rate = |api::RateLimit { max, per_key, per_ms }| RateLimit { max, per_key, per_ms };
        FlowLimits {
            max_running: limits.concurrency.and_then(|limit| limit.max),
            max_running_per_key: limits.concurrency.and_then(|limit| limit.per_key),
            rate: limits.rate.map(rate),
        }
    }
}

impl From<FlowLimits> for api::TaskLimits {
    fn from(limits: FlowLimits) -> api::TaskLimits {
        let rate = |RateLimit { max, per_key, per_ms }| api::RateLimit { max, per_key, per_ms };
        let max = limits.max_running;
        let per_key = limits.max_running_per_key;
        api::TaskLimits {
            concurrency: max.or(per_key).map(|_| api::ConcurrencyLimit { max, per_key }),
            rate: limits.rate.map(rate),
        }
    }
}
