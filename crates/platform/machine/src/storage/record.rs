//! The encoding of records: [postcard](https://postcard.jamesmunns.com/wire-format), which writes
//! the fields of a struct in their order, without names or tags.
//!
//! A record can still gain fields at its end. Bytes that an older record lacks are read as zeros,
//! which postcard decodes as 0, `false`, `None`, an empty text or list, or the first variant of an
//! enum. Choose the type of a new field so that this is the right value for old records.
//!
//! That holds only for the outermost struct. A type that is nested in a record can gain nothing but
//! enum variants, at the end.

use std::sync::Arc;

use postcard::{de_flavors, ser_flavors};
use quorate_store::Slice;
use serde::{Deserialize, Deserializer, Serialize};

use super::broken_invariant;

/// The maximum number of missing bytes that the decoder reads as zeros. Without a limit, a corrupt
/// length prefix could make the decoding of a list endless.
const MAX_MISSING_BYTES: usize = 64;

/// Panics if a decoded record is dropped with unsaved changes.
///
/// A record cannot simply save itself on drop, because several changes share one write, and the
/// last change decides whether that write creates a new revision.
#[derive(Debug, Default)]
pub(crate) struct SaveGuard {
    has_changes: bool,
}

impl SaveGuard {
    pub(crate) fn note_change(&mut self) {
        self.has_changes = true;
    }

    /// Notes that the record has been saved or deleted, or that its changes are rolled back.
    pub(crate) fn release(&mut self) {
        self.has_changes = false;
    }
}

impl Drop for SaveGuard {
    fn drop(&mut self) {
        assert!(!self.has_changes || std::thread::panicking(), "a changed record was not saved");
    }
}

pub(crate) fn encode(record: &impl Serialize, out: &mut Vec<u8>) {
    postcard::serialize_with_flavor(record, Append(out)).expect("a Vec grows as needed");
}

pub(crate) fn to_slice(record: &impl Serialize) -> Slice {
    let mut bytes = Vec::with_capacity(256);
    encode(record, &mut bytes);
    Slice::new(&bytes)
}

/// Encodes a record for the table, and returns its key and its value.
///
/// The key and the value share one allocation. This also saves a cache miss in each lookup, which
/// compares the key and then reads the value.
pub(crate) fn to_entry(key: &[u8], record: &impl Serialize) -> (Slice, Slice) {
    let mut bytes = Vec::with_capacity(256);
    bytes.extend_from_slice(key);
    encode(record, &mut bytes);
    let entry = Slice::new(&bytes);
    (entry.slice(..key.len()), entry.slice(key.len()..))
}

/// Decodes a record, or only its leading fields if `T` has fewer. Panics if it is malformed.
pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> T {
    try_decode(bytes).unwrap_or_else(|error| broken_invariant(&error.to_string()))
}

pub(crate) fn try_decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> postcard::Result<T> {
    let source = ZeroPadded { rest: bytes, padding: MAX_MISSING_BYTES };
    T::deserialize(&mut postcard::Deserializer::from_flavor(source))
}

/// Deserializes an `Arc<str>` with one allocation. serde's implementation needs two.
pub(crate) fn shared_text<'a, D: Deserializer<'a>>(source: D) -> Result<Arc<str>, D::Error> {
    <&str>::deserialize(source).map(Arc::from)
}

/// A postcard sink that pushes single bytes directly. Most fields are one-byte varints, so this
/// saves a `memcpy` call for each.
struct Append<'a>(&'a mut Vec<u8>);

impl ser_flavors::Flavor for Append<'_> {
    type Output = ();

    #[inline]
    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0.push(byte);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        match bytes {
            [byte] => self.0.push(*byte),
            _ => self.0.extend_from_slice(bytes),
        }
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}

/// A postcard source that yields a record's bytes, and then up to `padding` zeros.
struct ZeroPadded<'a> {
    rest: &'a [u8],
    padding: usize,
}

impl<'a> de_flavors::Flavor<'a> for ZeroPadded<'a> {
    type Remainder = ();
    type Source = &'a [u8];

    #[inline]
    fn pop(&mut self) -> postcard::Result<u8> {
        if let Some(byte) = self.rest.split_off_first() {
            return Ok(*byte);
        }
        let padding = self.padding.checked_sub(1);
        self.padding = padding.ok_or(postcard::Error::DeserializeUnexpectedEnd)?;
        Ok(0)
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        Some(self.rest.len())
    }

    #[inline]
    fn try_take_n(&mut self, len: usize) -> postcard::Result<&'a [u8]> {
        self.rest.split_off(..len).ok_or(postcard::Error::DeserializeUnexpectedEnd)
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}

/// Stores a [`SharedMap`](super::SharedMap) with each value as a record of its own, so that the
/// values can gain fields too. Use it with `#[serde(with = "record::map")]`.
pub(crate) mod map {
    use serde::de::{DeserializeOwned, Error};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::storage::SharedMap;

    pub(crate) fn serialize<K, V, S>(map: &SharedMap<K, V>, out: S) -> Result<S::Ok, S::Error>
    where
        K: Serialize + Ord,
        V: Serialize,
        S: Serializer,
    {
        let records = map.iter().map(|(key, value)| (key, super::to_slice(value).to_vec()));
        records.collect::<Vec<_>>().serialize(out)
    }

    pub(crate) fn deserialize<'de, K, V, D>(source: D) -> Result<SharedMap<K, V>, D::Error>
    where
        K: Deserialize<'de> + Ord,
        V: DeserializeOwned,
        D: Deserializer<'de>,
    {
        let records = Vec::<(K, Vec<u8>)>::deserialize(source)?.into_iter();
        records
            .map(|(key, record)| Ok((key, super::try_decode(&record).map_err(D::Error::custom)?)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::{decode, to_slice, try_decode};
    use crate::storage::SharedMap;

    #[derive(PartialEq, Debug, Serialize, Deserialize)]
    struct Old {
        name: String,
    }

    #[derive(PartialEq, Debug, Default, Serialize, Deserialize)]
    struct New {
        name: String,
        parent: Option<String>,
        children: Vec<u64>,
        count: u64,
        is_hidden: bool,
        note: String,
    }

    #[derive(Serialize, Deserialize)]
    #[serde(bound = "V: Serialize + serde::de::DeserializeOwned")]
    struct Metadata<V> {
        #[serde(with = "super::map")]
        values: SharedMap<u32, V>,
        after: u64,
    }

    #[test]
    fn an_old_record_reads_with_empty_new_fields() {
        let stored = to_slice(&Old { name: "a".into() });
        assert_eq!(decode::<New>(&stored), New { name: "a".into(), ..New::default() });
    }

    #[test]
    fn the_values_of_a_map_can_gain_fields() {
        let values = [(1, Old { name: "a".into() }), (2, Old { name: "b".into() })];
        let stored = to_slice(&Metadata { values: values.into_iter().collect(), after: 7 });
        let read: Metadata<New> = decode(&stored);
        assert_eq!(read.values[&2], New { name: "b".into(), ..New::default() });
        assert_eq!(read.after, 7);
    }

    #[test]
    fn a_wrong_length_is_an_error() {
        assert!(try_decode::<Vec<u8>>(&to_slice(&u64::MAX)).is_err());
        assert!(try_decode::<String>(&[3, b'a']).is_err());
    }
}
