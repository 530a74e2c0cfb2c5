//! Parses and checks a definition in TOML or JSON. It reports all errors and warnings, not only the first one.

use std::sync::Arc;

use crate::definition::Definition;
use crate::diagnostic::{Diagnostic, Report, Severity, Span};
use crate::format::Format;
use crate::lint::lint;
use crate::{json, toml_tree, validate};

/// The maximum size of the source of a definition, in bytes.
pub const MAX_SOURCE_BYTES: usize = 1024 * 1024;

/// The result of parsing and checking a definition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checked {
    /// The parsed definition. `None` if and only if parsing or validation found errors, which are listed in `errors`.
    pub definition: Option<Arc<Definition>>,
    /// The errors found in the definition, sorted by their position in its text.
    pub errors: Vec<Diagnostic>,
    /// The warnings, in the order of the source.
    pub warnings: Vec<Diagnostic>,
}

impl Checked {
    /// Treats all warnings as errors: moves them from `warnings` to `errors`.
    #[must_use]
    pub fn strict(mut self) -> Checked {
        let warnings = self.warnings.drain(..);
        self.errors.extend(warnings.map(|warning| Diagnostic { severity: Severity::Error, ..warning }));
        self.errors.sort_by_key(|error| error.span.start);
        if !self.errors.is_empty() {
            self.definition = None;
        }
        self
    }
}

/// Parses and checks a definition. A text longer than [`MAX_SOURCE_BYTES`] is not parsed, and is reported as a single error.
pub fn parse(text: &str, format: Format) -> Checked {
    let mut report = Report::new(format);
    if text.len() > MAX_SOURCE_BYTES {
        let message = format!("the definition has {} bytes, the limit is {MAX_SOURCE_BYTES}", text.len());
        report.error(Span::default(), "", message, None);
        return finish(None, report, text);
    }
    let root = match format {
        Format::Toml => toml_tree::read(text, &mut report),
        Format::Json => json::read(text, &mut report),
    };
    let draft = root.as_ref().and_then(|root| validate::draft(root, &mut report));
    let definition = match (draft, root) {
        (Some(draft), Some(root)) if !report.has_faults() => {
            lint(&draft, &root, &mut report);
            Some(Arc::new(Definition::build(&draft)))
        }
        _ => None,
    };
    finish(definition, report, text)
}

/// Parses and checks a definition. Invalid UTF-8 is reported as a single error.
pub fn parse_bytes(bytes: &[u8], format: Format) -> Checked {
    match std::str::from_utf8(bytes) {
        Ok(text) => parse(text, format),
        Err(error) => {
            let mut report = Report::new(format);
            let valid = bytes.get(..error.valid_up_to()).and_then(|valid| std::str::from_utf8(valid).ok());
            let valid = valid.unwrap_or("");
            let span = Span { start: valid.len(), end: valid.len() };
            report.error(span, "", "the text is not UTF-8", None);
            finish(None, report, valid)
        }
    }
}

fn finish(definition: Option<Arc<Definition>>, report: Report, source: &str) -> Checked {
    let (errors, warnings) = report.finish(source);
    Checked { definition, errors, warnings }
}
