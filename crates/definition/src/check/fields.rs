//! Reads the field declarations of a context or a payload, and writes them back in canonical form.

use crate::check::keys::{FIELD_KEYS, check_keys};
use crate::check::members::{boolean, find, object, string, type_mismatch};
use crate::check::wording::{join, quoted};
use crate::diagnostic::Report;
use crate::expr::data::{Data, Type};
use crate::field::{Field, FieldErrorKind, MAX_FIELDS, MAX_LENGTH};
use crate::names::MAX_NAME_BYTES;
use crate::syntax::tree::{Member, Value, member};

impl Field {
    /// The declaration of the field in normalized form.
    fn to_value(&self) -> Value {
        let keyword = |kind: Type| {
            let found = TYPES.iter().find(|(_, known)| *known == kind);
            Value::string(found.map_or("list", |(keyword, _)| keyword))
        };
        let mut members = vec![member("type", keyword(self.kind))];
        members.extend(self.kind.item().map(|item| member("items", keyword(item))));
        match &self.default {
            Some(Data::Null) => members.push(member("optional", Value::Bool(true))),
            Some(default) => members.push(member("default", source_of(default))),
            None => {}
        }
        for (key, number) in [("min", self.min), ("max", self.max), ("maxLength", self.max_length)]
        {
            members.extend(number.map(|number| member(key, Value::Int(number))));
        }
        Value::Object(members)
    }
}

/// Converts field declarations to their form in the canonical definition.
pub(crate) fn to_value(fields: &[Field]) -> Value {
    Value::Object(fields.iter().map(|field| member(&field.name, field.to_value())).collect())
}

/// Reads the field declarations in `found`, and sorts them by name.
pub(crate) fn read(found: &Member, path: &str, report: &mut Report) -> Vec<Field> {
    let Some(members) = object(&found.item, path, report) else { return Vec::new() };
    if members.len() > MAX_FIELDS {
        let message = format!("too many fields: {} (limit {MAX_FIELDS})", members.len());
        report.error(found.key_span, path, message, None);
        return Vec::new();
    }
    let mut fields: Vec<Field> = members
        .iter()
        .filter_map(|member| field(member, &join(path, &member.key), report))
        .collect();
    fields.sort_by(|a, b| a.name.cmp(&b.name));
    fields
}

fn field(found: &Member, path: &str, report: &mut Report) -> Option<Field> {
    let name = found.key.as_str();
    let is_word = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if !is_word
        || name.is_empty()
        || name.len() > MAX_NAME_BYTES
        || name.starts_with(|c: char| c.is_ascii_digit())
    {
        let hint = Some(
            "use up to 64 ASCII letters, digits and `_`, and do not start with a digit".to_owned(),
        );
        report.error(found.key_span, path, "invalid field name", hint);
        return None;
    }
    let members = object(&found.item, path, report)?;
    check_keys(members, path, &FIELD_KEYS, report);
    let Some(written) = find(members, "type") else {
        report.error(found.key_span, path, "missing key `type`", Some(TYPES_HINT.to_owned()));
        return None;
    };
    let kind = kind(members, written, path, report)?;
    let mut number = |key: &str, fits: bool| {
        let found = find(members, key)?;
        let path = join(path, key);
        match found.item.value {
            _ if !fits => {
                report.error(
                    found.key_span,
                    &path,
                    format!("`{key}` does not apply to {}", kind.name()),
                    None,
                );
                None
            }
            Value::Int(number) => Some(number),
            Value::Null
            | Value::Bool(_)
            | Value::String(_)
            | Value::Array(_)
            | Value::Object(_)
            | Value::Invalid => {
                type_mismatch(&found.item, &path, "an integer", report);
                None
            }
        }
    };
    let (min, max) = (number("min", kind == Type::Int), number("max", kind == Type::Int));
    let has_length = kind == Type::String || kind.item().is_some();
    let max_length = number("maxLength", has_length);
    if let (Some(length), Some(found)) = (max_length, find(members, "maxLength"))
        && !(1..=MAX_LENGTH).contains(&length)
    {
        let message = format!("`maxLength` must be between 1 and {MAX_LENGTH}");
        report.error(found.item.span, &join(path, "maxLength"), message, None);
    }
    let mut field = Field { name: name.to_owned(), kind, default: None, min, max, max_length };
    default(members, path, &mut field, report);
    Some(field)
}

