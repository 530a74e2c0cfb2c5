//! The commands for definitions: `apply`, `machines`, `machine` and `check`.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_api::definition::MachineSummary;
use quorate_api::meaning::Exit;
use quorate_client::DefinitionFormat;
use quorate_machine::diagram::{self, Counts};
use quorate_machine::{Definition, Diagnostic, Format, MAX_SOURCE_BYTES};
use serde::Serialize;

use crate::args::{CheckArgs, Common, DiagramFormat, OutputFormat};
use crate::commands::propose::json_object;
use crate::commands::rehearse;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Output, number};
use crate::pages;
use crate::stderr::note;

/// The file of a definition and the result of its check.
struct DefinitionFile {
    path: PathBuf,
    text: String,
    format: Format,
    checked: quorate_machine::Checked,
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
    /// The reason why the file was not read.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    errors: Vec<quorate_api::definition::DefinitionError>,
    warnings: Vec<quorate_api::definition::DefinitionError>,
}

/// `check FILE...`. It writes errors and warnings to stderr and a row for each file to stdout.
pub(crate) fn check(output: &mut Output, arguments: CheckArgs) -> Result<Exit, Failure> {
    let CheckArgs { files, strict, run, context } = arguments;
    if let Some(steps) = run {
        return rehearse(output, &files, context, &steps);
    }
    let mut reports = Vec::new();
    let mut unread = None;
    for path in &files {
        let mut source = match DefinitionFile::read(path) {
            Ok(source) => source,
            // Report the unreadable file, and continue with the other files.
            Err(failure) => {
                failure.tell();
                reports.push(CheckReport::unread(path, &failure));
                // If several files fail, `Exit::Usage` takes priority: it tells scripts that repeating the command cannot help.
                if unread != Some(Exit::Usage) {
                    unread = Some(failure.exit);
                }
                continue;
            }
        };
        if strict {
            source.checked = source.checked.strict();
        }
        if output.is_table() {
            source.tell();
        }
        reports.push(source.report());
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
        let wrong = reports.iter().filter(|report| !report.ok).count();
        note(&format!("{wrong} of {} files are not ok", reports.len()));
    }
    Ok(if all_ok { Exit::Ok } else { unread.unwrap_or(Exit::Error) })
}

/// Runs `check FILE --run STEPS`: checks one definition, then applies the steps to a new instance without a cluster.
fn rehearse(
    output: &mut Output,
    files: &[PathBuf],
    context: Option<String>,
    steps: &str,
) -> Result<Exit, Failure> {
    let [file] = files else { return Err(Failure::usage("--run needs exactly one file")) };
    if let Some(context) = &context {
        json_object("--context", context)?;
    }
    let source = DefinitionFile::read(file)?;
    source.tell();
    match &source.checked.definition {
        Some(definition) => rehearse::rehearse(output, definition, context, steps),
        None => Err(Failure::new(Exit::Error, "the definition has errors")),
    }
}

