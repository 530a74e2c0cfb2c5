//! `quorate task retry` and `complete`: what an operator does with failed tasks.

use quorate_api::status_codes::Exit;
use quorate_api::task::{SkippedTask, TaskId};
use quorate_api::text::escape;
use quorate_client::TaskSelection;
use quorate_client::request::ResolveTasks;
use serde::Serialize;
use serde_json::Value;

use super::TaskTarget;
use super::show::describe_error;
use crate::context::Context;
use crate::error::CliError;
use crate::options::json_object;
use crate::output::stderr::note;
use crate::output::{Output, number, pluralize};

const MAX_SHOWN_ERRORS: usize = 10;

#[derive(clap::Args, Debug)]
pub(crate) struct SelectionArgs {
    /// The machine; with --all, the machine and the name of the task
    #[arg(value_name = "MACHINE[/TASK]")]
    target: TaskTarget,
    /// The ids of the failed tasks
    #[arg(value_name = "ID", conflicts_with_all = ["all", "code"])]
    ids: Vec<TaskId>,
    /// All failed tasks with this name
    #[arg(long)]
    all: bool,
    /// With --all: only those whose error has this code
    #[arg(long)]
    code: Option<String>,
    /// The user you are acting for, recorded in the history
    #[arg(long, value_name = "NAME")]
    actor: Option<String>,
}

#[derive(clap::Args, Debug)]
pub(crate) struct CompleteArgs {
    #[command(flatten)]
    tasks: SelectionArgs,
    /// The output of each task, as a JSON object [default: the one that its worker reported]
    #[arg(long, value_name = "JSON")]
    data: Option<String>,
}

/// The sum of all steps of the operation.
#[derive(Default, Serialize)]
struct Summary {
    resolved: u64,
    skipped: u64,
    /// The reasons for the first of the skipped tasks.
    errors: Vec<SkippedTask>,
}

impl SelectionArgs {
    fn selection(&self) -> Result<TaskSelection, CliError> {
        if self.all {
            let task = self.target.require_task()?.to_owned();
            return Ok(TaskSelection::Named { task, code: self.code.clone() });
        }
        let machine = &self.target.machine;
        if self.ids.is_empty() || self.target.task.is_some() {
            return Err(CliError::usage("expected either MACHINE ID... or MACHINE/TASK --all")
                .hint(format!(
                    "`quorate task list {machine} --status failed` shows the ids and names"
                )));
        }
        Ok(TaskSelection::Ids(self.ids.clone()))
    }
}

pub(super) async fn retry(context: &mut Context, args: SelectionArgs) -> Result<Exit, CliError> {
    let request = context.client.retry_tasks(&args.target.machine, args.selection()?);
    resolve(&mut context.output, request, args.actor, "RETRIED").await
}

pub(super) async fn complete(context: &mut Context, args: CompleteArgs) -> Result<Exit, CliError> {
    let CompleteArgs { tasks, data } = args;
    let data = data.map(|text| json_object("--data", &text)).transpose()?.map(Value::Object);
    let request = context.client.complete_tasks(&tasks.target.machine, tasks.selection()?, data);
    resolve(&mut context.output, request, tasks.actor, "COMPLETED").await
}

/// Runs all steps of `request`, and prints the number of resolved tasks under `heading`.
async fn resolve(
    output: &mut Output,
    mut request: ResolveTasks,
    actor: Option<String>,
    heading: &str,
) -> Result<Exit, CliError> {
    if let Some(actor) = actor {
        request = request.actor(actor);
    }
    let mut summary = Summary::default();
    let mut steps = request.stream();
    loop {
        let step = match steps.try_next().await {
            Ok(Some(step)) => step,
            Ok(None) => break,
            Err(error) if summary.resolved == 0 => return Err(CliError::from_write(error)),
            Err(error) => {
                let done = pluralize(summary.resolved, "task", "tasks");
                return Err(CliError::from(error).after_partly_applied(&done));
            }
        };
        summary.resolved += step.resolved;
        summary.skipped += step.skipped.len() as u64;
        summary.errors.extend(step.skipped);
        summary.errors.truncate(MAX_SHOWN_ERRORS);
    }
    let printed = if output.is_table() {
        output.table(
            &[heading, "SKIPPED"],
            vec![vec![number(summary.resolved), number(summary.skipped)]],
        )
    } else {
        output.value(&summary)
    };
    printed.map_err(CliError::after_applied)?;
    if summary.skipped == 0 {
        return Ok(Exit::Ok);
    }
    for SkippedTask { id, error } in &summary.errors {
        note(&format!("{id}: {}", escape(&describe_error(error))));
    }
    let skipped = pluralize(summary.skipped, "task was", "tasks were");
    Err(CliError::new(Exit::Conflict, format!("{skipped} skipped")))
}
