//! `quorate migrate`: moves instances to the latest version of their machine, after a dry run.

use std::collections::BTreeMap;

use quorate_api::bulk::BulkJob;
use quorate_api::migration::{Migrate, MigrationCounts, MigrationOverride, MigrationRow};
use quorate_api::status_codes::Exit;
use quorate_api::text::escape;

use crate::context::Context;
use crate::error::CliError;
use crate::filter::WhereArgs;
use crate::job::{self, JobArgs};
use crate::output::stderr::{note, warn};
use crate::output::{Output, number, pluralize};

#[derive(clap::Args, Debug)]
pub(crate) struct MigrateArgs {
    /// The machine name
    machine: String,
    #[command(flatten)]
    filter: WhereArgs,
    /// Migrate at most this many instances, and only unfinished ones
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Cancel the runs that do not correspond to the new invocations or have an incident, and start
    /// the new invocations
    #[arg(long)]
    restart: bool,
    /// Migrate even if work may be repeated, skipped or become an incident, or a timer would fire
    #[arg(long)]
    force: bool,
    /// Allow context values to be dropped or reset if the new version lacks their fields
    #[arg(long)]
    allow_data_loss: bool,
    /// Leave refused instances on their version, and migrate the others
    #[arg(long)]
    skip_refused: bool,
    #[command(flatten)]
    job: JobArgs,
}

pub(crate) async fn run(context: &mut Context, args: MigrateArgs) -> Result<Exit, CliError> {
    let MigrateArgs { limit, restart, force, allow_data_loss, .. } = args;
    let (condition, params) = (args.filter.condition.clone(), args.filter.params()?);
    let request =
        Migrate { condition, params, limit, restart, force, allow_data_loss, ..Migrate::default() };
    let plan = context
        .client
        .migrate(&args.machine, &Migrate { dry_run: true, ..request.clone() })
        .await?;
    job::check_completed(&plan)?;
    let is_refused = plan.counts.failed > 0 && !args.skip_refused;
    if args.job.dry_run || is_refused {
        show(&mut context.output, &args, &plan)?;
        if !is_refused {
            return Ok(Exit::Ok);
        }
        let instances = pluralize(plan.counts.failed, "instance", "instances");
        let version = plan.version.unwrap_or_default();
        let what = format!("{instances} cannot migrate to version {version}; nothing was changed");
        return Err(CliError::new(Exit::Rejected, what).hint(ways_forward(&plan)));
    }

    // Only the version of the plan has been checked, so a newer one must stop the migration.
    let operation =
        context.client.migrate(&args.machine, &Migrate { version: plan.version, ..request });
    let Some(done) = args.job.run(context, operation).await? else { return Ok(Exit::Ok) };
    show(&mut context.output, &args, &done).map_err(CliError::after_applied)?;
    job::check_completed(&done)?;
    if done.counts.failed > 0 && !args.skip_refused {
        let instances = pluralize(done.counts.failed, "instance", "instances");
        let what = format!("{instances} had changed since the dry run, and could not migrate");
        return Err(CliError::new(Exit::Error, what).hint("run the command again for the rest"));
    }
    Ok(Exit::Ok)
}

fn show(output: &mut Output, args: &MigrateArgs, job: &BulkJob) -> Result<(), CliError> {
    let BulkJob { machine, counts, rows, .. } = job;
    let version = job.version.unwrap_or_default();
    if !output.is_table() {
        output.value(job)?;
    } else if rows.is_empty() && (args.filter.condition.is_some() || args.limit.is_some()) {
        note(&format!("no instance of {machine} below version {version} matches"));
    } else if rows.is_empty() {
        note(&format!("all instances of {machine} are at version {version}"));
    } else {
        let target = format!("IN VERSION {version}");
        let head =
            ["VERSION", "STATE", "INSTANCES", &target, "KEPT", "CANCELLED", "STARTED", "TIMERS"];
        output.table(&head, rows.iter().map(cells).collect())?;
        show_rules(output, rows)?;
        let instances = pluralize(counts.changed, "instance", "instances");
        if job.id != 0 {
            output.line(&format!("\nMigrated {instances} to version {version}."))?;
        } else if counts.failed == 0 || args.skip_refused {
            output.line(&format!("\nWould migrate {instances} to version {version}."))?;
        }
    }
    warn_about_refusals(job);
    Ok(())
}

/// The latest file does not show the rules of the versions in between, which apply too.
fn show_rules(output: &mut Output, rows: &[MigrationRow]) -> Result<(), CliError> {
    let with_rules = rows.iter().filter(|row| !row.rules.is_empty());
    let by_version: BTreeMap<_, _> = with_rules.map(|row| (row.version, &row.rules)).collect();
    if !by_version.is_empty() {
        output.line("")?;
    }
    by_version.into_iter().try_for_each(|(version, rules)| {
        let rules: Vec<_> = rules.iter().map(u64::to_string).collect();
        let rules = rules.join(", then ");
        output.line(&format!(
            "Version {version} passes through the `migrate` rules of version {rules}."
        ))
    })
}

fn cells(row: &MigrationRow) -> Vec<String> {
    let to = row.to.as_deref().unwrap_or("(refused)");
    let mut cells =
        vec![row.version.to_string(), row.state.clone(), number(row.instances), to.to_owned()];
    let MigrationCounts { kept, cancelled, started, timers } = row.items;
    let cell = |count| if row.to.is_some() { number(count) } else { String::new() };
    cells.extend([kept, cancelled, started, timers].map(cell));
    cells
}

/// Names the first refused instance of each old version and state, with its reason.
pub(crate) fn warn_about_refusals(job: &BulkJob) {
    let (machine, version) = (&job.machine, job.version.unwrap_or_default());
    for row in &job.rows {
        let Some(refusal) = &row.refusal else { continue };
        warn(&escape(&format!(
            "{machine}/{} in {} cannot go from version {} to {version}: {}",
            refusal.id, row.state, row.version, refusal.detail
        )));
    }
}

fn ways_forward(plan: &BulkJob) -> String {
    let needs = |option| {
        plan.rows.iter().filter_map(|row| row.refusal.as_ref()).any(|it| it.allowed_by == option)
    };
    let ways = [
        (needs(None), "wait, or apply a version whose `migrate` table handles these instances"),
        (plan.counts.changed > 0, "--skip-refused migrates only the others"),
        (
            needs(Some(MigrationOverride::Restart)),
            "--restart cancels those runs, and starts the new ones",
        ),
        (needs(Some(MigrationOverride::Force)), "--force accepts the consequences"),
        (
            needs(Some(MigrationOverride::AllowDataLoss)),
            "--allow-data-loss accepts that values are lost",
        ),
    ];
    let ways: Vec<_> = ways.into_iter().filter_map(|(helps, way)| helps.then_some(way)).collect();
    ways.join("; ")
}
