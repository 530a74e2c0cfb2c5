//! Tasks, task queues and workers.

use axum::extract::{FromRequest, Request, State};
use axum::response::Response;
use quorate_api::task::{
    Cancellations, Lease, Poll, Polled, ReadyMachines, Renew, Renewed, Report, ReportTasks,
    Reported, RetryTasks, Task, TaskList, TaskQueueList, TaskQueueUpdated, TaskResponse,
    TaskStatus, TasksRetried, UpdateTaskQueue, WaitForCancellations, WaitForTasks, WorkerList,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

#[cfg(feature = "schemas")]
use super::annotations::Rejections;
use super::extract::common::{ReadParams, Timeout, WriteHeaders};
use super::extract::{Json, MachinePath, PageParams, Path, Query, RawBody, require_media_type};
use super::openapi::resource;
use super::response;
use crate::error::{ApiError, Result};
use crate::service::{Read, RequestContext, Service, completion, parse_json};

resource![
    poll_tasks,
    report_tasks,
    renew_leases,
    wait_for_tasks,
    wait_for_cancellations,
    list_tasks,
    get_task,
    list_task_queues,
    update_task_queue,
    pause_tasks,
    resume_tasks,
    retry_tasks,
    list_workers
];

fn respond(body: &TaskResponse<impl Serialize>) -> Response {
    response::outcome(body.status_codes(), body)
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct WaitParams {
    /// How long to wait while there is nothing to return, such as `30s`. By default, not at all.
    wait: Option<String>,
}

/// Lease tasks, and report the outcomes of earlier ones
///
/// A poll with reports never waits. Any poll may return early without a task: poll again, with a
/// new idempotency key. A retry with the same key returns the same tasks, as long as their leases
/// are valid.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/machines/{machine}/tasks/poll", tag = "tasks",
    params(MachinePath, WaitParams, Timeout, WriteHeaders), request_body = Poll,
    responses((status = 200, description = "The tasks, and the result of each report.", body = TaskResponse<Polled>), Rejections),
    extensions(("x-role" = json!("worker"))),
))]
async fn poll_tasks(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
    Query(query): Query<WaitParams>,
    WithReports(request): WithReports<Poll>,
) -> Result<Response> {
    service
        .poll_tasks(&context, &path.machine, request, query.wait.as_deref())
        .await
        .map(|body| respond(&body))
}

/// Report the outcomes of tasks
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/machines/{machine}/tasks/report", tag = "tasks",
    params(MachinePath, Timeout, WriteHeaders), request_body = ReportTasks,
    responses((status = 200, description = "The result of each report.", body = TaskResponse<Reported>), Rejections),
    extensions(("x-role" = json!("worker"))),
))]
async fn report_tasks(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
    WithReports(request): WithReports<ReportTasks>,
) -> Result<Response> {
    service.report_tasks(&context, &path.machine, request).await.map(|body| respond(&body))
}

/// Renew leases, and record progress
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/machines/{machine}/tasks/renew", tag = "tasks",
    params(MachinePath, Timeout, WriteHeaders), request_body = Renew,
    responses((status = 200, description = "The status of each lease.", body = TaskResponse<Renewed>), Rejections),
    extensions(("x-role" = json!("worker"))),
))]
async fn renew_leases(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
    Json(request): Json<Renew>,
) -> Result<Response> {
    service.renew_leases(&context, &path.machine, request).await.map(|body| respond(&body))
}

/// Wait until one of several machines has a task for a worker
///
/// This is a read, so it leases nothing. Poll the machines that it returns.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/tasks/ready", tag = "tasks",
    params(WaitParams, Timeout), request_body = WaitForTasks,
    responses((status = 200, description = "The machines that are ready, if any.", body = ReadyMachines)),
    extensions(("x-role" = json!("worker")), ("x-read-only" = json!(true))),
))]
async fn wait_for_tasks(
    State(service): State<Service>,
    context: RequestContext,
    Query(query): Query<WaitParams>,
    Json(request): Json<WaitForTasks>,
) -> Result<Json<ReadyMachines>> {
    service.wait_for_tasks(&context, request, query.wait.as_deref()).await.map(Json)
}

