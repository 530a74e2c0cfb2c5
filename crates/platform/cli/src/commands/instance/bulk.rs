//! `quorate bulk`: proposes an event to, or deletes, all instances that match a filter, and manages bulk
//! jobs.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_api::bulk::{Bulk, BulkJob};
use quorate_api::status_codes::Exit;

use crate::context::{Context, all_definitions};
use crate::error::CliError;
use crate::filter::WhereArgs;
use crate::job::{self, JobArgs};
use crate::options::{duration, json_object};
use crate::output::stderr::note;
use crate::output::{OutputFormat, number, timestamp};

#[derive(clap::Subcommand, Debug)]
pub(crate) enum BulkCommand {
    /// Propose an event or a target state to all matching instances
    Propose {
        #[command(flatten)]
        args: BulkArgs,
        /// The event to propose
        #[arg(required_unless_present = "to", conflicts_with = "to")]
        event: Option<String>,
        /// Propose a target state instead of an event
        #[arg(long, value_name = "STATE")]
        to: Option<String>,
        /// Event data as a JSON object; recorded in each history
        #[arg(long, value_name = "JSON")]
        data: Option<String>,
        /// Move to the --to state even if no transition leads there, and start its tasks (operators only)
        #[arg(long, requires = "to", requires = "reason", conflicts_with_all = ["event", "data"])]
        force: bool,
        /// Why --force is needed; recorded in each history
        #[arg(long, value_name = "TEXT", requires = "force")]
        reason: Option<String>,
        /// Force the state even if this skips the compensation in an undo log
        #[arg(long, requires = "force")]
        skip_undo: bool,
    },
    /// Delete all matching instances that are in a final state
    Delete {
        #[command(flatten)]
        args: BulkArgs,
        /// Also delete instances that are not in a final state, or have spawned work (operators only)
        #[arg(long, requires = "reason")]
        force: bool,
        /// Why --force is needed; written to the node's log
        #[arg(long, value_name = "TEXT", requires = "force")]
        reason: Option<String>,
        /// Also delete instances whose undo logs have entries, without compensating them (operators
        /// only)
        #[arg(long)]
        skip_undo: bool,
        /// Also erase their events from the feed, and their data from the disks at the next
        /// compaction. No restore undoes it, so try --dry-run first (operators only)
        #[arg(long)]
        purge: bool,
    },
    /// List the running and recent jobs, including migrations and repairs
    List {
        /// Only the jobs of this machine
        machine: Option<String>,
    },
    /// Wait until a job has ended, and show its result
    Wait {
        /// The id of the job
        job: u64,
    },
    /// Stop a job; its changes so far remain
    Cancel {
        /// The id of the job
        job: u64,
    },
}

#[derive(clap::Args, Debug)]
pub(crate) struct BulkArgs {
    /// The machine name
    machine: String,
    /// Only instances in this state
    #[arg(long)]
    state: Option<String>,
    /// Only instances whose id starts with this text
    #[arg(long)]
    prefix: Option<String>,
    #[command(flatten)]
    filter: WhereArgs,
    /// Only instances that have been in their state at least this long
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    older_than: Option<Duration>,
    /// Every instance of the machine; required if there is no filter
    #[arg(long, conflicts_with_all = ["state", "prefix", "condition", "older_than"])]
    all: bool,
    #[command(flatten)]
    job: JobArgs,
}

pub(crate) async fn run(context: &mut Context, command: BulkCommand) -> Result<Exit, CliError> {
    match command {
        BulkCommand::Propose { args, event, to, data, reason, skip_undo, .. } => {
            let data = data.as_deref().map(|text| json_object("--data", text)).transpose()?;
            let action = Bulk { event, to, data, force: reason, skip_undo, ..Bulk::default() };
            start(context, args, action).await
        }
        BulkCommand::Delete { args, reason, skip_undo, purge, .. } => {
            let action = Bulk { delete: true, purge, force: reason, skip_undo, ..Bulk::default() };
            start(context, args, action).await
        }
        BulkCommand::List { machine } => list(context, machine.as_deref()).await,
        BulkCommand::Wait { job } => {
            let job = job::wait(context, context.client.bulk_job(job).await?).await?;
            report(context, &job)
        }
        BulkCommand::Cancel { job } => {
            let job = context.client.cancel_bulk_job(job).await.map_err(CliError::from_write)?;
            note(&format!("job {} is {}", job.id, job.status.as_str()));
            job::show(context, &job).map(|()| Exit::Ok)
        }
    }
}

async fn start(context: &mut Context, args: BulkArgs, action: Bulk) -> Result<Exit, CliError> {
    let BulkArgs { machine, state, prefix, filter, older_than, all, job } = args;
    let (params, condition) = (filter.params()?, filter.condition);
    if !all && state.is_none() && prefix.is_none() && condition.is_none() && older_than.is_none() {
        let hint = format!("add --state, --where or --older-than, or --all for all of {machine}");
        return Err(CliError::usage("no filter was given").hint(hint));
    }
    let older_than = older_than.map(|age| format!("{}ms", age.as_millis()));
    let bulk =
        Bulk { state, prefix, condition, params, older_than, all, dry_run: job.dry_run, ..action };
    if bulk.force.is_some()
        && let Some(state) = &bulk.to
    {
        note_forced_tasks(context, &machine, state).await?;
    }
    let operation = context.client.bulk(&machine, &bulk);
    job.run(context, operation).await?.map_or(Ok(Exit::Ok), |job| report(context, &job))
}

fn report(context: &mut Context, job: &BulkJob) -> Result<Exit, CliError> {
    job::show(context, job)?;
    job::check_completed(job)?;
    Ok(if job.counts.failed == 0 { Exit::Ok } else { Exit::Rejected })
}

async fn list(context: &mut Context, machine: Option<&str>) -> Result<Exit, CliError> {
    let list = context.client.bulk_jobs(machine).await?;
    let output = &mut context.output;
    match output.format {
        OutputFormat::Json => output.value(&list)?,
        OutputFormat::Jsonl => list.jobs.iter().try_for_each(|job| output.value(job))?,
        OutputFormat::Table => {
            let row = |job: BulkJob| {
                vec![
                    job.id.to_string(),
                    job.machine,
                    job.action,
                    job.status.as_str().to_owned(),
                    timestamp(job.started_ms),
                    number(job.counts.changed),
                    number(job.counts.failed),
                    job.actor.unwrap_or_default(),
                ]
            };
            let head =
                ["JOB", "MACHINE", "ACTION", "STATUS", "STARTED", "CHANGED", "FAILED", "ACTOR"];
            output.table(&head, list.jobs.into_iter().map(row).collect())?;
        }
    }
    Ok(Exit::Ok)
}

/// Says which tasks are invoked in `state`, in any version, before instances are forced into it.
async fn note_forced_tasks(context: &Context, machine: &str, state: &str) -> Result<(), CliError> {
    let mut tasks = BTreeSet::new();
    for definition in all_definitions(&context.client, machine).await?.values() {
        if let Some(state) = definition.parse_configuration(state) {
            let active = definition.active_invocations(&state);
            // The invocations of the top level are running already.
            let entered =
                active.iter().map(|id| definition.invocation(*id)).filter(|it| it.state.is_some());
            tasks.extend(entered.filter_map(|it| it.work.task()).map(|task| task.name.clone()));
        }
    }
    for task in tasks {
        note(&format!("entering {state} starts the task {task} for each instance"));
    }
    Ok(())
}
