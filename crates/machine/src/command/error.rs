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
    #[error("{what} is too large: {bytes} bytes (limit {max_bytes}){}", size_advice(what))]
    TooLarge {
        /// The part that is too large, such as `data`.
        what: &'static str,
        /// Its size, in bytes.
        bytes: usize,
        /// Its maximum size, in bytes.
        max_bytes: usize,
    },
}

pub(crate) fn at_most(
    what: &'static str,
    bytes: usize,
    max_bytes: usize,
) -> Result<(), CheckError> {
    if bytes > max_bytes { Err(CheckError::TooLarge { what, bytes, max_bytes }) } else { Ok(()) }
}

/// Returns a function that turns an error about the part `what` into [`CheckError::Malformed`].
pub(crate) fn malformed<E: std::fmt::Display>(what: &str) -> impl Fn(E) -> CheckError {
    move |error| CheckError::Malformed { detail: format!("{what}: {error}") }
}

fn size_advice(what: &str) -> &'static str {
    match what {
        "data" | "context" => "; store large data elsewhere and pass a reference",
        _ => "",
    }
}
