//! `quorate migrate`: moves instances to the latest version of their machine, after a dry run.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate_api::migration::{MigrationCounts, MigrationOverride, MigrationRow, MigrationStep};
use quorate_api::status_codes::Exit;
use quorate_api::text::escape;
use quorate_client::Client;
use quorate_client::request::Migration;
use serde_json::json;

use crate::context::Context;
use crate::error::CliError;
use crate::output::stderr::{note, warn};
use crate::output::{Output, number, pluralize};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(clap::Args, Debug)]
pub(crate) struct MigrateArgs {
    /// The machine name
    machine: String,
    /// Only show what would happen; exit with 3 if the migration would be refused
    #[arg(long)]
    dry_run: bool,
    /// Only instances that satisfy this expression in their old version
    #[arg(long = "where", value_name = "EXPR")]
    condition: Option<String>,
    /// Migrate at most this many instances, unfinished ones first
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Cancel the runs that do not correspond to the new invocations or have an incident, and start
    /// the new invocations
    #[arg(long)]
    restart: bool,
    /// Migrate even if work may be repeated, skipped or become an incident, or a timer would fire
    #[arg(long)]
    force: bool,
    /// Let values of the context be dropped or reset if the new version has no place for them
    #[arg(long)]
    allow_data_loss: bool,
    /// Leave refused instances on their version, and migrate the others
    #[arg(long)]
    skip_refused: bool,
}

impl MigrateArgs {
    fn request(&self, client: &Client) -> Migration {
        let mut request = client.migrate(&self.machine);
        if let Some(condition) = &self.condition {
            request = request.filter(condition);
        }
        if let Some(limit) = self.limit {
            request = request.limit(limit);
        }
        if self.restart {
            request = request.restart();
        }
        if self.force {
            request = request.force();
        }
        if self.allow_data_loss {
            request = request.allow_data_loss();
        }
        request
    }
}

/// Whether steps are a dry run or the migration itself.
#[derive(Copy, Clone, PartialEq, Eq)]
enum Pass {
    DryRun,
    Real,
}

pub(crate) async fn run(context: &mut Context, args: MigrateArgs) -> Result<Exit, CliError> {
    let plan = sum_steps(args.request(&context.client).dry_run(), Pass::DryRun).await?;
    let is_refused = plan.failed > 0 && !args.skip_refused;
    if args.dry_run || is_refused {
        show(&mut context.output, &args, &plan, Pass::DryRun)?;
        if !is_refused {
            return Ok(Exit::Ok);
        }
        let instances = pluralize(plan.failed, "instance", "instances");
        let what =
            format!("{instances} cannot migrate to version {}; nothing was changed", plan.version);
        return Err(CliError::new(Exit::Rejected, what).hint(ways_forward(&plan)));
    }

    // Only the version of the plan has been checked, so a newer one must stop the migration.
    let done = sum_steps(args.request(&context.client).version(plan.version), Pass::Real).await?;
    show(&mut context.output, &args, &done, Pass::Real).map_err(CliError::after_applied)?;
    if done.failed > 0 && !args.skip_refused {
        let instances = pluralize(done.failed, "instance", "instances");
        let what = format!("{instances} had changed since the dry run, and could not migrate");
        return Err(CliError::new(Exit::Error, what).hint("run the command again for the rest"));
    }
    Ok(Exit::Ok)
}

async fn sum_steps(request: Migration, pass: Pass) -> Result<MigrationStep, CliError> {
    let mut steps = request.stream();
    let first = steps.try_next().await.map_err(CliError::from_write)?;
    let mut sum = first.expect("a migration has at least one step");
    let mut last_note = Instant::now();
    loop {
        match steps.try_next().await {
            Ok(Some(step)) => sum += step,
            Ok(None) => break,
            Err(error) if pass == Pass::DryRun || sum.moved == 0 => {
                return Err(CliError::from_write(error));
            }
            Err(error) => {
                let done = pluralize(sum.moved, "instance", "instances");
                return Err(CliError::from_later_step(error, &done));
            }
        }
        if last_note.elapsed() >= PROGRESS_INTERVAL {
            last_note = Instant::now();
            note(&match pass {
                Pass::DryRun => format!("checked {} so far", number(sum.moved + sum.failed)),
                Pass::Real => format!("migrated {} so far", number(sum.moved)),
            });
        }
    }
    sum.rows.sort_by(|a, b| (a.version, &a.state, &a.to).cmp(&(b.version, &b.state, &b.to)));
    Ok(sum)
}

fn show(
    output: &mut Output,
    args: &MigrateArgs,
    sum: &MigrationStep,
    pass: Pass,
) -> Result<(), CliError> {
    let machine = &args.machine;
    let MigrationStep { version, moved, failed, rows, .. } = sum;
    if !output.is_table() {
        output.value(&json!({
            "machine": machine, "version": version, "dry_run": pass == Pass::DryRun,
            "moved": moved, "failed": failed, "rows": rows,
        }))?;
    } else if rows.is_empty() && args.condition.is_some() {
        note(&format!("no instance of {machine} below version {version} matches"));
    } else if rows.is_empty() {
        note(&format!("all instances of {machine} are at version {version}"));
    } else {
        let target = format!("IN VERSION {version}");
        let head =
            ["VERSION", "STATE", "INSTANCES", &target, "KEPT", "CANCELLED", "STARTED", "TIMERS"];
        output.table(&head, rows.iter().map(cells).collect())?;
        show_rules(output, rows)?;
        let instances = pluralize(*moved, "instance", "instances");
        if pass == Pass::Real {
            output.line(&format!("\nMigrated {instances} to version {version}."))?;
        } else if *failed == 0 || args.skip_refused {
            output.line(&format!("\nWould migrate {instances} to version {version}."))?;
        }
    }
    warn_about_refusals(machine, sum);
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
pub(crate) fn warn_about_refusals(machine: &str, sum: &MigrationStep) {
    for row in &sum.rows {
        let Some(refusal) = &row.refusal else { continue };
        warn(&escape(&format!(
            "{machine}/{} in {} cannot go from version {} to {}: {}",
            refusal.id, row.state, row.version, sum.version, refusal.detail
        )));
    }
}

fn ways_forward(plan: &MigrationStep) -> String {
    let needs = |option| {
        plan.rows.iter().filter_map(|row| row.refusal.as_ref()).any(|it| it.allowed_by == option)
    };
    let ways = [
        (needs(None), "wait, or apply a version whose `migrate` table handles these instances"),
        (plan.moved > 0, "--skip-refused migrates only the others"),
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
