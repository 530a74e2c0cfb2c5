//! The encoding of an instance's context: a flat sequence of parts, with each list or map followed
//! by its contents. serde thus never recurses, and the decoder can limit the nesting depth.

use std::fmt;

use quorate_definition::expr::{Data, Double, Duration, Timestamp};
use quorate_definition::field::{MAX_FIELDS, MAX_TYPE_DEPTH};
use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[derive(Copy, Clone, Serialize, Deserialize)]
pub(crate) enum Part<'a> {
    Null,
    Bool(bool),
    Int(i64),
    String(&'a str),
    Double(f64),
    Timestamp(i64, u32),
    Duration(i64),
    Json(&'a str),
    /// The start of a list. This many items follow.
    List(usize),
    /// The start of a map. This many pairs of a string key and a value follow.
    Map(usize),
}

/// Passes `value` to `write` as a flat sequence, with each list or map before its contents.
pub(crate) fn flatten<'a, E>(
    value: &'a Data,
    write: &mut impl FnMut(Part<'a>) -> Result<(), E>,
) -> Result<(), E> {
    match value {
        Data::Null => write(Part::Null),
        Data::Bool(value) => write(Part::Bool(*value)),
        Data::Int(number) => write(Part::Int(*number)),
        Data::String(text) => write(Part::String(text)),
        Data::Double(number) => write(Part::Double(number.get())),
        Data::Timestamp(time) => write(Part::Timestamp(time.seconds(), time.nanos())),
        Data::Duration(length) => write(Part::Duration(length.0)),
        Data::Json(text) => write(Part::Json(text)),
        Data::List(items) => {
            write(Part::List(items.len()))?;
            items.iter().try_for_each(|item| flatten(item, write))
        }
        Data::Map(entries) => {
            write(Part::Map(entries.len()))?;
            entries.iter().try_for_each(|(key, value)| {
                write(Part::String(key))?;
                flatten(value, write)
            })
        }
    }
}

pub(crate) fn serialize<S: Serializer>(values: &[Data], out: S) -> Result<S::Ok, S::Error> {
    let is_container = |value: &Data| matches!(value, Data::List(_) | Data::Map(_));
    let count = values.iter().map(|value| value.parts() + usize::from(is_container(value))).sum();
    let mut parts = out.serialize_seq(Some(count))?;
    for value in values {
        flatten(value, &mut |part| parts.serialize_element(&part))?;
    }
    parts.end()
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(source: D) -> Result<Box<[Data]>, D::Error> {
    source.deserialize_seq(Context)
}

struct Context;

impl<'de> Visitor<'de> for Context {
    type Value = Box<[Data]>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a context")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Box<[Data]>, A::Error> {
        let mut values = Vec::with_capacity(parts.size_hint().unwrap_or(0).min(MAX_FIELDS));
        while let Some(part) = parts.next_element()? {
            values.push(build(part, &mut parts, 1)?);
        }
        Ok(values.into())
    }
}

/// Decodes the value that starts with `first`. A list or a map reads its contents from `rest`.
fn build<'de, A: SeqAccess<'de>>(
    first: Part<'de>,
    rest: &mut A,
    depth: usize,
) -> Result<Data, A::Error> {
    let invalid = || A::Error::custom("invalid value in a context");
    let next = |rest: &mut A| {
        let part = rest.next_element()?.filter(|_| depth < MAX_TYPE_DEPTH);
        build(part.ok_or_else(invalid)?, rest, depth + 1)
    };
    Ok(match first {
        Part::Null => Data::Null,
        Part::Bool(value) => Data::Bool(value),
        Part::Int(number) => Data::Int(number),
        Part::String(text) => Data::String(text.into()),
        Part::Double(number) => Data::Double(Double::new(number).ok_or_else(invalid)?),
        Part::Timestamp(seconds, nanos) => {
            Data::Timestamp(Timestamp::new(seconds, nanos).ok_or_else(invalid)?)
        }
        Part::Duration(nanos) => Data::Duration(Duration(nanos)),
        Part::Json(text) => Data::Json(text.into()),
        Part::List(count) => Data::List((0..count).map(|_| next(rest)).collect::<Result<_, _>>()?),
        Part::Map(count) => {
            let mut entries: Vec<(std::sync::Arc<str>, Data)> = Vec::new();
            for _ in 0..count {
                let Data::String(key) = next(rest)? else { return Err(invalid()) };
                if entries.last().is_some_and(|(last, _)| *last >= key) {
                    return Err(invalid());
                }
                entries.push((key, next(rest)?));
            }
            Data::Map(entries.into())
        }
    })
}
