//! Snapshots for a state that implements serde's traits (ADR 11).
//!
//! They are written in a subset of CBOR (RFC 8949), because JSON cannot hold every state: it has no
//! NaN, no `Some(None)`, and only strings as keys.
//!
//! | serde | CBOR |
//! |---|---|
//! | struct, tuple | a map by field name or an array, of definite length |
//! | map, sequence | a map or an array of indefinite length, sorted if it is from a hash table |
//! | variant | its name, or a map of indefinite length from its name to its contents |
//! | `None`, unit | null |
//! | `Some` | a private tag |
//! | a default that is not empty, or an empty value that is not the default | a private tag each |
//! | float | 64 bits, with one NaN |
//! | integer | the shortest form; beyond 64 bits, a bignum of 16 bytes |

mod decode;
mod defaults;
mod encode;

use std::{fmt, io};

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::decode::describe;
use crate::state_machine::{
    BoxError, Codec, Context, Digest, MIN_FEATURE_LEVEL, Snapshot, StateMachine,
};

/// A [`StateMachine`] in memory whose snapshots come from serde. Implement it instead of that trait.
///
/// # Examples
///
/// ```
/// # mod quorate { pub use quorate_replica::{serde_state::*, state_machine::*}; }
/// use std::collections::HashSet;
///
/// use quorate::{Context, SerdeStateMachine};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Clone, Default, Serialize, Deserialize)]
/// struct Guests(HashSet<String>);
///
/// impl SerdeStateMachine for Guests {
///     type Command = String;
///     type Reply = u64;
///
///     fn apply(&mut self, _: &Context, name: String) -> u64 {
///         self.0.insert(name);
///         self.0.len() as u64
///     }
/// }
/// ```
///
/// # Snapshots
///
/// The node clones the state, and encodes the clone on another thread, so a clone must share
/// nothing that `apply` changes. It reads each snapshot back before it relies on it, and otherwise
/// logs the error and keeps its log. Restoring replaces the whole value, which resets the fields
/// that have `#[serde(skip)]`. Values may be nested 128 deep.
///
/// Equal states have equal snapshots, because the entries of a `HashMap` or a `HashSet` are sorted.
/// Other collections keep their order. So does a map under `#[serde(flatten)]`, whose type serde
/// hides; use a `BTreeMap` there.
///
/// # Upgrades
///
/// Give a new field a `#[serde(default)]`. A release that does not know a field ignores it only if
/// it still has that default. Otherwise it refuses
/// the snapshot, rather than lose the data. See `docs/library/upgrades.md`.
pub trait SerdeStateMachine: Serialize + DeserializeOwned + Clone + Send + 'static {
    /// What clients propose.
    type Command: Codec;
    /// What applying a command returns to its proposer.
    type Reply: Codec;

    /// Applies a committed command. See [`StateMachine::apply`] for the rules.
    fn apply(&mut self, context: &Context, command: Self::Command) -> Self::Reply;

    /// See [`StateMachine::max_feature_level`].
    fn max_feature_level(&self) -> u16 {
        MIN_FEATURE_LEVEL
    }

    /// See [`StateMachine::required_level`].
    fn required_level(_command: &Self::Command) -> u16 {
        MIN_FEATURE_LEVEL
    }

    /// See [`StateMachine::check`].
    fn check(_command: &Self::Command) -> Result<(), BoxError> {
        Ok(())
    }

    /// See [`StateMachine::is_transient`].
    fn is_transient(_reply: &Self::Reply) -> bool {
        false
    }

    /// See [`StateMachine::is_entry_full`].
    fn is_entry_full(&self) -> bool {
        false
    }

    /// See [`StateMachine::redact`].
    fn redact(&self, _reply: &mut Self::Reply) -> bool {
        false
    }

    /// See [`StateMachine::wake_at_ms`].
    fn wake_at_ms(&self) -> Option<u64> {
        None
    }

    /// See [`StateMachine::wake`].
    fn wake(&mut self, _context: &Context) {}

    /// See [`StateMachine::interrupted_work`].
    fn interrupted_work(&self) -> Option<&str> {
        None
    }

    /// See [`StateMachine::suspend`].
    fn suspend(&mut self, _work: &str) {}

    /// See [`StateMachine::digest`].
    fn digest(&self) -> Option<Digest> {
        None
    }
}

