//! `quorate incident retry`, `resolve` and `discard`.

use std::collections::BTreeSet;

use quorate_api::incident::{IncidentFilter, RepairAction, RepairIncidents};
use quorate_api::status_codes::Exit;
use quorate_api::task::error_code;

use super::FilterArgs;
use super::list::note_descendants;
use crate::context::Context;
use crate::error::CliError;
use crate::job::{self, JobArgs};
use crate::options::json_object;
use crate::output::pages::PAGE_LEN;
use crate::output::pluralize;
use crate::output::stderr::note;
use crate::target;

#[derive(clap::Args, Debug)]
pub(crate) struct RepairArgs {
    /// The machine, or one of its instances
    #[arg(value_name = "MACHINE[/ID]")]
    target: String,
    /// The ids of the incidents, as `quorate incident list` and `quorate get` show them
    #[arg(value_name = "INCIDENT", conflicts_with_all = ["all", "kind", "state", "name", "code"])]
    ids: Vec<u64>,
    /// All incidents of the machine; not needed with an instance or a filter
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    job: JobArgs,
}

#[derive(clap::Args, Debug)]
pub(crate) struct RetryArgs {
    #[command(flatten)]
    repair: RepairArgs,
    /// Repeat work that has been done: run a handler again whose output is invalid, or replace a
    /// deleted child
    #[arg(long)]
    rerun: bool,
    /// Run one task or child again with this JSON object as its input
    #[arg(long, value_name = "JSON")]
    input: Option<String>,
}

#[derive(clap::Args, Debug)]
pub(crate) struct ResolveArgs {
    #[command(flatten)]
    repair: RepairArgs,
    /// The output of each task or child, as a JSON object
    #[arg(long, value_name = "JSON", default_value = "{}")]
    data: String,
}

pub(super) async fn retry(context: &mut Context, args: RetryArgs) -> Result<Exit, CliError> {
    let input = args.input.map(|input| json_object("--input", &input)).transpose()?;
    let request =
        RepairIncidents { input, rerun: args.rerun, ..RepairIncidents::new(RepairAction::Retry) };
    args.repair.run(context, request, "retried").await
}

pub(super) async fn resolve(context: &mut Context, args: ResolveArgs) -> Result<Exit, CliError> {
    let output = Some(json_object("--data", &args.data)?.into());
    let request = RepairIncidents { output, ..RepairIncidents::new(RepairAction::Resolve) };
    args.repair.run(context, request, "resolved").await
}

pub(super) async fn discard(context: &mut Context, args: RepairArgs) -> Result<Exit, CliError> {
    args.run(context, RepairIncidents::new(RepairAction::Discard), "discarded").await
}

impl RepairArgs {
    /// Adds the selection to `request`, and runs its job. `done` is a word such as `retried`.
    async fn run(
        &self,
        context: &mut Context,
        mut request: RepairIncidents,
        done: &str,
    ) -> Result<Exit, CliError> {
        let (machine, id) = target::split(&self.target)?;
        let filter = self.filter.to_filter(id.clone());
        if !self.ids.is_empty() {
            if id.is_some() {
                self.check_ids(context, &machine, &filter).await?;
            }
            request.ids.clone_from(&self.ids);
        } else if self.all || filter != IncidentFilter::default() {
            request.filter = Some(filter);
        } else {
            return Err(CliError::usage("expected the ids of incidents, a filter, or --all")
                .hint(format!("`quorate incident list {machine}` shows the ids and causes")));
        }
        request.dry_run = self.job.dry_run;
        let operation = context.client.repair_incidents(&machine, &request);
        let Some(job) = self.job.run(context, operation).await? else { return Ok(Exit::Ok) };
        job::show(context, &job)?;
        job::check_completed(&job)?;
        if job.failures.iter().any(|it| it.error.code == error_code::OUTPUT_INVALID) {
            note(
                "the work was done: `resolve` it with a valid output, or repeat it with `retry --rerun`",
            );
        }
        if job.counts.failed > 0 {
            let failed = pluralize(job.counts.failed, "incident", "incidents");
            return Err(CliError::new(Exit::Conflict, format!("{failed} could not be {done}")));
        }
        if job.counts.changed == 0 {
            note("no incident matches");
            if let Some(id) = id {
                note_descendants(context, &machine, &id).await;
            }
        }
        Ok(Exit::Ok)
    }

    /// Keeps a mistyped id from repairing an incident of another instance than the named one.
    async fn check_ids(
        &self,
        context: &Context,
        machine: &str,
        filter: &IncidentFilter,
    ) -> Result<(), CliError> {
        let mut missing: BTreeSet<u64> = self.ids.iter().copied().collect();
        let mut incidents =
            context.client.list_incidents(machine, filter).page_size(PAGE_LEN).stream();
        while let Some(id) = missing.first() {
            let next =
                incidents.try_next().await.map_err(|error| CliError::from_read(error, machine))?;
            let Some(incident) = next else {
                if let Some(instance) = &filter.instance {
                    note_descendants(context, machine, instance).await;
                }
                let message = format!("{} has no incident {id}; nothing was changed", self.target);
                return Err(CliError::new(Exit::NotFound, message));
            };
            missing.remove(&incident.id);
        }
        Ok(())
    }
}
