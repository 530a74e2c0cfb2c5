//! The fencing tokens [`Lease`] and [`Etag`].
//!
//! Each stands for one change in the log, by its [`Position`]. That includes the epoch, so a token
//! never repeats: not when an id is deleted and used again, and not after a restore. The two have
//! different prefixes, so that passing one for the other is an error rather than a rejection.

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

macro_rules! token {
    ($(#[$doc:meta])* $name:ident, $prefix:literal, $error:literal) => {
        $(#[$doc])*
        #[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
        pub struct $name(pub Position);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str($prefix)?;
                self.0.fmt(f)
            }
        }

        impl FromStr for $name {
            type Err = TokenError;

            fn from_str(text: &str) -> Result<$name, TokenError> {
                let position = text.strip_prefix($prefix).and_then(|rest| rest.parse().ok());
                position.map($name).ok_or(TokenError($error))
            }
        }

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(source: D) -> Result<$name, D::Error> {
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

token!(
    /// A worker's claim on an instance that it has taken. Treat its text as opaque.
    ///
    /// It stays the same across self-transitions and migrations. It ends when the instance leaves
    /// its state, times out, or is forced, deleted or taken again. It guards against mistakes, and
    /// is not a secret.
    ///
    /// ```
    /// use quorate_api::token::{Etag, Lease};
    ///
    /// let lease: Lease = "l-5be0cd19137e2179-815.0".parse()?;
    /// assert!(lease.to_string().parse::<Etag>().is_err());
    /// # Ok::<(), quorate_api::token::TokenError>(())
    /// ```
    Lease,
    "l-",
    "invalid lease; pass the `lease` that `take` returned, unchanged"
);

token!(
    /// Identifies the last change of an instance, for optimistic concurrency. Treat its text as
    /// opaque.
    Etag,
    "e-",
    "invalid etag; pass the `etag` of a read or a write of the instance, unchanged"
);