/// Wait until a task of a worker is cancelled
///
/// This is a read. It returns all cancelled leases of the worker, as soon as one is not in `known`.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/machines/{machine}/tasks/cancellations", tag = "tasks",
    params(MachinePath, WaitParams, Timeout), request_body = WaitForCancellations,
    responses((status = 200, description = "The cancelled leases.", body = TaskResponse<Cancellations>), Rejections),
    extensions(("x-role" = json!("worker")), ("x-read-only" = json!(true))),
))]
async fn wait_for_cancellations(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
    Query(query): Query<WaitParams>,
    Json(request): Json<WaitForCancellations>,
) -> Result<Response> {
    service
        .wait_for_cancellations(&context, &path.machine, request, query.wait.as_deref())
        .await
        .map(|body| respond(&body))
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct TaskFilter {
    /// Only tasks with this name.
    task: Option<String>,
    /// Only tasks with this status.
    status: Option<TaskStatus>,
}

/// List open tasks
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/machines/{machine}/tasks", tag = "tasks", params(MachinePath, TaskFilter, PageParams, ReadParams),
    responses((status = 200, description = "One page of tasks.", body = TaskList)),
    extensions(("x-role" = json!("reader"))),
))]
async fn list_tasks(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
    Query(filter): Query<TaskFilter>,
    Query(page): Query<PageParams>,
) -> Result<Read<TaskList>> {
    service.list_tasks(&context, path.machine, filter.task, filter.status, page.into()).await
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Path))]
struct TaskPath {
    /// The name of the machine.
    machine: String,
    /// The id of the task.
    id: String,
}

/// Get an open task
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/machines/{machine}/tasks/{id}", tag = "tasks", params(TaskPath, ReadParams),
    responses((status = 200, description = "The task, with its input.", body = Task)),
    extensions(("x-role" = json!("reader"))),
))]
async fn get_task(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<TaskPath>,
) -> Result<Read<Task>> {
    service.get_task(&context, path.machine, &path.id).await
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(super) struct MachineFilter {
    /// Only this machine. By default, all machines that the caller may read.
    pub(super) machine: Option<String>,
}

/// List task queues with their counts, limits and statistics
///
/// Fails with `machine_not_found` if there is no such machine.
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/task-queues", tag = "tasks", params(MachineFilter, ReadParams),
    responses((status = 200, description = "The counts, limits and statistics of each queue.", body = TaskQueueList)),
    extensions(("x-role" = json!("reader")), ("x-method" = json!("tasks.queues"))),
))]
async fn list_task_queues(
    State(service): State<Service>,
    context: RequestContext,
    Query(filter): Query<MachineFilter>,
) -> Result<Read<TaskQueueList>> {
    service.list_task_queues(&context, filter.machine).await
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schemas", derive(utoipa::IntoParams), into_params(parameter_in = Path))]
struct QueuePath {
    /// The name of the machine.
    machine: String,
    /// The name of the task.
    task: String,
}

/// Pause or resume a task queue, or override its limits
#[cfg_attr(feature = "schemas", utoipa::path(
    patch, path = "/v1/machines/{machine}/task-queues/{task}", tag = "tasks",
    params(QueuePath, Timeout, WriteHeaders), request_body = UpdateTaskQueue,
    responses((status = 200, description = "The change is in effect.", body = TaskResponse<TaskQueueUpdated>), Rejections),
    extensions(("x-role" = json!("operator"))),
))]
async fn update_task_queue(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<QueuePath>,
    Json(request): Json<UpdateTaskQueue>,
) -> Result<Response> {
    service
        .update_task_queue(&context, &path.machine, path.task, request)
        .await
        .map(|body| respond(&body))
}

/// Pause all tasks of a machine
///
/// This covers the tasks that later versions add. Running tasks can finish.
///
/// Fails with `machine_not_found` if there is no such machine.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/machines/{machine}/tasks/pause", tag = "tasks", params(MachinePath, Timeout, WriteHeaders),
    responses((status = 200, description = "The change is in effect.", body = TaskQueueUpdated)),
    extensions(("x-role" = json!("operator")), ("x-method" = json!("tasks.pause"))),
))]
async fn pause_tasks(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
) -> Result<Json<TaskQueueUpdated>> {
    service.pause_tasks(&context, &path.machine, true).await.map(Json)
}

