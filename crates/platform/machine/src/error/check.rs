//! Stateless validation of commands.

use quorate_definition::object::check_object;
use quorate_definition::{check_id, check_name};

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
        /// The part of the command that is too large, such as `data`.
        what: &'static str,
        /// The size of the oversized part of the command, in bytes.
        bytes: usize,
        /// The size limit that was exceeded, in bytes.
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

/// The maximum size of the data of a proposal, in bytes.
pub const MAX_DATA_BYTES: usize = 64 * 1024;

pub(crate) fn check_json(what: &'static str, text: &str) -> Result<(), CheckError> {
    at_most(what, text.len(), MAX_DATA_BYTES)?;
    check_object(text).map_err(malformed(what))
}

pub(crate) fn check_machine(machine: &str) -> Result<(), CheckError> {
    check_name(machine).map_err(malformed("machine"))
}

pub(crate) fn check_instance(machine: &str, id: &str) -> Result<(), CheckError> {
    check_machine(machine)?;
    check_id(id).map_err(malformed("id"))
}
