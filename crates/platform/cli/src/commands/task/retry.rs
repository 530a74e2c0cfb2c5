//! `quorate task retry`: runs tasks now that wait for a retry.

use quorate_api::status_codes::Exit;
use quorate_api::task::{RetryAllTasks, RetryTasks, SkippedTask, TaskId, TaskStatus};

use super::TaskTarget;
use crate::context::Context;
use crate::error::CliError;
use crate::job::{self, JobArgs};
use crate::output::stderr::note;

#[derive(clap::Args, Debug)]
pub(crate) struct RetryArgs {
    /// The machine, or one of its tasks
    #[arg(value_name = "MACHINE[/TASK]")]
    target: TaskTarget,
    /// Up to 1,000 task ids, as `quorate task list` shows them
    #[arg(value_name = "ID", required_unless_present = "all", conflicts_with_all = ["dry_run", "detach", "actor"])]
    ids: Vec<TaskId>,
    /// Select all tasks that are in backoff, or that wait as suspects after a lost lease
    #[arg(long, conflicts_with = "ids")]
    all: bool,
    #[command(flatten)]
    job: JobArgs,
}

pub(super) async fn run(context: &mut Context, args: RetryArgs) -> Result<Exit, CliError> {
    let machine = args.target.machine.as_str();
    let task = args.target.task.clone();
    let advice = format!("use `quorate incident retry {machine}`");
    if args.all {
        let request = RetryAllTasks { task, dry_run: args.job.dry_run, cursor: None };
        let operation = context.client.retry_all_tasks(machine, &request);
        let Some(job) = args.job.run(context, operation).await? else { return Ok(Exit::Ok) };
        job::show(context, &job)?;
        let list = context.client.task_queues(Some(machine)).await;
        let queues = list.map_err(|error| CliError::from(error).after_applied())?.queues;
        if queues.iter().any(|it| args.target.includes(&it.task) && it.counts.failed > 0) {
            note(&format!("failed tasks are incidents, and were left out; {advice}"));
        }
        return job::check_completed(&job).map(|()| Exit::Ok);
    }

    let request = RetryTasks { ids: args.ids, task };
    let total =
        context.client.retry_tasks(machine, &request).await.map_err(CliError::from_write)?;
    let printed = if context.output.is_table() {
        let tasks = if total.retried == 1 { "task is" } else { "tasks are" };
        context.output.line(&format!("{} {tasks} ready to run now", total.retried))
    } else {
        context.output.value(&total)
    };
    printed.map_err(CliError::after_applied)?;

    let mut exit = Exit::Ok;
    for SkippedTask { id, status, .. } in total.skipped {
        match status {
            Some(TaskStatus::Failed) => {
                note(&format!("{id} has failed, and is an incident; {advice}"));
                exit = Exit::Rejected;
            }
            Some(status) => note(&format!("{id} is already {}", status.as_str())),
            None => {
                note(&format!("{id} is not among the open tasks; it may have ended"));
                exit = Exit::NotFound;
            }
        }
    }
    Ok(exit)
}