/// `apply FILE...`. It checks all files before it sends the first one.
pub(crate) async fn apply(context: &mut Context, files: &[PathBuf]) -> Result<Exit, Failure> {
    let sources = files.iter().map(|path| DefinitionFile::read(path)).collect::<Result<Vec<_>, _>>()?;
    sources.iter().for_each(DefinitionFile::tell);
    let definitions = sources.iter().map(|source| source.checked.definition.clone());
    let Some(definitions) = definitions.collect::<Option<Vec<Arc<Definition>>>>() else {
        return Err(Failure::new(Exit::Error, "nothing was applied: a definition has errors")
            .hint("`quorate check FILE` checks without a cluster"));
    };
    let mut all = Vec::new();
    for (source, definition) in sources.into_iter().zip(definitions) {
        let format = match source.format {
            Format::Toml => DefinitionFormat::Toml,
            Format::Json => DefinitionFormat::Json,
        };
        let applied =
            context.client.apply(definition.name(), format, source.text).await.map_err(|error| {
                let failure = Failure::of_write(error);
                Failure { what: format!("{}: {}", source.path.display(), failure.what), ..failure }
            })?;
        // With `jsonl`, print each result at once, so that the user sees the applied definitions even if a later file is refused.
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

/// Runs `quorate machines`: lists the machines of the cluster.
pub(crate) async fn machines(context: &mut Context, limit: Option<u64>) -> Result<Exit, Failure> {
    let head = ["MACHINE", "VERSION", "INSTANCES", "HASH", "DESCRIPTION"];
    let request = async |context: &Context, page_len, cursor| {
        Ok(context.client.machines(Some(page_len), cursor).await?)
    };
    if pages::show(context, limit, None, &head, machine_row, request).await?.is_some() {
        note("there are more; a larger --limit shows them");
    }
    Ok(Exit::Ok)
}

fn machine_row(machine: &MachineSummary) -> Vec<String> {
    vec![
        machine.machine.clone(),
        machine.version.to_string(),
        number(machine.instances),
        short(&machine.hash),
        machine.description.clone().unwrap_or_default(),
    ]
}

/// Runs `machine NAME`: prints the definition as a text diagram, or as JSON if the output format is JSON.
pub(crate) async fn machine(
    context: &mut Context,
    name: &str,
    version: Option<u64>,
) -> Result<Exit, Failure> {
    quorate_machine::check_name(name).map_err(|why| Failure::usage(format!("`{name}`: {why}")))?;
    if context.output.is_table() {
        return picture(context, name, version, "text").await;
    }
    match context.client.machine(name, version).await {
        Ok(definition) => context.output.value(&definition)?,
        Err(error) => return Err(context.explain(error, name).await),
    }
    Ok(Exit::Ok)
}

async fn picture(
    context: &mut Context,
    name: &str,
    version: Option<u64>,
    format: &str,
) -> Result<Exit, Failure> {
    match context.client.diagram(name, version, format).await {
        Ok(picture) => context.output.line(picture.trim_end())?,
        Err(error) => return Err(context.explain(error, name).await),
    }
    Ok(Exit::Ok)
}

/// `diagram FILE|MACHINE`. A file needs no cluster.
pub(crate) async fn diagram(
    common: &Common,
    output: &mut Output,
    source: &str,
    format: DiagramFormat,
) -> Result<Exit, Failure> {
    let (name, draw): (_, fn(&Definition, &Counts) -> String) = match format {
        DiagramFormat::Text => ("text", diagram::text),
        DiagramFormat::Svg => ("svg", diagram::svg),
        DiagramFormat::Mermaid => ("mermaid", diagram::mermaid),
    };
    if Format::of_file_name(source).is_none() {
        quorate_machine::check_name(source).map_err(|why| {
            Failure::usage(format!("`{source}` is neither a .toml or .json file nor a machine: {why}"))
        })?;
        return picture(&mut Context::new(common)?, source, None, name).await;
    }
    let file = DefinitionFile::read(Path::new(source))?;
    file.tell();
    let Some(definition) = &file.checked.definition else {
        return Err(Failure::new(Exit::Error, "the definition has errors"));
    };
    output.line(draw(definition, &Counts::new()).trim_end())?;
    Ok(Exit::Ok)
}

/// The first digits of a hash, which are enough for people.
fn short(hash: &str) -> String {
    hash.get(..12).unwrap_or(hash).to_owned()
}

impl DefinitionFile {
    fn read(path: &Path) -> Result<DefinitionFile, Failure> {
        let name = path.to_string_lossy();
        let Some(format) = Format::of_file_name(&name) else {
            return Err(Failure::usage(format!("{name}: the file name must end in .toml or .json")));
        };
        let length = fs::metadata(path).map_err(|error| Failure::file(path, "read", &error))?.len();
        if length > MAX_SOURCE_BYTES as u64 {
            let what = format!("{name} has {length} bytes; a definition has at most {MAX_SOURCE_BYTES}");
            return Err(Failure::usage(what));
        }
        let bytes = fs::read(path).map_err(|error| Failure::file(path, "read", &error))?;
        let checked = quorate_machine::parse_bytes(&bytes, format);
        // A lossy conversion is enough: `parse_bytes` reports invalid UTF-8, and then the text is only used to display that error.
        let text = String::from_utf8_lossy(&bytes).into_owned();
        Ok(DefinitionFile { path: path.to_owned(), text, format, checked })
    }

    /// Writes errors and warnings to stderr.
    fn tell(&self) {
        for diagnostic in self.checked.errors.iter().chain(&self.checked.warnings) {
            note(diagnostic.render(&self.path.to_string_lossy(), &self.text).trim_end());
            note("");
        }
    }

    fn report(&self) -> CheckReport {
        let file = self.path.to_string_lossy();
        let error = |diagnostic: &Diagnostic| diagnostic.error(&file, &self.text);
        let definition = self.checked.definition.as_deref();
        CheckReport {
            file: self.path.to_string_lossy().into_owned(),
            ok: definition.is_some(),
            machine: definition.map(|definition| definition.name().to_owned()),
            version: definition.map(Definition::version),
            hash: definition.map(|definition| definition.hash().to_string()),
            error: None,
            errors: self.checked.errors.iter().map(error).collect(),
            warnings: self.checked.warnings.iter().map(error).collect(),
        }
    }
}

impl CheckReport {
    fn unread(path: &Path, failure: &Failure) -> CheckReport {
        CheckReport {
            file: path.to_string_lossy().into_owned(),
            ok: false,
            machine: None,
            version: None,
            hash: None,
            error: Some(failure.what.clone()),
            errors: Vec::new(),
            warnings: Vec::new(),
        }
    }

    fn row(&self) -> Vec<String> {
        vec![
            self.file.clone(),
            match (self.ok, &self.error) {
                (true, _) => "ok",
                (false, None) => "refused",
                (false, Some(_)) => "unread",
            }
            .to_owned(),
            self.machine.clone().unwrap_or_default(),
            self.version.map(|version| version.to_string()).unwrap_or_default(),
            self.errors.len().to_string(),
            self.warnings.len().to_string(),
        ]
    }
}
