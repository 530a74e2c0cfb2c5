//! Reads the key `indexes`.

use crate::check::read::reader::Reader;
use crate::expr::{IndexPart, field};
use crate::foundation::limits::{MAX_INDEX_PARTS, MAX_INDEXES};
use crate::foundation::quote::quoted;
use crate::syntax::members::{find, string, type_mismatch};
use crate::syntax::tree::{Item, Member, Value};

impl Reader<'_, '_> {
    /// Reads the key `indexes`. Returns the parts of each index, and the indexes in ascending order.
    pub(crate) fn indexes(&mut self, members: &[Member]) -> Vec<Vec<IndexPart>> {
        let Some(found) = find(members, "indexes") else { return Vec::new() };
        let Value::Array(items) = &found.item.value else {
            type_mismatch(&found.item, "indexes", "an array", self.report);
            return Vec::new();
        };
        if items.len() > MAX_INDEXES {
            let message = format!("too many indexes: {} (limit {MAX_INDEXES})", items.len());
            self.report.error(found.key_span, "indexes", message, None);
            return Vec::new();
        }
        let mut indexes = Vec::new();
        for (number, item) in items.iter().enumerate() {
            let path = format!("indexes[{number}]");
            let Some(parts) = self.index(item, &path) else { continue };
            if indexes.contains(&parts) {
                self.report.error(item.span, &path, "duplicate index", None);
            }
            indexes.push(parts);
        }
        indexes.sort_unstable();
        indexes
    }

    /// Reads one index: a part, or an array of parts.
    fn index(&mut self, item: &Item, path: &str) -> Option<Vec<IndexPart>> {
        let Value::Array(items) = &item.value else { return Some(vec![self.part(item, path)?]) };
        if !(1..=MAX_INDEX_PARTS).contains(&items.len()) {
            let message =
                format!("an index has 1 to {MAX_INDEX_PARTS} parts, found {}", items.len());
            self.report.error(item.span, path, message, None);
            return None;
        }
        let mut parts = Vec::new();
        for (number, item) in items.iter().enumerate() {
            let path = format!("{path}[{number}]");
            let part = self.part(item, &path)?;
            if parts.contains(&part) {
                self.report.error(item.span, &path, format!("duplicate part \"{part}\""), None);
            }
            parts.push(part);
        }
        Some(parts)
    }

    fn part(&mut self, item: &Item, path: &str) -> Option<IndexPart> {
        let text = string(item, path, self.report)?;
        let name = text.strip_prefix("ctx.");
        let (message, hint) = match name.map(|name| (name, field::position(self.context, name))) {
            Some((_, Some(field))) if self.context[field].kind.is_scalar() => {
                return IndexPart::parse(text);
            }
            None if IndexPart::parse(text).is_some() => return IndexPart::parse(text),
            Some((name, Some(field))) => (
                format!(
                    "context field {} is {}",
                    quoted(name),
                    self.context[field].kind.kind().name()
                ),
                "use a string, an enum, a number, a boolean, a timestamp or a duration".to_owned(),
            ),
            Some((name, None)) => {
                let names = self.context.iter().map(|field| field.name.as_str());
                let hint = self.report.suggestion(name, names);
                let hint = hint.unwrap_or_else(|| "declare it under `context`".to_owned());
                (format!("unknown context field {}", quoted(name)), hint)
            }
            None => (
                format!("cannot index {}", quoted(text)),
                "use \"ctx.FIELD\", \"state\", \"created\" or \"entered\"".to_owned(),
            ),
        };
        self.report.error(item.span, path, message, Some(hint));
        None
    }
}
