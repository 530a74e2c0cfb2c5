//! Reads the transitions and the timeout of a state.

use std::sync::Arc;

use crate::check::document::{StateReader, description, meta, named};
use crate::check::draft::{DraftHandler, DraftState, DraftTransition, Handlers, Limit, Timeout};
use crate::check::keys::{LIMIT_KEYS, TRANSITION_KEYS, check_keys};
use crate::check::members::{boolean, find, object, string, type_mismatch};
use crate::check::wording::{join, quoted};
use crate::definition::TimeoutDuration;
use crate::diagnostic::{Report, Span};
use crate::expr::Type;
use crate::expr::eval::Expression;
use crate::expr::parser::{CompileError, Declarations};
use crate::syntax::tree::{Item, Member, Value};

/// The maximum number of alternative transitions for one event.
const MAX_ALTERNATIVES: usize = 16;
/// The maximum number of roles of one transition.
const MAX_ROLES: usize = 16;
/// The longest timeout: 100 years, in milliseconds.
pub const MAX_TIMEOUT_MS: u64 = 100 * 365 * 24 * 3_600_000;

impl StateReader<'_, '_> {
    /// Reads the events under the key `on`, with their transitions.
    pub(crate) fn handlers(&mut self, on: &Member, path: &str) -> Handlers {
        let Some(members) = object(&on.item, path, self.report) else { return Vec::new() };
        let mut handlers = Vec::with_capacity(members.len());
        for member in members {
            let path = join(path, &member.key);
            if member.key == "*" {
                let message = "the wildcard event `*` is not supported";
                let hint = Some("list each event explicitly".to_owned());
                self.report.error(member.key_span, &path, message, hint);
                continue;
            }
            named(&member.key, member.key_span, &path, self.report);
            if matches!(&member.item.value, Value::String(word) if word == "ignore") {
                handlers.push((member.key.clone(), DraftHandler::Ignore));
                continue;
            }
            let payload = self.payloads.get(&member.key).map_or(&[][..], Vec::as_slice);
            let names = Declarations { context: self.context, event: Some(payload) };
            let transitions = self.transitions(member, &path, names);
            if !transitions.is_empty() {
                handlers.push((member.key.clone(), DraftHandler::Transitions(transitions)));
            }
        }
        handlers
    }

    /// Reads one transition, or an array of alternative transitions.
    fn transitions(
        &mut self,
        member: &Member,
        path: &str,
        names: Declarations<'_>,
    ) -> Vec<DraftTransition> {
        let Value::Array(items) = &member.item.value else {
            return self
                .transition(&member.item, member.key_span, path, names)
                .into_iter()
                .collect();
        };
        if items.is_empty() || items.len() > MAX_ALTERNATIVES {
            let message = match items.len() {
                0 => "expected at least one transition".to_owned(),
                count => format!(
                    "too many transitions for one event: {count} (limit {MAX_ALTERNATIVES})"
                ),
            };
            self.report.error(
                member.item.span,
                path,
                message,
                items.is_empty().then(|| "name a target state, or use \"ignore\"".to_owned()),
            );
            return Vec::new();
        }
        let mut transitions: Vec<DraftTransition> = Vec::new();
        for (index, item) in items.iter().enumerate() {
            let path = if items.len() > 1 { format!("{path}[{index}]") } else { path.to_owned() };
            if transitions.last().is_some_and(DraftTransition::is_unconditional) {
                let hint = Some(
                    "the previous transition always matches; give it a `guard` or `roles`"
                        .to_owned(),
                );
                self.report.error(item.span, &path, "unreachable transition", hint);
                break;
            }
            transitions.extend(self.transition(item, item.span, &path, names));
        }
        transitions
    }

