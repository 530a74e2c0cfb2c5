//! The error type for commands that are malformed or too large.

/// The reason why a command is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CheckError {
    /// A name, an id or the data is invalid (HTTP 400).
    #[error("{detail}")]
    Malformed {
        /// The error message.
        detail: String,
    },
    /// The command is too large (HTTP 413).
    #[error("{what} has {bytes} bytes, the limit is {max_bytes}")]
    TooLarge {
        /// The name of the command's part that is too large.
        what: &'static str,
        /// The actual size of the part named by `what`, in bytes.
        bytes: usize,
        /// The maximum allowed size of this part of the command, in bytes.
        max_bytes: usize,
    },
}

pub(crate) fn at_most(what: &'static str, bytes: usize, max_bytes: usize) -> Result<(), CheckError> {
    if bytes > max_bytes { Err(CheckError::TooLarge { what, bytes, max_bytes }) } else { Ok(()) }
}
