//! Polls and reports.
//!
//! A poll proposes at most once, under the caller's own request id. With reports it does so
//! immediately. Without, it first waits outside the log until a task can start, or until it turns
//! out to be the retry of a poll that has been applied.

use std::time::Duration;

use quorate::Codec;
use quorate_api::access::Role;
use quorate_api::outcome::RejectionCode;
use quorate_api::problem::WasApplied;
use quorate_api::strict::{check_json, json_error_message};
use quorate_api::task::{
    Lease, MAX_PROGRESS_BYTES, Poll, Polled, Report, ReportResult, ReportStatus, ReportTasks,
    Reported, TaskError, TaskResponse, error_code,
};
use quorate_machine::Command;
use quorate_machine::task::{LeaseRequest, Operation, TaskCommand, TaskReply};
use serde_json::Value;
use tokio::time::{Instant, sleep, sleep_until};

use super::observer::Handoff;
use super::waiters::{QueuedPoll, Want};
use super::{EncodedInput, EncodedTask, Failure, parse_wait, respond, task_command};
use crate::error::{ApiError, Result};
use crate::query;
use crate::service::request::write::validate;
use crate::service::{RequestContext, Service};

/// A lease starts at some point during its proposal, so all of that time is deducted from it. After
/// a slower proposal, as during an election, that would cut it short, and the leader is asked.
const MAX_HANDOFF_AGE_MS: u64 = 100;
/// A poll starts no further task once their inputs have this size (`docs/reference/limits.md`).
const MAX_INPUT_BYTES: usize = 4 << 20;
/// The estimated size of a task in a response, without its input and progress.
const TASK_BYTES: usize = 512;
/// The parser reads 127 levels, and in a request body an output starts at the fourth.
const MAX_JSON_DEPTH: usize = 124;
/// Workers send unprocessed reports again immediately, so an answer without any progress is
/// delayed.
const UNPROCESSED_PAUSE: Duration = Duration::from_millis(250);

/// How the wait of a poll has ended.
enum Waited<'a> {
    /// The poll should propose. If it has a slot among the waiters, it must keep it until then.
    Ready(Option<QueuedPoll<'a>>),
    TimedOut,
}

/// The reply to the entry of a poll.
struct Granted {
    results: Vec<ReportResult>,
    leases: Vec<Lease>,
}

impl Service {
    /// Reports outcomes and leases tasks. Without reports, it waits for a task for up to `wait`.
    pub(crate) async fn poll_tasks(
        &self,
        context: &RequestContext,
        machine: &str,
        poll: Poll,
        wait: Option<&str>,
    ) -> Result<TaskResponse<Polled<EncodedInput>>> {
        self.authorize_machine(context, Role::Worker, machine)?;
        let wait = parse_wait(wait)?;
        respond(self.poll(context, machine, poll, wait).await)
    }

    /// Reports outcomes, without asking for more tasks.
    pub(crate) async fn report_tasks(
        &self,
        context: &RequestContext,
        machine: &str,
        request: ReportTasks,
    ) -> Result<TaskResponse<Reported>> {
        self.authorize_machine(context, Role::Worker, machine)?;
        let granted = self.propose_poll(context, task_command(machine, request.into())).await;
        respond(granted.map(|Granted { results, .. }| Reported { results }))
    }

    async fn poll(
        &self,
        context: &RequestContext,
        machine: &str,
        poll: Poll,
        wait: Duration,
    ) -> Result<Polled<EncodedInput>, Failure> {
        let has_reports = !poll.reports.is_empty();
        let request = lease_request(&poll);
        let command = task_command(machine, poll.into());
        let request_id = context.write_options()?.request_id;
        let mut handoff = request_id.map(|id| self.tasks.observer.subscribe(id, machine));

        let mut unknown_tasks = Vec::new();
        let waited = if has_reports {
            Waited::Ready(None)
        } else if let Some(rejection) = validate(&command)? {
            return Err(rejection.into());
        } else {
            Box::pin(self.wait_for_task(
                context,
                machine,
                &request,
                handoff.as_mut(),
                wait,
                &mut unknown_tasks,
            ))
            .await?
        };
        let Waited::Ready(place) = waited else {
            return Ok(Polled { unknown_tasks, ..Polled::default() });
        };

        // A worker that has no memory left for the response must not lease anything.
        let mut memory = context.connection.reserve();
        let task_bytes = self.tasks.task_bytes.get(machine).unwrap_or(TASK_BYTES);
        if !memory.grow(task_bytes.saturating_mul(request.max as usize).min(MAX_INPUT_BYTES)) {
            return Err(ApiError::out_of_memory().into());
        }

        // The proposal is never interrupted, so that the worker learns what it has leased.
        let proposed_at = Instant::now();
        let Granted { results, leases } = self.propose_poll(context, command).await?;
        let has_leases = !leases.is_empty();
        self.tasks.workers.note(context, machine, &request.worker, &request.tasks, has_leases);
        let age_ms = elapsed_ms(proposed_at);
        let tasks = match handoff.and_then(Handoff::into_tasks) {
            Some(tasks) if age_ms <= MAX_HANDOFF_AGE_MS => deduct(tasks, age_ms),
            // A waiter that has lost its task to another node reads anyway. That makes this node
            // catch up, so that it does not wake the next waiter for the same task.
            _ if leases.is_empty() && place.is_none() => Vec::new(),
            // `Yes` would tell the client not to retry, but only a retry returns the tasks.
            _ => Box::pin(self.read_leased(context, machine, leases))
                .await
                .map_err(|error| error.with_applied(WasApplied::Unknown))?,
        };
        let bytes: usize = tasks.iter().map(response_bytes).sum();
        if let Some(average) = bytes.checked_div(tasks.len()) {
            self.tasks.task_bytes.insert(machine.to_owned(), average);
        }
        if !memory.grow_to(bytes) {
            return Err(ApiError::out_of_memory().with_applied(WasApplied::Unknown).into());
        }
        Ok(Polled { tasks, unknown_tasks, results })
    }

