//! Errors and warnings of a definition, with their positions in the source.

use std::fmt::Write as _;

use quorate_api::definition::DefinitionError;

use crate::format::Format;
use crate::suggest::did_you_mean;

/// A range of bytes of the source.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Span {
    /// The byte offset in the source text at which the span starts.
    pub start: usize,
    /// The byte offset in the source text at which the span ends (exclusive).
    pub end: usize,
}

/// The severity of a diagnostic.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// The definition is refused.
    Error,
    /// The definition is accepted, but probably has a mistake.
    Warning,
}

/// An error or a warning about the source of a definition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Diagnostic {
    /// Whether this diagnostic is an error, which makes the definition invalid, or only a warning.
    pub severity: Severity,
    /// The description of the error or the warning.
    pub message: String,
    /// Advice on how to correct the definition.
    pub hint: Option<String>,
    /// The path of the key, as in `states.Running.on.stop`; empty for the whole document.
    pub path: String,
    /// The position in the source.
    pub span: Span,
    /// The first line of the span, from 1.
    pub line: usize,
    /// The first column of the span, from 1, in characters.
    pub column: usize,
}

impl Diagnostic {
    /// The diagnostic as text: the message, the position, the source line with a caret under it, and the hint. It ends with a line break. `file` is
    /// the name of the source, and `source` its text.
    ///
    /// ```text
    /// error: unknown target "Runing"
    ///  --> job.toml:8:12
    ///   |
    /// 8 | on.start = "Runing"
    ///   |            ^^^^^^^^ states.Init.on.start
    ///   = help: did you mean "Running"?
    /// ```
    pub fn render(&self, file: &str, source: &str) -> String {
        let word = match self.severity {
            Severity::Error => "error",
            Severity::Warning => "warning",
        };
        let number = self.line.to_string();
        let margin = " ".repeat(number.len());
        let (line, shift) = window(source.lines().nth(self.line - 1).unwrap_or(""), self.column - 1);
        let before = self.column - 1 - shift;
        let indent: String =
            line.chars().take(before).map(|c| if c == '\t' { '\t' } else { ' ' }).collect::<String>();
        let marked = source.get(self.span.start..self.span.end).unwrap_or("");
        let room = line.chars().count().saturating_sub(before).max(1);
        let carets = marked.lines().next().map_or(1, |text| text.chars().count()).clamp(1, room);

        let mut out = String::new();
        let _ = writeln!(out, "{word}: {}", self.message);
        let _ = writeln!(out, "{margin}--> {file}:{}:{}", self.line, self.column);
        let _ = writeln!(out, "{margin} |");
        let _ = writeln!(out, "{}", format!("{number} | {line}").trim_end());
        let label = format!("{margin} | {indent}{} {}", "^".repeat(carets), self.path);
        let _ = writeln!(out, "{}", label.trim_end());
        if let Some(hint) = &self.hint {
            let _ = writeln!(out, "{margin} = help: {hint}");
        }
        out
    }

    /// The diagnostic in the form of the HTTP interface, with the rendered text.
    pub fn error(&self, file: &str, source: &str) -> DefinitionError {
        DefinitionError {
            line: self.line as u64,
            column: self.column as u64,
            path: self.path.clone(),
            message: self.message.clone(),
            hint: self.hint.clone(),
            rendered: self.render(file, source),
        }
    }
}

/// Cuts a long source line to an excerpt around `column`. Returns the excerpt and the number of characters cut from the start.
/// Control characters are replaced, so that a source cannot send escape sequences to the terminal.
fn window(line: &str, column: usize) -> (String, usize) {
    let shift = if column > MAX_LINE_CHARS * 3 / 4 { column - MAX_LINE_CHARS / 2 } else { 0 };
    let excerpt = line.chars().skip(shift).take(MAX_LINE_CHARS);
    (excerpt.map(|c| if c.is_control() && c != '\t' { '\u{fffd}' } else { c }).collect(), shift)
}

/// The maximum length of a source line in a diagnostic, in characters.
const MAX_LINE_CHARS: usize = 160;

/// Collects the errors and warnings of one source. `finish` converts their byte positions into lines and columns.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) format: Format,
    errors: DiagnosticList,
    warnings: DiagnosticList,
}

