//! Parses JSON (RFC 8259) into a tree with source positions. Libraries that keep positions either accept comments and duplicate keys, or are large.
//! This parser accepts no comments and no trailing commas. [`MAX_DEPTH`] limits the nesting, and the caller limits the size.

use crate::diagnostic::{Report, Span};
use crate::value::{Item, KeyPath, MAX_DEPTH, Member, Value};
use crate::wording::quoted;

/// Parses one JSON value; `None` after a syntax error.
/// Duplicate keys and numbers other than 64-bit integers are reported as errors too, but they do not stop the parser.
pub(crate) fn read(source: &str, report: &mut Report) -> Option<Item> {
    let mut reader = Reader { source, at: 0, key_path: KeyPath::default(), report };
    if source.starts_with('\u{feff}') {
        reader.at = '\u{feff}'.len_utf8();
    }
    match reader.document() {
        Ok(item) => Some(item),
        Err(SyntaxError { span, message, hint }) => {
            reader.report.error(span, &reader.key_path.to_string(), message, hint.map(str::to_owned));
            None
        }
    }
}

struct Reader<'a, 'r> {
    source: &'a str,
    at: usize,
    key_path: KeyPath,
    report: &'r mut Report,
}

/// A JSON syntax error, which stops the parser.
struct SyntaxError {
    span: Span,
    message: String,
    hint: Option<&'static str>,
}

impl Reader<'_, '_> {
    fn document(&mut self) -> Result<Item, SyntaxError> {
        self.space();
        let item = self.item(0)?;
        self.space();
        match self.peek() {
            None => Ok(item),
            Some(_) => Err(self.unexpected("the end of the document", None)),
        }
    }

    fn item(&mut self, depth: usize) -> Result<Item, SyntaxError> {
        let start = self.at;
        if depth > MAX_DEPTH && matches!(self.peek(), Some(b'{' | b'[')) {
            return Err(self.stop_here(format!("nested more than {MAX_DEPTH} deep")));
        }
        let value = match self.peek() {
            Some(b'{') => self.object(depth)?,
            Some(b'[') => self.array(depth)?,
            Some(b'"') => Value::String(self.string()?),
            Some(b'-' | b'0'..=b'9') => self.number()?,
            Some(b't') => self.word("true", Value::Bool(true))?,
            Some(b'f') => self.word("false", Value::Bool(false))?,
            Some(b'n') => self.word("null", Value::Null)?,
            _ => return Err(self.unexpected("a value", None)),
        };
        Ok(Item { value, span: Span { start, end: self.at } })
    }

    fn object(&mut self, depth: usize) -> Result<Value, SyntaxError> {
        self.at += 1;
        let mut members: Vec<Member> = Vec::new();
        let mut seen = std::collections::BTreeSet::new();
        self.space();
        if self.eat(b'}') {
            return Ok(Value::Object(members));
        }
        loop {
            self.space();
            let start = self.at;
            if self.peek() != Some(b'"') {
                return Err(self.unexpected("a key in double quotes", self.comma_hint()));
            }
            let key = self.string()?;
            let key_span = Span { start, end: self.at };
            self.space();
            if !self.eat(b':') {
                return Err(self.unexpected("`:` after the key", None));
            }
            self.space();
            self.key_path.push_key(&key);
            let item = self.item(depth + 1)?;
            if seen.insert(key.clone()) {
                members.push(Member { key, key_span, item });
            } else {
                self.report.error(
                    key_span,
                    &self.key_path.to_string(),
                    format!("duplicate key {}", quoted(&key)),
                    None,
                );
            }
            self.key_path.pop();
            self.space();
            if self.eat(b'}') {
                return Ok(Value::Object(members));
            }
            if !self.eat(b',') {
                return Err(self.unexpected("`,` or `}`", None));
            }
        }
    }

    fn array(&mut self, depth: usize) -> Result<Value, SyntaxError> {
        self.at += 1;
        let mut items = Vec::new();
        self.space();
        if self.eat(b']') {
            return Ok(Value::Array(items));
        }
        loop {
            self.space();
            if self.peek() == Some(b']') {
                return Err(self.unexpected("a value", self.comma_hint()));
            }
            self.key_path.push_index(items.len());
            items.push(self.item(depth + 1)?);
            self.key_path.pop();
            self.space();
            if self.eat(b']') {
                return Ok(Value::Array(items));
            }
            if !self.eat(b',') {
                return Err(self.unexpected("`,` or `]`", None));
            }
        }
    }

    fn string(&mut self) -> Result<String, SyntaxError> {
        self.at += 1;
        let mut text = String::new();
        loop {
            let rest = &self.source[self.at..];
            let plain = rest.find(|c: char| c == '"' || c == '\\' || c < ' ').unwrap_or(rest.len());
            text.push_str(&rest[..plain]);
            self.at += plain;
            match self.peek() {
                Some(b'"') => {
                    self.at += 1;
                    return Ok(text);
                }
                Some(b'\\') => text.push(self.escape()?),
                Some(_) => {
                    let message = "a control character in a string";
                    return Err(SyntaxError {
                        hint: Some("write it as an escape, a line break as \\n"),
                        ..self.stop_here(message)
                    });
                }
                None => return Err(self.stop_here("the document ends inside a string")),
            }
        }
    }

