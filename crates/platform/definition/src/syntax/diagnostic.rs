//! Errors and warnings about a definition, with their positions in the source.

use annotate_snippets::{AnnotationKind, Level, Renderer, Snippet};
use quorate_api::definition::DefinitionError;

use crate::foundation::meter::{DEFINITION_TYPES_BUDGET, Meter};
use crate::foundation::suggest::did_you_mean;
use crate::syntax::format::Format;

/// A byte range in the source.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Span {
    /// The offset of the first byte.
    pub start: usize,
    /// The offset after the last byte.
    pub end: usize,
}

/// The severity of a diagnostic.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// The definition is invalid.
    Error,
    /// The definition is valid, but probably not what its author meant.
    Warning,
}

/// An error or a warning about the source of a definition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Diagnostic {
    /// Whether this is an error or a warning.
    pub severity: Severity,
    /// What is wrong, in one line.
    pub message: String,
    /// How to fix it.
    pub hint: Option<String>,
    /// The path of the key, as in `states.Running.on.stop`; empty for the whole document.
    pub path: String,
    /// The position in the source.
    pub span: Span,
    /// The line on which the span starts, counting from 1.
    pub line: usize,
    /// The column at which the span starts, in characters, counting from 1.
    pub column: usize,
}

impl Diagnostic {
    /// Renders the diagnostic in the style of rustc, without colors and with a final line break.
    /// `file` names the source, and `source` is the text that was parsed.
    ///
    /// ```text
    /// error: unknown target state "Runing"
    ///  --> job.toml:8:12
    ///   |
    /// 8 | on.start = "Runing"
    ///   |            ^^^^^^^^ states.Init.on.start
    ///   |
    ///   = help: did you mean "Running"?
    /// ```
    pub fn render(&self, file: &str, source: &str) -> String {
        let level = match self.severity {
            Severity::Error => Level::ERROR,
            Severity::Warning => Level::WARNING,
        };
        let line = source.lines().nth(self.line.saturating_sub(1)).unwrap_or("");
        let marked =
            source.get(self.span.start..self.span.end).and_then(|text| text.lines().next());
        let column = self.column.saturating_sub(1);
        let skipped = if column > MAX_LINE_CHARS * 3 / 4 { column - MAX_LINE_CHARS / 2 } else { 0 };
        let (excerpt, range) = excerpt(line, skipped, column, marked.unwrap_or(""));
        let label = Some(self.path.as_str()).filter(|path| !path.is_empty());
        let annotation = AnnotationKind::Primary.span(range).label(label);
        let group = level
            .primary_title(&self.message)
            .element(
                Snippet::source(excerpt).path(file).line_start(self.line).annotation(annotation),
            )
            .elements(self.hint.as_ref().map(|hint| Level::HELP.message(hint)));
        // The excerpt is already short, so the renderer need not trim it again.
        let rendered = Renderer::plain().term_width(8 * MAX_LINE_CHARS).render(&[group]) + "\n";
        // The renderer counts columns from the start of the excerpt.
        let location = |column: usize| format!(":{}:{column}\n", self.line);
        rendered.replacen(&location(self.column - skipped), &location(self.column), 1)
    }

