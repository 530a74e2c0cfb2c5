//! The tokens of an expression, as in the section "Syntax" of the CEL language definition.

use crate::expr::Double;
use crate::expr::parser::CompileError;

#[derive(Clone, PartialEq, Debug)]
pub(super) enum Token<'a> {
    /// Without a sign, so it can be one more than the greatest `int`.
    Int(u64),
    Double(Double),
    String(String),
    Ident(&'a str),
    /// `$name`, which [`bind`](super::bind) replaces. It is not part of CEL.
    Parameter(&'a str),
    Punct(&'static str),
    End,
}

/// The operators and punctuation tokens. Longer tokens come first, so that `<=` is not read as `<`.
const PUNCTUATION: [&str; 24] = [
    "||", "&&", "==", "!=", "<=", ">=", "<", ">", "+", "-", "*", "/", "%", "!", "?", ":", "(", ")",
    "[", "]", "{", "}", ",", ".",
];

/// Reads the first token at or after the byte offset `from`. Returns it with its start and end.
pub(super) fn next(text: &str, from: usize) -> Result<(Token<'_>, usize, usize), CompileError> {
    let mut rest = text[from..].trim_start();
    while rest.starts_with("//") {
        rest = rest.split_once('\n').map_or("", |(_, after)| after.trim_start());
    }
    let start = text.len() - rest.len();
    let (token, length) = match rest.as_bytes() {
        [] => (Token::End, 0),
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
            number(rest).map_err(|what| CompileError::at(text, start, what))?
        }
        [b'\'' | b'"', ..] | [b'r' | b'R', b'\'' | b'"', ..] => string(text, start)?,
        [b'a'..=b'z' | b'A'..=b'Z' | b'_', ..] => {
            let length = word_len(rest);
            (Token::Ident(&rest[..length]), length)
        }
        [b'$', b'a'..=b'z' | b'A'..=b'Z' | b'_', ..] => {
            let length = 1 + word_len(&rest[1..]);
            (Token::Parameter(&rest[1..length]), length)
        }
        _ => match PUNCTUATION.iter().find(|punct| rest.starts_with(**punct)) {
            Some(punct) => (Token::Punct(punct), punct.len()),
            None if rest.starts_with('=') => {
                let error = CompileError::at(text, start, "`=` is not a comparison operator");
                return Err(error.with_hint("use `==`"));
            }
            None => {
                let found = rest.chars().next().unwrap_or_default();
                return Err(CompileError::at(
                    text,
                    start,
                    format!("unexpected character {found:?}"),
                ));
            }
        },
    };
    Ok((token, start, start + length))
}

/// Whether two valid expressions differ at most in spacing, comments and the spelling of literals.
pub(crate) fn have_same_tokens(one: &str, other: &str) -> bool {
    one == other || tokens(one).eq(tokens(other))
}

fn tokens(text: &str) -> impl Iterator<Item = Token<'_>> {
    let all = std::iter::successors(next(text, 0).ok(), |(_, _, end)| next(text, *end).ok());
    all.map(|(token, ..)| token).take_while(|token| *token != Token::End)
}

fn word_len(text: &str) -> usize {
    text.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'_').count()
}

fn number(text: &str) -> Result<(Token<'static>, usize), &'static str> {
    let bytes = text.as_bytes();
    let digits = |at: usize| at + bytes[at..].iter().take_while(|it| it.is_ascii_digit()).count();
    let whole = digits(0);
    let mantissa =
        if let [b'.', b'0'..=b'9', ..] = bytes[whole..] { digits(whole + 1) } else { whole };
    let end = match bytes[mantissa..] {
        [b'e' | b'E', b'0'..=b'9', ..] => digits(mantissa + 1),
        [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => digits(mantissa + 2),
        _ => mantissa,
    };
    if end > whole {
        let number = text[..end].parse().ok().and_then(Double::new);
        return Ok((Token::Double(number.ok_or("number out of range")?), end));
    }
    let word = &text[..word_len(text)];
    let hex = word.strip_prefix("0x").or(word.strip_prefix("0X"));
    let number = hex.map_or_else(|| word.parse(), |hex| u64::from_str_radix(hex, 16));
    Ok((Token::Int(number.map_err(|_| "invalid 64-bit integer")?), word.len()))
}

/// Reads the string literal at `start`, and returns it with its length.
fn string(text: &str, start: usize) -> Result<(Token<'static>, usize), CompileError> {
    let is_raw = text[start..].starts_with(['r', 'R']);
    let quoted = &text[start + usize::from(is_raw)..];
    let is_triple = quoted.starts_with("'''") || quoted.starts_with("\"\"\"");
    let (quote, mut rest) = quoted.split_at(if is_triple { 3 } else { 1 });
    let mut value = String::new();
    while !rest.starts_with(quote) {
        let (c, length) = match rest.chars().next() {
            None => return Err(CompileError::at(text, start, "unterminated string")),
            Some('\\') if !is_raw => escape(rest).ok_or_else(|| {
                CompileError::at(text, text.len() - rest.len(), "invalid escape sequence")
                    .with_hint("write a backslash as \\\\, or use a raw string: r'...'")
            })?,
            Some(c) => (c, c.len_utf8()),
        };
        value.push(c);
        rest = &rest[length..];
    }
    Ok((Token::String(value), text.len() - rest.len() + quote.len() - start))
}

/// Decodes the escape sequence at the start of `text`, and returns it with its length.
fn escape(text: &str) -> Option<(char, usize)> {
    let code = |start: usize, end: usize, radix: u32| {
        let digits = text.get(start..end).filter(|it| it.chars().all(|c| c.is_digit(radix)))?;
        Some((char::from_u32(u32::from_str_radix(digits, radix).ok()?)?, end))
    };
    let c = match *text.as_bytes().get(1)? {
        b'x' | b'X' => return code(2, 4, 16),
        b'u' => return code(2, 6, 16),
        b'U' => return code(2, 10, 16),
        b'0'..=b'3' => return code(1, 4, 8),
        b'a' => '\x07',
        b'b' => '\x08',
        b'f' => '\x0c',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        b'v' => '\x0b',
        byte @ (b'\\' | b'\'' | b'"' | b'?' | b'`') => byte.into(),
        _ => return None,
    };
    Some((c, 2))
}
