//! Parses and checks a definition in TOML or JSON. It reports all errors and warnings, not only the
//! first one.

use std::sync::Arc;

use crate::check::build::build;
use crate::check::lint::lint;
use crate::check::read::document;
use crate::link::LinkError;
use crate::model::definition::Definition;
use crate::syntax::diagnostic::{Diagnostic, Report, Severity, Span};
use crate::syntax::format::Format;
use crate::syntax::tree::Item;
use crate::syntax::wording::join;
use crate::syntax::{json, toml};

/// The maximum size of the source of a definition, in bytes.
pub const MAX_SOURCE_BYTES: usize = 1024 * 1024;

/// The result of parsing and checking a definition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checked {
    /// The definition, or `None` if and only if `errors` is not empty.
    pub definition: Option<Arc<Definition>>,
    /// The errors in source order: at most 100, plus one that counts the rest.
    pub errors: Vec<Diagnostic>,
    /// The warnings in source order, limited like `errors`.
    pub warnings: Vec<Diagnostic>,
}

impl Checked {
    /// Treats all warnings as errors: moves them from `warnings` to `errors`.
    #[must_use]
    pub fn strict(mut self) -> Checked {
        let warnings = self.warnings.drain(..);
        self.errors
            .extend(warnings.map(|warning| Diagnostic { severity: Severity::Error, ..warning }));
        self.errors.sort_by_key(|error| error.span.start);
        if !self.errors.is_empty() {
            self.definition = None;
        }
        self
    }

    /// Adds the results of [`link`](crate::link) as errors. `source` is the text that was parsed.
    pub fn add_link_errors(&mut self, source: &str, format: Format, errors: Vec<LinkError>) {
        if errors.is_empty() {
            return;
        }
        let root = read(source, format, &mut Report::new(format));
        let mut report = Report::new(format);
        for LinkError { path, message, hint } in errors {
            let span = root.as_ref().and_then(|root| find_key(root, "", &path));
            report.error(span.unwrap_or_default(), &path, message, Some(hint));
        }
        self.errors.extend(report.finish(source).0);
        self.definition = None;
    }
}

fn read(text: &str, format: Format, report: &mut Report) -> Option<Item> {
    match format {
        Format::Toml => toml::read(text, report),
        Format::Json => json::read(text, report),
    }
}

/// Finds the position of the key with the path `wanted`, below the `item` at `path`.
fn find_key(item: &Item, path: &str, wanted: &str) -> Option<Span> {
    item.value.members()?.iter().find_map(|member| {
        let path = join(path, &member.key);
        match wanted.strip_prefix(&path)? {
            "" => Some(member.key_span),
            rest if rest.starts_with('.') => find_key(&member.item, &path, wanted),
            _ => None,
        }
    })
}

/// Parses and checks a definition of at most [`MAX_SOURCE_BYTES`]. Never panics, whatever the
/// input.
pub fn parse(text: &str, format: Format) -> Checked {
    let mut report = Report::new(format);
    if text.len() > MAX_SOURCE_BYTES {
        let message =
            format!("definition is too large: {} bytes (limit {MAX_SOURCE_BYTES})", text.len());
        report.error(Span::default(), "", message, None);
        return finish(None, report, text);
    }
    let root = read(text, format, &mut report);
    let draft = root.as_ref().and_then(|root| document::draft(root, &mut report));
    let definition = match (draft, root) {
        (Some(draft), Some(root)) if !report.has_faults() => {
            let definition = build(&draft);
            lint(&definition, &draft, &root, &mut report);
            (!report.has_faults()).then(|| Arc::new(definition))
        }
        _ => None,
    };
    finish(definition, report, text)
}

/// Like [`parse`], but reports invalid UTF-8 as an error.
pub fn parse_bytes(bytes: &[u8], format: Format) -> Checked {
    match std::str::from_utf8(bytes) {
        Ok(text) => parse(text, format),
        Err(error) => {
            let mut report = Report::new(format);
            let valid =
                bytes.get(..error.valid_up_to()).and_then(|valid| std::str::from_utf8(valid).ok());
            let valid = valid.unwrap_or("");
            let span = Span { start: valid.len(), end: valid.len() };
            report.error(span, "", "invalid UTF-8", None);
            finish(None, report, valid)
        }
    }
}

fn finish(definition: Option<Arc<Definition>>, report: Report, source: &str) -> Checked {
    let (errors, warnings) = report.finish(source);
    Checked { definition, errors, warnings }
}
