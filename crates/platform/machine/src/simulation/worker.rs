//! The worker of a simulation. It polls and reports with the same commands as a real one, so
//! priorities, limits and retries apply. It never renews a lease.

use quorate_api::instance::Instance;
use quorate_api::outcome::{Rejection, RejectionCode};
use quorate_api::task::{
    Lease, Poll, Report, ReportResult, ReportTasks, Task, TaskError, TaskStatus, error_code,
};
use quorate_definition::quoted;
use serde_json::{Map, Value};

use super::Simulation;
use crate::state::{Command, Reply};
use crate::task::{Operation, TaskCommand, TaskReply};

/// What the simulated worker does with a task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TaskAction {
    /// Starts the task, and leaves it running.
    Start,
    /// Completes the task with this output.
    Complete(Option<Map<String, Value>>),
    /// Fails one attempt of the task with this error.
    Fail(Failure),
}

/// The error with which a simulated attempt fails.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    /// The value of `event.error.code`; by default, `error`.
    pub code: Option<String>,
    /// The value of `event.error.message`; by default, empty.
    pub message: Option<String>,
    /// Whether the error is permanent, so that the task is not retried.
    pub permanent: bool,
}

/// The result of a [`TaskAction`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Worked {
    /// The input that the worker received.
    pub input: Map<String, Value>,
    /// The result of the worker's report. `None` for [`TaskAction::Start`].
    pub report: Option<ReportResult>,
}

impl Simulation {
    /// Returns the Unix time in milliseconds from which [`work`](Self::work) can act on a task: the
    /// end of its retry delay if it has one, and otherwise the current time.
    pub(super) fn task_ready_ms(&self, id: &str, name: &str, may_be_running: bool) -> u64 {
        let task = self.open_task(id, name, may_be_running).ok();
        task.and_then(|task| task.ready_ms).unwrap_or(0).max(self.now_ms)
    }

    /// Performs `action` on the task `name` of instance `id`. Starts the task first if necessary.
    ///
    /// # Errors
    /// `task_not_found` if the instance has no such task, `limit_reached` if the task cannot start
    /// yet, and `conflict` if the worker's poll started another instance's task instead.
    pub fn work(
        &mut self,
        id: &str,
        name: &str,
        action: TaskAction,
    ) -> Result<Worked, Box<Rejection>> {
        let task = self.running_task(id, name, action != TaskAction::Start)?;
        let lease = task.lease.expect("the task is running");
        let input = self.registry.task(&self.machine, task.id).ok().and_then(|task| task.input);
        let mut result = None;
        if let Some(report) = action.into_report(lease) {
            let reply = self.task_command(ReportTasks { reports: vec![report] }.into())?;
            if let TaskReply::Polled { mut results, .. } = reply {
                result = results.pop().map(Into::into);
            }
        }
        Ok(Worked { input: input.unwrap_or_default(), report: result })
    }

    /// Returns the open tasks of an instance, including the tasks of a `forEach`. The list is empty
    /// if the instance does not exist.
    pub fn open_tasks(&self, id: &str) -> Vec<Task> {
        self.instance(id).map(|it| self.with_all_tasks(it).tasks).unwrap_or_default()
    }

    /// Adds the open tasks of each `forEach` to the description of an instance.
    pub(super) fn with_all_tasks(&self, mut instance: Instance) -> Instance {
        let Instance { machine, id, tasks, invocations, .. } = &mut instance;
        let mut cursor = None;
        while invocations.iter().any(|it| it.total > 1)
            && let Ok(page) =
                self.registry.children(machine, id, None, usize::MAX, cursor.as_deref())
        {
            let items = page.items.into_iter().filter(|item| item.task.is_some());
            let items = items.filter(|item| {
                invocations.iter().any(|it| it.number == item.invocation && it.total > 1)
            });
            let ids = items.filter_map(|item| item.id?.parse().ok());
            let open = ids.filter_map(|id| self.registry.task(machine, id).ok());
            tasks.extend(open.map(|task| Task { input: None, ..task }));
            cursor = page.cursor;
            if cursor.is_none() {
                break;
            }
        }
        instance
    }