/// Reads the keys `default` and `optional` of a field declaration.
fn default(members: &[Member], path: &str, field: &mut Field, report: &mut Report) {
    let optional = find(members, "optional").is_some_and(|found| boolean(found, path, report));
    if let Some(found) = find(members, "default") {
        let path = join(path, "default");
        let default = data_of(&found.item.value).filter(|data| *data != Data::Null);
        let error = match &default {
            Some(default) => field.check(default).err(),
            None => Some(FieldErrorKind::WrongType(field.kind)),
        };
        match error {
            _ if optional => {
                report.error(found.key_span, &path, "an optional field cannot have a default", None)
            }
            Some(error) => {
                report.error(found.item.span, &path, format!("default value {error}"), None)
            }
            None => {}
        }
        field.default = default;
    } else if optional {
        field.default = Some(Data::Null);
    }
}

fn kind(members: &[Member], written: &Member, path: &str, report: &mut Report) -> Option<Type> {
    let named = |found: &Member, key: &str, known: &[(&str, Type)], report: &mut Report| {
        let path = join(path, key);
        let name = string(&found.item, &path, report)?;
        let kind = known.iter().find(|(known, _)| *known == name).map(|(_, kind)| *kind);
        if kind.is_none() {
            let hint = report.suggestion(name, known.iter().map(|(name, _)| *name));
            let hint = hint.unwrap_or_else(|| TYPES_HINT.to_owned());
            report.error(
                found.item.span,
                &path,
                format!("unknown type {}", quoted(name)),
                Some(hint),
            );
        }
        kind
    };
    let kind = named(written, "type", &TYPES, report)?;
    match (kind, find(members, "items")) {
        (Type::EmptyList, Some(items)) => named(items, "items", &TYPES[..3], report)?.list(),
        (Type::EmptyList, None) => {
            let hint = Some("set `items` to \"string\", \"int\" or \"bool\"".to_owned());
            report.error(written.item.span, path, "missing key `items`", hint);
            None
        }
        (_, Some(items)) => {
            report.error(
                items.key_span,
                &join(path, "items"),
                "`items` applies only to lists",
                None,
            );
            None
        }
        (kind, None) => Some(kind),
    }
}

/// The values of `type`. The first three are also the values of `items`.
const TYPES: [(&str, Type); 4] =
    [("string", Type::String), ("int", Type::Int), ("bool", Type::Bool), ("list", Type::EmptyList)];
const TYPES_HINT: &str = "expected \"string\", \"int\", \"bool\" or \"list\"";

/// Converts a value from the source of a definition into `Data`. `None` if no field can hold the
/// value.
fn data_of(value: &Value) -> Option<Data> {
    match value {
        Value::Bool(value) => Some(Data::Bool(*value)),
        Value::Int(number) => Some(Data::Int(*number)),
        Value::String(text) => Some(Data::String(text.as_str().into())),
        Value::Array(items) => {
            Data::list(items.iter().map(|item| data_of(&item.value)).collect::<Option<_>>()?)
        }
        Value::Null | Value::Object(_) | Value::Invalid => None,
    }
}

fn source_of(data: &Data) -> Value {
    match data {
        Data::Null => Value::Null,
        Data::Bool(value) => Value::Bool(*value),
        Data::Int(number) => Value::Int(*number),
        Data::String(text) => Value::string(text),
        Data::List(items) => {
            Value::Array(items.iter().map(|item| source_of(item).into()).collect())
        }
    }
}
