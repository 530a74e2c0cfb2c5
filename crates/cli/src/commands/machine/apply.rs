//! `quorate apply`: uploads machine definitions.

use std::path::PathBuf;
use std::sync::Arc;

use quorate_api::status_codes::Exit;
use quorate_machine::Definition;

use super::{migration_warnings, short};
use crate::commands::machine::file::DefinitionFile;
use crate::context::Context;
use crate::error::CliError;
use crate::output::OutputFormat;
use crate::output::stderr::warn;

#[derive(clap::Args, Debug)]
pub(crate) struct ApplyArgs {
    /// Definition files, in TOML or JSON
    #[arg(required = true)]
    files: Vec<PathBuf>,
}

pub(crate) async fn run(context: &mut Context, args: ApplyArgs) -> Result<Exit, CliError> {
    let ApplyArgs { files } = args;
    let sources =
        files.iter().map(|path| DefinitionFile::read(path)).collect::<Result<Vec<_>, _>>()?;
    sources.iter().for_each(DefinitionFile::print_diagnostics);
    let definitions = sources.iter().map(|source| source.checked.definition.clone());
    let Some(definitions) = definitions.collect::<Option<Vec<Arc<Definition>>>>() else {
        return Err(CliError::new(Exit::Error, "a definition is invalid; nothing was applied")
            .hint("use `quorate check FILE` to validate definitions without a cluster"));
    };
    let mut all = Vec::new();
    for (source, definition) in sources.into_iter().zip(definitions) {
        let applied = context
            .client
            .apply(definition.name(), &source.text)
            .await
            .map_err(|error| CliError::from_write(error).context(source.path.display()))?;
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
