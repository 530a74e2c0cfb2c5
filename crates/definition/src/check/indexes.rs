//! Reads the keys that declare indexes: `indexes`, `sequence`, and the `order` of a state.

use crate::chart::SortKey;
use crate::check::document::StateReader;
use crate::check::draft::{DraftSequence, DraftState};
use crate::check::keys::{SEQUENCE_KEYS, check_keys};
use crate::check::members::{find, object, string, type_mismatch};
use crate::check::wording::{join, quoted};
use crate::diagnostic::Span;
use crate::field;
use crate::syntax::tree::{Item, Member, Value};

/// The maximum number of fields in `indexes`.
const MAX_INDEXES: usize = 8;
/// The maximum number of fields in the `order` of a state.
const MAX_SORT_KEYS: usize = 4;

impl StateReader<'_, '_> {
    /// Reads the key `indexes`. Returns the positions of the fields in ascending order.
    pub(crate) fn indexes(&mut self, members: &[Member]) -> Vec<usize> {
        let Some(found) = find(members, "indexes") else { return Vec::new() };
        let keys = self.field_list(found, "indexes", MAX_INDEXES, false);
        let mut fields: Vec<usize> = keys.iter().map(|key| key.field).collect();
        fields.sort_unstable();
        fields
    }

    /// Reads the key `order`: in which order `take` gives out the instances of the state.
    pub(crate) fn order(&mut self, members: &[Member], path: &str, draft: &mut DraftState) {
        let Some(found) = find(members, "order") else { return };
        let path = join(path, "order");
        draft.order = self.field_list(found, &path, MAX_SORT_KEYS, true);
        if draft.is_final && !draft.order.is_empty() {
            let hint = Some("`order` applies to `take`, which needs an event".to_owned());
            self.report.error(found.key_span, &path, "a final state cannot have an `order`", hint);
        }
    }

    /// Reads the key `sequence`: the states in which instances keep a strict order per key.
    pub(crate) fn sequence(
        &mut self,
        members: &[Member],
        states: &[DraftState],
    ) -> Option<DraftSequence> {
        let found = find(members, "sequence")?;
        let parts = object(&found.item, "sequence", self.report)?;
        check_keys(parts, "sequence", &SEQUENCE_KEYS, self.report);
        let (Some(per), Some(listed)) = (find(parts, "per"), find(parts, "states")) else {
            let message = "`sequence` requires `per` and `states`";
            let hint = r#"for example, `sequence = { per = "ctx.account", states = ["Queued"] }`"#;
            self.report.error(found.key_span, "sequence", message, Some(hint.to_owned()));
            return None;
        };
        let text = string(&per.item, "sequence.per", self.report);
        let per = text.and_then(|text| self.scalar_field(text, per.item.span, "sequence.per"));
        let items = self.array(&listed.item, "sequence.states")?;
        if items.is_empty() {
            let message = "expected at least one state";
            self.report.error(listed.item.span, "sequence.states", message, None);
        }
        let mut names = Vec::new();
        for (index, item) in items.iter().enumerate() {
            let path = format!("sequence.states[{index}]");
            let Some(name) = string(item, &path, self.report) else { continue };
            let (message, hint) = match states.iter().find(|state| state.name == name) {
                None => (
                    format!("unknown state {}", quoted(name)),
                    self.report.suggestion(name, self.names.iter().copied()),
                ),
                Some(state) if state.is_final && self.tree.node(state.id).parent.is_none() => (
                    "a final state cannot be part of a sequence".to_owned(),
                    Some("an instance in it would block its successors for ever".to_owned()),
                ),
                Some(state) if names.contains(&state.name) => {
                    (format!("duplicate state {}", quoted(name)), None)
                }
                Some(state) => {
                    names.push(state.name.clone());
                    continue;
                }
            };
            self.report.error(item.span, &path, message, hint);
        }
        names.sort_unstable();
        Some(DraftSequence { per: per?, states: names })
    }

    /// Reads an array of distinct fields. If `is_signed`, a leading `-` marks one as descending.
    fn field_list(
        &mut self,
        found: &Member,
        path: &str,
        max: usize,
        is_signed: bool,
    ) -> Vec<SortKey> {
        let items = self.array(&found.item, path).unwrap_or_default();
        if items.len() > max {
            let message = format!("too many fields: {} (limit {max})", items.len());
            self.report.error(found.key_span, path, message, None);
            return Vec::new();
        }
        let mut keys: Vec<SortKey> = Vec::new();
        for (index, item) in items.iter().enumerate() {
            let path = format!("{path}[{index}]");
            let Some(text) = string(item, &path, self.report) else { continue };
            let unsigned = text.strip_prefix('-').filter(|_| is_signed);
            let text = unsigned.unwrap_or(text);
            let Some(field) = self.scalar_field(text, item.span, &path) else { continue };
            if keys.iter().any(|key| key.field == field) {
                let message = format!("duplicate field {}", quoted(text));
                self.report.error(item.span, &path, message, None);
            }
            keys.push(SortKey { field, is_descending: unsigned.is_some() });
        }
        keys
    }

    fn array<'i>(&mut self, item: &'i Item, path: &str) -> Option<&'i [Item]> {
        if let Value::Array(items) = &item.value {
            return Some(items);
        }
        type_mismatch(item, path, "an array of strings", self.report);
        None
    }

    /// Resolves a text such as `ctx.customer` to the position of a scalar field.
    fn scalar_field(&mut self, text: &str, span: Span, path: &str) -> Option<usize> {
        let name = text.strip_prefix("ctx.");
        let (message, hint) = match name.map(|name| (name, field::position(self.context, name))) {
            Some((_, Some(field))) if self.context[field].kind.is_scalar() => {
                return Some(field);
            }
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
                format!("expected a context field, found {}", quoted(text)),
                "for example, \"ctx.customer\"".to_owned(),
            ),
        };
        self.report.error(span, path, message, Some(hint));
        None
    }
}
