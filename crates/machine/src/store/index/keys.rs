//! The keys of declared indexes. Each starts with `INDEX`, its generation and its kind.
//!
//! | kind | rest of the key | value |
//! |---|---|---|
//! | `Field` | filter, state, id | nothing |
//! | `Queue` | state, filter, rank | id |
//! | `Member` | lane, rank | id |
//! | `Lane` | lane | the rank and the id of its first member |
//! | `Head` | gate, filter, rank | the group and the id of the first member of a lane |
//! | `Group` | group | whether it is full, and how many lanes it has |
//!
//! ```text
//! filter = 0 | number of an indexed field, value
//! rank   = sort keys, event with which the instance entered its state (or joined its sequence)
//! group  = gate, limit.max, value of the limit.per field
//! lane   = group, filter | SEQUENCE, value
//! ```
//!
//! No part is a prefix of another one of its type, and none starts with `0xff`.

use std::convert::Infallible;

use quorate_definition::Hash;
use quorate_definition::expr::Data;
use quorate_store::Slice;

use crate::store::values::flatten;
use crate::store::{View, encode, key};

pub(crate) type Bytes = Vec<u8>;

/// The filter that every instance passes.
pub(crate) const NO_FILTER: &[u8] = &[0];
/// A longer value is replaced by its hash.
const MAX_VALUE_BYTES: u8 = 40;
/// Strings sort by this many bytes.
const MAX_SORTED_BYTES: usize = 128;
const SEQUENCE: u8 = 0xfe;
const NOT_SET: u8 = 0xfe;

#[derive(Copy, Clone)]
pub(crate) enum Kind {
    Field,
    Queue,
    Member,
    Lane,
    Head,
    Group,
}

/// Identifies one set of indexes, which is built and removed as a whole. Never reused.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Generation(pub(super) u64);

impl Generation {
    pub(super) fn prefix(self) -> Bytes {
        // A varint, because the table compares the first bytes of a key fastest.
        let mut prefix = Vec::with_capacity(96);
        prefix.push(key::INDEX);
        encode(&self.0, &mut prefix);
        prefix
    }

    pub(crate) fn key(self, kind: Kind, parts: &[&[u8]]) -> Bytes {
        let mut key = self.prefix();
        key.push(kind as u8);
        parts.iter().for_each(|part| key.extend_from_slice(part));
        key
    }

    pub(crate) fn field(self, filter: &[u8], state: &str, id: &str) -> Bytes {
        self.key(Kind::Field, &[filter, state.as_bytes(), &[0], id.as_bytes()])
    }

    pub(crate) fn queue(self, state: &str, filter: &[u8], rank: &[u8]) -> Bytes {
        self.key(Kind::Queue, &[state.as_bytes(), &[0], filter, rank])
    }
}

/// Encodes a value for comparing it for equality. A whole double is encoded as the integer that it
/// equals, because a filter can compare the two, and a field can change its type between versions.
pub(crate) fn value(value: &Data) -> Bytes {
    let mut bytes = vec![0];
    let whole = if let Data::Double(number) = value { number.to_exact_int() } else { None };
    let Ok(()) = flatten(whole.map(Data::Int).as_ref().unwrap_or(value), &mut |part| {
        encode(&part, &mut bytes);
        Ok::<(), Infallible>(())
    });
    match u8::try_from(bytes.len() - 1) {
        Ok(len @ ..=MAX_VALUE_BYTES) => bytes[0] = len,
        _ => bytes = [&[MAX_VALUE_BYTES + 1][..], &Hash::of(&[&bytes]).0].concat(),
    }
    bytes
}

pub(super) fn filter(number: u8, of: &Data) -> Bytes {
    [&[number][..], &value(of)].concat()
}

pub(crate) fn group(gate: u8, max: u64, value: &[u8]) -> Bytes {
    [&[gate][..], &max.to_be_bytes(), value].concat()
}

/// The inverse of [`group`].
pub(crate) fn split_group(group: &[u8]) -> (usize, u64, &[u8]) {
    (usize::from(group[0]), key::first_number(group), &group[1 + size_of::<u64>()..])
}

pub(crate) fn sequence_lane(key: &Data) -> Bytes {
    [&[SEQUENCE][..], &value(key)].concat()
}

/// Appends a value so that the bytes sort as the values do. One that is not set comes last.
pub(super) fn push_sort_key(rank: &mut Bytes, value: Option<&Data>, is_descending: bool) {
    let start = rank.len() + 1;
    match value {
        None | Some(Data::Null | Data::Json(_) | Data::List(_) | Data::Map(_)) => {
            rank.push(NOT_SET)
        }
        Some(Data::Bool(value)) => rank.extend([1, u8::from(*value)]),
        Some(Data::Int(value)) => {
            rank.push(2);
            rank.extend((value ^ i64::MIN).to_be_bytes());
        }
        Some(Data::String(text)) => {
            rank.push(3);
            // UTF-8 has no byte 0xff, so adding one frees zero to end the string.
            rank.extend(text.bytes().take(MAX_SORTED_BYTES).map(|byte| byte + 1).chain([0]));
        }
        Some(Data::Double(number)) => {
            rank.push(4);
            // The bits of a positive number grow with it, and those of a negative one shrink.
            let bits = number.get().to_bits();
            rank.extend(if number.get() < 0.0 { !bits } else { bits | 1 << 63 }.to_be_bytes());
        }
        Some(Data::Timestamp(time)) => {
            rank.push(5);
            rank.extend((time.seconds() ^ i64::MIN).to_be_bytes());
            rank.extend(time.nanos().to_be_bytes());
        }
        Some(Data::Duration(length)) => {
            rank.push(6);
            rank.extend((length.0 ^ i64::MIN).to_be_bytes());
        }
    }
    if is_descending {
        rank[start..].iter_mut().for_each(|byte| *byte = !*byte);
    }
}

impl View {
    /// Iterates over the entries whose key starts with `prefix` and continues with something
    /// greater than `after`. Yields the rest of each key, and the value.
    pub(crate) fn under(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = (Bytes, Slice)> + use<'_> {
        let from = after.map_or_else(|| prefix.to_vec(), |after| [prefix, after, &[0]].concat());
        let (to, len) = ([prefix, &[0xff]].concat(), prefix.len());
        self.range(&from, &to).map(move |(key, value)| (key[len..].to_vec(), value))
    }
}
