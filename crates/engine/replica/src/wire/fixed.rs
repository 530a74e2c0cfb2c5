//! The fixed-layout encoding. Numbers are little-endian `u64`s. Strings, lists and byte strings
//! have a length prefix; options and enums start with a one-byte tag.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_raft::status::Role;
use quorate_raft::types::{EntryId, Index, NodeId, Term};

use crate::input::Ticket;
use crate::state_machine::DecodeError;

/// The largest extensible value that is decoded, in bytes. The largest node status fits in it.
const MAX_EXTENSIBLE_BYTES: usize = 512 << 10;

/// A type that can be encoded into, and decoded from, a message between nodes.
pub trait Wire: Sized {
    /// Encodes `self` and appends the bytes to the message in `out`.
    fn put(&self, out: &mut Writer);

    /// Decodes a value. Byte strings share the memory of the message.
    fn take(from: &mut Reader) -> Result<Self, DecodeError>;

    /// Returns the value of a field that the sender's release does not have. Only an `Option` has
    /// such a value; all other types fail.
    fn missing() -> Result<Self, DecodeError> {
        Err(DecodeError::new("missing field"))
    }
}

/// The message that is being written.
#[derive(Debug)]
pub struct Writer(pub BytesMut);

impl Writer {
    /// Appends a value to the message.
    pub fn put(&mut self, value: &impl Wire) -> &mut Writer {
        value.put(self);
        self
    }

    /// Appends a one-byte enum tag to the message.
    pub fn variant(&mut self, number: u8) -> &mut Writer {
        self.0.put_u8(number);
        self
    }

    /// Appends bytes without their length. They must be the last ones of the message.
    pub(crate) fn rest(&mut self, bytes: &[u8]) -> &mut Writer {
        self.0.put_slice(bytes);
        self
    }
}

/// The bytes of a message that are not read yet.
#[derive(Debug)]
pub struct Reader(pub Bytes);

impl Reader {
    /// Reads a value. Fails if it is truncated or invalid.
    pub fn take<T: Wire>(&mut self) -> Result<T, DecodeError> {
        T::take(self)
    }

    /// Reads the bytes of an extensible value. Fails if they are truncated or exceed 512 KiB.
    pub fn extensible(&mut self) -> Result<Reader, DecodeError> {
        let bytes: Bytes = self.take()?;
        if bytes.len() > MAX_EXTENSIBLE_BYTES {
            return Err(DecodeError::new("value too large"));
        }
        Ok(Reader(bytes))
    }

    /// Reads a field of an extensible value, which may be [missing](Wire::missing) at its end.
    pub fn take_or_missing<T: Wire>(&mut self) -> Result<T, DecodeError> {
        if self.0.is_empty() { T::missing() } else { self.take() }
    }

    /// Reads the number of an enum variant (one byte).
    pub fn variant(&mut self) -> Result<u8, DecodeError> {
        self.0.try_get_u8().map_err(|_| DecodeError::new("truncated message"))
    }

    /// Reads all remaining bytes of the message.
    pub(crate) fn rest(&mut self) -> Bytes {
        std::mem::take(&mut self.0)
    }
}

/// Implements [`Wire`] from one table, so that the encoder and the decoder cannot disagree (ADR
/// 12). Fields are encoded in the order of the table. The compiler rejects a table that lacks a
/// field or a variant.
///
/// An `extensible` struct or enum is preceded by its length, so that a later release can append
/// fields of type `Option`. An earlier release skips them, and they are `None` in what it sends.
///
/// [`Wire`], [`Reader`], [`Writer`] and [`DecodeError`] must be in scope.
#[macro_export]
macro_rules! wire_table {
    ($kind:ident $type:ident { $($table:tt)* }) => {
        impl Wire for $type {
            fn put(&self, out: &mut Writer) {
                $crate::wire_table!(@put self, out, $kind $($table)*);
            }

            fn take(from: &mut Reader) -> Result<$type, DecodeError> {
                $crate::wire_table!(@take from.take, $kind $type $($table)*)
            }
        }
    };
    (extensible $kind:ident $type:ident { $($table:tt)* }) => {
        impl Wire for $type {
            fn put(&self, out: &mut Writer) {
                let mut fields = Writer(Default::default());
                $crate::wire_table!(@put self, fields, $kind $($table)*);
                out.put(&fields.0.freeze());
            }

            fn take(from: &mut Reader) -> Result<$type, DecodeError> {
                let mut fields = from.extensible()?;
                $crate::wire_table!(@take fields.take_or_missing, $kind $type $($table)*)
            }
        }
    };
    (@put $self:ident, $out:ident, struct $($field:tt),*) => {
        $out $(.put(&$self.$field))*
    };
    (@take $from:ident.$take:ident, struct $type:ident $($field:tt),*) => {
        Ok($type { $($field: $from.$take()?),* })
    };
    (@put $self:ident, $out:ident, enum
        $($number:literal => $variant:ident $({ $($field:ident),* })? $(($value:ident))?,)*
    ) => {
        match $self {
            $(Self::$variant $({ $($field),* })? $(($value))? => {
                $out.variant($number) $($(.put($field))*)? $(.put($value))?;
            })*
        }
    };
    (@take $from:ident.$take:ident, enum $type:ident
        $($number:literal => $variant:ident $({ $($field:ident),* })? $(($value:ident))?,)*
    ) => {
        match $from.variant()? {
            $($number => {
                $(let $value = $from.$take()?;)?
                Ok($type::$variant $({ $($field: $from.$take()?),* })? $(($value))?)
            })*
            other => Err(DecodeError::new(format!("{} has no variant {other}", stringify!($type)))),
        }
    };
}
pub use wire_table as wire;