    /// Sets `unknown_tasks` to the names that the machine does not have when the wait begins.
    async fn wait_for_task(
        &self,
        context: &RequestContext,
        machine: &str,
        request: &LeaseRequest,
        handoff: Option<&mut Handoff<'_>>,
        wait: Duration,
        unknown_tasks: &mut Vec<String>,
    ) -> Result<Waited<'_>> {
        let deadline = Instant::now() + wait;
        let name = machine.to_owned();
        let one = LeaseRequest { max: 1, ..request.clone() };
        let look = self.look_up_recent(context, move |view| {
            let startable = view.startable_tasks(&name, &one)?;
            let unknown = one.tasks.iter().filter(|task| !view.has_task_queue(&name, task));
            Ok((startable, view.turn(&name, &one)?, unknown.cloned().collect()))
        });
        let (startable, turn, unknown) = look.await?.value;
        *unknown_tasks = unknown;
        // A poll for one key lets the keys before it go first, if it can wait.
        let is_behind = turn.is_some_and(|turn| turn.is_behind);
        if startable > 0 && (!is_behind || wait.is_zero()) {
            return Ok(Waited::Ready(None));
        }
        if let Some(handoff) = &handoff
            && self.node.has_reply(handoff.request_id().clone()).await?
        {
            return Ok(Waited::Ready(None));
        }
        let _presence = self.tasks.workers.enter(context, machine, &request.worker, &request.tasks);
        if wait.is_zero() {
            return Ok(Waited::TimedOut);
        }

        let interrupt = self.register_interrupt(context)?;
        let mut place = self.tasks.join(machine, Want::Tasks(request.clone()));
        // An earlier attempt may still be waiting at a node that the client has given up on.
        let applied_elsewhere = async {
            match handoff {
                Some(handoff) => handoff.applied().await,
                None => std::future::pending().await,
            }
        };
        let pause = tokio::select! {
            biased;
            reason = interrupt.wait() => return Err(reason),
            () = applied_elsewhere => return Ok(Waited::Ready(None)),
            woken = place.woken() => woken?,
            () = sleep_until(deadline) => match startable {
                0 => return Ok(Waited::TimedOut),
                // A wait that is too short for one round must not hide a task that can start.
                _ => Duration::ZERO,
            },
        };
        if !pause.is_zero() {
            sleep(pause).await;
        }
        // The interrupt follows a revocation with a delay, in which a task could have arrived.
        if let Some(caller) = &context.caller {
            self.auth.recheck(caller).await?;
        }
        Ok(Waited::Ready(Some(place)))
    }

    async fn propose_poll(
        &self,
        context: &RequestContext,
        mut command: Command,
    ) -> Result<Granted, Failure> {
        let left_out = shed_reports(&mut command, self.limits.max_command_bytes);
        let unprocessed = ReportResult { result: ReportStatus::Unprocessed, error: None };
        let reports = left_out + count_reports(&command);
        let reply = match self.execute_task(context, command).await {
            // A rejection would end the worker, and lose the outcomes that it holds.
            Err(Failure::Rejected(rejection))
                if rejection.code == RejectionCode::MachineSuspended =>
            {
                sleep(UNPROCESSED_PAUSE).await;
                return Ok(Granted { results: vec![unprocessed; reports], leases: Vec::new() });
            }
            reply => reply?,
        };
        let TaskReply::Polled { results, leases, .. } = reply else {
            return Err(ApiError::unexpected_reply().into());
        };
        let mut results: Vec<ReportResult> = results.into_iter().map(Into::into).collect();
        // A full entry still accepts its first report, so the instances of these are busy.
        let is_stalled =
            !results.is_empty() && results.iter().all(|it| it.result == ReportStatus::Unprocessed);
        if is_stalled && leases.is_empty() {
            sleep(UNPROCESSED_PAUSE).await;
        }
        results.iter_mut().for_each(hide_instance);
        results.extend(std::iter::repeat_n(unprocessed, left_out));
        Ok(Granted { results, leases })
    }

    /// Reads the tasks of those `leases` that still hold.
    async fn read_leased(
        &self,
        context: &RequestContext,
        machine: &str,
        leases: Vec<Lease>,
    ) -> Result<Vec<EncodedTask>> {
        let (view, now_ms) = self.view(context).await?.value;
        let read_at = Instant::now();
        let machine = machine.to_owned();
        let permit = self.shares.lookups.acquire(context.client.clone()).await;
        let tasks = query::run(permit, move || view.leased_tasks_as(&machine, &leases, now_ms));
        Ok(deduct(tasks.await?, elapsed_ms(read_at)))
    }
}

