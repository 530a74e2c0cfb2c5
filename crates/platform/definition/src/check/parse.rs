//! Parses and checks a definition in TOML or JSON. It reports all errors and warnings, not only the
//! first one.

use std::sync::Arc;

use crate::check::build::build;
use crate::check::lint::lint;
use crate::check::read::document;
use crate::foundation::meter::Meter;
use crate::model::definition::Definition;
use crate::syntax::diagnostic::{Diagnostic, Report, Severity, Span};
use crate::syntax::format::Format;
use crate::syntax::tree::Item;
use crate::syntax::{json, toml};

/// The maximum size of the source of a definition, in bytes.
pub const MAX_SOURCE_BYTES: usize = 1024 * 1024;

/// The result of parsing and checking a definition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checked {
    /// The definition, or `None` if and only if `errors` is not empty.
    pub definition: Option<Arc<Definition>>,
    /// The definition if a node could run it, even if it has errors. Use it only for content that a
    /// cluster already stores, which is never judged again.
    pub runnable: Option<Arc<Definition>>,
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
}

pub(crate) fn read(text: &str, format: Format, report: &mut Report) -> Option<Item> {
    match format {
        Format::Toml => toml::read(text, report),
        Format::Json => json::read(text, report),
    }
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
    let runnable = match (draft, root) {
        (Some(draft), Some(root)) if !report.has_faults() => {
            let definition = build(&draft);
            lint(&definition, &draft, &root, &mut report);
            Some(Arc::new(definition))
        }
        _ => None,
    };
    finish(runnable, report, text)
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

fn finish(runnable: Option<Arc<Definition>>, report: Report, source: &str) -> Checked {
    let (errors, warnings) = report.finish(source);
    let definition = runnable.clone().filter(|_| errors.is_empty());
    Checked { definition, runnable, errors, warnings }
}

/// The text is not a definition in canonical form.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{detail}")]
pub struct InvalidDefinition {
    /// The first error in the text.
    pub detail: String,
}

/// The name of the built-in machine.
pub const BUILT_IN: &str = "lifecycle";
const LIFECYCLE: &str = concat!(
    r#"{"description":"The built-in sample machine: something is started, stopped and reset.","#,
    r#""format":1,"initial":"Init","machine":"lifecycle","states":{"#,
    r#""Init":{"on":{"start":{"target":"Running"}}},"#,
    r#""Running":{"on":{"stop":{"target":"Stopped"}}},"#,
    r#""Stopped":{"on":{"reset":{"target":"Init"}}}},"version":1}"#,
);

impl Definition {
    /// Parses a definition in canonical form.
    ///
    /// # Errors
    /// If the text is not exactly the canonical form of a definition.
    pub fn from_canonical_json(text: &str) -> Result<Definition, InvalidDefinition> {
        Definition::from_canonical_json_metered(text, &Meter::default())
    }

    /// Like [`from_canonical_json`](Self::from_canonical_json), and charges `meter` for the work
    /// that the length of `text` does not bound: checking types, and filling memory.
    ///
    /// # Errors
    /// As [`Definition::from_canonical_json`], whatever `meter` has left.
    pub fn from_canonical_json_metered(
        text: &str,
        meter: &Meter,
    ) -> Result<Definition, InvalidDefinition> {
        const BYTES_PER_UNIT: u64 = 64;
        let mut report = Report::without_suggestions(Format::Json);
        let draft =
            json::read(text, &mut report).and_then(|root| document::draft(&root, &mut report));
        let definition = match (report.first_error(), draft) {
            (None, Some(draft)) => build(&draft),
            (error, _) => {
                let detail = error.unwrap_or_else(|| "invalid definition".to_owned());
                return Err(InvalidDefinition { detail });
            }
        };
        meter.charge(report.meter.spent());
        meter
            .charge(usize::try_from(definition.footprint() / BYTES_PER_UNIT).unwrap_or(usize::MAX));
        if definition.canonical_json() != text {
            return Err(InvalidDefinition {
                detail: "definition is not in canonical form".to_owned(),
            });
        }
        Ok(definition)
    }

    /// The built-in machine `lifecycle`, version 1: Init -start-> Running -stop-> Stopped -reset->
    /// Init.
    pub fn lifecycle() -> Definition {
        Definition::from_canonical_json(LIFECYCLE).expect("the built-in machine is valid")
    }
}