    fn escape(&mut self) -> Result<char, SyntaxError> {
        let start = self.at;
        self.at += 1;
        let escaped = self.peek();
        self.at += usize::from(escaped.is_some_and(|byte| byte.is_ascii()));
        Ok(match escaped {
            Some(b'"') => '"',
            Some(b'\\') => '\\',
            Some(b'/') => '/',
            Some(b'b') => '\u{8}',
            Some(b'f') => '\u{c}',
            Some(b'n') => '\n',
            Some(b'r') => '\r',
            Some(b't') => '\t',
            Some(b'u') => return self.unicode_escape(start),
            _ => return Err(self.stop_from(start, "an unknown escape in a string")),
        })
    }

    /// The character of `\uXXXX`, or of a surrogate pair.
    fn unicode_escape(&mut self, start: usize) -> Result<char, SyntaxError> {
        let first = self.four_hex_digits(start)?;
        let mut code = u32::from(first);
        if (0xd800..0xdc00).contains(&first) && self.source[self.at..].starts_with("\\u") {
            self.at += 2;
            let second = self.four_hex_digits(start)?;
            if (0xdc00..0xe000).contains(&second) {
                code = 0x1_0000 + ((u32::from(first) - 0xd800) << 10) + (u32::from(second) - 0xdc00);
            }
        }
        char::from_u32(code).ok_or_else(|| self.stop_from(start, "an incomplete surrogate pair in a string"))
    }

    fn four_hex_digits(&mut self, start: usize) -> Result<u16, SyntaxError> {
        let digits = self.source.get(self.at..self.at + 4);
        let digits = digits.filter(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()));
        let Some(code) = digits.and_then(|digits| u16::from_str_radix(digits, 16).ok()) else {
            return Err(self.stop_from(start, "`\\u` needs four hexadecimal digits"));
        };
        self.at += 4;
        Ok(code)
    }

    fn number(&mut self) -> Result<Value, SyntaxError> {
        let start = self.at;
        let negative = self.eat(b'-');
        let leading_zero = self.peek() == Some(b'0');
        let digits = self.digits();
        if digits == 0 || (leading_zero && digits > 1) {
            let sign = if negative { "after `-`" } else { "here" };
            return Err(
                self.stop_from(start, format!("no number {sign}: digits without a leading zero are needed"))
            );
        }
        let mut integer = true;
        if self.eat(b'.') {
            integer = false;
            if self.digits() == 0 {
                return Err(self.stop_from(start, "expected a digit after the decimal point"));
            }
        }
        if self.eat(b'e') || self.eat(b'E') {
            integer = false;
            let _signed = self.eat(b'+') || self.eat(b'-');
            if self.digits() == 0 {
                return Err(self.stop_from(start, "expected a digit in the exponent"));
            }
        }
        let text = &self.source[start..self.at];
        if let (true, Ok(number)) = (integer, text.parse()) {
            return Ok(Value::Int(number));
        }
        let hint = Some("write other numbers as strings".to_owned());
        let span = Span { start, end: self.at };
        self.report.error(span, &self.key_path.to_string(), "this number is not a 64-bit integer", hint);
        Ok(Value::Invalid)
    }

    fn digits(&mut self) -> usize {
        let start = self.at;
        while self.peek().is_some_and(|byte| byte.is_ascii_digit()) {
            self.at += 1;
        }
        self.at - start
    }

    fn word(&mut self, word: &str, value: Value) -> Result<Value, SyntaxError> {
        if self.source[self.at..].starts_with(word) {
            self.at += word.len();
            Ok(value)
        } else {
            Err(self.unexpected("a value", None))
        }
    }

    fn space(&mut self) {
        while matches!(self.peek(), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
    }

    fn peek(&self) -> Option<u8> {
        self.source.as_bytes().get(self.at).copied()
    }

    fn eat(&mut self, byte: u8) -> bool {
        let found = self.peek() == Some(byte);
        self.at += usize::from(found);
        found
    }

    fn comma_hint(&self) -> Option<&'static str> {
        let before = self.source[..self.at].trim_end();
        before.ends_with(',').then_some("JSON allows no comma after the last item")
    }

    fn unexpected(&self, expected: &str, hint: Option<&'static str>) -> SyntaxError {
        let rest = &self.source[self.at..];
        let hint = if rest.starts_with("//") || rest.starts_with("/*") || rest.starts_with('#') {
            Some("JSON has no comments: write the definition in TOML, or use `description` or `meta`")
        } else {
            hint
        };
        let found = rest.chars().next().map_or("the end of the document".to_owned(), |c| format!("{c:?}"));
        SyntaxError { hint, ..self.stop_here(format!("expected {expected}, found {found}")) }
    }

    fn stop_here(&self, message: impl Into<String>) -> SyntaxError {
        self.stop_from(self.at, message)
    }

    fn stop_from(&self, start: usize, message: impl Into<String>) -> SyntaxError {
        let next = self.source[self.at..].chars().next().map_or(0, char::len_utf8);
        let end = if self.at > start { self.at } else { self.at + next };
        SyntaxError { span: Span { start, end }, message: message.into(), hint: None }
    }
}