    fn transition(
        &mut self,
        item: &Item,
        key_span: Span,
        path: &str,
        names: Declarations<'_>,
    ) -> Option<DraftTransition> {
        let members = match &item.value {
            Value::String(target) => {
                return self
                    .is_target(target, item.span, path)
                    .then(|| DraftTransition::to(target));
            }
            Value::Object(members) => members,
            Value::Null
            | Value::Bool(_)
            | Value::Int(_)
            | Value::Double(_)
            | Value::Array(_)
            | Value::Invalid => {
                type_mismatch(item, path, "a state name, \"ignore\" or a transition", self.report);
                return None;
            }
        };
        check_keys(members, path, &TRANSITION_KEYS, self.report);
        let (description, meta) =
            (description(members, path, self.report), meta(members, path, self.report));
        let guard = find(members, "guard");
        let guard = guard.and_then(|found| {
            self.expression(&found.item, &join(path, "guard"), &[Type::Bool], names)
        });
        let assign = find(members, "assign")
            .map_or_else(Vec::new, |found| self.assignments(found, path, names));
        let roles = find(members, "roles").map_or_else(Vec::new, |found| self.roles(found, path));
        let reenter =
            find(members, "reenter").is_some_and(|found| boolean(found, path, self.report));
        let Some(found) = find(members, "target") else {
            let hint = Some("set `target` to the state that the transition enters".to_owned());
            self.report.error(key_span, path, "missing key `target`", hint);
            return None;
        };
        let path = join(path, "target");
        let target = string(&found.item, &path, self.report)?;
        let target = self.is_target(target, found.item.span, &path).then(|| target.to_owned())?;
        Some(DraftTransition { target, guard, assign, roles, reenter, description, meta })
    }

    fn roles(&mut self, found: &Member, path: &str) -> Vec<String> {
        let path = join(path, "roles");
        let Value::Array(items) = &found.item.value else {
            type_mismatch(&found.item, &path, "an array of roles", self.report);
            return Vec::new();
        };
        if items.is_empty() || items.len() > MAX_ROLES {
            let message = format!("expected 1 to {MAX_ROLES} roles, found {}", items.len());
            self.report.error(found.item.span, &path, message, None);
        }
        let mut roles = Vec::new();
        for item in items {
            let Some(role) = string(item, &path, self.report) else { continue };
            match role.parse::<quorate_api::access::Grant>() {
                Ok(grant) if grant.machines.is_empty() => roles.push(role.to_owned()),
                Ok(_) => self.report.error(
                    item.span,
                    &path,
                    "a role cannot have a machine prefix here",
                    None,
                ),
                Err(error) => self.report.error(item.span, &path, error.to_string(), None),
            }
        }
        roles
    }

    pub(crate) fn assignments(
        &mut self,
        found: &Member,
        path: &str,
        names: Declarations<'_>,
    ) -> Vec<(usize, Arc<Expression>)> {
        let path = join(path, "assign");
        let mut assignments = Vec::new();
        for member in object(&found.item, &path, self.report).unwrap_or_default() {
            let path = join(&path, &member.key);
            let Some(index) = self.context.iter().position(|field| field.name == member.key) else {
                let fields = self.context.iter().map(|field| field.name.as_str());
                let hint = self.report.suggestion(&member.key, fields);
                let hint = hint.unwrap_or_else(|| "declare it under `context`".to_owned());
                let message = format!("unknown context field {}", quoted(&member.key));
                self.report.error(member.key_span, &path, message, Some(hint));
                continue;
            };
            // Assigning `null` clears an optional field.
            let value = self.expression(
                &member.item,
                &path,
                &[self.context[index].kind.clone(), Type::Null],
                names,
            );
            if let Some(value) = &value
                && let Err(error) = value.check_enums(&self.context[index])
            {
                report_compile_error(self.report, &member.item, value.text(), &path, error);
            }
            assignments.extend(value.map(|value| (index, value)));
        }
        assignments.sort_by_key(|(index, _)| *index);
        assignments
    }

    /// Parses an expression that must have one of the `expected` types. An error names the first.
    fn expression(
        &mut self,
        item: &Item,
        path: &str,
        expected: &[Type],
        names: Declarations<'_>,
    ) -> Option<Arc<Expression>> {
        let text = string(item, path, self.report)?;
        match Expression::parse(text, names) {
            Ok(found) if expected.iter().any(|kind| kind.accepts(&found.kind)) => {
                Some(Arc::new(found))
            }
            Ok(found) => {
                let message =
                    format!("expected {}, found {}", expected[0].name(), found.kind.name());
                self.report.error(item.span, path, message, None);
                None
            }
            Err(error) => {
                report_compile_error(self.report, item, text, path, error);
                None
            }
        }
    }