wire! { struct Ticket { 0 } }
wire! { struct Term { 0 } }
wire! { struct Index { 0 } }
wire! { struct EntryId { term, index } }

wire! { enum Role {
    0 => Follower,
    1 => PreCandidate,
    2 => Candidate,
    3 => Leader,
} }

/// An unsigned integer. It has eight bytes in a message, even if its type is smaller.
trait Number: Copy + TryFrom<u64> + TryInto<u64> {}
impl Number for u8 {}
impl Number for u16 {}
impl Number for u32 {}
impl Number for u64 {}
impl Number for usize {}

impl<T: Number> Wire for T {
    fn put(&self, out: &mut Writer) {
        out.0.put_u64_le((*self).try_into().unwrap_or(u64::MAX));
    }

    fn take(from: &mut Reader) -> Result<T, DecodeError> {
        let number = from.0.try_get_u64_le().map_err(|_| DecodeError::new("truncated message"))?;
        T::try_from(number).map_err(|_| DecodeError::new("number out of range"))
    }
}

impl Wire for i64 {
    fn put(&self, out: &mut Writer) {
        out.put(&self.cast_unsigned());
    }

    fn take(from: &mut Reader) -> Result<i64, DecodeError> {
        from.take().map(u64::cast_signed)
    }
}

/// Whole microseconds.
impl Wire for Duration {
    fn put(&self, out: &mut Writer) {
        out.put(&u64::try_from(self.as_micros()).unwrap_or(u64::MAX));
    }

    fn take(from: &mut Reader) -> Result<Duration, DecodeError> {
        from.take().map(Duration::from_micros)
    }
}

/// Whole seconds since the Unix epoch.
impl Wire for SystemTime {
    fn put(&self, out: &mut Writer) {
        out.put(&self.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
    }

    fn take(from: &mut Reader) -> Result<SystemTime, DecodeError> {
        let time = UNIX_EPOCH.checked_add(Duration::from_secs(from.take()?));
        time.ok_or_else(|| DecodeError::new("time out of range"))
    }
}

impl Wire for bool {
    fn put(&self, out: &mut Writer) {
        out.variant(u8::from(*self));
    }

    fn take(from: &mut Reader) -> Result<bool, DecodeError> {
        match from.variant()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(DecodeError::new("invalid boolean")),
        }
    }
}

impl Wire for Bytes {
    fn put(&self, out: &mut Writer) {
        out.put(&self.len()).rest(self);
    }

    fn take(from: &mut Reader) -> Result<Bytes, DecodeError> {
        let len: usize = from.take()?;
        if len > from.0.len() {
            return Err(DecodeError::new("truncated message"));
        }
        Ok(from.0.split_to(len))
    }
}

impl Wire for String {
    fn put(&self, out: &mut Writer) {
        out.put(&self.len()).rest(self.as_bytes());
    }

    fn take(from: &mut Reader) -> Result<String, DecodeError> {
        String::from_utf8(from.take::<Bytes>()?.into())
            .map_err(|_| DecodeError::new("invalid UTF-8"))
    }
}

impl Wire for NodeId {
    fn put(&self, out: &mut Writer) {
        out.put(&self.get());
    }

    fn take(from: &mut Reader) -> Result<NodeId, DecodeError> {
        NodeId::checked(from.take()?).ok_or_else(|| DecodeError::new("node id out of range"))
    }
}

impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut Writer) {
        out.put(&self.is_some());
        self.iter().for_each(|value| value.put(out));
    }

    fn take(from: &mut Reader) -> Result<Option<T>, DecodeError> {
        if from.take()? { from.take().map(Some) } else { Ok(None) }
    }

    fn missing() -> Result<Option<T>, DecodeError> {
        Ok(None)
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut Writer) {
        out.put(&self.len());
        self.iter().for_each(|item| item.put(out));
    }

    fn take(from: &mut Reader) -> Result<Vec<T>, DecodeError> {
        let len: usize = from.take()?;
        // Do not trust `len` for the allocation. An encoded item takes at least eight bytes, so the
        // remaining bytes bound the number of items.
        let mut items = Vec::with_capacity(len.min(from.0.len() / 8));
        for _ in 0..len {
            items.push(from.take()?);
        }
        Ok(items)
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn put(&self, out: &mut Writer) {
        out.put(&self.0).put(&self.1);
    }

    fn take(from: &mut Reader) -> Result<(A, B), DecodeError> {
        Ok((from.take()?, from.take()?))
    }
}

impl<A: Wire, B: Wire, C: Wire> Wire for (A, B, C) {
    fn put(&self, out: &mut Writer) {
        out.put(&self.0).put(&self.1).put(&self.2);
    }

    fn take(from: &mut Reader) -> Result<(A, B, C), DecodeError> {
        Ok((from.take()?, from.take()?, from.take()?))
    }
}

impl<T: Wire, E: Wire> Wire for Result<T, E> {
    fn put(&self, out: &mut Writer) {
        match self {
            Ok(value) => out.put(&true).put(value),
            Err(error) => out.put(&false).put(error),
        };
    }

    fn take(from: &mut Reader) -> Result<Result<T, E>, DecodeError> {
        Ok(if from.take()? { Ok(from.take()?) } else { Err(from.take()?) })
    }
}
