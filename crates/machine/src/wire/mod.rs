//! The Protocol Buffers encoding of [`command`]s, and of [`reply`]s with their [`reason`]s.
//! Commands and checkpoints share the messages in [`tables`] and [`webhook`].
//!
//! Replies are hashed to compare nodes, so equal values must have equal bytes: do not use map
//! fields. Tests pin the bytes.
//!
//! Decoding refuses unknown fields, so even a new field changes the format
//! (`docs/compatibility.md`).

mod bulk;
mod command;
mod reason;
mod reply;
pub(crate) mod tables;
mod webhook;

use prost::Message;
use quorate_api::feed::{LogPosition, Position};
use quorate_definition::Hash;
use quorate_replica::state_machine::DecodeError;

use crate::command::MAX_TRANSACTION_STEPS;

/// A list that can be absent, which a plain repeated field cannot express.
#[derive(Clone, PartialEq, Message)]
struct Strings {
    #[prost(string, repeated, tag = "1")]
    items: Vec<String>,
}

/// The position of an etag.
#[derive(Clone, PartialEq, Message)]
struct TokenProto {
    #[prost(fixed64, tag = "1")]
    epoch: u64,
    /// How far the token's index is before a base, modulo 2^64. A reply has its own index as the
    /// base, so this is usually left out.
    #[prost(sint64, tag = "2")]
    distance: i64,
    #[prost(uint32, tag = "3")]
    sub: u32,
}

impl TokenProto {
    fn new(Position { epoch, log }: Position, base: u64) -> TokenProto {
        TokenProto { epoch, distance: base.wrapping_sub(log.index).cast_signed(), sub: log.sub }
    }

    fn at(self, base: u64) -> Position {
        let index = base.wrapping_sub(self.distance.cast_unsigned());
        Position { epoch: self.epoch, log: LogPosition { index, sub: self.sub } }
    }
}

fn encode(message: &impl Message, out: &mut Vec<u8>) {
    out.reserve(message.encoded_len());
    message.encode(out).expect("a Vec grows as needed");
}

/// Decodes a message, and refuses unknown fields. prost would skip them, and this node would then
/// apply a different command than its peers.
fn decode<M: Message + Default>(bytes: &[u8]) -> Result<M, DecodeError> {
    let message = M::decode(bytes).map_err(|error| DecodeError::new(error.to_string()))?;
    if message.encoded_len() != bytes.len() {
        return Err(DecodeError::new("message has unknown or duplicate fields"));
    }
    Ok(message)
}

/// Encodes a type that derives its encoding, for a `bytes` field of a message.
fn encode_derived(value: &impl serde::Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).expect("a Vec grows as needed")
}

/// Refuses bytes after the value, as [`decode`] refuses unknown fields.
fn decode_derived<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Ok(value),
        Ok(_) => Err(DecodeError::new("message has trailing bytes")),
        Err(error) => Err(DecodeError::new(error.to_string())),
    }
}

/// Decodes the steps or replies of a transaction.
///
/// They are stored as bytes rather than as nested messages, so that their number is checked before
/// any of them is expanded in memory.
fn decode_steps<M: Message + Default>(steps: &[Vec<u8>]) -> Result<Vec<M>, DecodeError> {
    if steps.len() > MAX_TRANSACTION_STEPS {
        return Err(DecodeError::new("transaction has too many steps"));
    }
    steps.iter().map(|step| decode(step)).collect()
}

fn required<T>(field: Option<T>, name: &str) -> Result<T, DecodeError> {
    field.ok_or_else(|| DecodeError::new(format!("missing {name}")))
}

fn array<const N: usize>(bytes: &[u8], name: &str) -> Result<[u8; N], DecodeError> {
    bytes.try_into().map_err(|_| DecodeError::new(format!("{name} must be {N} bytes long")))
}

fn hash(bytes: &[u8]) -> Result<Hash, DecodeError> {
    array(bytes, "hash").map(Hash)
}

fn size(number: u64) -> Result<usize, DecodeError> {
    usize::try_from(number).map_err(|_| DecodeError::new("number out of range"))
}

/// Returns the enum variant with the discriminant `number`. `all` lists the variants in order.
fn variant<T: Copy>(all: &[T], number: u32, name: &str) -> Result<T, DecodeError> {
    all.get(number as usize)
        .copied()
        .ok_or_else(|| DecodeError::new(format!("unknown {name} {number}")))
}
