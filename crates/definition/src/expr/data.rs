//! The typed values of a context, of a payload and of expressions.

use std::sync::Arc;

use crate::meter::{COPY_BYTES_PER_UNIT, ITEMS_PER_UNIT};

/// The value of a context field, a payload field or an expression.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Data {
    /// An optional field that is not set.
    Null,
    /// A boolean.
    Bool(bool),
    /// A 64-bit signed integer.
    Int(i64),
    /// A UTF-8 string.
    String(Arc<str>),
    /// A list of booleans, of integers or of strings. Build it with [`Data::list`].
    List(Arc<[Data]>),
}

/// The static type of a field or an expression. Replies store the discriminant, so add new variants
/// at the end.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Type {
    /// The type of `null`.
    Null,
    /// `bool`.
    Bool,
    /// `int`.
    Int,
    /// `string`.
    String,
    /// A list of booleans.
    BoolList,
    /// A list of integers.
    IntList,
    /// A list of strings.
    StringList,
    /// The type of `[]`, which is compatible with every list type.
    EmptyList,
}

impl Type {
    /// Describes the type for an error message, as in "must be an integer".
    pub fn name(self) -> &'static str {
        match self {
            Type::Null => "null",
            Type::Bool => "a boolean",
            Type::Int => "an integer",
            Type::String => "a string",
            Type::BoolList => "a list of booleans",
            Type::IntList => "a list of integers",
            Type::StringList => "a list of strings",
            Type::EmptyList => "an empty list",
        }
    }

    /// The type of a list whose items have this type. `None` for null and for lists.
    pub(crate) fn list(self) -> Option<Type> {
        match self {
            Type::Bool => Some(Type::BoolList),
            Type::Int => Some(Type::IntList),
            Type::String => Some(Type::StringList),
            Type::Null | Type::BoolList | Type::IntList | Type::StringList | Type::EmptyList => {
                None
            }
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

    /// The type that is compatible with both `self` and `other`, if there is one. The empty list is
    /// compatible with every list type.
    pub(crate) fn unify(self, other: Type) -> Option<Type> {
        match (self, other) {
            (one, other) if one == other => Some(one),
            (Type::EmptyList, list) | (list, Type::EmptyList) if list.item().is_some() => {
                Some(list)
            }
            _ => None,
        }
    }
}

impl Data {
    /// Returns the type of the value.
    pub fn kind(&self) -> Type {
        match self {
            Data::Null => Type::Null,
            Data::Bool(_) => Type::Bool,
            Data::Int(_) => Type::Int,
            Data::String(_) => Type::String,
            Data::List(items) => {
                items.first().and_then(|item| item.kind().list()).unwrap_or(Type::EmptyList)
            }
        }
    }

    /// Builds a list. `None` if the items have different types, or are null or lists.
    pub fn list(items: Vec<Data>) -> Option<Data> {
        let kind = items.first().map(Data::kind);
        let fits = kind.is_none_or(|kind| {
            kind.list().is_some() && items.iter().all(|item| item.kind() == kind)
        });
        fits.then(|| Data::List(items.into()))
    }

    /// Returns the size that counts towards memory limits, in bytes: 8 per scalar, plus the length
    /// of each string.
    pub fn bytes(&self) -> usize {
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
    pub fn size_cost(&self) -> usize {
        match self {
            Data::List(items) if self.kind() == Type::StringList => items.len() / ITEMS_PER_UNIT,
            Data::Null | Data::Bool(_) | Data::Int(_) | Data::String(_) | Data::List(_) => 0,
        }
    }

    /// The cost of validating the value against a field, which may count the characters of a
    /// string.
    pub fn check_cost(&self) -> usize {
        if let Data::String(text) = self {
            text.len() / COPY_BYTES_PER_UNIT
        } else {
            self.size_cost()
        }
    }

    /// Converts the value to JSON.
    pub fn to_json(&self) -> serde_json::Value {
        match self {
            Data::Null => serde_json::Value::Null,
            Data::Bool(value) => (*value).into(),
            Data::Int(number) => (*number).into(),
            Data::String(text) => (&**text).into(),
            Data::List(items) => items.iter().map(Data::to_json).collect(),
        }
    }
}

const NUMBER_BYTES: usize = 8;
