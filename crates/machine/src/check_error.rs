//! The fault of an invalid command, and the check of a size limit.

/// The fault of an invalid command.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CheckError {
    /// A name, an id or the data is invalid (HTTP 400).
    #[error("{detail}")]
    Malformed {
        /// The fault, as a message.
        detail: String,
    },
    /// The command is too large (HTTP 413).
    #[error("{what} has {bytes} bytes, the limit is {bytes_max}")]
    TooLarge {
        /// The part of the command.
        what: &'static str,
        /// The size of this part.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
}

pub(crate) fn at_most(what: &'static str, bytes: usize, bytes_max: usize) -> Result<(), CheckError> {
    if bytes > bytes_max { Err(CheckError::TooLarge { what, bytes, bytes_max }) } else { Ok(()) }
}