impl<S: SerdeStateMachine> StateMachine for S {
    type Command = <S as SerdeStateMachine>::Command;
    type Reply = <S as SerdeStateMachine>::Reply;

    fn snapshot(&self, _level: u16) -> Snapshot {
        let state = self.clone();
        Box::new(move |out| {
            let bytes = encode::to_vec(&state)?;
            drop(state);
            // The log is deleted after this, and serde's attributes can make a type write what it
            // cannot read.
            let restored = decode::from_slice::<S>(&bytes)
                .map_err(|error| Error(format!("the state cannot be read back: {error}")))?;
            if decode::fingerprint(&encode::to_vec(&restored)?)? != decode::fingerprint(&bytes)? {
                return Err(Error("the state reads back as another one".to_owned()).into());
            }
            drop(restored);
            out.write_all(&defaults::mark::<S>(bytes)?)
        })
    }

    fn restore(&mut self, source: &mut dyn io::Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        source.read_to_end(&mut bytes)?;
        *self = decode::from_slice(&bytes)?;
        Ok(())
    }

    fn apply(&mut self, context: &Context, command: Self::Command) -> Self::Reply {
        SerdeStateMachine::apply(self, context, command)
    }

    fn max_feature_level(&self) -> u16 {
        SerdeStateMachine::max_feature_level(self)
    }

    fn required_level(command: &Self::Command) -> u16 {
        <S as SerdeStateMachine>::required_level(command)
    }

    fn check(command: &Self::Command) -> Result<(), BoxError> {
        <S as SerdeStateMachine>::check(command)
    }

    fn is_transient(reply: &Self::Reply) -> bool {
        <S as SerdeStateMachine>::is_transient(reply)
    }

    fn is_entry_full(&self) -> bool {
        SerdeStateMachine::is_entry_full(self)
    }

    fn redact(&self, reply: &mut Self::Reply) -> bool {
        SerdeStateMachine::redact(self, reply)
    }

    fn wake_at_ms(&self) -> Option<u64> {
        SerdeStateMachine::wake_at_ms(self)
    }

    fn wake(&mut self, context: &Context) {
        SerdeStateMachine::wake(self, context);
    }

    fn interrupted_work(&self) -> Option<&str> {
        SerdeStateMachine::interrupted_work(self)
    }

    fn suspend(&mut self, work: &str) {
        SerdeStateMachine::suspend(self, work);
    }

    fn digest(&self) -> Option<Digest> {
        SerdeStateMachine::digest(self)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Error(String);

type Result<T = (), E = Error> = std::result::Result<T, E>;

impl serde::ser::Error for Error {
    fn custom<T: fmt::Display>(message: T) -> Error {
        Error(message.to_string())
    }
}

impl serde::de::Error for Error {
    fn custom<T: fmt::Display>(message: T) -> Error {
        Error(message.to_string())
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

/// The tag that marks a file as CBOR (section 3.4.6).
const MAGIC: [u8; 3] = [0xd9, 0xd9, 0xf7];

// The major types, in the upper three bits of an item's first byte (section 3.1).
const UNSIGNED: u8 = 0x00;
const NEGATIVE: u8 = 0x20;
const BYTES: u8 = 0x40;
const TEXT: u8 = 0x60;
const ARRAY: u8 = 0x80;
const MAP: u8 = 0xa0;
const TAG: u8 = 0xc0;
/// In the lower five bits, this says that the items end with `BREAK`.
const INDEFINITE: u8 = 0x1f;

const FALSE: u8 = 0xf4;
const TRUE: u8 = 0xf5;
const NULL: u8 = 0xf6;
const FLOAT: u8 = 0xfb;
const BREAK: u8 = 0xff;

const BIG_UNSIGNED_TAG: u64 = 2;
const BIG_NEGATIVE_TAG: u64 = 3;
const SOME_TAG: u64 = 0xf00d;
/// The encoded tag 0xf00e.
const DEFAULT_MARK: [u8; 3] = [0xd9, 0xf0, 0x0e];
/// The encoded tag 0xf00f.
const DATA_MARK: [u8; 3] = [0xd9, 0xf0, 0x0f];
