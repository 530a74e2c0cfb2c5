//! The commands for whole task queues: `queues`, `workers`, `pause`, `resume` and `limit`.

use std::time::Duration;

use clap::ArgGroup;
use quorate_api::status_codes::Exit;
use quorate_api::task::{
    ConcurrencyLimit, RateLimit, TaskLimits, TaskQueue, TaskQueueList, UpdateTaskQueue, WorkerInfo,
};

use super::TaskTarget;
use crate::context::Context;
use crate::error::CliError;
use crate::options::duration;
use crate::output::stderr::note;
use crate::output::{Output, OutputFormat, number, timestamp};

#[derive(clap::Args, Debug)]
pub(crate) struct PauseArgs {
    /// The task, or all tasks of a machine, including those that later versions add
    #[arg(value_name = "MACHINE[/TASK]")]
    target: TaskTarget,
}

#[derive(clap::Args, Debug)]
#[command(group = ArgGroup::new("limits").multiple(true), group = ArgGroup::new("rates").multiple(true))]
pub(crate) struct LimitArgs {
    /// The task
    #[arg(value_name = "MACHINE/TASK")]
    target: TaskTarget,
    /// Maximum number of concurrent tasks, across all workers
    #[arg(long, value_name = "N", group = "limits")]
    concurrency: Option<u32>,
    /// Maximum number of concurrent tasks per key
    #[arg(long, value_name = "N", group = "limits")]
    concurrency_per_key: Option<u32>,
    /// Rate limit: the maximum number of attempts that start in any interval of --per
    #[arg(long, value_name = "N", groups = ["limits", "rates"])]
    rate: Option<u32>,
    /// Rate limit for each key, like --rate
    #[arg(long, value_name = "N", groups = ["limits", "rates"])]
    rate_per_key: Option<u32>,
    /// The sliding window of the rate limits
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = duration)]
    #[arg(requires = "rates")]
    per: Duration,
    /// Return to the limits of the definition
    #[arg(long, conflicts_with = "limits")]
    reset: bool,
}

pub(super) async fn list(context: &mut Context, machine: Option<&str>) -> Result<Exit, CliError> {
    let list = context.client.task_queues(machine).await?;
    print_queues(&mut context.output, &list)?;
    context.warn_if_cluster_is_paused().await;
    for TaskQueue { machine, task, .. } in list.queues.iter().filter(|queue| queue.has_suspects) {
        note(&format!(
            "tasks of {machine}/{task} have lost their leases, so each worker runs them one at a time; \
             if they did not crash their workers, run `quorate task retry {machine}/{task} --all`"
        ));
    }
    Ok(Exit::Ok)
}

pub(super) async fn workers(
    context: &mut Context,
    machine: Option<&str>,
) -> Result<Exit, CliError> {
    let list = context.client.workers(machine).await?;
    let row = |worker: WorkerInfo| {
        vec![
            worker.worker,
            worker.machine,
            worker.tasks.join(", "),
            format!("n{}", worker.node),
            timestamp(worker.last_seen_ms),
            worker.principal.unwrap_or_default(),
        ]
    };
    let output = &mut context.output;
    match output.format {
        OutputFormat::Json => output.value(&list)?,
        OutputFormat::Jsonl => list.workers.iter().try_for_each(|worker| output.value(worker))?,
        OutputFormat::Table => {
            let head = ["WORKER", "MACHINE", "TASKS", "NODE", "LAST SEEN", "PRINCIPAL"];
            output.table(&head, list.workers.into_iter().map(row).collect())?;
        }
    }
    Ok(Exit::Ok)
}

pub(super) async fn set_paused(
    context: &mut Context,
    args: PauseArgs,
    paused: bool,
) -> Result<Exit, CliError> {
    let machine = args.target.machine.as_str();
    let changed = match &args.target.task {
        Some(task) => {
            let change = UpdateTaskQueue { paused: Some(paused), overrides: None };
            context.client.update_task_queue(machine, task, &change).await
        }
        None if paused => context.client.pause_tasks(machine).await.map(drop),
        None => context.client.resume_tasks(machine).await.map(drop),
    };
    changed.map_err(CliError::from_write)?;
    print_changed(context, &args.target).await
}

