//! The typed values of a context, of a payload and of expressions.

use std::sync::Arc;

use quorate_replica::state_machine::DecodeError;

use crate::meter::{COPY_BYTES_PER_UNIT, ITEMS_PER_UNIT};
use crate::wire::{fail, put_bytes, put_varint, take_text, take_varint};

/// The value of a context field, a payload field or an expression.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Data {
    /// The value of an optional field that is not set.
    Null,
    Bool(bool),
    Int(i64),
    String(Arc<str>),
    /// A list of values. Invariant: all items have the same type, and no item is null or a list.
    List(Arc<[Data]>),
}

/// The type of a value.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Type {
    Null,
    Bool,
    Int,
    String,
    BoolList,
    IntList,
    StringList,
    /// The empty list, which fits every type of list.
    EmptyList,
}

impl Type {
    /// The type as it is written in a definition.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Type::Null => "null",
            Type::Bool => "bool",
            Type::Int => "int",
            Type::String => "string",
            Type::BoolList => "a list of bool",
            Type::IntList => "a list of int",
            Type::StringList => "a list of string",
            Type::EmptyList => "an empty list",
        }
    }

    /// The type of a list whose items have this type. `None` for null and for lists.
    pub(crate) fn list(self) -> Option<Type> {
        match self {
            Type::Bool => Some(Type::BoolList),
            Type::Int => Some(Type::IntList),
            Type::String => Some(Type::StringList),
            Type::Null | Type::BoolList | Type::IntList | Type::StringList | Type::EmptyList => None,
        }
    }

    /// The type of the items of a list. `Null` for an empty list.
    pub(crate) fn item(self) -> Option<Type> {
        match self {
            Type::BoolList => Some(Type::Bool),
            Type::IntList => Some(Type::Int),
            Type::StringList => Some(Type::String),
            Type::EmptyList => Some(Type::Null),
            Type::Null | Type::Bool | Type::Int | Type::String => None,
        }
    }

    /// The type that is compatible with both `self` and `other`, if there is one. The empty list is compatible with every list type.
    pub(crate) fn unify(self, other: Type) -> Option<Type> {
        match (self, other) {
            (one, other) if one == other => Some(one),
            (Type::EmptyList, list) | (list, Type::EmptyList) if list.item().is_some() => Some(list),
            _ => None,
        }
    }
}

impl Data {
    /// The type of the value. A list without items has the type `Empty`.
    pub(crate) fn kind(&self) -> Type {
        match self {
            Data::Null => Type::Null,
            Data::Bool(_) => Type::Bool,
            Data::Int(_) => Type::Int,
            Data::String(_) => Type::String,
            Data::List(items) => items.first().and_then(|item| item.kind().list()).unwrap_or(Type::EmptyList),
        }
    }

    /// Converts a JSON value. `None` for floats, objects, nested lists and lists of several types.
    pub(crate) fn from_json(value: &serde_json::Value) -> Option<Data> {
        Some(match value {
            serde_json::Value::Null => Data::Null,
            serde_json::Value::Bool(value) => Data::Bool(*value),
            serde_json::Value::Number(number) => Data::Int(number.as_i64()?),
            serde_json::Value::String(text) => Data::String(text.as_str().into()),
            serde_json::Value::Array(items) => {
                Data::list(items.iter().map(Data::from_json).collect::<Option<_>>()?)?
            }
            serde_json::Value::Object(_) => return None,
        })
    }

    /// Builds a list. `None` if the items have different types, or are null or lists.
    pub(crate) fn list(items: Vec<Data>) -> Option<Data> {
        let kind = items.first().map(Data::kind);
        let fits =
            kind.is_none_or(|kind| kind.list().is_some() && items.iter().all(|item| item.kind() == kind));
        fits.then(|| Data::List(items.into()))
    }

    /// The size of the value, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Data::Null | Data::Bool(_) | Data::Int(_) => NUMBER_BYTES,
            Data::String(text) => NUMBER_BYTES + text.len(),
            Data::List(items) => match items.first() {
                Some(Data::String(_)) => items.iter().map(Data::bytes).sum(),
                _ => NUMBER_BYTES * items.len(),
            },
        }
    }

    /// The cost of [`Data::bytes`], which has to scan a list of strings.
    pub(crate) fn size_cost(&self) -> usize {
        match self {
            Data::List(items) if self.kind() == Type::StringList => items.len() / ITEMS_PER_UNIT,
            Data::Null | Data::Bool(_) | Data::Int(_) | Data::String(_) | Data::List(_) => 0,
        }
    }

    /// The cost of validating the value against a field, which may count the characters of a string.
    pub(crate) fn check_cost(&self) -> usize {
        if let Data::String(text) = self { text.len() / COPY_BYTES_PER_UNIT } else { self.size_cost() }
    }

    pub(crate) fn to_json(&self) -> serde_json::Value {
        match self {
            Data::Null => serde_json::Value::Null,
            Data::Bool(value) => (*value).into(),
            Data::Int(number) => (*number).into(),
            Data::String(text) => (&**text).into(),
            Data::List(items) => items.iter().map(Data::to_json).collect(),
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Data::Null => out.push(0),
            Data::Bool(value) => out.push(1 + u8::from(*value)),
            Data::Int(number) => {
                out.push(3);
                put_varint(out, number.cast_unsigned());
            }
            Data::String(text) => {
                out.push(4);
                put_bytes(out, text.as_bytes());
            }
            Data::List(items) => {
                out.push(5);
                put_varint(out, items.len() as u64);
                items.iter().for_each(|item| item.encode(out));
            }
        }
    }

    /// Decodes a value from the start of `rest`. Lists cannot be nested, so no recursion is needed.
    pub(crate) fn decode(rest: &mut &[u8]) -> Result<Data, DecodeError> {
        let (kind, after) = rest.split_first().ok_or_else(|| fail("a value ends early"))?;
        *rest = after;
        if *kind != 5 {
            return Data::decode_single(*kind, rest);
        }
        let mut items = Vec::new();
        for _ in 0..take_varint(rest)? {
            let (kind, after) = rest.split_first().ok_or_else(|| fail("a list ends early"))?;
            *rest = after;
            items.push(Data::decode_single(*kind, rest)?);
        }
        Data::list(items).ok_or_else(|| fail("a list of several types"))
    }

    fn decode_single(kind: u8, rest: &mut &[u8]) -> Result<Data, DecodeError> {
        match kind {
            0 => Ok(Data::Null),
            1 | 2 => Ok(Data::Bool(kind == 2)),
            3 => Ok(Data::Int(take_varint(rest)?.cast_signed())),
            4 => Ok(Data::String(take_text(rest)?.into())),
            _ => Err(fail("an unknown kind of value")),
        }
    }
}

const NUMBER_BYTES: usize = 8;