    /// Reads the key `limit`: how many instances may be in the state.
    pub(crate) fn limit(&mut self, members: &[Member], path: &str, draft: &mut DraftState) {
        let Some(found) = find(members, "limit") else { return };
        let path = join(path, "limit");
        let Some(parts) = object(&found.item, &path, self.report) else { return };
        check_keys(parts, &path, &LIMIT_KEYS, self.report);
        let max = find(parts, "max").map(|max| &max.item.value);
        let Some(Value::Int(max @ 1..)) = max else {
            let hint =
                Some("for example, `limit = { max = 1, per = \"ctx.customer\" }`".to_owned());
            self.report.error(
                found.key_span,
                &path,
                "`limit` requires a `max` of at least 1",
                hint,
            );
            return;
        };
        let mut limit = Limit { max: max.unsigned_abs(), per: None };
        if let Some(per) = find(parts, "per") {
            let path = join(&path, "per");
            let Some(text) = string(&per.item, &path, self.report) else { return };
            let field = text.strip_prefix("ctx.");
            limit.per = self.context.iter().position(|known| Some(known.name.as_str()) == field);
            if limit.per.is_none() {
                let hint = Some("for example, \"ctx.customer\"".to_owned());
                self.report.error(per.item.span, &path, "`per` must name a context field", hint);
            }
        }
        draft.limit = Some(limit);
    }

    /// Reads the key `retain`: how long an instance stays in a final state before it is deleted.
    pub(crate) fn retain(&mut self, members: &[Member], path: &str, draft: &mut DraftState) {
        let Some(found) = find(members, "retain") else { return };
        let path = join(path, "retain");
        if !draft.is_final {
            let hint = Some("add `type = \"final\"` if this state is final".to_owned());
            self.report.error(found.key_span, &path, "`retain` applies only to final states", hint);
            return;
        }
        let Some(text) = string(&found.item, &path, self.report) else { return };
        match duration_ms(text).filter(|limit_ms| (1..=MAX_TIMEOUT_MS).contains(limit_ms)) {
            Some(limit_ms) => {
                draft.timeout = Some(Timeout {
                    text: text.to_owned(),
                    limit: TimeoutDuration::Fixed(limit_ms),
                });
            }
            None => {
                let hint = Some("for example, \"90d\"".to_owned());
                self.report.error(
                    found.item.span,
                    &path,
                    "`retain` must be a duration between 1 millisecond and 100 years",
                    hint,
                );
            }
        }
    }