/// A list of errors or of warnings. It stores the first [`MAX_DIAGNOSTICS`] items and only counts the rest.
#[derive(Debug, Default)]
struct DiagnosticList {
    kept: Vec<PendingDiagnostic>,
    omitted: usize,
}

#[derive(Debug)]
struct PendingDiagnostic {
    span: Span,
    path: String,
    message: String,
    hint: Option<String>,
}

/// The maximum number of errors, and of warnings, that a check reports.
const MAX_DIAGNOSTICS: usize = 100;

impl Report {
    pub(crate) fn new(format: Format) -> Report {
        Report { format, errors: DiagnosticList::default(), warnings: DiagnosticList::default() }
    }

    pub(crate) fn error(&mut self, span: Span, path: &str, message: impl Into<String>, hint: Option<String>) {
        self.errors.add(span, path, message, hint);
    }

    pub(crate) fn warning(
        &mut self,
        span: Span,
        path: &str,
        message: impl Into<String>,
        hint: Option<String>,
    ) {
        self.warnings.add(span, path, message, hint);
    }

    pub(crate) fn has_faults(&self) -> bool {
        !self.errors.kept.is_empty()
    }

    /// Builds a "did you mean" hint for the misspelt `word`. Returns `None` once `MAX_DIAGNOSTICS` errors were reported, because comparing thousands
    /// of wrong names with all valid names would take minutes.
    pub(crate) fn suggestion<'a>(
        &self,
        word: &str,
        names: impl IntoIterator<Item = &'a str>,
    ) -> Option<String> {
        if self.errors.kept.len() >= MAX_DIAGNOSTICS {
            return None;
        }
        did_you_mean(word, names).map(|name| format!("did you mean {name:?}?"))
    }

    /// Returns the first error found in the definition, as `path: message`. The path names the faulty key, as in `states.Running.on.stop`. An error
    /// without a key has only the message.
    pub(crate) fn first_fault(&self) -> Option<String> {
        let PendingDiagnostic { path, message, .. } = self.errors.kept.first()?;
        Some(if path.is_empty() { message.clone() } else { format!("{path}: {message}") })
    }

    /// The errors and the warnings, in the order of the source.
    pub(crate) fn finish(self, source: &str) -> (Vec<Diagnostic>, Vec<Diagnostic>) {
        (self.errors.finish(Severity::Error, source), self.warnings.finish(Severity::Warning, source))
    }
}

impl DiagnosticList {
    fn add(&mut self, span: Span, path: &str, message: impl Into<String>, hint: Option<String>) {
        if self.kept.len() >= MAX_DIAGNOSTICS {
            self.omitted += 1;
            return;
        }
        self.kept.push(PendingDiagnostic { span, path: path.to_owned(), message: message.into(), hint });
    }

    fn finish(mut self, severity: Severity, source: &str) -> Vec<Diagnostic> {
        self.kept.sort_by_key(|diagnostic| diagnostic.span.start);
        let mut lines = Lines::new(source);
        let index = |PendingDiagnostic { span, path, message, hint }| {
            let (line, column) = lines.index(span.start);
            Diagnostic { severity, message, hint, path, span, line, column }
        };
        let mut diagnostics: Vec<Diagnostic> = self.kept.into_iter().map(index).collect();
        if let (true, Some(last)) = (self.omitted > 0, diagnostics.last()) {
            let message = format!("and {} more, not shown", self.omitted);
            diagnostics.push(Diagnostic { message, hint: None, path: String::new(), ..last.clone() });
        }
        diagnostics
    }
}

/// Converts ascending byte positions into lines and columns in one pass over the source.
struct Lines<'a> {
    source: &'a str,
    line: usize,
    line_start: usize,
}

impl<'a> Lines<'a> {
    fn new(source: &'a str) -> Lines<'a> {
        Lines { source, line: 1, line_start: 0 }
    }

    /// Converts a byte offset to a line and a column, both from 1. The scan only moves forward, so `at` must not be on an earlier line than in the
    /// previous call.
    fn index(&mut self, at: usize) -> (usize, usize) {
        let mut at = at.min(self.source.len());
        while !self.source.is_char_boundary(at) {
            at -= 1;
        }
        while let Some(length) = self.source[self.line_start..at].find('\n') {
            self.line_start += length + 1;
            self.line += 1;
        }
        (self.line, self.source[self.line_start..at].chars().count() + 1)
    }
}
