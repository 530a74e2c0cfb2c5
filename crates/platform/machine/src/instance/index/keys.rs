//! The keys of declared indexes. Their values are empty.
//!
//! ```text
//! key = INDEX, generation, position in `indexes`, part+, BEFORE_ID, id
//! ```
//!
//! Each part is encoded so that its bytes sort like its value, and so that no encoded value is a
//! prefix of another. The instances that agree in the first parts therefore form a range, which is
//! sorted by the next part.

use quorate_definition::MAX_PATH_BYTES;
use quorate_definition::expr::{Data, IndexPart};

use crate::storage::key::{Key, kind, text_of};
use crate::storage::record::to_slice;

/// Precedes the id. Like the next two, this byte never occurs in UTF-8.
pub(super) const BEFORE_ID: u8 = 0xfd;
/// A field that is not set. It sorts after all values.
pub(super) const MISSING: u8 = 0xfe;
/// Appended to an encoded value, it gives an upper bound of all keys with that value.
pub(super) const END: u8 = 0xff;

/// A key has only this many bytes of a string. Strings that agree in them count as equal in a sort.
const MAX_STRING_BYTES: usize = 256;
const _: () = assert!(MAX_PATH_BYTES < MAX_STRING_BYTES, "a key has the whole path of a state");
/// The size of a time in a key: 48 bits of Unix time in milliseconds.
const TIME_BYTES: usize = 6;
/// The size of a number without the remainder, which only large integers have.
pub(super) const ROUNDED_NUMBER_BYTES: usize = 9;
/// Several integers are equal to a double of at least this magnitude.
const MAX_EXACT: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

/// The first byte of a field's value. A field can have another type in each version.
#[derive(Copy, Clone)]
enum Tag {
    Bool = 1,
    Number,
    Timestamp,
    Duration,
    String,
}

/// Identifies one set of indexes, which is built and removed as a whole. Never reused.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Generation(pub(super) u64);

impl Generation {
    pub(super) fn prefix(self) -> Key {
        // Encode the number as a varint: keys that differ in their first bytes compare fastest.
        Key::new(kind::INDEX).bytes(&to_slice(&self.0))
    }
}

pub(super) fn id_in(key: &[u8]) -> &str {
    text_of(key.rsplit(|byte| *byte == BEFORE_ID).next().unwrap_or_default())
}

/// Appends a value of `part`. Returns whether the key is *exact*: whether precisely the values that are
/// equal to `value` have it. That is false for long strings, large numbers and fractions of a millisecond.
pub(super) fn encode(part: &IndexPart, value: &Data, out: &mut Vec<u8>) -> bool {
    match (part, value) {
        (IndexPart::Created | IndexPart::Entered, Data::Timestamp(time)) => {
            let time_ms = u64::try_from(time.floor_ms()).ok();
            out.extend(&time_ms.unwrap_or(0).to_be_bytes()[8 - TIME_BYTES..]);
            return time_ms.is_some() && time.floor_ms() == time.ceil_ms();
        }
        (_, Data::Bool(value)) => out.extend([Tag::Bool as u8, u8::from(*value)]),
        (_, Data::Int(number)) => {
            let rounded = *number as f64;
            #[expect(clippy::cast_possible_truncation, reason = "the remainder is at most 512")]
            let remainder = (i128::from(*number) - rounded as i128) as i16;
            return encode_number(rounded, remainder, out);
        }
        (_, Data::Double(number)) => return encode_number(number.get(), 0, out),
        (_, Data::Timestamp(time)) => {
            out.push(Tag::Timestamp as u8);
            out.extend(sortable(time.seconds()));
            out.extend(time.nanos().to_be_bytes());
        }
        (_, Data::Duration(length)) => {
            out.push(Tag::Duration as u8);
            out.extend(sortable(length.0));
        }
        (_, Data::String(text)) => {
            // Each byte is incremented, so that the terminator sorts before all of them.
            out.push(Tag::String as u8);
            out.extend(text.bytes().take(MAX_STRING_BYTES).map(|byte| byte + 1));
            out.push(0);
            return text.len() < MAX_STRING_BYTES;
        }
        (_, Data::Null | Data::Json(_) | Data::List(_) | Data::Map(_)) => out.push(MISSING),
    }
    true
}

/// Appends a number as the nearest double and the remainder, so that both types sort together.
fn encode_number(rounded: f64, remainder: i16, out: &mut Vec<u8>) -> bool {
    // Adding 0 turns -0 into 0. The bits of a negative double ascend with its magnitude.
    let bits = (rounded + 0.0).to_bits().cast_signed();
    out.push(Tag::Number as u8);
    out.extend(sortable(if bits < 0 { bits ^ i64::MAX } else { bits }));
    out.extend((remainder + 1_024).to_be_bytes());
    rounded.abs() < MAX_EXACT
}

fn sortable(number: i64) -> [u8; 8] {
    (number ^ i64::MIN).to_be_bytes()
}
