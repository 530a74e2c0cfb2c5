//! The events that tasks cause, and the fields that expressions read from them.

use std::sync::{Arc, LazyLock};

use crate::expr::field::{self, Field, FieldError};
use crate::expr::object::{JsonError, Object, parse_object};
use crate::expr::{Data, Type};
use crate::foundation::meter::Meter;

/// The fields of `event` in `onError`, which are the same for all tasks.
pub(crate) static ERROR_FIELDS: LazyLock<[Field; 1]> = LazyLock::new(|| {
    let members = vec![Field::new("code", Type::String), Field::new("message", Type::String)];
    [Field::object("error", members)]
});

/// An event that the cluster raises, ready for guards and assignments to read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TaskEvent<'d> {
    /// `(done NAME)`, `(error NAME)`, `(compensated)` or `send.rejected`.
    pub name: Arc<str>,
    /// The fields of `event` with which the transitions were parsed.
    pub fields: &'d [Field],
    /// The value of each field, for [`Scope::event`](crate::expr::Scope::event).
    pub values: Vec<Data>,
}

impl TaskEvent<'_> {
    /// Returns an event without fields.
    pub fn empty(name: &str) -> TaskEvent<'static> {
        TaskEvent { name: name.into(), fields: &[], values: Vec::new() }
    }

    /// Returns the values as a JSON object, such as `{"output":{"id":"ch_1"}}`.
    pub fn to_json(&self) -> String {
        field::to_text(self.fields, &self.values)
    }
}

/// The output of a task does not match its declaration.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OutputError {
    /// The text cannot be read.
    #[error("invalid output: {0}")]
    Json(#[from] JsonError),
    /// A declared field is missing, invalid or too large. Its path starts with `output` or `item`,
    /// or is the name of a list that cannot hold all entries.
    #[error(transparent)]
    Field(#[from] FieldError),
}

/// Parses the JSON that a worker or a child has reported, unless `declared` has no members.
pub(crate) fn parse_output(
    declared: &Field,
    output: Option<&str>,
    meter: &Meter,
) -> Result<Data, OutputError> {
    if declared.members().is_empty() {
        return Ok(Data::Map(Arc::default()));
    }
    let object = match output {
        Some(text) if text.trim() != "null" => parse_object(text, meter)?,
        Some(_) | None => Object::new(),
    };
    let members = object.into_iter().map(|(name, value)| (name.into(), value));
    Ok(Data::Map(members.collect()))
}

/// Returns the value of `event.error`.
pub(crate) fn error_value(code: &str, message: &str) -> Data {
    Data::Map([text_member("code", code), text_member("message", message)].into())
}

fn text_member(name: &str, text: &str) -> (Arc<str>, Data) {
    (name.into(), Data::String(text.into()))
}
