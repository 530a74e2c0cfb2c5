//! `quorate apply`: uploads machine definitions.

use std::path::PathBuf;
use std::sync::Arc;

use quorate_api::status_codes::Exit;
use quorate_machine::Definition;

use super::{migration_warnings, short};
use crate::commands::machine::file::{DefinitionFile, link_files};
use crate::context::Context;
use crate::error::CliError;
use crate::output::OutputFormat;
use crate::output::stderr::warn;

#[derive(clap::Args, Debug)]
pub(crate) struct ApplyArgs {
    /// Definition files, in TOML or JSON; machines are applied before those that name them
    #[arg(required = true)]
    files: Vec<PathBuf>,
}

pub(crate) async fn run(context: &mut Context, args: ApplyArgs) -> Result<Exit, CliError> {
    let ApplyArgs { files } = args;
    let mut sources =
        files.iter().map(|path| DefinitionFile::read(path)).collect::<Result<Vec<_>, _>>()?;
    // The cluster checks them against the machines that are not among them.
    link_files(&mut sources);
    sources.iter().for_each(DefinitionFile::print_diagnostics);
    let definitions = sources.iter().map(|source| source.checked.definition.clone());
    let Some(definitions) = definitions.collect::<Option<Vec<Arc<Definition>>>>() else {
        return Err(CliError::new(Exit::Error, "a definition is invalid; nothing was applied")
            .hint("use `quorate check FILE` to validate definitions without a cluster"));
    };
    let mut all = Vec::new();
    let order = apply_order(&definitions);
    for (done, position) in order.iter().enumerate() {
        let source = &sources[*position];
        let definition = &definitions[*position];
        let pending: Vec<_> = order[done + 1..].iter().map(|it| definitions[*it].name()).collect();
        let applied = context
            .client
            .apply_before(definition.name(), &source.text, &pending)
            .await
            .map_err(|error| CliError::from_write(error).context(source.path.display()))?;
        // The others were printed above. These are about the machines that reach this one.
        for warning in applied.warnings.iter().skip(source.checked.warnings.len()) {
            warn(&warning.message);
        }
        if applied.created && applied.version > 1 {
            let checked = match context.client.migration(&applied.machine).await {
                Ok(plan) => migration_warnings::warn_about(&context.client, &plan).await,
                Err(error) => Err(error.into()),
            };
            // The definition has been applied, so the command must not fail.
            if let Err(error) = checked {
                warn(&format!("cannot check what a migration would lose: {}", error.message));
            }
        }
        // With `jsonl`, print each result at once, so that the user sees the applied definitions
        // even if a later file is refused.
        if context.output.format == OutputFormat::Jsonl {
            context.output.value(&applied)?;
        }
        all.push(applied);
    }
    match context.output.format {
        OutputFormat::Json => context.output.value(&all)?,
        OutputFormat::Jsonl => {}
        OutputFormat::Table => {
            let rows = all.into_iter().map(|applied| {
                let result = if applied.created { "new" } else { "unchanged" };
                let version = applied.version.to_string();
                vec![applied.machine, version, result.to_owned(), short(&applied.hash)]
            });
            context.output.table(&["MACHINE", "VERSION", "RESULT", "HASH"], rows.collect())?;
        }
    }
    Ok(Exit::Ok)
}

/// Returns the positions of the definitions, with each after those that it names, unless they form
/// a cycle. Otherwise a new parent could run before its children exist.
pub(crate) fn apply_order(definitions: &[Arc<Definition>]) -> Vec<usize> {
    let mut left: Vec<usize> = (0..definitions.len()).collect();
    let mut order = Vec::new();
    while !left.is_empty() {
        let is_ready = |position: &usize| {
            let definition = &definitions[*position];
            let reached = definition.reached_machines();
            left.iter().all(|other| match definitions[*other].name() {
                name if name == definition.name() => other >= position,
                name => !reached.contains(name),
            })
        };
        let next = left.iter().position(is_ready).unwrap_or(0);
        order.push(left.remove(next));
    }
    order
}
