//! The declared fields of a context or a payload, and the validation of their values.
//!
//! Fields are sorted by name. A context is a slice of [`Data`] in the same order.

pub(crate) mod compare;
mod conform;
mod derive;

use std::sync::Arc;

use serde_json::Map;

use serde::{Deserialize, Serialize};

use crate::expr::data::write_object;
use crate::expr::field::conform::Conformer;
use crate::expr::object::{MAX_OPAQUE_DEPTH, Object, parse_value};
use crate::expr::{Data, Double, Expression, Kind, Timestamp, Type};
use crate::foundation::meter::{FIELD_COST, Meter};
use crate::foundation::names::MAX_NAME_BYTES;
use crate::foundation::quote::quoted;

/// The maximum number of fields in a context, a payload or an object.
pub const MAX_FIELDS: usize = 64;
/// The maximum nesting of a type: 1 for `int`, 2 for a list of integers.
pub const MAX_TYPE_DEPTH: usize = 8;
/// The maximum number of declarations in one field, including its own.
pub(crate) const MAX_TYPE_PARTS: usize = 256;
/// The default and the upper bound of `maxLength` for a list or a map.
pub(crate) const MAX_ITEMS: usize = 4_096;
/// The maximum total size of a context. Without it, lists could grow with every transition.
pub(crate) const MAX_CONTEXT_BYTES: usize = 256 * 1024;

/// The declaration of a context field, a payload field, or a part of one.
///
/// Clones share their parts, because each invocation and each state can hold a clone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Field {
    /// The name by which expressions refer to the field. Empty for the items of a list or a map.
    pub name: String,
    /// The declared type.
    pub kind: Type,
    /// The value of an omitted field: [`Data::Null`] if it is optional, `None` if it is required or
    /// has a computed default.
    pub default: Option<Data>,
    /// The `defaultExpr` of a context field. The expression reads only fields without a
    /// `defaultExpr`.
    pub computed_default: Option<Arc<Expression>>,
    /// Whether the context field is `internal`, so that no value can be given for it at creation.
    pub is_internal: bool,
    /// What the field means, for readers of the definition.
    pub description: Option<String>,
    pub(crate) min: Option<Data>,
    pub(crate) max: Option<Data>,
    /// In characters for a string, in items for a list or a map.
    pub(crate) max_length: Option<i64>,
    /// The values of an enum, sorted. Empty for other types.
    pub(crate) values: Arc<[String]>,
    /// The members of an object, sorted by name, or the one declaration of items.
    pub(crate) parts: Arc<[Field]>,
    /// The number of members that are not optional.
    pub(crate) always_set: usize,
}

/// The constraint that a value violates. The message continues a sentence that starts with the
/// field's name.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum FieldErrorKind {
    /// A required field of this type is missing.
    #[error("is required and must be {}", expected(*.0))]
    Missing(Kind),
    /// The definition does not declare the field.
    #[error("is not declared")]
    Unknown,
    /// The value does not have this type.
    #[error("must be {}", expected(*.0))]
    WrongType(Kind),
    /// The value is below this minimum.
    #[error("must be at least {0}")]
    TooSmall(String),
    /// The value is above this maximum.
    #[error("must be at most {0}")]
    TooLarge(String),
    /// The string has more than this many characters.
    #[error("must have at most {0} characters")]
    TooLong(i64),
    /// The list or map has more than this many items.
    #[error("must have at most {0} items")]
    TooManyItems(i64),
    /// The fields are too large in total, and this one is the largest.
    #[error("exceeds the total size limit of {} KiB; store large data elsewhere and pass a reference", MAX_CONTEXT_BYTES / 1024)]
    ContextTooLarge,
    /// The string is not a value of the enum. The text lists the first few of them.
    #[error("must be one of {0}")]
    NotListed(String),
    /// Opaque JSON is nested too deeply.
    #[error("must be nested at most {MAX_OPAQUE_DEPTH} levels deep")]
    TooDeep,
    /// A computed key is one that serde_json reserves.
    #[error("has a reserved key")]
    ReservedKey,
    /// A value is given for an internal field of a new instance.
    #[error("is internal, and cannot be set at creation")]
    Internal,
}

fn expected(kind: Kind) -> &'static str {
    if kind == Kind::Timestamp {
        "an RFC 3339 timestamp, such as 2030-01-31T09:00:00Z"
    } else if kind == Kind::Duration {
        "a duration, such as 15m or 0.5s"
    } else {
        kind.name()
    }
}

/// A value that violates the declaration of its field.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
#[error("field {} {kind}", quoted(.field))]
pub struct FieldError {
    /// The path of the value, such as `items[2].qty`. Each name in it is cut to 64 characters.
    pub field: String,
    /// The violated constraint.
    pub kind: FieldErrorKind,
}

impl Field {
    /// Declares a required field of a type that has no parameters.
    pub(crate) fn new(name: &str, kind: Type) -> Field {
        Field {
            name: name.to_owned(),
            kind,
            default: None,
            computed_default: None,
            is_internal: false,
            min: None,
            max: None,
            max_length: None,
            values: Arc::default(),
            parts: Arc::default(),
            always_set: 0,
            description: None,
        }
    }

