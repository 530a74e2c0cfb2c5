//! `quorate migrate`: moves instances to the latest version of their machine, in batches.

use quorate_api::migration::{MigrationPlan, MigrationRow};
use quorate_api::problem::WasApplied;
use quorate_api::status_codes::Exit;

use super::migration_warnings;
use crate::context::Context;
use crate::error::CliError;
use crate::output::stderr::note;
use crate::output::{number, pluralize};

#[derive(clap::Args, Debug)]
pub(crate) struct MigrateArgs {
    /// The machine name
    machine: String,
    /// Show the migration plan without applying it
    #[arg(long)]
    dry_run: bool,
}

pub(crate) async fn run(context: &mut Context, args: MigrateArgs) -> Result<Exit, CliError> {
    let machine = args.machine.as_str();
    let dry_run = args.dry_run;
    let plan = context
        .client
        .migration(machine)
        .await
        .map_err(|error| CliError::from_read(error, machine))?;
    migration_warnings::warn_about(&context.client, &plan).await?;
    let is_blocked = plan.rows.iter().any(|row| row.to.is_none());
    if dry_run || is_blocked {
        show(context, &plan)?;
    }
    if is_blocked {
        let what =
            "some instances have no target state in the latest version; nothing was migrated";
        return Err(CliError::new(Exit::Error, what)
            .hint("apply a new version that maps their states, as in `migrate = { from = 1, states = { Old = \"New\" } }`"));
    }
    if dry_run {
        let is_complete = plan.rows.iter().all(|row| row.error.is_none());
        return Ok(if is_complete { Exit::Ok } else { Exit::Error });
    }
    let all: u64 = plan.rows.iter().map(|row| row.instances).sum();
    let mut moved = 0;
    let mut failed = 0;
    let mut cursor = None::<String>;
    loop {
        // Only the version of the plan has been checked, so a newer one must stop the migration.
        let result = context.client.migrate(machine, Some(plan.version), cursor.as_deref()).await;
        let batch = match result {
            Ok(batch) => batch,
            Err(error) => {
                // Do not report "not applied" if earlier batches have moved instances.
                let failure = match moved > 0 && error.applied() == WasApplied::No {
                    true => CliError::new(
                        Exit::Error,
                        format!(
                            "stopped after {} instances: {}",
                            number(moved),
                            CliError::from(error).message
                        ),
                    ),
                    false => CliError::from_write(error),
                };
                return Err(
                    failure.hint("run the command again to migrate the remaining instances")
                );
            }
        };
        moved += batch.moved;
        failed += batch.failed;
        if let Some(failure) = &batch.failure {
            note(&format!(
                "{machine}/{} was not migrated: {}",
                failure.id, failure.rejection.detail
            ));
        }
        cursor = batch.cursor;
        if cursor.is_none() {
            break;
        }
        note(&format!("migrated {} of {} instances", number(moved), number(all)));
    }
    if !context.output.is_table() {
        let result = serde_json::json!({
            "machine": machine, "version": plan.version, "moved": moved, "failed": failed,
        });
        context.output.value(&result)?;
    } else {
        let row = vec![machine.to_owned(), plan.version.to_string(), number(moved), number(failed)];
        context.output.table(&["MACHINE", "VERSION", "MOVED", "FAILED"], vec![row])?;
    }
    if failed > 0 {
        let what = format!("{} not migrated", pluralize(failed, "instance was", "instances were"));
        return Err(CliError::new(Exit::Error, what).hint(
            "change those instances, or apply a version whose `migrate` section handles them; \
             then run the command again",
        ));
    }
    Ok(Exit::Ok)
}

fn show(context: &mut Context, plan: &MigrationPlan) -> Result<(), CliError> {
    if !context.output.is_table() {
        return context.output.value(plan);
    }
    if plan.rows.is_empty() {
        note(&format!("all instances of {} are at version {}", plan.machine, plan.version));
        return Ok(());
    }
    let row = |row: &MigrationRow| {
        let to = match (&row.to, &row.error) {
            (Some(to), Some(error)) => format!("{to}, but not {error}"),
            (to, error) => to.clone().or_else(|| error.clone()).unwrap_or_default(),
        };
        vec![row.version.to_string(), row.state.clone(), number(row.instances), to]
    };
    let rows = plan.rows.iter().map(row).collect();
    context
        .output
        .table(&["VERSION", "STATE", "INSTANCES", &format!("IN VERSION {}", plan.version)], rows)?;
    let cancelled = plan.rows.iter().map(|row| row.tasks_cancelled).sum();
    let started = plan.rows.iter().map(|row| row.tasks_started).sum();
    if cancelled > 0 || started > 0 {
        let cancelled = pluralize(cancelled, "task", "tasks");
        let started = number(started);
        context
            .output
            .line(&format!("\nThe migration would cancel {cancelled} and start {started}."))?;
    }
    Ok(())
}
