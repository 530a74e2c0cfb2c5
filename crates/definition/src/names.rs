//! The rules for names and ids.

/// The maximum length of the name of a machine, a state or an event, in bytes.
pub const MAX_NAME_BYTES: usize = 64;
/// The maximum length of an instance id, in bytes.
pub const MAX_ID_BYTES: usize = 256;

/// Checks the name of a machine, a state or an event: 1 to 64 ASCII letters, digits, `_` or `-`.
///
/// # Errors
/// A message that names the violated rule.
pub fn check_name(text: &str) -> Result<(), String> {
    if text.is_empty() {
        return Err("a name is empty".to_owned());
    }
    if text.len() > MAX_NAME_BYTES {
        return Err(format!("a name has {} bytes, the limit is {MAX_NAME_BYTES}", text.len()));
    }
    match text.chars().find(|c| !c.is_ascii_alphanumeric() && *c != '_' && *c != '-') {
        Some(other) => {
            Err(format!("a name contains {other:?}: only ASCII letters, digits, `_` and `-` are allowed"))
        }
        None => Ok(()),
    }
}

/// Checks an instance id: 1 to 256 bytes of UTF-8 without control characters, not only blanks, not `.` or `..`.
///
/// # Errors
/// A message that names the violated rule.
pub fn check_id(text: &str) -> Result<(), String> {
    if text.is_empty() {
        return Err("an id is empty".to_owned());
    }
    // An id of only whitespace or zero-width characters would be invisible in a list.
    if text
        .chars()
        .all(|c| c.is_whitespace() || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}'))
    {
        return Err("an id consists of blanks only".to_owned());
    }
    if text.len() > MAX_ID_BYTES {
        return Err(format!("an id has {} bytes, the limit is {MAX_ID_BYTES}", text.len()));
    }
    if text == "." || text == ".." {
        return Err(format!("{text:?} cannot be an id, because it has a special meaning in a URL"));
    }
    match text.chars().find(|c| c.is_control()) {
        Some(control) => Err(format!("an id contains the control character {control:?}")),
        None => Ok(()),
    }
}
