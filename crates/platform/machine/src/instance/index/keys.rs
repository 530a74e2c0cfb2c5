//! The keys of declared indexes. An instance has one for each indexed field, with an empty value:
//!
//! ```text
//! key    = INDEX, generation, filter, path of the state, id
//! filter = position of the field in `indexes`, value of the field
//! ```
//!
//! No filter is a prefix of another one, so the instances with one value and state form a range.

use std::convert::Infallible;

use quorate_definition::Hash;
use quorate_definition::expr::Data;

use crate::storage::key::{Key, kind};
use crate::storage::record::{encode, to_slice};
use crate::storage::values::flatten;

/// The maximum size of a field value in an index key. A longer value is replaced by its hash.
const MAX_VALUE_BYTES: u8 = 40;

/// Identifies one set of indexes, which is built and removed as a whole. Never reused.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Generation(pub(super) u64);

impl Generation {
    pub(super) fn prefix(self) -> Key {
        // Encode the number as a varint: keys that differ in their first bytes compare fastest.
        Key::new(kind::INDEX).bytes(&to_slice(&self.0))
    }

    /// The key prefix of the index entries for one field value (encoded in `filter`) and state.
    pub(super) fn range(self, filter: &[u8], state: &str) -> Key {
        self.prefix().bytes(filter).text(state)
    }
}

/// Encodes a field value for equality lookups. A double without a fraction is encoded as an
/// integer, because a filter can compare the two types, and a field's type can change by version.
pub(super) fn value(value: &Data) -> Vec<u8> {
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

pub(super) fn filter(number: u8, of: &Data) -> Vec<u8> {
    [&[number][..], &value(of)].concat()
}
