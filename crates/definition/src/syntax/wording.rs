//! Formats keys and user input for error messages.

use crate::foundation::names::check_name;
use crate::syntax::diagnostic::Report;
use crate::syntax::format::Format;

/// Formats a key and its value for a hint, in the syntax of the source (TOML or JSON).
pub(crate) fn assignment(report: &Report, key: &str, value: &str) -> String {
    match report.format {
        Format::Toml => format!("`{key} = {value}`"),
        Format::Json => format!("`\"{key}\": {value}`"),
    }
}

/// Appends a key to a dotted path such as `states.New`.
pub(crate) fn join(path: &str, key: &str) -> String {
    let key = if check_name(key).is_ok() { key.to_owned() } else { quoted(key) };
    if path.is_empty() { key } else { format!("{path}.{key}") }
}

/// Quotes and escapes untrusted text for an error message, and cuts it after 80 characters.
pub fn quoted(text: &str) -> String {
    const MAX_CHARS: usize = 80;
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{:?}...", &text[..end]),
        None => format!("{text:?}"),
    }
}

/// Formats a duration in the syntax of a definition, as in `1h30m`.
pub(crate) fn format_duration(mut left_ms: u64) -> String {
    let mut text = String::new();
    for (unit, unit_ms) in [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)] {
        if left_ms >= unit_ms {
            text += &format!("{}{unit}", left_ms / unit_ms);
            left_ms %= unit_ms;
        }
    }
    if left_ms > 0 || text.is_empty() { format!("{text}{left_ms}ms") } else { text }
}