    /// Converts the diagnostic to its HTTP representation, which includes the output of
    /// [`render`](Self::render).
    pub fn to_api(&self, file: &str, source: &str) -> DefinitionError {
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

/// Returns a part of `line` that starts after `skipped` characters, and the byte range in it of
/// `marked`, which starts at the character `column`.
///
/// A minified definition is one line of up to 1 MiB, which is too slow to lay out for each of 100
/// errors. Control characters are replaced, so that a source cannot send escape sequences to the
/// terminal.
fn excerpt(
    line: &str,
    skipped: usize,
    column: usize,
    marked: &str,
) -> (String, std::ops::Range<usize>) {
    let visible =
        |c: char| if c.is_control() && c != '\t' { char::REPLACEMENT_CHARACTER } else { c };
    let text: String = line.chars().skip(skipped).take(MAX_LINE_CHARS).map(visible).collect();
    let offset =
        |column: usize| text.char_indices().nth(column - skipped).map_or(text.len(), |(at, _)| at);
    let range = offset(column)..offset(column + marked.chars().count());
    (text, range)
}

/// The maximum length of a source line in a diagnostic, in characters.
const MAX_LINE_CHARS: usize = 160;

/// Collects the errors and warnings of one source. `finish` converts their byte positions into
/// lines and columns.
#[derive(Debug)]
pub struct Report {
    /// The format of the source.
    pub format: Format,
    /// Whether to search for similar names.
    suggests: bool,
    /// Counts the work on types. Once the meter is exhausted, further type checks are skipped and
    /// the definition is invalid. The total must not depend on the notation or on the order of
    /// keys, so that a source and its canonical form agree.
    pub(crate) meter: Meter,
    errors: DiagnosticList,
    /// The errors that go with a `TODO` mark which the user only has to fill in. A converted chart
    /// can have hundreds, so they have their own list, and cannot crowd out other errors.
    todos: DiagnosticList,
    warnings: DiagnosticList,
}

/// A list of errors or of warnings. It stores the first [`MAX_DIAGNOSTICS`] items and only counts
/// the rest.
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

/// The maximum number of errors, of `TODO` marks, and of warnings that a check reports.
const MAX_DIAGNOSTICS: usize = 100;

impl Report {
    /// Creates an empty report for a source in this format.
    pub fn new(format: Format) -> Report {
        Report {
            format,
            suggests: true,
            meter: Meter::new(DEFINITION_TYPES_BUDGET),
            errors: DiagnosticList::default(),
            todos: DiagnosticList::default(),
            warnings: DiagnosticList::default(),
        }
    }

    /// Returns a report that skips the search for similar names. Hints are unused in `apply`.
    pub(crate) fn without_suggestions(format: Format) -> Report {
        Report { suggests: false, ..Report::new(format) }
    }

    /// Adds an error about the key `path`.
    pub fn error(
        &mut self,
        span: Span,
        path: &str,
        message: impl Into<String>,
        hint: Option<String>,
    ) {
        self.errors.add(span, path, message, hint);
    }

    /// Reports an error that goes with a `TODO` mark which the user only has to fill in.
    pub fn todo(
        &mut self,
        span: Span,
        path: &str,
        message: impl Into<String>,
        hint: Option<String>,
    ) {
        self.todos.add(span, path, message, hint);
    }

    /// Runs `check`, and keeps all that it reports except for `TODO` marks.
    pub fn ignoring_todos(&mut self, check: impl FnOnce(&mut Report)) {
        let known = std::mem::take(&mut self.todos);
        check(self);
        self.todos = known;
    }

    /// Adds a warning about the key `path`.
    pub fn warning(
        &mut self,
        span: Span,
        path: &str,
        message: impl Into<String>,
        hint: Option<String>,
    ) {
        self.warnings.add(span, path, message, hint);
    }

    /// Whether there is any error.
    pub fn has_faults(&self) -> bool {
        self.error_count() > 0
    }

    /// Whether there is an error other than a `TODO` mark.
    pub fn is_blocked(&self) -> bool {
        !self.errors.kept.is_empty()
    }

    /// Whether another warning would be shown, and so deserves a hint.
    pub(crate) fn keeps_warnings(&self) -> bool {
        self.warnings.kept.len() < MAX_DIAGNOSTICS
    }

    pub(crate) fn error_count(&self) -> usize {
        self.errors.len() + self.todos.len()
    }

    /// Returns a "did you mean" hint for `word`.
    pub(crate) fn suggestion<'a>(
        &self,
        word: &str,
        names: impl IntoIterator<Item = &'a str>,
    ) -> Option<String> {
        self.similar(word, names).map(|name| format!("did you mean {name:?}?"))
    }

    /// Returns the name that is closest to `word`. Gives up after `MAX_DIAGNOSTICS` errors, because
    /// comparing thousands of misspelled names with all valid names would take minutes.
    pub(crate) fn similar<'a>(
        &self,
        word: &str,
        names: impl IntoIterator<Item = &'a str>,
    ) -> Option<&'a str> {
        if !self.suggests || self.errors.kept.len() >= MAX_DIAGNOSTICS {
            return None;
        }
        did_you_mean(word, names)
    }

    /// Returns the first error as `path: message`.
    pub(crate) fn first_error(&self) -> Option<String> {
        let PendingDiagnostic { path, message, .. } =
            self.errors.kept.iter().chain(&self.todos.kept).next()?;
        Some(if path.is_empty() { message.clone() } else { format!("{path}: {message}") })
    }

    /// The errors and the warnings, in the order of the source.
    pub fn finish(self, source: &str) -> (Vec<Diagnostic>, Vec<Diagnostic>) {
        let mut errors = self.errors;
        errors.kept.extend(self.todos.kept);
        errors.omitted += self.todos.omitted;
        (errors.finish(Severity::Error, source), self.warnings.finish(Severity::Warning, source))
    }
}

impl DiagnosticList {
    fn len(&self) -> usize {
        self.kept.len() + self.omitted
    }

    fn add(&mut self, span: Span, path: &str, message: impl Into<String>, hint: Option<String>) {
        if self.kept.len() >= MAX_DIAGNOSTICS {
            self.omitted += 1;
            return;
        }
        self.kept.push(PendingDiagnostic {
            span,
            path: path.to_owned(),
            message: message.into(),
            hint,
        });
    }

    fn finish(mut self, severity: Severity, source: &str) -> Vec<Diagnostic> {
        self.kept.sort_by_key(|diagnostic| diagnostic.span.start);
        let mut lines = Lines::new(source);
        let index = |PendingDiagnostic { span, path, message, hint }| {
            let (line, column) = lines.locate(span.start);
            Diagnostic { severity, message, hint, path, span, line, column }
        };
        let mut diagnostics: Vec<Diagnostic> = self.kept.into_iter().map(index).collect();
        if let (true, Some(last)) = (self.omitted > 0, diagnostics.last()) {
            let message = format!("{} more not shown", self.omitted);
            diagnostics.push(Diagnostic {
                message,
                hint: None,
                path: String::new(),
                ..last.clone()
            });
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

    /// Converts a byte offset to a line and a column, both from 1. The scan only moves forward, so
    /// `at` must not be on an earlier line than in the previous call.
    fn locate(&mut self, at: usize) -> (usize, usize) {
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
