//! `quorate apply`: adds machine definitions in one atomic step, or shows what that would do.

use std::path::PathBuf;

use quorate_api::deployment::{
    DefinitionChangeKind, DeployedMachine, Deployment, DeploymentFinding, DeploymentResult,
};
use quorate_api::status_codes::Exit;

use super::short;
use crate::commands::machine::file::DefinitionFile;
use crate::context::Context;
use crate::error::CliError;
use crate::output::stderr::{self, note, warn};
use crate::output::{Output, OutputFormat, pluralize};

#[derive(clap::Args, Debug)]
pub(crate) struct ApplyArgs {
    /// Definition files, in TOML or JSON; all are applied, or none
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Only show what would change and what would break; exit with 3 if it would be refused
    #[arg(long)]
    dry_run: bool,
    /// With --dry-run, also exit with 3 if there are warnings
    #[arg(long, requires = "dry_run")]
    strict: bool,
    /// Apply the files even if they break versions in use; incompatible work becomes an incident
    #[arg(long)]
    force: bool,
    /// Roll back: add each superseded definition again, as the next version of its machine
    #[arg(long)]
    rollback: bool,
}

pub(crate) async fn run(context: &mut Context, args: ApplyArgs) -> Result<Exit, CliError> {
    let ApplyArgs { files, dry_run, strict, force, rollback } = args;
    let mut sources =
        files.iter().map(|path| DefinitionFile::read(path)).collect::<Result<Vec<_>, _>>()?;
    let mut is_valid = true;
    for source in &mut sources {
        if !source.checked.errors.is_empty() && is_stored(context, source).await {
            source.demote_errors();
        }
        source.print_diagnostics();
        is_valid &= source.checked.errors.is_empty();
    }
    if !is_valid {
        return Err(CliError::new(Exit::Error, "a definition is invalid; nothing was applied")
            .hint("use `quorate check FILE` to validate definitions without a cluster"));
    }
    let mut request = context.client.apply_all(sources.into_iter().map(|source| source.text));
    if dry_run {
        request = request.dry_run();
    }
    if force {
        request = request.force();
    }
    if rollback {
        request = request.rollback();
    }
    let deployment = request.await.map_err(|error| match error.problem() {
        Some(problem) if !problem.breaks.is_empty() => refusal(&problem.breaks, "was"),
        Some(_) | None => CliError::from_write(error),
    })?;

    let printed = print(&mut context.output, &deployment);
    if dry_run { printed } else { printed.map_err(CliError::after_applied) }?;
    for finding in &deployment.notes {
        note(&format!("note: {}", finding.message));
        stderr::hint(&finding.hint);
    }
    for finding in deployment.warnings.iter().chain(deployment.breaks.iter().filter(|_| force)) {
        warn(&finding.message);
        stderr::hint(&finding.hint);
    }
    if dry_run && !force && !deployment.breaks.is_empty() {
        return Err(refusal(&deployment.breaks, "would be"));
    }
    if strict && has_warnings(&deployment) {
        return Err(CliError::new(Exit::Rejected, "the plan has warnings"));
    }
    Ok(Exit::Ok)
}

/// Whether the cluster has this very definition. It then accepts it again, whatever `check` finds.
async fn is_stored(context: &Context, source: &DefinitionFile) -> bool {
    if source.checked.runnable.is_none() {
        return false;
    }
    let plan = context.client.apply_all([source.text.clone()]).dry_run().await;
    plan.is_ok_and(|plan| !plan.machines.iter().any(|it| it.result.adds_version()))
}

fn has_warnings(Deployment { machines, breaks, warnings, .. }: &Deployment) -> bool {
    !breaks.is_empty() || !warnings.is_empty() || machines.iter().any(|it| !it.warnings.is_empty())
}

/// Prints the breaks, and returns the error that sums them up.
fn refusal(breaks: &[DeploymentFinding], verb: &str) -> CliError {
    for (index, finding) in breaks.iter().enumerate() {
        // One change often causes several breaks, which have the same way forward.
        let is_last = breaks.get(index + 1).is_none_or(|next| next.hint != finding.hint);
        stderr::error(&finding.message, is_last.then_some(&finding.hint));
    }
    let message = format!(
        "the definitions are incompatible with the versions in use; nothing {verb} applied"
    );
    CliError::new(Exit::Rejected, message)
        .hint("--force applies them anyway, and incompatible work then becomes an incident")
}

fn print(output: &mut Output, deployment: &Deployment) -> Result<(), CliError> {
    if output.format != OutputFormat::Table {
        return output.value(deployment);
    }
    let rows = deployment.machines.iter().map(|it| {
        let result = match it.result {
            DeploymentResult::New => "new",
            DeploymentResult::Changed => "changed",
            DeploymentResult::Unchanged => "unchanged",
            DeploymentResult::Superseded => "superseded",
        };
        vec![it.machine.clone(), it.version.to_string(), result.to_owned(), short(&it.hash)]
    });
    output.table(&["MACHINE", "VERSION", "RESULT", "HASH"], rows.collect())?;
    if deployment.applied {
        return Ok(());
    }
    let mut changed =
        deployment.machines.iter().filter(|it| it.result == DeploymentResult::Changed);
    changed.try_for_each(|machine| print_changes(output, machine))
}

fn print_changes(output: &mut Output, machine: &DeployedMachine) -> Result<(), CliError> {
    output.line("")?;
    output.line(&format!("{} version {}:", machine.machine, machine.version))?;
    for change in &machine.changes {
        let sign = match change.kind {
            DefinitionChangeKind::Added => '+',
            DefinitionChangeKind::Removed => '-',
            DefinitionChangeKind::Changed => '~',
        };
        output.line(&format!("  {sign} {}", change.path.escape_debug()))?;
    }
    for used in &machine.in_use {
        let mut usage = pluralize(used.instances, "unfinished instance", "unfinished instances");
        if used.work > 0 {
            usage = format!("{usage} and {} of open work", pluralize(used.work, "piece", "pieces"));
        }
        output.line(&format!("  version {} has {usage}", used.version))?;
    }
    Ok(())
}