/// Resume all tasks of a machine
///
/// This also ends the pauses of single queues.
///
/// Fails with `machine_not_found` if there is no such machine.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/machines/{machine}/tasks/resume", tag = "tasks", params(MachinePath, Timeout, WriteHeaders),
    responses((status = 200, description = "The change is in effect.", body = TaskQueueUpdated)),
    extensions(("x-role" = json!("operator")), ("x-method" = json!("tasks.resume"))),
))]
async fn resume_tasks(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
) -> Result<Json<TaskQueueUpdated>> {
    service.pause_tasks(&context, &path.machine, false).await.map(Json)
}

/// Immediately retry tasks that are in backoff
///
/// This ends their backoff, and lets suspects run concurrently again. They keep their inputs and
/// their counts of attempts. To run a failed task, retry its incident.
///
/// Fails with `machine_not_found` or `task_not_found` if a name is unknown.
#[cfg_attr(feature = "schemas", utoipa::path(
    post, path = "/v1/machines/{machine}/tasks/retry", tag = "tasks",
    params(MachinePath, Timeout, WriteHeaders), request_body = RetryTasks,
    responses((status = 200, description = "How many tasks were retried.", body = TasksRetried)),
    extensions(("x-role" = json!("operator")), ("x-method" = json!("tasks.retry"))),
))]
async fn retry_tasks(
    State(service): State<Service>,
    context: RequestContext,
    Path(path): Path<MachinePath>,
    Json(request): Json<RetryTasks>,
) -> Result<Json<TasksRetried>> {
    service.retry_tasks(&context, &path.machine, request).await.map(Json)
}

/// List the workers that any node has heard from recently
#[cfg_attr(feature = "schemas", utoipa::path(
    get, path = "/v1/workers", tag = "tasks", params(MachineFilter, Timeout),
    responses((status = 200, description = "The workers that any reachable node has heard from recently.", body = WorkerList)),
    extensions(
        ("x-role" = json!("reader")), ("x-method" = json!("tasks.workers")),
        ("x-waits-for" = json!("members")),
    ),
))]
async fn list_workers(
    State(service): State<Service>,
    context: RequestContext,
    Query(filter): Query<MachineFilter>,
) -> Result<Json<WorkerList>> {
    service.list_workers(&context, filter.machine).await.map(Json)
}

/// Like [`Json`], except that an unreadable output fails only its own task; see [`completion`].
struct WithReports<T>(T);

impl<S: Sync, T: DeserializeOwned> FromRequest<S> for WithReports<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self> {
        require_media_type(request.headers(), "application/json")?;
        let RawBody(bytes) = RawBody::from_request(request, state).await?;
        let body = parse_json("request body", &bytes).or_else(|error| {
            parse_json("request body", &fail_unreadable_outputs(&bytes).ok_or(error)?)
        });
        body.map(WithReports)
    }
}

/// Rewrites a body so that each completion with an unreadable output is a failure. Returns `None` if
/// it is not a JSON object with `reports`.
fn fail_unreadable_outputs(body: &[u8]) -> Option<Vec<u8>> {
    #[derive(Deserialize)]
    struct Body<'a> {
        #[serde(borrow)]
        reports: Vec<&'a RawValue>,
    }
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Completion<'a> {
        lease: Lease,
        action: String,
        #[serde(borrow)]
        output: &'a RawValue,
        #[serde(default)]
        append_failed: bool,
    }

    let mut rewritten = Vec::new();
    let mut copied = 0;
    for report in serde_json::from_slice::<Body<'_>>(body).ok()?.reports {
        let text = report.get();
        if let Ok(Completion { lease, action, output, append_failed }) = serde_json::from_str(text)
            && action == "complete"
            && let failure @ Report::Fail { .. } =
                completion(lease, Some(output.get()), append_failed)
        {
            // A raw value is a slice of the body.
            let start = text.as_ptr().addr() - body.as_ptr().addr();
            rewritten.extend_from_slice(&body[copied..start]);
            serde_json::to_writer(&mut rewritten, &failure).ok()?;
            copied = start + text.len();
        }
    }
    rewritten.extend_from_slice(&body[copied..]);
    Some(rewritten)
}
