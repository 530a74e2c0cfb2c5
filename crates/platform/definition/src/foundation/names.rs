//! Validation of names and instance ids.

use crate::foundation::limits::MAX_REGIONS;

/// Separates the leaves in the `state` of an instance that is in a parallel state.
pub const LEAF_SEPARATOR: &str = ",";
/// The maximum length of a machine, state or event name, in bytes.
pub const MAX_NAME_BYTES: usize = 64;
/// The maximum length of the dotted path of a state, in bytes.
pub const MAX_PATH_BYTES: usize = 255;
/// The maximum length of an instance id, in bytes.
pub const MAX_ID_BYTES: usize = 256;

/// The event that an instance gets if one of its messages is rejected. Callers cannot propose it,
/// and it matches no wildcard.
pub const SEND_REJECTED_EVENT: &str = "send.rejected";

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
    /// The name of an event contains this character.
    #[error("invalid character {0:?} in name; use ASCII letters, digits, `_`, `-`, `.` and spaces")]
    InvalidEventCharacter(char),
    /// The name of a state contains this character.
    #[error("invalid character {0:?} in name; use ASCII letters, digits, `_`, `-` and spaces")]
    InvalidStateCharacter(char),
    /// The name has a dot or a space at its start or end, or next to a dot.
    #[error("a dot or a space in a name must be between other characters")]
    MisplacedSeparator,
    /// The path has this many bytes, which is more than [`MAX_PATH_BYTES`].
    #[error("state path is too long: {0} bytes (limit {MAX_PATH_BYTES})")]
    PathTooLong(usize),
    /// The list has more than [`MAX_REGIONS`] paths.
    #[error("too many states in one list (limit {MAX_REGIONS})")]
    TooManyPaths,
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

/// Checks the name of a machine, a task or a timer.
///
/// # Errors
/// Fails unless `text` consists of 1 to 64 ASCII letters, digits, `_` and `-`.
pub fn check_name(text: &str) -> Result<(), NameError> {
    check_characters(text, &[], NameError::InvalidCharacter)
}

/// Checks the name of an event, such as `invoice.paid`.
///
/// # Errors
/// As [`check_name`], except that dots and spaces are allowed between other characters.
pub fn check_event(text: &str) -> Result<(), NameError> {
    // Every node checks every command, and most names are plain.
    if check_name(text).is_ok() {
        return Ok(());
    }
    check_characters(text, b". ", NameError::InvalidEventCharacter)?;
    text.split('.').try_for_each(check_part)
}

/// Checks the path of a state, such as `Active.Past due`, or a list of paths with commas between them.
///
/// # Errors
/// Fails if there are more than 16 paths, if one is longer than 255 bytes, or if [`check_name`]
/// refuses a part between its dots. Spaces are allowed between other characters.
pub fn check_path(text: &str) -> Result<(), NameError> {
    let mut paths = text.split(LEAF_SEPARATOR);
    paths.by_ref().take(MAX_REGIONS).try_for_each(check_one_path)?;
    paths.next().map_or(Ok(()), |_| Err(NameError::TooManyPaths))
}

fn check_one_path(text: &str) -> Result<(), NameError> {
    if !text.contains('.') {
        return check_state_name(text);
    }
    if text.len() > MAX_PATH_BYTES {
        return Err(NameError::PathTooLong(text.len()));
    }
    text.split('.').try_for_each(|name| check_part(name).and_then(|()| check_state_name(name)))
}

/// Checks the name of a state, without those of its ancestors.
pub fn check_state_name(text: &str) -> Result<(), NameError> {
    check_characters(text, b" ", NameError::InvalidStateCharacter).and_then(|()| check_part(text))
}

/// Returns whether the state with this `path` is `ancestor` or one of its descendants.
///
/// Both can be lists, like the `state` of an instance with regions. Each state in `ancestor` must
/// then contain one of those in `path`.
///
/// ```
/// use quorate_definition::is_within_path;
///
/// assert!(is_within_path("On.Link.Up,On.Light.Off", "On.Light"));
/// assert!(!is_within_path("On.Link.Up,On.Light.Off", "On.Link.Down,On.Light"));
/// ```
pub fn is_within_path(path: &str, ancestor: &str) -> bool {
    let contains_one = |outer| path.split(LEAF_SEPARATOR).any(|leaf| has_prefix(leaf, outer));
    ancestor.split(LEAF_SEPARATOR).all(contains_one)
}

/// Whether the dotted name `path` starts with all the parts of `ancestor`.
fn has_prefix(path: &str, ancestor: &str) -> bool {
    path.strip_prefix(ancestor).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Returns whether a key under `on` is a wildcard: `*`, or a prefix such as `invoice.*`.
pub fn is_wildcard(key: &str) -> bool {
    key == "*" || key.ends_with(".*")
}

/// `job.*` matches `job` and `job.done`, but not `jobs` (SCXML, section 3.12.1). Wildcards are
/// meant for what callers propose, so none matches `send.rejected`.
pub(crate) fn matches_wildcard(event: &str, wildcard: &str) -> bool {
    !is_built_in_event(event)
        && wildcard.strip_suffix(".*").is_none_or(|prefix| has_prefix(event, prefix))
}

/// Whether only the cluster raises this event. Callers and instances cannot send it.
pub fn is_built_in_event(event: &str) -> bool {
    event == SEND_REJECTED_EVENT
}

fn check_part(text: &str) -> Result<(), NameError> {
    let is_misplaced = text.is_empty() || text.starts_with(' ') || text.ends_with(' ');
    if is_misplaced { Err(NameError::MisplacedSeparator) } else { Ok(()) }
}

fn check_characters(
    text: &str,
    separators: &[u8],
    invalid: fn(char) -> NameError,
) -> Result<(), NameError> {
    if text.is_empty() {
        return Err(NameError::EmptyName);
    }
    if text.len() > MAX_NAME_BYTES {
        return Err(NameError::NameTooLong(text.len()));
    }
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
    let at = text.bytes().position(|byte| !is_plain(byte) && !separators.contains(&byte));
    // All earlier bytes are ASCII, so a character starts there.
    match at.and_then(|at| text[at..].chars().next()) {
        Some(other) => Err(invalid(other)),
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