fn response_bytes(task: &EncodedTask) -> usize {
    TASK_BYTES + task.input.get().len() + task.progress.as_ref().map_or(0, |_| MAX_PROGRESS_BYTES)
}

fn count_reports(command: &Command) -> usize {
    if let Command::Task(command) = command
        && let Operation::Poll { reports, .. } = &command.operation
    {
        return reports.len();
    }
    0
}

/// Removes the reason why a transition has failed. It can quote the context, which a worker may not
/// read. The incident keeps it for those who may.
fn hide_instance(result: &mut ReportResult) {
    if let Some(error) = &mut result.error
        && error.code == error_code::TRANSITION_FAILED
    {
        error.message = "cannot take the transition; `quorate get` shows why".to_owned();
    }
}

/// What a poll asks for, in the form in which waiters are compared.
pub(super) fn lease_request(poll: &Poll) -> LeaseRequest {
    let max = poll.max.unwrap_or(1);
    let mut tasks = poll.tasks.clone();
    tasks.sort_unstable();
    tasks.dedup();
    LeaseRequest { worker: poll.worker.clone(), tasks, max, key: poll.key.clone() }
}

/// Removes the last reports until the command fits into a log entry, and returns their number. The
/// limit is the same on all nodes, so a retry makes the same command.
fn shed_reports(command: &mut Command, max_bytes: usize) -> usize {
    let mut removed = 0;
    let mut encoded = Vec::new();
    loop {
        encoded.clear();
        command.encode(&mut encoded);
        if encoded.len() > max_bytes
            && let Command::Task(TaskCommand { operation, .. }) = command
            && let Operation::Poll { reports, .. } = operation
            && reports.len() > 1
        {
            removed += reports.drain(reports.len() / 2..).len();
        } else {
            return removed;
        }
    }
}

fn elapsed_ms(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// Updates the leases of tasks that were read at most `age_ms` ago. The timeouts stay, because a
/// worker must not interrupt a handler before the cluster counts that as a timeout.
fn deduct(mut tasks: Vec<EncodedTask>, age_ms: u64) -> Vec<EncodedTask> {
    for task in &mut tasks {
        task.expires_in_ms = task.expires_in_ms.saturating_sub(age_ms);
    }
    tasks
}

/// Parses any JSON value as strictly as a request body. The error is a message.
fn parse_json_value(text: &str) -> Result<Value, String> {
    let value = serde_json::from_str(text).map_err(|error| json_error_message(&error))?;
    check_json(text).map_err(|error| error.to_string())?;
    if depth(&value) > MAX_JSON_DEPTH {
        return Err(format!("it is nested more than {MAX_JSON_DEPTH} levels deep"));
    }
    Ok(value)
}

fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(fields) => 1 + fields.values().map(depth).max().unwrap_or(0),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
    }
}

/// The report of a handler that has succeeded with the JSON text `output`.
///
/// If the text cannot be read faithfully, this reports `output_invalid`. Refusing the request
/// instead would lose the other reports in it, and all those handlers would run again.
pub(crate) fn completion(lease: Lease, output: Option<&str>, append_failed: bool) -> Report {
    match output.map(parse_json_value).transpose() {
        Ok(output) => Report::Complete { lease, output, append_failed },
        Err(message) => {
            let code = error_code::OUTPUT_INVALID.to_owned();
            let error = TaskError { code, message, stack: None };
            Report::Fail { lease, error, permanent: true, delay_ms: None, append_failed }
        }
    }
}
