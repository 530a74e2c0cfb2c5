//! The tokens [`TaskId`], [`Lease`], [`Etag`] and [`StreamCursor`].
//!
//! Each includes the epoch of the log entry that made it (see [`Position::epoch`]), so a token
//! never repeats: not when an id is deleted and used again, and not after a restore. They have
//! different prefixes, so that passing one for another is an error rather than a rejection.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::feed::Position;

/// The text is not a token of the expected kind.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct TokenError(&'static str);

impl fmt::Display for TokenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for TokenError {}

/// Represents a token in JSON and OpenAPI as its text, and in binary formats as the tuple of its fields.
macro_rules! serialize_as_text {
    ($name:ident { $($field:tt: $value:ident),+ }) => {
        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                if !serializer.is_human_readable() {
                    return ($(self.$field,)+).serialize(serializer);
                }
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(source: D) -> Result<$name, D::Error> {
                if !source.is_human_readable() {
                    let ($($value,)+) = Deserialize::deserialize(source)?;
                    return Ok($name { $($field: $value),+ });
                }
                String::deserialize(source)?.parse().map_err(serde::de::Error::custom)
            }
        }

        #[cfg(feature = "openapi")]
        impl utoipa::PartialSchema for $name {
            fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
                String::schema()
            }
        }

        #[cfg(feature = "openapi")]
        impl utoipa::ToSchema for $name {}
    };
}

serialize_as_text!(TaskId { number: number, epoch: epoch });
serialize_as_text!(Lease { number: number, serial: serial, epoch: epoch });
serialize_as_text!(Etag { 0: position });
serialize_as_text!(StreamCursor { epoch: epoch, index: index, stream: stream, offset: offset });

/// Identifies a task through all its attempts. Treat its text, `t-EPOCH-NUMBER`, as opaque.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct TaskId {
    /// Counts the tasks of the cluster, in the order of their creation.
    pub number: u64,
    /// The epoch of the entry that created the task.
    pub epoch: u64,
}

impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "t-{:016x}-{}", self.epoch, self.number)
    }
}

impl FromStr for TaskId {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<TaskId, TokenError> {
        let read = || {
            let (epoch, number) = text.strip_prefix("t-")?.split_once('-')?;
            Some(TaskId { number: parse_digits(number)?, epoch: parse_epoch(epoch)? })
        };
        read().ok_or(TokenError("invalid task id; it looks like t-5be0cd19137e2179-815"))
    }
}

/// A worker's claim on one attempt at a task. Treat its text, `l-EPOCH-NUMBER.SERIAL`, as opaque.
///
/// It ends when the worker reports, when it is not renewed in time, or when the attempt times out.
/// It guards against mistakes, and is not a secret.
///
/// ```
/// use quorate_api::token::{Etag, Lease};
///
/// let lease: Lease = "l-5be0cd19137e2179-815.1".parse()?;
/// assert!(lease.to_string().parse::<Etag>().is_err());
/// # Ok::<(), quorate_api::token::TokenError>(())
/// ```
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Lease {
    /// The [`TaskId::number`] of the task.
    pub number: u64,
    /// How often the task has started, including this time.
    pub serial: u32,
    /// The epoch of the entry that granted the lease.
    pub epoch: u64,
}

impl fmt::Display for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "l-{:016x}-{}.{}", self.epoch, self.number, self.serial)
    }
}

impl FromStr for Lease {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Lease, TokenError> {
        let read = || {
            let (epoch, rest) = text.strip_prefix("l-")?.split_once('-')?;
            let (number, serial) = rest.split_once('.')?;
            Some(Lease {
                number: parse_digits(number)?,
                serial: parse_digits(serial)?,
                epoch: parse_epoch(epoch)?,
            })
        };
        read().ok_or(TokenError("invalid lease; pass the `lease` that a poll returned, unchanged"))
    }
}

/// Identifies the last change of an instance, for optimistic concurrency. Treat its text as opaque.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub struct Etag(pub Position);

impl fmt::Display for Etag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("e-")?;
        self.0.fmt(f)
    }
}

impl FromStr for Etag {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Etag, TokenError> {
        let position = text.strip_prefix("e-").and_then(|rest| rest.parse().ok());
        position.map(Etag).ok_or(TokenError(
            "invalid etag; pass the `etag` of a read or a write of the instance, unchanged",
        ))
    }
}

/// A reader's position in a stream. Its text is `s-EPOCH-INDEX-STREAM-OFFSET`. To resume within a
/// page, replace the offset; treat the rest as opaque.
///
/// Unlike an offset, it is refused by a later instance with the same id, and after a restore that
/// has undone what the reader saw.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub struct StreamCursor {
    /// The epoch of the entry at `index`.
    pub epoch: u64,
    /// A log index at which the instance and all records before `offset` existed.
    pub index: u64,
    /// A hash of the stream's name and of the creation of its instance.
    pub stream: u64,
    /// The offset of the next record to read.
    pub offset: u64,
}

impl fmt::Display for StreamCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s-{:016x}-{}-{:016x}-{}", self.epoch, self.index, self.stream, self.offset)
    }
}

impl FromStr for StreamCursor {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<StreamCursor, TokenError> {
        let read = || {
            let mut parts = text.strip_prefix("s-")?.splitn(4, '-');
            Some(StreamCursor {
                epoch: parse_epoch(parts.next()?)?,
                index: parse_digits(parts.next()?)?,
                stream: parse_epoch(parts.next()?)?,
                offset: parse_digits(parts.next()?)?,
            })
        };
        read().ok_or(TokenError("invalid cursor; pass that of a page of the stream, unchanged"))
    }
}

/// Parses exactly 16 hex digits.
pub(crate) fn parse_epoch(text: &str) -> Option<u64> {
    let is_hex = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    u64::from_str_radix(text, 16).ok().filter(|_| is_hex)
}

/// Parses a decimal number. Unlike [`str::parse`], it accepts no sign.
pub(crate) fn parse_digits<T: FromStr>(text: &str) -> Option<T> {
    text.parse().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()))
}