    /// Reads the keys `timeout` and `onTimeout` of a state. They must appear together.
    pub(crate) fn timeout(&mut self, members: &[Member], path: &str, draft: &mut DraftState) {
        let (timeout, then) = (find(members, "timeout"), find(members, "onTimeout"));
        let (Some(timeout), Some(then)) = (timeout, then) else {
            if let Some(alone) = timeout.or(then) {
                let other = if alone.key == "timeout" { "onTimeout" } else { "timeout" };
                let hint = Some(format!("add `{other}` to this state"));
                self.report.error(
                    alone.key_span,
                    &join(path, &alone.key),
                    format!("`{}` requires `{other}`", alone.key),
                    hint,
                );
            }
            return;
        };
        let (timeout_path, then_path) = (join(path, "timeout"), join(path, "onTimeout"));
        if draft.is_final {
            let hint = Some("remove it, or remove `type` if the state is not final".to_owned());
            self.report.error(
                timeout.key_span,
                &timeout_path,
                "a final state cannot have a timeout",
                hint,
            );
            return;
        }
        let names = Declarations { context: self.context, event: None };
        draft.on_timeout = self.transitions(then, &then_path, names);
        match draft.on_timeout.last() {
            Some(last) if last.guard.is_some() => {
                let hint = Some(
                    "add a fallback without a guard; a timeout must always cause a transition"
                        .to_owned(),
                );
                self.report.error(
                    then.key_span,
                    &then_path,
                    "the last `onTimeout` transition cannot have a guard",
                    hint,
                );
            }
            _ => {}
        }
        if draft.on_timeout.iter().any(|transition| !transition.roles.is_empty()) {
            self.report.error(
                then.key_span,
                &then_path,
                "`onTimeout` cannot have `roles`, because a timeout has no caller",
                None,
            );
        }
        let Some(text) = string(&timeout.item, &timeout_path, self.report) else { return };
        // A negative duration is out of range, like a duration of zero.
        let negative = text.strip_prefix('-').and_then(duration_ms).map(|_| 0);
        let limit = match duration_ms(text).or(negative) {
            Some(limit_ms) if (1..=MAX_TIMEOUT_MS).contains(&limit_ms) => {
                Some(TimeoutDuration::Fixed(limit_ms))
            }
            Some(_) => {
                let message = "a timeout must be between 1 millisecond and 100 years";
                self.report.error(timeout.item.span, &timeout_path, message, None);
                None
            }
            // Texts like `15` or `15 min` are mistyped durations. Do not parse them as expressions:
            // `15` would silently mean 15 ms.
            None if text.starts_with(|c: char| c.is_ascii_digit())
                && text.chars().all(|c| c.is_ascii_alphanumeric() || c == ' ' || c == '.') =>
            {
                let hint = Some("use a number and a unit, such as \"15m\" or \"1h30m\"".to_owned());
                self.report.error(timeout.item.span, &timeout_path, "invalid duration", hint);
                None
            }
            None => self
                .expression(&timeout.item, &timeout_path, &[Type::Int, Type::Duration], names)
                .map(TimeoutDuration::Computed),
        };
        draft.timeout = limit.map(|limit| Timeout { text: text.to_owned(), limit });
    }

    pub(crate) fn is_target(&mut self, target: &str, span: Span, path: &str) -> bool {
        if self.names.contains(target) {
            return true;
        }
        let (message, hint) = if target == "ignore" {
            let hint =
                "to ignore the event, set it to \"ignore\" instead of a transition".to_owned();
            ("`ignore` is not a state".to_owned(), Some(hint))
        } else if target.starts_with(['#', '.']) {
            let message = format!("unsupported target {}", quoted(target));
            (
                message,
                Some("relative and `#id` targets are not supported; use the state name".to_owned()),
            )
        } else {
            (
                format!("unknown target state {}", quoted(target)),
                self.report.suggestion(target, self.names.iter().copied()),
            )
        };
        self.report.error(span, path, message, hint);
        false
    }
}

/// Reports an error in an expression at its position in the source. If the string has escape
/// sequences, the whole string is marked.
pub(crate) fn report_compile_error(
    report: &mut Report,
    item: &Item,
    text: &str,
    path: &str,
    error: CompileError,
) {
    let CompileError { start, end, .. } = error;
    let is_verbatim = item.span.end.saturating_sub(item.span.start) == text.len() + 2;
    let span = if is_verbatim {
        Span { start: item.span.start + 1 + start, end: item.span.start + 1 + end.max(start + 1) }
    } else {
        item.span
    };
    let suggestion = report.suggestion(
        text.get(start..end).unwrap_or(""),
        error.candidates.iter().map(String::as_str),
    );
    report.error(span, path, error.what, suggestion.or(error.hint));
}

/// A duration such as `15m` or `1h30m`, in milliseconds. `None` for any other text.
pub(crate) fn duration_ms(text: &str) -> Option<u64> {
    const UNITS: [(&str, u64); 5] =
        [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 24 * 3_600_000)];
    let (mut rest, mut total) = (text, 0_u64);
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit())?;
        let (number, after) = rest.split_at(digits);
        let letters = after.find(|c: char| c.is_ascii_digit()).unwrap_or(after.len());
        let (unit, after) = after.split_at(letters);
        let (_, unit_ms) = UNITS.iter().find(|(name, _)| *name == unit)?;
        total = total.checked_add(number.parse::<u64>().ok()?.checked_mul(*unit_ms)?)?;
        rest = after;
    }
    (!text.is_empty()).then_some(total)
}