    /// Whether the field or a part of it has a `min`, a `max` or `values`.
    pub fn is_bounded(&self) -> bool {
        let has_range = self.min.is_some() || self.max.is_some();
        has_range || !self.values.is_empty() || self.parts.iter().any(Field::is_bounded)
    }

    /// Whether the field can be unset.
    pub fn is_optional(&self) -> bool {
        matches!(self.default, Some(Data::Null))
    }

    /// Returns the declaration of the items of a list or the values of a map.
    pub fn item(&self) -> Option<&Field> {
        self.parts.first().filter(|_| !matches!(self.kind, Type::Object(_)))
    }

    /// Returns the declarations of the members of an object, sorted by name. Other types have none.
    pub fn members(&self) -> &[Field] {
        if let Type::Object(_) = self.kind { &self.parts } else { &[] }
    }

    /// Returns the declaration of a member of an object.
    pub fn member(&self, name: &str) -> Option<&Field> {
        let members = self.members();
        Some(&members[position(members, name)?])
    }

    /// Returns the values of an enum, sorted. Other types have none.
    pub fn values(&self) -> &[String] {
        &self.values
    }

    /// Whether the field is not an enum, or has this value.
    pub(crate) fn permits(&self, text: &str) -> bool {
        self.values.is_empty() || self.values.binary_search_by(|it| it.as_str().cmp(text)).is_ok()
    }

    /// The values of an enum, for a message.
    pub(crate) fn listed_values(&self) -> String {
        const MAX_LISTED: usize = 12;
        let listed = self.values.iter().take(MAX_LISTED).map(|value| quoted(value));
        let more = (self.values.len() > MAX_LISTED).then(|| "...".to_owned());
        listed.chain(more).collect::<Vec<_>>().join(", ")
    }

    /// Returns an error of the given kind for this field.
    pub fn error(&self, kind: FieldErrorKind) -> FieldError {
        FieldError { field: self.name.clone(), kind }
    }

    /// Checks a value from JSON or from an expression, and returns it as it is stored: with
    /// timestamps and durations parsed, defaults filled in, and so on.
    ///
    /// # Errors
    /// Returns the first violated constraint.
    #[inline]
    pub fn accept(&self, value: Data, meter: &Meter) -> Result<Data, FieldError> {
        self.conform(value, Conformer::default(), meter)
    }

    /// Like [`accept`](Self::accept), for the value of an older version of the field. Drops the
    /// members of objects that are no longer declared.
    ///
    /// # Errors
    /// Returns the first violated constraint.
    pub fn inherit(&self, value: Data, meter: &Meter) -> Result<Data, FieldError> {
        let mut conformer = Conformer::default();
        conformer.drops_unknown = true;
        self.conform(value, conformer, meter)
    }

    /// Like [`inherit`](Self::inherit), for the record of something that has happened. No default is
    /// filled in, because that would make up a part of the record.
    pub(crate) fn restore(&self, value: Data, meter: &Meter) -> Result<Data, FieldError> {
        let mut conformer = Conformer::default();
        conformer.drops_unknown = true;
        conformer.ignores_defaults = true;
        self.conform(value, conformer, meter)
    }

    #[inline]
    fn conform(&self, value: Data, mut how: Conformer, meter: &Meter) -> Result<Data, FieldError> {
        let conformed = how.value(self, &value);
        meter.charge(how.cost());
        Ok(conformed.map_err(|violation| violation.of(self))?.unwrap_or(value))
    }

    /// Whether `value` is valid for the field as it is.
    #[inline]
    pub fn holds(&self, value: &Data) -> bool {
        matches!(Conformer::default().value(self, value), Ok(None))
    }

    /// Converts a text, such as a cell of a CSV file, to the JSON of a valid value.
    ///
    /// Accepts what databases and data frames export: `t`, `yes` or `1` for a boolean, `30.0` for
    /// an integer, and [loose timestamps](Timestamp::parse_loose). Lists, maps, objects and opaque
    /// values are JSON. An empty text is the empty string; callers may prefer to omit the field.
    ///
    /// # Errors
    /// If the text does not spell a value of the type, or the value violates a constraint.
    pub fn parse_text(&self, text: &str) -> Result<serde_json::Value, FieldError> {
        let trimmed = text.trim();
        let value = match self.kind {
            Type::String => Some(Data::String(text.into())),
            Type::Duration => Some(Data::String(trimmed.into())),
            Type::Timestamp => Timestamp::parse_loose(trimmed).map(Data::Timestamp),
            Type::Bool => match trimmed.to_ascii_lowercase().as_str() {
                "true" | "t" | "yes" | "1" => Some(Data::Bool(true)),
                "false" | "f" | "no" | "0" => Some(Data::Bool(false)),
                _ => None,
            },
            Type::Int => {
                let (whole, fraction) = trimmed.split_once('.').unwrap_or((trimmed, ""));
                whole.parse().ok().filter(|_| fraction.bytes().all(|it| it == b'0')).map(Data::Int)
            }
            Type::Double => trimmed.parse().ok().and_then(Double::new).map(Data::Double),
            Type::Never | Type::Null => None,
            Type::Json | Type::List(_) | Type::Map(_) | Type::Object(_) => {
                parse_value(text).filter(|_| quorate_api::strict::check_json(text).is_ok())
            }
        };
        let value = value.ok_or_else(|| self.error(FieldErrorKind::WrongType(self.kind.kind())))?;
        Ok(self.accept(value, &Meter::default())?.to_json())
    }
}

