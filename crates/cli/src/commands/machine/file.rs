//! Reads and checks a definition file.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_machine::{Format, MAX_SOURCE_BYTES};

use crate::error::CliError;
use crate::output::stderr::note;

/// A definition file with its diagnostics.
pub(crate) struct DefinitionFile {
    pub(crate) path: PathBuf,
    pub(crate) text: String,
    pub(crate) format: Format,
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

    /// Writes errors and warnings to stderr.
    pub(crate) fn print_diagnostics(&self) {
        for diagnostic in self.checked.errors.iter().chain(&self.checked.warnings) {
            note(diagnostic.render(&self.path.to_string_lossy(), &self.text).trim_end());
            note("");
        }
    }
}
