//! The declared fields of a context or of a payload, and the check of their values.

use std::collections::BTreeMap;

use serde_json::Map;

use crate::data::{Data, Type};
use crate::diagnostic::Report;
use crate::keys::{FIELD_KEYS, check_keys};
use crate::members::{find, object, string, type_mismatch};
use crate::meter::{FIELD_COST, JSON_BYTES_PER_UNIT, Meter, SUGGESTION_COST};
use crate::suggest::did_you_mean;
use crate::value::{Member, Value, member};
use crate::wording::join;

/// The maximum number of fields of a context or of a payload.
pub const MAX_FIELDS: usize = 64;
/// The maximum length of a field's value: characters for a string, items for a list.
const MAX_LENGTH: i64 = 4_096;
/// The maximum size of all values of an instance, in bytes. Lists can grow with each transition.
const MAX_CONTEXT_BYTES: usize = 256 * 1024;

/// The declaration of a context field or a payload field: name, type, default and bounds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Field {
    pub(crate) name: String,
    pub(crate) kind: Type,
    /// The value that is used if the caller omits the field. Without a default the field is required.
    pub(crate) default: Option<Data>,
    pub(crate) min: Option<i64>,
    pub(crate) max: Option<i64>,
    /// The maximum number of characters or items.
    pub(crate) max_length: Option<i64>,
}

/// The reason why a value is invalid for its field. The log stores variants by number, so add new variants at the end.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FieldErrorKind {
    /// The field is missing.
    #[error("is missing")]
    Missing,
    /// The definition does not declare the field.
    #[error("is not declared")]
    Unknown,
    /// The value has the wrong type.
    #[error("has another type than declared")]
    Type,
    /// The field's value is less than the minimum that the definition declares for this field.
    #[error("is less than its minimum")]
    TooSmall,
    /// The number is too large.
    #[error("is more than its maximum")]
    TooLarge,
    /// The text or the list is too long.
    #[error("is longer than its maximum")]
    TooLong,
    /// All fields together are too large.
    #[error("makes the context larger than 256 KiB")]
    ContextTooLarge,
}

impl FieldErrorKind {
    pub(crate) const ALL: [FieldErrorKind; 7] = [
        FieldErrorKind::Missing,
        FieldErrorKind::Unknown,
        FieldErrorKind::Type,
        FieldErrorKind::TooSmall,
        FieldErrorKind::TooLarge,
        FieldErrorKind::TooLong,
        FieldErrorKind::ContextTooLarge,
    ];
}

/// The error for a value that violates the declaration of its field.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FieldError {
    /// The name of the field.
    pub field: String,
    /// The reason why the value is invalid.
    pub error: FieldErrorKind,
    /// A detail for the error message. For a known field: its declared type or limit. For an unknown field: the most similar declared name.
    pub expected: Option<String>,
}

impl std::fmt::Display for FieldError {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let FieldError { error, expected, .. } = self;
        write!(out, "{error}")?;
        let Some(expected) = expected else { return Ok(()) };
        match error {
            FieldErrorKind::Missing => write!(out, ": {expected}"),
            FieldErrorKind::Type => write!(out, ", which is {expected}"),
            FieldErrorKind::Unknown => write!(out, "; did you mean {expected:?}?"),
            FieldErrorKind::TooSmall | FieldErrorKind::TooLarge | FieldErrorKind::TooLong => {
                write!(out, " of {expected}")
            }
            FieldErrorKind::ContextTooLarge => Ok(()),
        }
    }
}

impl Field {
    /// Builds the error for an invalid value, including the type or the limit that the field declares.
    pub(crate) fn misfit(&self, error: FieldErrorKind) -> FieldError {
        let digits = |limit: i64| limit.to_string();
        let expected = match error {
            FieldErrorKind::Missing | FieldErrorKind::Type => Some(self.kind.name().to_owned()),
            FieldErrorKind::TooSmall => self.min.map(digits),
            FieldErrorKind::TooLarge => self.max.map(digits),
            FieldErrorKind::TooLong => Some(digits(self.max_length.unwrap_or(MAX_LENGTH))),
            FieldErrorKind::Unknown | FieldErrorKind::ContextTooLarge => None,
        };
        FieldError { field: self.name.clone(), error, expected }
    }

