//! Writes a tree as TOML or JSON for people: in the order of its members, and with a value on one
//! line if it fits.

use std::fmt::Write as _;

use quorate_api::text::is_hidden;

use crate::syntax::canonical::canonical;
use crate::syntax::format::Format;
use crate::syntax::tree::{Item, Member, Value};

/// The width at which values are broken into lines, in bytes.
const WIDTH: usize = 100;

/// Returns the text of a document, or `None` if it is longer than `max_bytes`. A tree for TOML must
/// not contain `null`.
pub fn pretty(root: &Item, format: Format, max_bytes: usize) -> Option<String> {
    let mut writer = Writer { out: String::new(), format, max_bytes };
    match (format, &root.value) {
        (Format::Toml, Value::Object(members)) => writer.section("", members),
        _ => {
            writer.json(&root.value, 0, 0);
            writer.out.push('\n');
        }
    }
    (!writer.is_full()).then_some(writer.out)
}

struct Writer {
    out: String,
    format: Format,
    max_bytes: usize,
}

impl Writer {
    fn is_full(&self) -> bool {
        self.out.len() > self.max_bytes
    }

    /// Writes a TOML table. States, and the declarations at the top level, get their own headers.
    fn section(&mut self, path: &str, members: &[Member]) {
        if !path.is_empty() {
            let _ = writeln!(self.out, "\n[{path}]");
        }
        let mut sections = Vec::new();
        for Member { key, item, .. } in members {
            let is_declaration = path.is_empty() && ["context", "migrate"].contains(&key.as_str());
            let is_list = key == "states" || path.is_empty() && (key == "events" || key == "tasks");
            match table(item) {
                Some(parts) if is_declaration => sections.push((key.clone(), parts, false)),
                Some(parts) if is_list && parts.iter().all(is_section) => {
                    sections.extend(parts.iter().filter_map(|part| {
                        let Value::Object(members) = &part.item.value else { return None };
                        let header = dotted(&dotted(path, key), &part.key);
                        Some((header, &members[..], key == "states"))
                    }));
                }
                Some(parts) if ["on", "after", "TODO"].contains(&key.as_str()) => {
                    parts.iter().for_each(|part| self.entry(&dotted(key, &part.key), &part.item));
                }
                _ => self.entry(&dotted("", key), item),
            }
        }
        for (header, members, is_state) in sections {
            if self.is_full() {
                return;
            } else if is_state {
                self.section(&header, members);
            } else {
                let _ = writeln!(self.out, "\n[{header}]");
                members.iter().for_each(|part| self.entry(&dotted("", &part.key), &part.item));
            }
        }
    }

    /// Writes a TOML key and its value. An inline table cannot span lines in TOML 1.0, so a long
    /// one becomes dotted keys.
    fn entry(&mut self, key: &str, item: &Item) {
        if self.is_full() {
            return;
        }
        let line = self.inline(&item.value);
        let fits = key.len() + line.len() + 3 <= WIDTH || key.len() > WIDTH / 2;
        match (&item.value, table(item)) {
            (_, Some(members)) if !fits => {
                members.iter().for_each(|part| self.entry(&dotted(key, &part.key), &part.item));
            }
            (Value::Array(items), _) if !fits => {
                let _ = writeln!(self.out, "{key} = [");
                for item in items {
                    let line = self.inline(&item.value);
                    let _ = writeln!(self.out, "  {line},");
                }
                self.out.push_str("]\n");
            }
            _ => drop(writeln!(self.out, "{key} = {line}")),
        }
    }

    /// Writes a JSON value, after a key of `used` bytes.
    fn json(&mut self, value: &Value, indent: usize, used: usize) {
        if may_fit(value, &mut WIDTH.saturating_sub(indent + used)) {
            let line = self.inline(value);
            if indent + used + line.len() < WIDTH {
                return self.out.push_str(&line);
            }
        }
        let (brackets, parts): (_, Vec<_>) = if let Value::Object(members) = value {
            (
                "{}",
                members.iter().map(|part| (string(&part.key, true) + ": ", &part.item)).collect(),
            )
        } else if let Value::Array(items) = value {
            ("[]", items.iter().map(|item| (String::new(), item)).collect())
        } else {
            ("", Vec::new())
        };
        if parts.is_empty() {
            let line = self.inline(value);
            return self.out.push_str(&line);
        }
        for (index, (key, item)) in parts.iter().enumerate() {
            if self.is_full() {
                return;
            }
            let before = if index == 0 { &brackets[..1] } else { "," };
            let _ = write!(self.out, "{before}\n{:indent$}  {key}", "");
            self.json(&item.value, indent + 2, key.len());
        }
        let _ = write!(self.out, "\n{:indent$}{}", "", &brackets[1..]);
    }

    fn inline(&self, value: &Value) -> String {
        let is_json = self.format == Format::Json;
        if let Value::String(text) = value {
            string(text, is_json)
        } else if let Value::Array(items) = value {
            let items: Vec<_> = items.iter().map(|item| self.inline(&item.value)).collect();
            format!("[{}]", items.join(", "))
        } else if let Value::Object(members) = value
            && !members.is_empty()
        {
            let pair = |Member { key, item, .. }: &Member| match self.format {
                Format::Json => format!("{}: {}", string(key, true), self.inline(&item.value)),
                Format::Toml => format!("{} = {}", dotted("", key), self.inline(&item.value)),
            };
            format!("{{ {} }}", members.iter().map(pair).collect::<Vec<_>>().join(", "))
        } else {
            canonical(value)
        }
    }
}

/// Subtracts a lower bound of the length of `value` from `room`, without reading what does not fit.
fn may_fit(value: &Value, room: &mut usize) -> bool {
    let take = |room: &mut usize, len| room.checked_sub(len).map(|left| *room = left).is_some();
    if let Value::Object(members) = value {
        members.iter().all(|it| take(room, it.key.len() + 6) && may_fit(&it.item.value, room))
    } else if let Value::Array(items) = value {
        items.iter().all(|item| take(room, 2) && may_fit(&item.value, room))
    } else {
        take(room, if let Value::String(text) = value { text.len() + 2 } else { 1 })
    }
}

/// The members of a table that is not empty.
fn table(item: &Item) -> Option<&[Member]> {
    let Value::Object(members) = &item.value else { return None };
    Some(&members[..]).filter(|members| !members.is_empty())
}

/// Whether a member can have a header. The headers of all descendants repeat the member's key.
fn is_section(member: &Member) -> bool {
    matches!(member.item.value, Value::Object(_)) && member.key.len() <= WIDTH
}

/// Appends a key to a dotted TOML key. A key that starts with a digit is quoted for clarity.
fn dotted(path: &str, key: &str) -> String {
    let is_bare = key.starts_with(|c: char| !c.is_ascii_digit())
        && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    let key = if is_bare { key.to_owned() } else { string(key, false) };
    if path.is_empty() { key } else { format!("{path}.{key}") }
}

/// Quotes a string. Invisible characters are escaped, so the text is safe to print.
fn string(text: &str, is_json: bool) -> String {
    if text.bytes().all(|byte| matches!(byte, b' ' | b'!' | b'#'..=b'[' | b']'..=b'~')) {
        return ["\"", text, "\""].concat();
    }
    let mut out = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            _ if !is_hidden(c) => out.push(c),
            _ if !is_json && c.len_utf16() > 1 => drop(write!(out, "\\U{:08x}", u32::from(c))),
            _ => c.encode_utf16(&mut [0; 2]).iter().for_each(|unit| {
                let _ = write!(out, "\\u{unit:04x}");
            }),
        }
    }
    out + "\""
}
