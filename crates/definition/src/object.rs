//! Reads the JSON objects that commands carry: the `data` of a proposal and the `context` of a new
//! instance.
//!
//! This runs in `apply`, so it does not use `serde_json::Value`. Cargo unifies features, and
//! `raw_value`, `arbitrary_precision` and `preserve_order` all change what a `Value` accepts or
//! contains. Two builds of one release could then disagree about a command.
//!
//! Whatever is accepted here can be read back by serde_json with any of these features.

use std::collections::BTreeMap;

use quorate_api::strict::RESERVED_KEY_PREFIX;

use crate::check::wording::quoted;
use crate::diagnostic::Span;
use crate::expr::data::Data;
use crate::meter::{JSON_BYTES_PER_UNIT, Meter};
use crate::syntax::scanner::{Scanner, SyntaxError};

/// The deepest nesting that serde_json reads.
const MAX_NESTING: usize = 127;

/// The members of a JSON object. A member is `None` if no field could hold it: a float, an object,
/// or a nested or mixed list.
pub type Object = BTreeMap<String, Option<Data>>;

/// The text is not an acceptable JSON object.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message} at byte {offset}")]
pub struct JsonError {
    message: String,
    offset: usize,
}

/// Checks that `text` is a JSON object, without building it.
///
/// # Errors
/// Fails on a syntax error, on more than 127 levels of nesting, on a number outside the range of
/// `f64`, and on a key that serde_json reserves.
pub fn check_object(text: &str) -> Result<(), JsonError> {
    document(text, |scanner| skip(scanner, 1))
}

/// Parses a JSON object. The last of two equal keys wins.
///
/// # Errors
/// Fails exactly if [`check_object`] fails.
pub fn parse_object(text: &str, meter: &Meter) -> Result<Object, JsonError> {
    meter.charge(text.len() / JSON_BYTES_PER_UNIT);
    let mut object = Object::new();
    document(text, |scanner| {
        scanner.object(|scanner, key, span| {
            check_key(&key, span)?;
            object.insert(key.into_owned(), value(scanner, 2)?);
            Ok(())
        })
    })?;
    Ok(object)
}

fn document(
    text: &str,
    read: impl FnOnce(&mut Scanner<'_>) -> Result<(), SyntaxError>,
) -> Result<(), JsonError> {
    let mut scanner = Scanner::new(text, 0);
    let result = match scanner.peek() {
        Some(b'{') => read(&mut scanner).and_then(|()| scanner.finish()),
        _ => Err(scanner.unexpected("a JSON object")),
    };
    result.map_err(|error| JsonError { message: error.message, offset: error.span.start })
}

fn value(scanner: &mut Scanner<'_>, depth: usize) -> Result<Option<Data>, SyntaxError> {
    Ok(match scanner.peek() {
        Some(b'[') if depth <= MAX_NESTING => {
            let mut items = Vec::new();
            scanner.array(|scanner| value(scanner, depth + 1).map(|item| items.push(item)))?;
            items.into_iter().collect::<Option<_>>().and_then(Data::list)
        }
        Some(b'[' | b'{') => skip(scanner, depth).map(|()| None)?,
        Some(b'"') => Some(Data::String(scanner.string()?.into())),
        Some(b'-' | b'0'..=b'9') => number(scanner)?.map(Data::Int),
        _ => Some(scanner.literal()?.map_or(Data::Null, Data::Bool)),
    })
}

fn skip(scanner: &mut Scanner<'_>, depth: usize) -> Result<(), SyntaxError> {
    match scanner.peek() {
        Some(b'[' | b'{') if depth > MAX_NESTING => {
            Err(scanner.error(format!("nesting is too deep (limit {MAX_NESTING} levels)")))
        }
        Some(b'[') => scanner.array(|scanner| skip(scanner, depth + 1)),
        Some(b'{') => scanner.object(|scanner, key, span| {
            check_key(&key, span)?;
            skip(scanner, depth + 1)
        }),
        Some(b'"') => scanner.string().map(drop),
        Some(b'-' | b'0'..=b'9') => number(scanner).map(drop),
        _ => scanner.literal().map(drop),
    }
}

/// Scans a number, and returns it if it is a 64-bit integer.
fn number(scanner: &mut Scanner<'_>) -> Result<Option<i64>, SyntaxError> {
    let start = scanner.at;
    let text = scanner.number()?;
    match text.parse() {
        Ok(integer) => Ok(Some(integer)),
        Err(_) if text.parse().is_ok_and(f64::is_finite) => Ok(None),
        Err(_) => Err(scanner.error_from(start, "number out of range")),
    }
}

fn check_key(key: &str, span: Span) -> Result<(), SyntaxError> {
    if key.starts_with(RESERVED_KEY_PREFIX) {
        return Err(SyntaxError {
            span,
            message: format!("reserved key {}", quoted(key)),
            hint: None,
        });
    }
    Ok(())
}
