//! `quorate incident retry`, `resolve` and `discard`.

use std::collections::BTreeSet;

use quorate_api::incident::{FailedRepair, IncidentFilter, RepairAction};
use quorate_api::status_codes::Exit;
use quorate_api::task::error_code;
use quorate_api::text::escape;
use quorate_client::IncidentSelection;
use quorate_client::request::Repair;
use serde::Serialize;

use super::FilterArgs;
use super::list::note_descendants;
use crate::commands::task::show::describe_error;
use crate::context::Context;
use crate::error::CliError;
use crate::options::json_object;
use crate::output::pages::PAGE_LEN;
use crate::output::stderr::note;
use crate::output::{Output, number, pluralize};
use crate::target;

const MAX_SHOWN_ERRORS: usize = 10;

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
    /// Only show what would happen
    #[arg(long)]
    dry_run: bool,
    /// The user you are acting for, recorded in the history
    #[arg(long, value_name = "NAME")]
    actor: Option<String>,
}

#[derive(clap::Args, Debug)]
pub(crate) struct RetryArgs {
    #[command(flatten)]
    repair: RepairArgs,
    /// Repeat work that has been done: run a handler again whose output does not fit, or replace a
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

/// The sum of all steps of the operation.
#[derive(Default, Serialize)]
struct Summary {
    repaired: u64,
    failed: u64,
    /// The reasons for the first of the failures.
    errors: Vec<FailedRepair>,
}

pub(super) async fn retry(context: &mut Context, args: RetryArgs) -> Result<Exit, CliError> {
    let mut request = args.repair.request(context, RepairAction::Retry).await?;
    if args.rerun {
        request = request.rerun();
    }
    if let Some(input) = &args.input {
        request = request.input(json_object("--input", input)?);
    }
    let summary = sum_steps(request, args.repair.dry_run).await?;
    report(context, &args.repair, summary, "retried").await
}

pub(super) async fn resolve(context: &mut Context, args: ResolveArgs) -> Result<Exit, CliError> {
    let output = json_object("--data", &args.data)?;
    let request = args.repair.request(context, RepairAction::Resolve).await?.output(output);
    let summary = sum_steps(request, args.repair.dry_run).await?;
    report(context, &args.repair, summary, "resolved").await
}

pub(super) async fn discard(context: &mut Context, args: RepairArgs) -> Result<Exit, CliError> {
    let request = args.request(context, RepairAction::Discard).await?;
    let summary = sum_steps(request, args.dry_run).await?;
    report(context, &args, summary, "discarded").await
}

impl RepairArgs {
    async fn request(&self, context: &Context, action: RepairAction) -> Result<Repair, CliError> {
        let (machine, id) = target::split(&self.target)?;
        let filter = self.filter.to_filter(id);
        let selection = if !self.ids.is_empty() {
            if filter.instance.is_some() {
                self.check_ids(context, &machine, &filter).await?;
            }
            IncidentSelection::Ids(self.ids.clone())
        } else if self.all || filter != IncidentFilter::default() {
            IncidentSelection::Matching(filter)
        } else {
            return Err(CliError::usage("expected the ids of incidents, a filter, or --all")
                .hint(format!("`quorate incident list {machine}` shows the ids and causes")));
        };
        let mut request = context.client.repair_incidents(&machine, action, selection);
        if self.dry_run {
            request = request.dry_run();
        }
        if let Some(actor) = &self.actor {
            request = request.actor(actor);
        }
        Ok(request)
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

/// Prints the result, and chooses the exit code. `done` is a word such as `retried`.
async fn report(
    context: &mut Context,
    args: &RepairArgs,
    summary: Summary,
    done: &str,
) -> Result<Exit, CliError> {
    let printed = if context.output.is_table() {
        print_summary(&mut context.output, &summary, done)
    } else {
        context.output.value(&summary)
    };
    if args.dry_run {
        printed?;
        note("dry run: nothing was changed");
    } else {
        printed.map_err(CliError::after_applied)?;
    }
    if summary.failed > 0 {
        for FailedRepair { id, error } in &summary.errors {
            note(&format!("incident {id}: {}", escape(&describe_error(error))));
        }
        if summary.failed > summary.errors.len() as u64 {
            note(&format!("only the first {MAX_SHOWN_ERRORS} failures are shown"));
        }
        if summary.errors.iter().any(|it| it.error.code == error_code::OUTPUT_INVALID) {
            note(
                "the work was done: `resolve` it with a valid output, or repeat it with `retry --rerun`",
            );
        }
        let failed = pluralize(summary.failed, "incident", "incidents");
        return Err(CliError::new(Exit::Conflict, format!("{failed} could not be {done}")));
    }
    if summary.repaired == 0 {
        note("no incident matches");
        if let (machine, Some(id)) = target::split(&args.target)? {
            note_descendants(context, &machine, &id).await;
        }
    }
    Ok(Exit::Ok)
}

fn print_summary(output: &mut Output, summary: &Summary, done: &str) -> Result<(), CliError> {
    let row = vec![number(summary.repaired), number(summary.failed)];
    output.table(&[&done.to_uppercase(), "FAILED"], vec![row])?;
    Ok(())
}

async fn sum_steps(request: Repair, dry_run: bool) -> Result<Summary, CliError> {
    let mut summary = Summary::default();
    let mut steps = request.stream();
    loop {
        let step = match steps.try_next().await {
            Ok(Some(step)) => step,
            Ok(None) => return Ok(summary),
            Err(error) if dry_run || summary.repaired == 0 => {
                return Err(CliError::from_write(error));
            }
            Err(error) => {
                let done = pluralize(summary.repaired, "incident", "incidents");
                return Err(CliError::from_later_step(error, &done));
            }
        };
        summary.repaired += step.repaired;
        summary.failed += step.failed.len() as u64;
        summary.errors.extend(step.failed);
        summary.errors.truncate(MAX_SHOWN_ERRORS);
    }
}