pub(super) async fn limit(context: &mut Context, args: LimitArgs) -> Result<Exit, CliError> {
    let task = args.target.require_task()?;
    let concurrency = ConcurrencyLimit { max: args.concurrency, per_key: args.concurrency_per_key };
    let per_ms = u64::try_from(args.per.as_millis()).unwrap_or(u64::MAX);
    let rate = RateLimit { max: args.rate, per_key: args.rate_per_key, per_ms };
    let overrides = TaskLimits {
        concurrency: (concurrency.max.is_some() || concurrency.per_key.is_some())
            .then_some(concurrency),
        rate: (rate.max.is_some() || rate.per_key.is_some()).then_some(rate),
    };
    if overrides == TaskLimits::default() && !args.reset {
        return Err(CliError::usage("no limit was given")
            .hint("add --concurrency or --rate, or --reset to remove the overrides"));
    }
    let change = UpdateTaskQueue { paused: None, overrides: Some(overrides) };
    let changed = context.client.update_task_queue(&args.target.machine, task, &change).await;
    changed.map_err(CliError::from_write)?;
    print_changed(context, &args.target).await
}

async fn print_changed(context: &mut Context, target: &TaskTarget) -> Result<Exit, CliError> {
    let list = context.client.task_queues(Some(&target.machine)).await;
    let mut list = list.map_err(|error| CliError::from(error).after_applied())?;
    list.queues.retain(|queue| target.includes(&queue.task));
    if list.queues.is_empty() && target.task.is_none() {
        note(&format!("{} has no tasks, so this affects only later versions", target.machine));
    }
    print_queues(&mut context.output, &list).map_err(CliError::after_applied)?;
    context.warn_if_cluster_is_paused().await;
    Ok(Exit::Ok)
}

fn print_queues(output: &mut Output, list: &TaskQueueList) -> Result<(), CliError> {
    let row = |queue: &TaskQueue| {
        let status = if queue.paused {
            "paused"
        } else if queue.machine_paused {
            "active in a paused machine"
        } else {
            "active"
        };
        vec![
            format!("{}/{}", queue.machine, queue.task),
            status.to_owned(),
            number(queue.counts.scheduled),
            number(queue.counts.ready),
            // A task that is being cancelled still occupies its worker and its slot in the limits.
            number(queue.counts.running + queue.counts.cancelling),
            number(queue.counts.failed),
            number(queue.workers),
            describe_limits(queue),
        ]
    };
    match output.format {
        OutputFormat::Json => output.value(list),
        OutputFormat::Jsonl => list.queues.iter().try_for_each(|queue| output.value(queue)),
        OutputFormat::Table => {
            let head =
                ["TASK", "STATUS", "SCHEDULED", "READY", "RUNNING", "FAILED", "WORKERS", "LIMITS"];
            output.table(&head, list.queues.iter().map(row).collect())
        }
    }
}

/// The limits in effect, as in `10 concurrent, 50 per 1s (overridden)`.
fn describe_limits(queue: &TaskQueue) -> String {
    let mut parts = Vec::new();
    if queue.ordered {
        parts.push("ordered".to_owned());
    }
    if let Some(concurrency) = queue.limits.concurrency {
        parts.extend(concurrency.max.map(|max| format!("{max} concurrent")));
        parts.extend(concurrency.per_key.map(|max| format!("{max} concurrent for each key")));
    }
    if let Some(rate) = queue.limits.rate {
        let per = humantime::format_duration(Duration::from_millis(rate.per_ms));
        parts.extend(rate.max.map(|max| format!("{max} per {per}")));
        parts.extend(rate.per_key.map(|max| format!("{max} per {per} for each key")));
    }
    let mut text = parts.join(", ");
    if queue.overrides != TaskLimits::default() {
        text.push_str(" (overridden)");
    }
    text
}
