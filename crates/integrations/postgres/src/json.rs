//! JSON as PostgreSQL can store it. Rows travel as JSON too, so that one statement writes a whole
//! batch.

use std::io;
use std::time::{Duration, UNIX_EPOCH};

use quorate_api::history::MAX_TIME_MS;
use serde::Serialize;
use serde_json::ser::{CharEscape, CompactFormatter, Formatter};

/// Serializes a value. Neither `text` nor `jsonb` can hold U+0000, so that becomes U+FFFD.
pub(crate) fn encode(value: &impl Serialize) -> serde_json::Result<String> {
    let mut bytes = Vec::new();
    value.serialize(&mut serde_json::Serializer::with_formatter(&mut bytes, WithoutNull))?;
    String::from_utf8(bytes).map_err(serde::ser::Error::custom)
}

/// Joins serialized values into an array.
pub(crate) fn array<'a>(items: impl IntoIterator<Item = &'a str>) -> String {
    format!("[{}]", items.into_iter().collect::<Vec<_>>().join(","))
}

/// Formats a Unix time for a `timestamptz`.
pub(crate) fn timestamp(time_ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(time_ms.min(MAX_TIME_MS));
    humantime::format_rfc3339_millis(time).to_string()
}

struct WithoutNull;

impl Formatter for WithoutNull {
    fn write_char_escape<W: ?Sized + io::Write>(
        &mut self,
        writer: &mut W,
        escape: CharEscape,
    ) -> io::Result<()> {
        if matches!(escape, CharEscape::AsciiControl(0)) {
            return writer.write_all("\u{fffd}".as_bytes());
        }
        CompactFormatter.write_char_escape(writer, escape)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_character_is_replaced_and_not_text_that_looks_like_its_escape() {
        let value = serde_json::json!({ "a\0": ["\0\u{1}", r"\u0000"] });
        assert_eq!(super::encode(&value).unwrap(), r#"{"a�":["�\u0001","\\u0000"]}"#);
    }
}
