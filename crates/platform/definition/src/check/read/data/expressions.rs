//! Compiles the expressions in a definition, and reports their errors at the right position.

use std::sync::Arc;

use crate::check::draft::ZonedExpression;
use crate::check::read::reader::Reader;
use crate::check::schema::keys::unfinished;
use crate::expr::field::Field;
use crate::expr::parser::{CompileError, TOO_MUCH_WORK, TOO_MUCH_WORK_HINT};
use crate::expr::{Declarations, Expression, Type};
use crate::foundation::quote::quoted;
use crate::syntax::canonical::canonical;
use crate::syntax::diagnostic::{Report, Span};
use crate::syntax::members::{find, string};
use crate::syntax::tree::{Item, Member, Value};

/// What an expression can read at one place in a definition.
#[derive(Copy, Clone)]
pub(crate) struct Environment<'a> {
    declarations: Declarations<'a>,
    variables: &'a [Field],
    event_hint: Option<&'static str>,
}

impl<'a> Environment<'a> {
    /// Returns an environment with `context` as the fields of `ctx`, and without an `event`.
    pub(crate) fn new(context: &'a [Field]) -> Self {
        let declarations = Declarations { context, event: None };
        Environment { declarations, variables: &[], event_hint: None }
    }

    /// Declares the fields of `event`.
    pub(crate) fn with_event(mut self, fields: &'a [Field]) -> Self {
        self.declarations.event = Some(fields);
        self
    }

    /// Returns the fields of `event`.
    pub(crate) fn event(self) -> &'a [Field] {
        self.declarations.event.unwrap_or_default()
    }

    /// Declares variables with bare names, such as `item`. Their values take the place of the
    /// event's values at run time, so the environment must have no `event`.
    pub(crate) fn with_variables(self, variables: &'a [Field]) -> Self {
        Environment { variables, ..self }
    }

    /// Sets the hint for an expression that reads a field which `event` does not have here.
    pub(crate) fn with_event_hint(self, hint: &'static str) -> Self {
        Environment { event_hint: Some(hint), ..self }
    }
}

impl Reader<'_, '_> {
    /// Parses an expression that must have one of the `expected` types. A type error names only the
    /// first of these types.
    pub(crate) fn expression(
        &mut self,
        item: &Item,
        path: &str,
        expected: &[Type],
        env: Environment<'_>,
    ) -> Option<Arc<Expression>> {
        if let Value::Int(_) | Value::Double(_) | Value::Bool(_) = item.value {
            let message =
                format!("expected a string, found {}", item.value.kind(self.report.format));
            let hint = format!("an expression is quoted, as in \"{}\"", canonical(&item.value));
            self.report.error(item.span, path, message, Some(hint));
            return None;
        }
        let text = string(item, path, self.report)?;
        if text.starts_with("TODO:") {
            unfinished(item.span, path, self.report);
            return None;
        }
        if self.report.meter.is_exhausted() {
            self.report.error(item.span, path, TOO_MUCH_WORK, Some(TOO_MUCH_WORK_HINT.to_owned()));
            return None;
        }
        // A migration sees the states of an older version.
        let is_migration = path.starts_with("migrate.");
        match Expression::parse_with(
            text,
            env.declarations,
            env.variables,
            &self.stream_names,
            if is_migration { &[] } else { &self.paths },
            &self.report.meter,
        ) {
            Ok(found) if expected.iter().any(|kind| kind.accepts(&found.kind)) => {
                if !is_migration {
                    self.check_compared_states(&found, item.span, path);
                }
                let found = Arc::new(found);
                self.note_zones(&found, item.span, path);
                Some(found)
            }
            Ok(found) => {
                let message =
                    format!("expected {}, found {}", expected[0].name(), found.kind.name());
                let hint = if found.kind.is_scalar()
                    && expected[0].is_scalar()
                    && expected[0] != Type::Bool
                {
                    format!("use another value, or convert it with {}()", expected[0])
                } else {
                    format!("write an expression that yields {}", expected[0].name())
                };
                self.report.error(item.span, path, message, Some(hint));
                None
            }
            Err(mut error) => {
                let (before, rest) = text.split_at_checked(error.start).unwrap_or_default();
                if let Some(hint) = env.event_hint
                    && (before.ends_with("event.")
                        || before.ends_with("event.output.")
                        || rest.starts_with("event."))
                {
                    error.hint = Some(hint.to_owned());
                }
                report_compile_error(self.report, item, text, path, error);
                None
            }
        }
    }

    /// Parses an expression for the value of `field`. `null` leaves an optional field unset.
    pub(crate) fn field_value(
        &mut self,
        item: &Item,
        path: &str,
        field: &Field,
        env: Environment<'_>,
    ) -> Option<Arc<Expression>> {
        let value = self.expression(item, path, &[field.kind.clone(), Type::Null], env)?;
        if let Err(error) = value.check_enums(field) {
            report_compile_error(self.report, item, value.text(), path, error);
        }
        Some(value)
    }

    /// Whether a zone exists is left to the lints, because `apply` runs this code too, and binaries
    /// know different zones.
    fn note_zones(&mut self, expression: &Arc<Expression>, span: Span, path: &str) {
        if !expression.zones().is_empty() {
            let expression = Arc::clone(expression);
            self.zoned.push(ZonedExpression { expression, span, path: path.to_owned() });
        }
    }

    /// Covers each `defaultExpr`, which was parsed before there was a reader.
    pub(crate) fn note_zones_of_defaults(&mut self, root: &[Member]) {
        let declared = find(root, "context").and_then(|found| found.item.value.members());
        for field in self.context {
            if let Some(default) = &field.computed_default
                && let Some(found) = find(declared.unwrap_or_default(), &field.name)
            {
                let path = format!("context.{}.defaultExpr", field.name);
                self.note_zones(default, found.key_span, &path);
            }
        }
    }

    /// Warns of each literal that `state` is compared with and can never be equal to.
    fn check_compared_states(&mut self, expression: &Expression, span: Span, path: &str) {
        for name in expression.compared_states() {
            let (problem, hint) = match self.tree.find(name) {
                Some(state) if self.tree.get(state).region.is_some() => (
                    "it lists the leaves of all regions",
                    Some(format!("write `stateIn('{name}')`")),
                ),
                Some(state) if self.tree.get(state).children.is_empty() => continue,
                Some(_) => (
                    "it is always the path of a leaf",
                    Some(format!("for any state inside, write `stateIn('{name}')`")),
                ),
                None => (
                    "there is no such state",
                    self.report.keeps_warnings().then(|| self.state_hint(name, "")).flatten(),
                ),
            };
            let message = format!("`state` is never {}: {problem}", quoted(name));
            self.report.warning(span, path, message, hint);
        }
    }
}

/// Reports an error in an expression at its position in the source. If the string has escape
/// sequences, the whole string is marked.
pub(crate) fn report_compile_error(
    report: &mut Report,
    item: &Item,
    text: &str,
    path: &str,
    error: CompileError,
) {
    let CompileError { start, end, .. } = error;
    let is_verbatim = item.span.end.saturating_sub(item.span.start) == text.len() + 2;
    let span = if is_verbatim {
        Span { start: item.span.start + 1 + start, end: item.span.start + 1 + end.max(start + 1) }
    } else {
        item.span
    };
    let suggestion = report.suggestion(
        text.get(start..end).unwrap_or(""),
        error.candidates.iter().map(String::as_str),
    );
    report.error(span, path, error.what, suggestion.or(error.hint));
}
