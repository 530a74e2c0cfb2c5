//! `quorate task list` and `get`, and the descriptions of tasks in `get`, `history` and `watch`.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use quorate_api::status_codes::Exit;
use quorate_api::task::{Attempt, EndedTask, Task, TaskError, TaskId, TaskStatus};
use quorate_api::text::escape;
use serde_json::Value;

use super::TaskTarget;
use crate::context::Context;
use crate::error::CliError;
use crate::output::stderr::note;
use crate::output::{Output, elapsed, pages, timestamp};

#[derive(clap::Args, Debug)]
pub(crate) struct ListArgs {
    /// The machine, or one of its tasks
    #[arg(value_name = "MACHINE[/TASK]")]
    target: TaskTarget,
    /// Only list tasks with this status
    #[arg(long, value_parser = status_parser())]
    status: Option<TaskStatus>,
    /// Maximum number of tasks to list
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
}

#[derive(clap::Args, Debug)]
pub(crate) struct GetArgs {
    /// The machine name
    machine: String,
    /// The task id, as `quorate task list` and `quorate get` show it
    id: TaskId,
}

fn status_parser() -> impl TypedValueParser<Value = TaskStatus> {
    PossibleValuesParser::new(TaskStatus::ALL.map(TaskStatus::as_str))
        .try_map(|name| serde_json::from_value::<TaskStatus>(Value::String(name)))
}

pub(super) async fn list(context: &mut Context, args: ListArgs) -> Result<Exit, CliError> {
    let TaskTarget { machine, task } = &args.target;
    let request = async |context: &Context, page_len, cursor| {
        let mut list = context.client.list_tasks(machine).page_size(page_len);
        if let Some(task) = task {
            list = list.task(task);
        }
        if let Some(status) = args.status {
            list = list.status(status);
        }
        list.page(cursor).await.map_err(|error| CliError::from_read(error, machine))
    };
    let head = ["ID", "TASK", "INSTANCE", "STATUS", "ATTEMPT", "ERROR"];
    let row = |task: &Task| {
        vec![
            task.id.to_string(),
            task.task.clone(),
            task.instance.clone(),
            describe_status(task),
            format!("{} of {}", task.attempt, task.max_attempts),
            task.error.as_ref().map(describe_error).unwrap_or_default(),
        ]
    };
    if pages::show(context, args.limit, None, &head, row, request).await?.is_some() {
        note("more tasks are available; raise --limit to see them");
    }
    Ok(Exit::Ok)
}

pub(super) async fn get(context: &mut Context, args: GetArgs) -> Result<Exit, CliError> {
    let task = context.client.get_task(&args.machine, args.id).await;
    let task = task.map_err(|error| CliError::from_read(error, &args.machine))?;
    if context.output.is_table() {
        print_task(&mut context.output, &task)?;
    } else {
        context.output.value(&task)?;
    }
    Ok(Exit::Ok)
}

/// Prints all that is known about an open task.
pub(crate) fn print_task(output: &mut Output, task: &Task) -> Result<(), CliError> {
    let fields = [
        ("id", Some(task.id.to_string())),
        ("invoked by", Some(in_state(&task.instance, &task.state))),
        ("version", Some(task.version.to_string())),
        ("status", Some(describe_status(task))),
        ("attempt", Some(format!("{} of {}", task.attempt, task.max_attempts))),
        ("key", task.key.clone()),
        ("priority", (task.priority != 0).then(|| task.priority.to_string())),
        ("created", Some(timestamp(task.created_ms))),
        ("ready at", task.ready_ms.map(timestamp)),
        ("started", task.started_ms.map(timestamp)),
        ("worker", task.worker.clone()),
        ("lease", task.lease.map(|lease| lease.to_string())),
        ("lease ends", task.lease_expires_ms.map(timestamp)),
        ("input", task.input.clone().map(|input| Value::Object(input).to_string())),
        ("progress", task.progress.as_ref().map(Value::to_string)),
        ("output", task.output.as_ref().map(Value::to_string)),
        ("error", task.error.as_ref().map(describe_error)),
    ];
    let mut rows = Vec::new();
    for (name, value) in fields {
        rows.extend(value.map(|value| vec![name.to_owned(), value]));
    }
    for attempt in &task.attempts {
        rows.push(vec![format!("attempt {}", attempt.attempt), describe_attempt(attempt)]);
    }
    output.table(&["TASK", &task.task], rows)?;
    if let Some(stack) = task.error.as_ref().and_then(|error| error.stack.as_ref())
        && !stack.is_empty()
    {
        output.line("stack trace:")?;
        // The indentation keeps a worker's text from imitating other lines of the output.
        for line in stack.lines() {
            output.line(&format!("  {}", escape(&line.replace('\t', "    "))))?;
        }
    }
    Ok(())
}

fn describe_status(task: &Task) -> String {
    let status = task.status.as_str();
    if task.suspect { format!("{status} (suspect)") } else { status.to_owned() }
}

/// Adds the invoking state to a name. The path of the top level is empty.
pub(crate) fn in_state(name: &str, state: &str) -> String {
    if state.is_empty() { name.to_owned() } else { format!("{name} in {state}") }
}

/// Describes the tasks that a change has ended, with a line for each task and each attempt.
pub(crate) fn describe_ended(tasks: &[EndedTask]) -> Vec<String> {
    let mut lines = Vec::new();
    for task in tasks {
        lines.push(format!("task {} {} {}", task.task, task.id, task.outcome.as_str()));
        if let Some(input) = task.input.as_ref().filter(|input| !input.is_empty()) {
            lines.push(format!("  input {}", escape(&serde_json::json!(input).to_string())));
        }
        for attempt in &task.attempts {
            lines.push(format!(
                "  attempt {} {}",
                attempt.attempt,
                escape(&describe_attempt(attempt))
            ));
        }
    }
    lines
}

fn describe_attempt(attempt: &Attempt) -> String {
    let duration = elapsed(attempt.ended_ms.saturating_sub(attempt.started_ms));
    let text = format!("{} after {duration} on {}", attempt.outcome.as_str(), attempt.worker);
    match &attempt.error {
        Some(error) => format!("{text} ({})", describe_error(error)),
        None => text,
    }
}

pub(crate) fn describe_error(error: &TaskError) -> String {
    if error.message.is_empty() {
        return error.code.clone();
    }
    format!("{}: {}", error.code, error.message)
}
