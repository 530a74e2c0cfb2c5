//! Typed access to the syntax tree. A value of the wrong type is reported as an error.

use crate::foundation::names::check_name;
use crate::syntax::diagnostic::{Report, Span};
use crate::syntax::tree::{Item, Member, Value, object_kind};
use crate::syntax::wording::join;

/// Returns the member with this key.
pub fn find<'a>(members: &'a [Member], key: &str) -> Option<&'a Member> {
    members.iter().find(|member| member.key == key)
}

/// Returns the members of `item`, or reports that it is not an object.
pub fn object<'a>(item: &'a Item, path: &str, report: &mut Report) -> Option<&'a [Member]> {
    if let Value::Object(members) = &item.value {
        return Some(members);
    }
    type_mismatch(item, path, object_kind(report.format), report);
    None
}

pub(crate) fn string<'a>(item: &'a Item, path: &str, report: &mut Report) -> Option<&'a str> {
    if let Value::String(text) = &item.value {
        return Some(text);
    }
    type_mismatch(item, path, "a string", report);
    None
}

/// Reads the boolean `member` of the table at `path`. Any other value is reported and counts as
/// `false`.
pub(crate) fn boolean(member: &Member, path: &str, report: &mut Report) -> bool {
    if !matches!(member.item.value, Value::Bool(_)) {
        type_mismatch(&member.item, &join(path, &member.key), "true or false", report);
    }
    member.item.value == Value::Bool(true)
}

pub(crate) fn type_mismatch(item: &Item, path: &str, expected: &str, report: &mut Report) {
    if item.value != Value::Invalid {
        report.error(
            item.span,
            path,
            format!("expected {expected}, found {}", item.value.kind(report.format)),
            None,
        );
    }
}

pub(crate) fn one_or_many(item: &Item) -> &[Item] {
    if let Value::Array(items) = &item.value { items } else { std::slice::from_ref(item) }
}

pub(crate) fn named(name: &str, span: Span, path: &str, report: &mut Report) -> bool {
    match check_name(name) {
        Ok(()) => true,
        Err(error) => {
            report.error(span, path, error.to_string(), None);
            false
        }
    }
}

/// The position at which missing top-level keys are reported: the start of the document.
pub(crate) fn root_span(root: &Item) -> Span {
    Span { start: root.span.start, end: root.span.start }
}

/// Returns the members of a table in the order of their keys.
pub(crate) fn sorted(members: &[Member]) -> Vec<&Member> {
    let mut sorted: Vec<&Member> = members.iter().collect();
    sorted.sort_by_key(|member| &member.key);
    sorted
}