    /// Checks a value against the type and the bounds of the field.
    pub(crate) fn check(&self, value: &Data) -> Result<(), FieldErrorKind> {
        let (kind, max_length) = (value.kind(), self.max_length.unwrap_or(MAX_LENGTH));
        let is_optional = self.default == Some(Data::Null);
        match value {
            Data::Null if is_optional => Ok(()),
            _ if self.kind.unify(kind) != Some(self.kind) => Err(FieldErrorKind::Type),
            Data::Int(number) if self.min.is_some_and(|min| *number < min) => Err(FieldErrorKind::TooSmall),
            Data::Int(number) if self.max.is_some_and(|max| *number > max) => Err(FieldErrorKind::TooLarge),
            Data::String(text)
                if text.len() as i64 > max_length && text.chars().count() as i64 > max_length =>
            {
                Err(FieldErrorKind::TooLong)
            }
            Data::List(items) if items.len() as i64 > max_length => Err(FieldErrorKind::TooLong),
            Data::Null | Data::Bool(_) | Data::Int(_) | Data::String(_) | Data::List(_) => Ok(()),
        }
    }

    /// The declaration of the field in normalised form.
    fn to_value(&self) -> Value {
        let (kind, items) = match self.kind.item() {
            Some(item) => ("list", Some(item.name())),
            None => (self.kind.name(), None),
        };
        let mut members = vec![member("type", Value::string(kind))];
        members.extend(items.map(|items| member("items", Value::string(items))));
        match &self.default {
            Some(Data::Null) => members.push(member("optional", Value::Bool(true))),
            Some(default) => members.push(member("default", source_of(default))),
            None => {}
        }
        for (key, number) in [("min", self.min), ("max", self.max), ("maxLength", self.max_length)] {
            members.extend(number.map(|number| member(key, Value::Int(number))));
        }
        Value::Object(members)
    }
}

/// Converts field declarations to their form in the canonical definition.
pub(crate) fn to_value(fields: &[Field]) -> Value {
    Value::Object(fields.iter().map(|field| member(&field.name, field.to_value())).collect())
}

/// A parsed JSON object. A member is `None` if no field could hold its value.
pub(crate) type Object = BTreeMap<String, Option<Data>>;

/// Parses a JSON object; `None` stands for `{}`.
pub(crate) fn parse_object(text: Option<&str>, meter: &Meter) -> Result<Object, FieldError> {
    let Some(text) = text else { return Ok(Object::new()) };
    meter.charge(text.len() / JSON_BYTES_PER_UNIT);
    // This error is only a fallback: `Command::check` has already verified that the text is a JSON object.
    let no_object = |_| FieldError { field: String::new(), error: FieldErrorKind::Type, expected: None };
    let object: Map<String, serde_json::Value> = serde_json::from_str(text).map_err(no_object)?;
    Ok(object.into_iter().map(|(name, value)| (name, Data::from_json(&value))).collect())
}

/// The position of the field `name` in `fields`, which are sorted by name.
pub(crate) fn position(fields: &[Field], name: &str) -> Option<usize> {
    fields.binary_search_by(|field| field.name.as_str().cmp(name)).ok()
}

/// Reads the values of `fields` from a JSON object and fills in defaults. Fails at the first unknown, missing or invalid field.
pub(crate) fn read_values(fields: &[Field], object: &Object, meter: &Meter) -> Result<Vec<Data>, FieldError> {
    meter.charge(FIELD_COST * fields.len());
    if let Some(unknown) = object.keys().find(|name| position(fields, name).is_none()) {
        meter.charge(SUGGESTION_COST * fields.len());
        let close = did_you_mean(unknown, fields.iter().map(|field| field.name.as_str()));
        let (field, expected) = (unknown.chars().take(MAX_NAME_CHARS).collect(), close.map(str::to_owned));
        return Err(FieldError { field, error: FieldErrorKind::Unknown, expected });
    }
    let value = |field: &Field| {
        let value = match object.get(&field.name) {
            Some(value) => value.clone().ok_or_else(|| field.misfit(FieldErrorKind::Type))?,
            None => field.default.clone().ok_or_else(|| field.misfit(FieldErrorKind::Missing))?,
        };
        meter.charge(value.check_cost());
        field.check(&value).map_err(|error| field.misfit(error))?;
        Ok(value)
    };
    let values = fields.iter().map(value).collect::<Result<Vec<_>, _>>()?;
    check_size(fields, &values).map_or(Ok(values), Err)
}

/// Returns an error that names the largest field if all values together exceed `MAX_CONTEXT_BYTES`.
pub(crate) fn check_size(fields: &[Field], values: &[Data]) -> Option<FieldError> {
    if bytes(values) <= MAX_CONTEXT_BYTES {
        return None;
    }
    let (largest, _) = fields.iter().zip(values).max_by_key(|(_, value)| value.bytes())?;
    Some(largest.misfit(FieldErrorKind::ContextTooLarge))
}

