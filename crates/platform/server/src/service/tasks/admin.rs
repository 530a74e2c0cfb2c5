//! What readers and operators do with tasks and task queues.

use std::time::Duration;

use quorate_api::access::Role;
use quorate_api::outcome::RejectionCode;
use quorate_api::problem::ProblemCode;
use quorate_api::task::{
    RetryTasks, SkippedTask, Task, TaskId, TaskList, TaskQueue, TaskQueueList, TaskQueueUpdated,
    TaskResponse, TaskStatus, TasksRetried, UpdateTaskQueue, WorkerList,
};
use quorate_machine::task::{Operation, TaskReply};
use quorate_machine::{QueryError, Reply, View};

use super::{Failure, respond, task_command};
use crate::error::{ApiError, Result};
use crate::query;
use crate::service::admin::cluster::status_timeout;
use crate::service::request::read::page_len;
use crate::service::{Page, Read, RequestContext, Service};

impl Service {
    /// Lists the open tasks of a machine, optionally only those with one name or status.
    pub(crate) async fn list_tasks(
        &self,
        context: &RequestContext,
        machine: String,
        task: Option<String>,
        status: Option<TaskStatus>,
        page: Page,
    ) -> Result<Read<TaskList>> {
        self.authorize_machine(context, Role::Reader, &machine)?;
        let limit = page_len(page.limit)?;
        let cursors = self.cursors(("tasks", &machine, &task, status))?;
        let from = cursors.decode(page.cursor)?;
        let read = self.scan(context, move |view, _| {
            view.list_tasks(&machine, task.as_deref(), status, limit, from.as_deref())
        });
        Ok(read.await?.map(|list| TaskList { cursor: cursors.encode(list.cursor), ..list }))
    }

    pub(crate) async fn get_task(
        &self,
        context: &RequestContext,
        machine: String,
        id: &str,
    ) -> Result<Read<Task>> {
        self.authorize_machine(context, Role::Reader, &machine)?;
        let id = id.parse::<TaskId>().map_err(|error| {
            ApiError::invalid_argument(error.to_string(), "an instance lists the ids of its tasks")
        })?;
        self.look_up(context, move |view| view.task(&machine, id)).await
    }

    /// Pauses or resumes a queue, or overrides its limits.
    pub(crate) async fn update_task_queue(
        &self,
        context: &RequestContext,
        machine: &str,
        task: String,
        request: UpdateTaskQueue,
    ) -> Result<TaskResponse<TaskQueueUpdated>> {
        self.authorize_machine(context, Role::Operator, machine)?;
        let command = task_command(machine, Operation::update(task, request));
        respond(self.execute_task(context, command).await.map(|_| TaskQueueUpdated {}))
    }

    /// Pauses or resumes all queues of a machine, and those that later versions add.
    pub(crate) async fn pause_tasks(
        &self,
        context: &RequestContext,
        machine: &str,
        is_paused: bool,
    ) -> Result<TaskQueueUpdated> {
        self.authorize_machine(context, Role::Operator, machine)?;
        let command = task_command(machine, Operation::Pause(is_paused));
        self.execute_task(context, command).await.map_err(into_error)?;
        Ok(TaskQueueUpdated {})
    }

    /// Makes tasks ready that wait for a retry.
    pub(crate) async fn retry_tasks(
        &self,
        context: &RequestContext,
        machine: &str,
        request: RetryTasks,
    ) -> Result<TasksRetried> {
        self.authorize_machine(context, Role::Operator, machine)?;
        let RetryTasks { ids, task } = request;
        let command = task_command(machine, Operation::Retry { task, ids: ids.clone() });
        let result = self.execute(context.write_options()?, command).await?;
        let proposed = result.map_err(|rejection| into_error(rejection.into()))?;
        let Reply::Task(TaskReply::Retried(step)) = proposed.reply else {
            return Err(ApiError::unexpected_reply());
        };
        let describe = |(index, status)| ids.get(index).map(|&id| SkippedTask { id, status });
        let skipped = step.skipped.into_iter().filter_map(describe).collect();
        Ok(TasksRetried { retried: step.retried, skipped })
    }

