//! Formats TOML or JSON keys, key paths and user input for the errors and warnings about a machine definition.

use crate::diagnostic::Report;
use crate::format::Format;
use crate::names::check_name;

/// Formats a key and its value for a hint, in the syntax of the source (TOML or JSON).
pub(crate) fn assignment(report: &Report, key: &str, value: &str) -> String {
    match report.format {
        Format::Toml => format!("`{key} = {value}`"),
        Format::Json => format!("`\"{key}\": {value}`"),
    }
}

/// Appends a TOML or JSON key to a dotted path such as `states.New`, for use in error messages.
pub(crate) fn join(path: &str, key: &str) -> String {
    let key = if check_name(key).is_ok() { key.to_owned() } else { quoted(key) };
    if path.is_empty() { key } else { format!("{path}.{key}") }
}

/// A text from a user, in quotes, escaped and shortened.
pub(crate) fn quoted(text: &str) -> String {
    const MAX_CHARS: usize = 80;
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{:?}...", &text[..end]),
        None => format!("{text:?}"),
    }
}