/// The total size of `values`, in bytes.
pub(crate) fn bytes(values: &[Data]) -> usize {
    values.iter().map(Data::bytes).sum()
}

/// The cost of [`bytes`].
pub(crate) fn size_cost(values: &[Data]) -> usize {
    values.iter().map(Data::size_cost).sum()
}

/// In error messages, the name of an unknown field is cut to this number of characters.
const MAX_NAME_CHARS: usize = 64;

/// The values as a JSON object. Optional fields that are not set are left out.
pub(crate) fn to_json(fields: &[Field], values: &[Data]) -> Map<String, serde_json::Value> {
    let set = fields.iter().zip(values).filter(|(_, value)| **value != Data::Null);
    set.map(|(field, value)| (field.name.clone(), value.to_json())).collect()
}

/// Reads the field declarations in `found`, and sorts them by name.
pub(crate) fn read(found: &Member, path: &str, report: &mut Report) -> Vec<Field> {
    let Some(members) = object(&found.item, path, report) else { return Vec::new() };
    if members.len() > MAX_FIELDS {
        let message = format!("there are {} fields, the limit is {MAX_FIELDS}", members.len());
        report.error(found.key_span, path, message, None);
        return Vec::new();
    }
    let mut fields: Vec<Field> =
        members.iter().filter_map(|member| field(member, &join(path, &member.key), report)).collect();
    fields.sort_by(|a, b| a.name.cmp(&b.name));
    fields
}

fn field(found: &Member, path: &str, report: &mut Report) -> Option<Field> {
    let name = found.key.as_str();
    let is_word = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if !is_word
        || name.is_empty()
        || name.len() > MAX_NAME_CHARS
        || name.starts_with(|c: char| c.is_ascii_digit())
    {
        let hint =
            Some("use ASCII letters, digits and `_`, at most 64, and no digit at the front".to_owned());
        report.error(found.key_span, path, "expressions cannot name this field", hint);
        return None;
    }
    let members = object(&found.item, path, report)?;
    check_keys(members, path, &FIELD_KEYS, report);
    let Some(written) = find(members, "type") else {
        report.error(found.key_span, path, "a field without `type`", Some(TYPES.to_owned()));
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
        let message = format!("`maxLength` is between 1 and {MAX_LENGTH}");
        report.error(found.item.span, &join(path, "maxLength"), message, None);
    }
    let mut field = Field { name: name.to_owned(), kind, default: None, min, max, max_length };
    default(members, path, &mut field, report);
    Some(field)
}

/// Reads the keys `default` and `optional` of a field declaration.
fn default(members: &[Member], path: &str, field: &mut Field, report: &mut Report) {
    let optional = find(members, "optional").is_some_and(|found| found.item.value == Value::Bool(true));
    if let Some(found) = find(members, "default") {
        let path = join(path, "default");
        let default = data_of(&found.item.value).filter(|data| *data != Data::Null);
        let error = match &default {
            Some(default) => field.check(default).err(),
            None => Some(FieldErrorKind::Type),
        };
        match error {
            _ if optional => {
                report.error(found.key_span, &path, "an optional field cannot have a default", None)
            }
            Some(error) => report.error(found.item.span, &path, format!("the default {error}"), None),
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
            let close = did_you_mean(name, known.iter().map(|(name, _)| *name));
            let hint = close.map_or_else(|| TYPES.to_owned(), |close| format!("did you mean {close:?}?"));
            report.error(found.item.span, &path, format!("unknown type {name:?}"), Some(hint));
        }
        kind
    };
    const SINGLE: [(&str, Type); 4] =
        [("string", Type::String), ("int", Type::Int), ("bool", Type::Bool), ("list", Type::EmptyList)];
    let kind = named(written, "type", &SINGLE, report)?;
    match (kind, find(members, "items")) {
        (Type::EmptyList, Some(items)) => named(items, "items", &SINGLE[..3], report)?.list(),
        (Type::EmptyList, None) => {
            let hint = Some("write `items = \"string\"`, \"int\" or \"bool\"".to_owned());
            report.error(written.item.span, path, "a list without `items`", hint);
            None
        }
        (_, Some(items)) => {
            report.error(items.key_span, &join(path, "items"), "only a list has `items`", None);
            None
        }
        (kind, None) => Some(kind),
    }
}

const TYPES: &str = "the types are \"string\", \"int\", \"bool\" and \"list\"";

/// Converts a value from the source of a definition into `Data`. `None` if no field can hold the value.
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
        Data::List(items) => Value::Array(items.iter().map(|item| source_of(item).into()).collect()),
    }
}
