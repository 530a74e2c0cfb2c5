//! Reads and checks a definition file.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_api::status_codes::Exit;
use quorate_machine::{
    BUILT_IN, Definition, Diagnostic, FindingSeverity, Format, MAX_SOURCE_BYTES, Severity,
    check_deployment,
};

use crate::error::CliError;
use crate::output::stderr::note;

/// Whether a `FILE|MACHINE` argument names a file. Fails if it can name neither.
pub(crate) fn is_file(source: &str) -> Result<bool, CliError> {
    match (Format::of_file_name(source), quorate_machine::check_name(source)) {
        (None, Err(reason)) => Err(CliError::usage(format!(
            "`{source}` is neither a .toml or .json file nor a machine: {reason}"
        ))),
        (format, _) => Ok(format.is_some()),
    }
}

/// A definition file with its diagnostics.
pub(crate) struct DefinitionFile {
    pub(crate) path: PathBuf,
    pub(crate) text: String,
    format: Format,
    pub(crate) checked: quorate_machine::Checked,
}

impl DefinitionFile {
    pub(crate) fn read(path: &Path) -> Result<DefinitionFile, CliError> {
        let name = path.to_string_lossy();
        let Some(format) = Format::of_file_name(&name) else {
            return Err(CliError::usage(format!(
                "{name}: the file name must end in .toml or .json"
            )));
        };
        let length =
            fs::metadata(path).map_err(|error| CliError::file(path, "read", &error))?.len();
        if length > MAX_SOURCE_BYTES as u64 {
            let what = format!("{name} is too large: {length} bytes (maximum {MAX_SOURCE_BYTES})");
            return Err(CliError::usage(what));
        }
        let bytes = fs::read(path).map_err(|error| CliError::file(path, "read", &error))?;
        let checked = quorate_machine::parse_bytes(&bytes, format);
        // A lossy conversion is enough: `parse_bytes` reports invalid UTF-8, and then the text is
        // only used to display that error.
        let text = String::from_utf8_lossy(&bytes).into_owned();
        Ok(DefinitionFile { path: path.to_owned(), text, format, checked })
    }

    /// Reads a definition that must be valid, and writes its errors and warnings to stderr.
    pub(crate) fn read_valid(path: &Path) -> Result<Arc<Definition>, CliError> {
        let file = DefinitionFile::read(path)?;
        file.print_diagnostics();
        file.checked
            .definition
            .ok_or_else(|| CliError::new(Exit::Error, "the definition is invalid"))
    }

    /// Turns the errors into warnings.
    pub(crate) fn demote_errors(&mut self) {
        let errors = self.checked.errors.drain(..);
        self.checked
            .warnings
            .extend(errors.map(|error| Diagnostic { severity: Severity::Warning, ..error }));
    }

    /// Writes errors and warnings to stderr.
    pub(crate) fn print_diagnostics(&self) {
        for diagnostic in self.checked.errors.iter().chain(&self.checked.warnings) {
            note(diagnostic.render(&self.path.to_string_lossy(), &self.text).trim_end());
            note("");
        }
    }
}

/// Checks the valid definitions as if they were applied to an empty cluster, and adds the findings to
/// their files. Returns the machines that they name, and that no file defines.
pub(crate) fn link_files(files: &mut [DefinitionFile]) -> BTreeSet<String> {
    let all: Vec<_> = files.iter().filter_map(|file| file.checked.definition.clone()).collect();
    let findings = check_deployment(&all);
    for DefinitionFile { path, text, format, checked } in files {
        let hash = checked.definition.as_ref().map(|definition| definition.hash());
        let [errors, warnings, notes] =
            [FindingSeverity::Break, FindingSeverity::Warning, FindingSeverity::Note].map(
                |severity| {
                    let own = findings
                        .iter()
                        .filter(|it| Some(it.hash) == hash && it.severity == severity);
                    own.map(|finding| finding.incompatibility.clone()).collect::<Vec<_>>()
                },
            );
        checked.add_incompatibilities(text, *format, &errors, &warnings);
        for incompatibility in notes {
            note(&format!(
                "{}, at {}: {}",
                path.display(),
                incompatibility.path,
                incompatibility.message
            ));
        }
    }
    let is_defined =
        |machine: &&str| *machine == BUILT_IN || all.iter().any(|it| it.name() == *machine);
    let named = all.iter().flat_map(|definition| definition.reached_machines());
    named.filter(|machine| !is_defined(machine)).map(str::to_owned).collect()
}