    /// Returns the task `name` of the instance `id`, after starting it if it is not running yet.
    pub(super) fn running_task(
        &mut self,
        id: &str,
        name: &str,
        may_be_running: bool,
    ) -> Result<Task, Box<Rejection>> {
        let task = self.open_task(id, name, may_be_running)?;
        if task.lease.is_some() { Ok(task) } else { self.start_task(id, name) }
    }

    /// Finds the task `name` of the instance `id`. If a cancelled task and its successor share the
    /// name, this prefers the task that has a lease.
    fn open_task(
        &self,
        id: &str,
        name: &str,
        may_be_running: bool,
    ) -> Result<Task, Box<Rejection>> {
        let tasks = self.open_tasks(id);
        let is_eligible = |task: &&Task| match task.status {
            TaskStatus::Scheduled | TaskStatus::Ready => true,
            TaskStatus::Running | TaskStatus::Cancelling => may_be_running,
            TaskStatus::Failed => false,
        };
        let candidates = tasks.iter().filter(|task| task.task == name).filter(is_eligible);
        candidates.min_by_key(|task| task.lease.is_none()).cloned().ok_or_else(|| {
            let detail = format!(
                "no task {} waits for a worker; the instance has [{}]",
                quoted(name),
                describe_tasks(&tasks)
            );
            Rejection::new(RejectionCode::TaskNotFound, detail).into()
        })
    }

    fn start_task(&mut self, id: &str, name: &str) -> Result<Task, Box<Rejection>> {
        let poll = Poll {
            worker: "simulated".to_owned(),
            tasks: vec![name.to_owned()],
            max: Some(1),
            key: None,
            reports: Vec::new(),
        };
        let reply = self.task_command(poll.into())?;
        let leases = if let TaskReply::Polled { leases, .. } = reply { leases } else { Vec::new() };
        let Some(lease) = leases.first() else {
            let detail = format!(
                "`concurrency`, `rate`, `ordered` or a running suspect holds back the task {name:?}"
            );
            return Err(Rejection::new(RejectionCode::LimitReached, detail).into());
        };
        self.open_tasks(id).into_iter().find(|task| task.lease == Some(*lease)).ok_or_else(|| {
            let detail = format!("the task {name:?} of another instance is first, and has started");
            Rejection::new(RejectionCode::Conflict, detail).into()
        })
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "these commands have no other replies")]
    fn task_command(&mut self, operation: Operation) -> Result<TaskReply, Box<Rejection>> {
        let command = TaskCommand { machine: self.machine.clone(), operation };
        match self.apply(Command::Task(command), None) {
            Reply::Task(reply) => Ok(reply),
            Reply::Rejected(rejected) => Err(self.registry.describe(rejected).into()),
            other => unreachable!("{other:?} in reply to a poll or a report"),
        }
    }
}

impl TaskAction {
    fn into_report(self, lease: Lease) -> Option<Report> {
        match self {
            TaskAction::Start => None,
            TaskAction::Complete(output) => Some(Report::Complete {
                lease,
                output: output.map(Value::Object),
                append_failed: false,
            }),
            TaskAction::Fail(Failure { code, message, permanent }) => {
                let error = TaskError {
                    code: code.unwrap_or_else(|| error_code::DEFAULT.to_owned()),
                    message: message.unwrap_or_default(),
                    stack: None,
                };
                Some(Report::Fail { lease, error, permanent, delay_ms: None, append_failed: false })
            }
        }
    }
}

/// Lists tasks for a message, as in `charge cancelling, refund ready`.
pub fn describe_tasks(tasks: &[Task]) -> String {
    let each = tasks.iter().map(|task| format!("{} {}", task.task, task.status.as_str()));
    each.collect::<Vec<_>>().join(", ")
}
