//! What operators do with tasks, task queues and workers. `leases` has the calls of a worker.

use futures_util::stream;
use quorate_api::header::QUORATE_ACTOR;
use quorate_api::task::{
    Resolve, ResolveAction, Resolved, Task, TaskId, TaskList, TaskQueueUpdated, TaskResponse,
    TaskStatus, UpdateTaskQueue,
};
use serde::Serialize;
use serde_json::Value;

use super::draft::{Draft, ResponseFuture};
use super::list::List;
use crate::http::Operation;
use crate::{Client, ClientError, Items, Machine};

/// The failed tasks that [`Client::retry_tasks`] or [`Client::complete_tasks`] acts on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TaskSelection {
    /// These tasks, 1 to 1,000.
    Ids(Vec<TaskId>),
    /// All failed tasks with one name.
    Named {
        /// The name of the task.
        task: String,
        /// Selects only the tasks whose error has this code.
        code: Option<String>,
    },
}

/// Tasks, task queues and workers.
impl Client {
    /// Lists the open tasks of a machine, without their inputs.
    ///
    /// # Errors
    ///
    /// Reading the list is refused with `machine_not_found` or `task_not_found`. See also
    /// [`List::page`].
    pub fn list_tasks(&self, machine: impl Machine) -> List<TaskList> {
        let operation = Operation::get(&["v1", "machines", machine.name(), "tasks"]);
        List::new(Draft::new(self, machine.name()), operation)
    }

    /// Reads an open task with its input.
    ///
    /// # Errors
    ///
    /// Refused with `machine_not_found`, or with `task_not_found`, also if the task has ended. See
    /// also the [common errors](Client#errors).
    pub async fn get_task(&self, machine: impl Machine, id: TaskId) -> Result<Task, ClientError> {
        let id = id.to_string();
        self.call(&Operation::get(&["v1", "machines", machine.name(), "tasks", &id])).await
    }

    /// Gives failed tasks a fresh set of attempts.
    ///
    /// # Errors
    ///
    /// Rejected with `machine_not_found`, or with `task_not_found` for an unknown name. See also the
    /// [common errors](Client#errors); it needs the role `operator`. A task that cannot be changed
    /// is not an error, but is listed as `skipped`.
    pub fn retry_tasks(&self, machine: impl Machine, tasks: TaskSelection) -> ResolveTasks {
        ResolveTasks::new(Draft::new(self, machine.name()), ResolveAction::Retry, tasks, None)
    }

    /// Completes failed tasks without running them again. Without an `output`, each gets the one
    /// that its worker reported.
    ///
    /// # Errors
    ///
    /// Those of [`retry_tasks`](Self::retry_tasks).
    pub fn complete_tasks(
        &self,
        machine: impl Machine,
        tasks: TaskSelection,
        output: Option<Value>,
    ) -> ResolveTasks {
        ResolveTasks::new(Draft::new(self, machine.name()), ResolveAction::Complete, tasks, output)
    }

    /// Pauses or resumes the tasks with one name, or overrides their limits.
    ///
    /// # Errors
    ///
    /// Rejected with `machine_not_found` or `task_not_found`. See also the
    /// [common errors](Client#errors); it needs the role `operator`.
    pub async fn update_task_queue(
        &self,
        machine: impl Machine,
        task: &str,
        update: &UpdateTaskQueue,
    ) -> Result<(), ClientError> {
        let path = ["v1", "machines", machine.name(), "task-queues", task];
        let operation = Operation::patch(&path).json(update)?.random_key()?;
        accepted::<TaskQueueUpdated>(self.call(&operation).await?)?;
        Ok(())
    }
}

impl List<TaskList> {
    /// Selects the tasks with this name.
    pub fn task(self, name: impl Into<String>) -> Self {
        self.set("task", name.into())
    }

    /// Selects the tasks with this status.
    pub fn status(self, status: TaskStatus) -> Self {
        self.set("status", status.as_str())
    }
}

/// An operation on failed tasks; [`Client::retry_tasks`] has its errors.
///
/// The cluster works in bounded steps. Awaiting the operation carries out all of them, and returns
/// their sum. After an error, the earlier steps remain applied.
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct ResolveTasks {
    draft: Draft,
    body: Resolve,
}

impl ResolveTasks {
    fn new(
        draft: Draft,
        action: ResolveAction,
        tasks: TaskSelection,
        output: Option<Value>,
    ) -> Self {
        let body = match tasks {
            TaskSelection::Ids(ids) => {
                Resolve { action, output, ids, task: None, code: None, cursor: None }
            }
            TaskSelection::Named { task, code } => {
                Resolve { action, output, ids: Vec::new(), task: Some(task), code, cursor: None }
            }
        };
        ResolveTasks { draft, body }
    }

    /// Sets the user on whose behalf the operation is made, for the histories.
    pub fn actor(mut self, actor: impl Into<String>) -> Self {
        self.draft.headers.insert(QUORATE_ACTOR, actor.into());
        self
    }

    /// Returns all steps, and carries out each one when it is read.
    pub fn stream(self) -> Items<Resolved> {
        Items::new(stream::try_unfold(Some(self), |request| async move {
            let Some(mut request) = request else { return Ok(None) };
            let operation = task_operation(&request.draft.machine, "resolve", &request.body)?;
            let step: Resolved = accepted(request.draft.send(operation).await?)?;
            request.body.cursor.clone_from(&step.cursor);
            let rest = step.cursor.is_some().then_some(request);
            Ok(Some((step, rest)))
        }))
    }
}

impl IntoFuture for ResolveTasks {
    type Output = Result<Resolved, ClientError>;
    type IntoFuture = ResponseFuture<Resolved>;

    fn into_future(self) -> Self::IntoFuture {
        let mut steps = self.stream();
        Box::pin(async move {
            let mut sum = Resolved::default();
            while let Some(step) = steps.try_next().await? {
                sum.resolved += step.resolved;
                sum.skipped.extend(step.skipped);
            }
            Ok(sum)
        })
    }
}

pub(super) fn task_operation(
    machine: &str,
    verb: &str,
    body: &impl Serialize,
) -> Result<Operation, ClientError> {
    Operation::post(&["v1", "machines", machine, "tasks", verb]).json(body)
}

/// Turns a rejection into an error.
pub(super) fn accepted<T>(response: TaskResponse<T>) -> Result<T, ClientError> {
    match response {
        TaskResponse::Ok(body) => Ok(body),
        TaskResponse::Rejected(rejection) => Err(rejection.into()),
    }
}
