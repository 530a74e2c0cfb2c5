//! The declared fields of a context or a payload, and the validation of their values.
//!
//! Fields are sorted by name. A context is a slice of [`Data`] in the same order.

use serde_json::Map;

use crate::check::wording::quoted;
use crate::expr::data::{Data, Type};
use crate::meter::{FIELD_COST, Meter};
use crate::names::MAX_NAME_BYTES;
use crate::object::Object;

/// The maximum number of fields in a context or a payload.
pub const MAX_FIELDS: usize = 64;
/// The default and the upper bound of `maxLength`.
pub(crate) const MAX_LENGTH: i64 = 4_096;
/// The maximum total size of a context. Without it, lists could grow with every transition.
const MAX_CONTEXT_BYTES: usize = 256 * 1024;

/// The declaration of a context field or a payload field.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Field {
    /// The name by which expressions refer to the field.
    pub name: String,
    /// The declared type.
    pub kind: Type,
    /// The value of an omitted field: [`Data::Null`] if it is optional, `None` if it is required.
    pub default: Option<Data>,
    pub(crate) min: Option<i64>,
    pub(crate) max: Option<i64>,
    /// In characters for a string, in items for a list.
    pub(crate) max_length: Option<i64>,
}

/// The constraint that a value violates. The message continues a sentence that starts with the
/// field's name.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FieldErrorKind {
    /// A required field of this type is missing.
    #[error("is required and must be {}", .0.name())]
    Missing(Type),
    /// The definition does not declare the field.
    #[error("is not declared")]
    Unknown,
    /// The value does not have this type.
    #[error("must be {}", .0.name())]
    WrongType(Type),
    /// The integer is below this minimum.
    #[error("must be at least {0}")]
    TooSmall(i64),
    /// The integer is above this maximum.
    #[error("must be at most {0}")]
    TooLarge(i64),
    /// The string has more than this many characters.
    #[error("must have at most {0} characters")]
    TooLong(i64),
    /// The list has more than this many items.
    #[error("must have at most {0} items")]
    TooManyItems(i64),
    /// The fields are too large in total, and this one is the largest.
    #[error("exceeds the total size limit of {} KiB", MAX_CONTEXT_BYTES / 1024)]
    ContextTooLarge,
}

/// A value that violates the declaration of its field.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("field {} {kind}", quoted(.field))]
pub struct FieldError {
    /// The name of the field. The name of an undeclared field is cut to 64 characters.
    pub field: String,
    /// The violated constraint.
    pub kind: FieldErrorKind,
}

impl Field {
    /// Whether the field has a `min` or a `max`.
    pub fn is_bounded(&self) -> bool {
        self.min.is_some() || self.max.is_some()
    }

    /// Returns an error of the given kind for this field.
    pub fn error(&self, kind: FieldErrorKind) -> FieldError {
        FieldError { field: self.name.clone(), kind }
    }

    /// Checks `value` against the type and the bounds of the field.
    ///
    /// # Errors
    /// Returns the first violated constraint.
    pub fn check(&self, value: &Data) -> Result<(), FieldErrorKind> {
        let (min, max) = (self.min.unwrap_or(i64::MIN), self.max.unwrap_or(i64::MAX));
        let max_length = self.max_length.unwrap_or(MAX_LENGTH);
        let exceeds = |length: usize| length as i64 > max_length;
        match value {
            Data::Null if self.default == Some(Data::Null) => Ok(()),
            _ if self.kind.unify(value.kind()) != Some(self.kind) => {
                Err(FieldErrorKind::WrongType(self.kind))
            }
            Data::Int(number) if *number < min => Err(FieldErrorKind::TooSmall(min)),
            Data::Int(number) if *number > max => Err(FieldErrorKind::TooLarge(max)),
            Data::String(text) if exceeds(text.len()) && exceeds(text.chars().count()) => {
                Err(FieldErrorKind::TooLong(max_length))
            }
            Data::List(items) if exceeds(items.len()) => {
                Err(FieldErrorKind::TooManyItems(max_length))
            }
            Data::Null | Data::Bool(_) | Data::Int(_) | Data::String(_) | Data::List(_) => Ok(()),
        }
    }
}

/// Returns the index of the field called `name`.
pub fn position(fields: &[Field], name: &str) -> Option<usize> {
    fields.binary_search_by(|field| field.name.as_str().cmp(name)).ok()
}

/// Reads the values of `fields` from a JSON object, and fills in defaults.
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
    let value = |field: &Field| {
        let value = match object.get(&field.name) {
            Some(value) => value.clone().ok_or(FieldErrorKind::WrongType(field.kind))?,
            None => field.default.clone().ok_or(FieldErrorKind::Missing(field.kind))?,
        };
        meter.charge(value.check_cost());
        field.check(&value).map(|()| value)
    };
    let values = fields.iter().map(|field| value(field).map_err(|kind| field.error(kind)));
    let values = values.collect::<Result<Vec<_>, _>>()?;
    check_size(fields, &values)?;
    Ok(values)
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

/// Appends the JSON text of [`to_json`] to `out`, without whitespace and without building a map.
///
/// The text is stored, so it is written here and not by a library whose escaping could change.
pub fn write_json(fields: &[Field], values: &[Data], out: &mut Vec<u8>) {
    out.push(b'{');
    let set = fields.iter().zip(values).filter(|(_, value)| **value != Data::Null);
    for (number, (field, value)) in set.enumerate() {
        if number > 0 {
            out.push(b',');
        }
        write_string(&field.name, out);
        out.push(b':');
        write_value(value, out);
    }
    out.push(b'}');
}

fn write_value(value: &Data, out: &mut Vec<u8>) {
    match value {
        Data::Null => out.extend_from_slice(b"null"),
        Data::Bool(true) => out.extend_from_slice(b"true"),
        Data::Bool(false) => out.extend_from_slice(b"false"),
        Data::Int(number) => out.extend_from_slice(itoa::Buffer::new().format(*number).as_bytes()),
        Data::String(text) => write_string(text, out),
        Data::List(items) => {
            out.push(b'[');
            for (number, item) in items.iter().enumerate() {
                if number > 0 {
                    out.push(b',');
                }
                write_value(item, out);
            }
            out.push(b']');
        }
    }
}

/// Writes a JSON string with the escapes of RFC 8785, section 3.2.2.2.
fn write_string(text: &str, out: &mut Vec<u8>) {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    out.push(b'"');
    let mut rest = text.as_bytes();
    while let Some(at) = rest.iter().position(|byte| matches!(byte, 0..0x20 | b'"' | b'\\')) {
        out.extend_from_slice(&rest[..at]);
        out.push(b'\\');
        match rest[at] {
            byte @ (b'"' | b'\\') => out.push(byte),
            0x08 => out.push(b'b'),
            b'\t' => out.push(b't'),
            b'\n' => out.push(b'n'),
            0x0c => out.push(b'f'),
            b'\r' => out.push(b'r'),
            byte => {
                let (high, low) = (HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 0xf)]);
                out.extend_from_slice(&[b'u', b'0', b'0', high, low]);
            }
        }
        rest = &rest[at + 1..];
    }
    out.extend_from_slice(rest);
    out.push(b'"');
}
