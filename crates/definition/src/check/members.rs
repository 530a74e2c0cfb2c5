//! Helpers to read keys and values from the parsed source of a definition. A value of the wrong type is reported as an error.

use crate::diagnostic::Report;
use crate::value::{Item, Member, Value, object_word};

pub(crate) fn find<'a>(members: &'a [Member], key: &str) -> Option<&'a Member> {
    members.iter().find(|member| member.key == key)
}

pub(crate) fn object<'a>(item: &'a Item, path: &str, report: &mut Report) -> Option<&'a [Member]> {
    if let Value::Object(members) = &item.value {
        return Some(members);
    }
    wrong_kind(item, path, object_word(report.format), report);
    None
}

pub(crate) fn string<'a>(item: &'a Item, path: &str, report: &mut Report) -> Option<&'a str> {
    if let Value::String(text) = &item.value {
        return Some(text);
    }
    wrong_kind(item, path, "a string", report);
    None
}

pub(crate) fn wrong_kind(item: &Item, path: &str, wanted: &str, report: &mut Report) {
    if item.value != Value::Faulty {
        report.error(
            item.span,
            path,
            format!("expected {wanted}, found {}", item.value.kind(report.format)),
            None,
        );
    }
}