/// Whether an expression can write `name` after a dot.
pub fn is_identifier(name: &str) -> bool {
    name.starts_with(|c: char| !c.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Returns the index of the field called `name`.
pub fn position(fields: &[Field], name: &str) -> Option<usize> {
    fields.binary_search_by(|field| field.name.as_str().cmp(name)).ok()
}

/// Reads the values of `fields` from a JSON object, and fills in literal defaults. An omitted
/// field with a [computed default](Field::computed_default) is left as [`Data::Null`].
///
/// # Errors
/// Returns the first undeclared, missing or invalid field.
pub fn read_values(
    fields: &[Field],
    object: &Object,
    meter: &Meter,
) -> Result<Vec<Data>, FieldError> {
    meter.charge(FIELD_COST * fields.len());
    if let Some(unknown) = object.keys().find(|name| position(fields, name).is_none()) {
        let field = unknown.chars().take(MAX_NAME_BYTES).collect();
        return Err(FieldError { field, kind: FieldErrorKind::Unknown });
    }
    let value = |field: &Field| match (object.get(&field.name), &field.default) {
        (Some(value), _) => field.accept(value.clone(), meter),
        (None, Some(default)) => {
            meter.charge(default.size_cost());
            Ok(default.clone())
        }
        (None, None) if field.computed_default.is_some() => Ok(Data::Null),
        (None, None) => Err(field.error(FieldErrorKind::Missing(field.kind.kind()))),
    };
    let mut size = RunningSize::default();
    fields.iter().map(|field| size.add(&field.name, value(field)?)).collect()
}

/// The total size of values that are made one after another. A single value can reach the total
/// limit, so calling [`check_size`] only at the end would first allocate far too much.
#[derive(Default, Debug)]
pub struct RunningSize<'a> {
    bytes: usize,
    /// The size and the field of the largest value.
    largest: (usize, &'a str),
}

impl<'a> RunningSize<'a> {
    /// Counts a value of the field `name`, and returns it.
    ///
    /// # Errors
    /// Names the largest field so far if the total exceeds 256 KiB.
    #[inline]
    pub fn add(&mut self, name: &'a str, value: Data) -> Result<Data, FieldError> {
        let bytes = value.bytes();
        self.bytes += bytes;
        if bytes >= self.largest.0 {
            self.largest = (bytes, name);
        }
        if self.bytes > MAX_CONTEXT_BYTES {
            let field = self.largest.1.to_owned();
            return Err(FieldError { field, kind: FieldErrorKind::ContextTooLarge });
        }
        Ok(value)
    }
}

/// Checks the total size of `values`.
///
/// # Errors
/// Names the largest field if the total exceeds 256 KiB.
pub fn check_size(fields: &[Field], values: &[Data]) -> Result<(), FieldError> {
    if bytes(values) <= MAX_CONTEXT_BYTES {
        return Ok(());
    }
    let largest = fields.iter().zip(values).max_by_key(|(_, value)| value.bytes());
    largest.map_or(Ok(()), |(field, _)| Err(field.error(FieldErrorKind::ContextTooLarge)))
}

/// Returns the total size of `values`, in bytes.
pub fn bytes(values: &[Data]) -> usize {
    values.iter().map(Data::bytes).sum()
}

/// Returns the cost of calling [`bytes`], in meter units.
pub fn size_cost(values: &[Data]) -> usize {
    values.iter().map(Data::size_cost).sum()
}

/// Converts `values` to a JSON object, omitting optional fields that are not set.
///
/// Keys are inserted in sorted order, so the order is the same with and without serde_json's
/// `preserve_order`.
pub fn to_json(fields: &[Field], values: &[Data]) -> Map<String, serde_json::Value> {
    let set = fields.iter().zip(values).filter(|(_, value)| **value != Data::Null);
    set.map(|(field, value)| (field.name.clone(), value.to_json())).collect()
}

/// Returns the JSON text of [`to_json`], without whitespace.
pub(crate) fn to_text(fields: &[Field], values: &[Data]) -> String {
    let mut text = Vec::new();
    write_json(fields, values, &mut text);
    String::from_utf8(text).expect("JSON is UTF-8")
}

/// Appends the JSON text of [`to_json`] to `out`, without whitespace and without building a map.
pub fn write_json(fields: &[Field], values: &[Data], out: &mut Vec<u8>) {
    let set = fields.iter().zip(values).filter(|(_, value)| !matches!(value, Data::Null));
    write_object(set.map(|(field, value)| (field.name.as_str(), value)), out);
}
