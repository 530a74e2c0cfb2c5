//! Validation of names and instance ids.

/// The maximum length of a machine, state or event name, in bytes.
pub const MAX_NAME_BYTES: usize = 64;
/// The maximum length of an instance id, in bytes.
pub const MAX_ID_BYTES: usize = 256;

/// Why a name or an instance id is invalid.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NameError {
    /// The name is empty.
    #[error("name must not be empty")]
    EmptyName,
    /// The name has this many bytes, which is more than [`MAX_NAME_BYTES`].
    #[error("name is too long: {0} bytes (limit {MAX_NAME_BYTES})")]
    NameTooLong(usize),
    /// The name contains this character.
    #[error("invalid character {0:?} in name; use ASCII letters, digits, `_` and `-`")]
    InvalidCharacter(char),
    /// The id is empty or invisible.
    #[error("id must not be empty or blank")]
    BlankId,
    /// The id has this many bytes, which is more than [`MAX_ID_BYTES`].
    #[error("id is too long: {0} bytes (limit {MAX_ID_BYTES})")]
    IdTooLong(usize),
    /// The id is `.` or `..`, which HTTP clients remove from a path.
    #[error("id must not be `.` or `..`, which have a special meaning in URLs")]
    DotSegment,
    /// The id contains this control character.
    #[error("id must not contain the control character {0:?}")]
    ControlCharacter(char),
}

/// Checks a machine, state or event name.
///
/// # Errors
/// Fails unless `text` consists of 1 to 64 ASCII letters, digits, `_` and `-`.
pub fn check_name(text: &str) -> Result<(), NameError> {
    if text.is_empty() {
        return Err(NameError::EmptyName);
    }
    if text.len() > MAX_NAME_BYTES {
        return Err(NameError::NameTooLong(text.len()));
    }
    match text.chars().find(|c| !c.is_ascii_alphanumeric() && *c != '_' && *c != '-') {
        Some(other) => Err(NameError::InvalidCharacter(other)),
        None => Ok(()),
    }
}

/// Checks an instance id.
///
/// # Errors
/// Fails if `text` is blank, is longer than 256 bytes, contains a control character, or is `.` or
/// `..`.
pub fn check_id(text: &str) -> Result<(), NameError> {
    // Every node checks every command, and most ids are plain ASCII.
    if (3..=MAX_ID_BYTES).contains(&text.len())
        && text.bytes().fold(true, |all, byte| all & byte.is_ascii_graphic())
    {
        return Ok(());
    }
    let is_invisible = |c: char| {
        c.is_whitespace() || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
    };
    if text.chars().all(is_invisible) {
        return Err(NameError::BlankId);
    }
    if text.len() > MAX_ID_BYTES {
        return Err(NameError::IdTooLong(text.len()));
    }
    if text == "." || text == ".." {
        return Err(NameError::DotSegment);
    }
    match text.chars().find(|c| c.is_control()) {
        Some(control) => Err(NameError::ControlCharacter(control)),
        None => Ok(()),
    }
}
