//! `quorate check`: validates definitions without a cluster. Diagnostics go to stderr, and one row
//! per file to stdout.

use std::path::{Path, PathBuf};

use quorate_api::status_codes::Exit;
use quorate_machine::{Definition, Diagnostic};
use serde::Serialize;

use crate::commands::machine::file::{DefinitionFile, link_files};
use crate::error::CliError;
use crate::output::stderr::note;
use crate::output::{Output, OutputFormat};
use crate::scenario::trace;

#[derive(clap::Args, Debug)]
pub(crate) struct CheckArgs {
    /// Definition files, in TOML or JSON; they are also checked against each other
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Treat warnings as errors
    #[arg(long)]
    strict: bool,
    /// Run these steps of a scenario on the first file, e.g.
    /// '{ event = "pay", data.cents = 30 }, { skip = "30m" }, { complete = "ship" }'
    #[arg(long, value_name = "STEPS")]
    run: Option<String>,
}

/// The result for one file in the JSON output of `check`.
#[derive(Serialize)]
struct CheckReport {
    file: String,
    ok: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    machine: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hash: Option<String>,
    /// Why the file could not be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    errors: Vec<quorate_api::definition::DefinitionError>,
    warnings: Vec<quorate_api::definition::DefinitionError>,
}

pub(crate) fn run(output: &mut Output, args: CheckArgs) -> Result<Exit, CliError> {
    let CheckArgs { files, strict, run } = args;
    if let Some(steps) = run {
        return check_and_simulate(output, &files, &steps);
    }
    let mut sources = Vec::new();
    let mut failures = Vec::new();
    let mut unreadable = None;
    for (position, path) in files.iter().enumerate() {
        match DefinitionFile::read(path) {
            Ok(source) => sources.push(source),
            Err(failure) => {
                failure.report();
                failures.push((position, CheckReport::unreadable(path, &failure)));
                // If several files fail, `Exit::Usage` takes priority: it tells scripts that
                // repeating the command cannot help.
                if unreadable != Some(Exit::Usage) {
                    unreadable = Some(failure.exit);
                }
            }
        }
    }
    for machine in link_files(&mut sources) {
        note(&format!("not checked against the machine {machine:?}, which no valid file defines"));
    }
    let mut reports = Vec::new();
    for mut source in sources {
        if strict {
            source.checked = source.checked.strict();
        }
        if output.is_table() {
            source.print_diagnostics();
        }
        reports.push(CheckReport::new(&source));
    }
    for (position, report) in failures {
        reports.insert(position, report);
    }
    let all_ok = reports.iter().all(|report| report.ok);
    match output.format {
        OutputFormat::Json => output.value(&reports)?,
        OutputFormat::Jsonl => reports.iter().try_for_each(|report| output.value(report))?,
        OutputFormat::Table => {
            let rows = reports.iter().map(CheckReport::row).collect();
            output.table(&["FILE", "RESULT", "MACHINE", "VERSION", "ERRORS", "WARNINGS"], rows)?;
        }
    }
    if reports.len() > 1 && !all_ok {
        let invalid = reports.iter().filter(|report| !report.ok).count();
        note(&format!("{invalid} of {} files failed the check", reports.len()));
    }
    Ok(if all_ok { Exit::Ok } else { unreadable.unwrap_or(Exit::Error) })
}

fn check_and_simulate(
    output: &mut Output,
    files: &[PathBuf],
    steps: &str,
) -> Result<Exit, CliError> {
    let sources = files.iter().map(|file| DefinitionFile::read(file));
    let mut sources = sources.collect::<Result<Vec<_>, _>>()?;
    for machine in link_files(&mut sources) {
        note(&format!("no file defines the machine {machine:?}, so it does not exist in this run"));
    }
    sources.iter().for_each(DefinitionFile::print_diagnostics);
    let definitions = sources.into_iter().map(|source| source.checked.definition);
    match definitions.collect::<Option<Vec<_>>>().as_deref() {
        Some(definitions) => trace::run(output, definitions, steps),
        None => Err(CliError::new(Exit::Error, "the definition is invalid")),
    }
}

impl CheckReport {
    fn new(source: &DefinitionFile) -> CheckReport {
        let file = source.path.to_string_lossy();
        let error = |diagnostic: &Diagnostic| diagnostic.to_api(&file, &source.text);
        let definition = source.checked.definition.as_deref();
        CheckReport {
            file: source.path.to_string_lossy().into_owned(),
            ok: definition.is_some(),
            machine: definition.map(|definition| definition.name().to_owned()),
            version: definition.map(Definition::version),
            hash: definition.map(|definition| definition.hash().to_string()),
            error: None,
            errors: source.checked.errors.iter().map(error).collect(),
            warnings: source.checked.warnings.iter().map(error).collect(),
        }
    }

    fn unreadable(path: &Path, failure: &CliError) -> CheckReport {
        CheckReport {
            file: path.to_string_lossy().into_owned(),
            ok: false,
            machine: None,
            version: None,
            hash: None,
            error: Some(failure.message.clone()),
            errors: Vec::new(),
            warnings: Vec::new(),
        }
    }

    fn row(&self) -> Vec<String> {
        vec![
            self.file.clone(),
            match (self.ok, &self.error) {
                (true, _) => "ok",
                (false, None) => "invalid",
                (false, Some(_)) => "unreadable",
            }
            .to_owned(),
            self.machine.clone().unwrap_or_default(),
            self.version.map(|version| version.to_string()).unwrap_or_default(),
            self.errors.len().to_string(),
            self.warnings.len().to_string(),
        ]
    }
}
