//! The encoding of commands and replies: postcard, derived from the types as they are declared.
//!
//! Commands are decoded strictly, unlike stored records: a node that skipped bytes, or padded
//! missing ones, would apply a different command from its peers. A new release must therefore add
//! an enum variant at the end, rather than a field (`docs/internals/changing-formats.md`).
//!
//! Nodes compare hashes of replies, so the encoding must be deterministic. Tests pin the bytes.

use bytes::Bytes;
use quorate_replica::state_machine::{Codec, DecodeError};
use serde::de::DeserializeOwned;

use super::command::Command;
use super::reply::Reply;
use crate::storage::record::encode;

impl Codec for Command {
    fn encode(&self, out: &mut Vec<u8>) {
        encode(self, out);
    }

    fn decode(bytes: &Bytes) -> Result<Command, DecodeError> {
        decode_exactly(bytes)
    }
}

impl Codec for Reply {
    fn encode(&self, out: &mut Vec<u8>) {
        encode(self, out);
    }

    fn decode(bytes: &Bytes) -> Result<Reply, DecodeError> {
        decode_exactly(bytes)
    }
}

fn decode_exactly<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Ok(value),
        Ok(_) => Err(DecodeError::new("message has trailing bytes")),
        Err(error) => Err(DecodeError::new(error.to_string())),
    }
}

/// Encodes the steps or the replies of a transaction, each as a separate byte string.
///
/// Transactions are the only recursive type. With serde's derived encoding, a few kilobytes of
/// nested transactions would overflow the stack, and many tiny steps could use a lot of memory.
pub(super) mod steps {
    use serde::de::{DeserializeOwned, Error};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::state::command::MAX_TRANSACTION_STEPS;
    use crate::storage::record::to_slice;

    /// The variant number of both `Command::Transact` and `Reply::Transacted`.
    const TRANSACTION_VARIANT: u32 = 6;

    pub(in crate::state) fn serialize<T, S>(steps: &[T], out: S) -> Result<S::Ok, S::Error>
    where
        T: Serialize,
        S: Serializer,
    {
        out.collect_seq(steps.iter().map(|step| to_slice(step).to_vec()))
    }

    pub(in crate::state) fn deserialize<'de, T, D>(source: D) -> Result<Vec<T>, D::Error>
    where
        T: DeserializeOwned,
        D: Deserializer<'de>,
    {
        let steps = Vec::<&[u8]>::deserialize(source)?;
        if steps.len() > MAX_TRANSACTION_STEPS {
            return Err(D::Error::custom("transaction has too many steps"));
        }
        let decode = |step: &[u8]| {
            if postcard::from_bytes::<u32>(step) == Ok(TRANSACTION_VARIANT) {
                return Err(D::Error::custom("nested transaction"));
            }
            super::decode_exactly(step).map_err(D::Error::custom)
        };
        steps.into_iter().map(decode).collect()
    }
}