    /// Lists the queues of one machine, or of all that the caller may read.
    pub(crate) async fn list_task_queues(
        &self,
        context: &RequestContext,
        machine: Option<String>,
    ) -> Result<Read<TaskQueueList>> {
        self.authorize_reader(context, machine.as_deref())?;
        let service = self.clone();
        let caller = context.clone();
        let list = move |view: &View, time_ms| {
            let queues = match machine {
                Some(machine) => view.task_queues(&machine)?,
                None => service.task_queues(view, |it| caller.has_role(Role::Reader, it))?,
            };
            Ok(TaskQueueList { time_ms, queues })
        };
        let members = self.node.cluster_status(members_timeout(context));
        let (list, members) = tokio::join!(self.scan(context, list), members);
        let mut list = list?;
        self.count_workers(&mut list.value.queues, &members);
        Ok(list)
    }

    /// Lists the workers of one machine, or of all that the caller may read.
    pub(crate) async fn list_workers(
        &self,
        context: &RequestContext,
        machine: Option<String>,
    ) -> Result<WorkerList> {
        self.authorize_reader(context, machine.as_deref())?;
        if let Some(machine) = machine.clone() {
            // A misspelled name must not look like a machine whose workers are all down.
            self.read(context, move |view, _| view.definition(&machine, None).map(drop)).await?;
        }
        let mut workers = self.workers(&self.node.cluster_status(members_timeout(context)).await);
        workers.retain(|worker| match &machine {
            Some(machine) => worker.machine == *machine,
            None => context.has_role(Role::Reader, &worker.machine),
        });
        Ok(WorkerList { workers })
    }

    /// The queues that the caller may monitor, as far as this node has applied the log.
    pub(in crate::service) async fn local_task_queues(
        &self,
        context: &RequestContext,
    ) -> Result<Vec<TaskQueue>> {
        let permit = self.shares.lookups.acquire(context.client.clone()).await;
        let view = query::local_view(&self.node).await?;
        let service = self.clone();
        let caller = context.clone();
        query::run(permit, move || service.task_queues(&view, |it| caller.may_monitor(it))).await
    }

    /// Reads the queues of each machine that `is_visible`. This may read the disk.
    pub(in crate::service) fn task_queues(
        &self,
        view: &View,
        is_visible: impl Fn(&str) -> bool,
    ) -> Result<Vec<TaskQueue>, QueryError> {
        let mut queues = Vec::new();
        for machine in view.machines_with_tasks().filter(|machine| is_visible(machine)) {
            queues.extend(view.task_queues(machine)?);
        }
        Ok(queues)
    }

    pub(in crate::service) fn authorize_reader(
        &self,
        context: &RequestContext,
        machine: Option<&str>,
    ) -> Result<()> {
        match machine {
            Some(machine) => self.authorize_machine(context, Role::Reader, machine),
            None => self.authorize(context, Role::Reader),
        }
    }
}

/// Administrative operations have no outcomes, so they report a rejection as an error.
fn into_error(failure: Failure) -> ApiError {
    let rejection = match failure {
        Failure::Error(error) => return error,
        Failure::Rejected(rejection) => rejection,
    };
    let code = if rejection.code == RejectionCode::MachineNotFound {
        ProblemCode::MachineNotFound
    } else if rejection.code == RejectionCode::TaskNotFound {
        ProblemCode::TaskNotFound
    } else {
        return ApiError::invalid_argument(rejection.detail, "correct the request");
    };
    ApiError::new(
        code,
        rejection.detail,
        "`quorate task queues` lists the machines and their tasks",
    )
}

/// How long to wait for the workers of other members. One that hangs must not fail the request.
fn members_timeout(context: &RequestContext) -> Duration {
    status_timeout(None).min(context.timeout.unwrap_or(Duration::MAX) / 2)
}
