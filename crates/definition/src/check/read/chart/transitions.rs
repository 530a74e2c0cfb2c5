//! Reads transitions, assignments and the limit of a state.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::check::draft::{DraftHandler, DraftState, DraftTransition, Handlers};
use crate::check::read::chart::events::with_type;
use crate::check::read::document::{StateReader, description, meta};
use crate::check::schema::keys::{LimitTable, TransitionTable, check_keys, unfinished};
use crate::expr::Type;
use crate::expr::eval::Expression;
use crate::expr::field::Field;
use crate::expr::parser::{CompileError, Declarations, TOO_MUCH_WORK, TOO_MUCH_WORK_HINT};
use crate::foundation::names::{check_event, is_built_in_event, is_wildcard};
use crate::model::chart::{Assignments, Limit, State, StateId, Transition};
use crate::model::message::{SEND_REJECTED_EVENT, SEND_REJECTED_FIELDS};
use crate::model::task::STOPPED_EVENT;
use crate::syntax::canonical::canonical;
use crate::syntax::diagnostic::{Report, Span};
use crate::syntax::members::{boolean, find, object, string, type_mismatch};
use crate::syntax::tree::{Item, Member, Value};
use crate::syntax::wording::{join, quoted};

/// The maximum number of alternative transitions for one event.
pub(crate) const MAX_ALTERNATIVES: usize = 16;
/// The maximum number of tables in an `assign`, `entry` or `exit`.
pub(crate) const MAX_TABLES: usize = 16;
/// The maximum number of roles of one transition.
pub(crate) const MAX_ROLES: usize = 16;
/// The longest timeout: 100 years, in milliseconds.
pub const MAX_TIMEOUT_MS: u64 = 100 * 365 * 24 * 3_600_000;

/// What makes an instance try a transition. That decides which keys the transition can have.
#[derive(Copy, Clone, PartialEq, Eq)]
pub(crate) enum Trigger {
    /// An event that a caller proposes.
    Proposal,
    /// `invoke.stopped` or `send.rejected`, which are handled under `on` too, but have no caller.
    BuiltIn,
    /// A timer, the outcome of a task, `always` or `onDone`.
    Internal,
}

impl StateReader<'_, '_> {
    /// Reads the events under the key `on`, with their transitions.
    pub(crate) fn handlers(
        &mut self,
        on: &Member,
        path: &str,
        source: Option<StateId>,
    ) -> Handlers {
        let Some(members) = object(&on.item, path, self.report) else { return Vec::new() };
        let mut handlers = Vec::with_capacity(members.len());
        for member in members {
            let path = join(path, &member.key);
            check_event_key(member, &path, self.report);
            if matches!(&member.item.value, Value::String(word) if word == "ignore") {
                handlers.push((member.key.clone(), DraftHandler::Ignore));
                continue;
            }
            if matches!(&member.item.value, Value::String(word) if word == "defer") {
                if is_built_in_event(&member.key) {
                    let message = "a built-in event cannot be deferred";
                    self.report.error(member.item.span, &path, message, None);
                }
                handlers.push((member.key.clone(), DraftHandler::Defer));
                continue;
            }
            let payload = self.payloads.get(&member.key).map_or(&[][..], Vec::as_slice);
            let typed = is_wildcard(&member.key).then(|| with_type(payload));
            let event = Some(typed.as_deref().unwrap_or(payload));
            let names = Declarations { context: self.context, event };
            let errors = self.report.error_count();
            let transitions = match member.key.as_str() {
                STOPPED_EVENT => self.stopped_handler(member, &path, source),
                SEND_REJECTED_EVENT => {
                    let names = Declarations { event: Some(&*SEND_REJECTED_FIELDS), ..names };
                    self.transitions(member, &path, source, names, Trigger::BuiltIn)
                }
                _ => self.transitions(member, &path, source, names, Trigger::Proposal),
            };
            if let [DraftTransition { transition: only, .. }] = &transitions[..]
                && only.target.is_none()
                && only.assign.is_empty()
                && only.send.is_empty()
                && only.is_unconditional()
                && self.report.error_count() == errors
            {
                let hint = "set `target` or `assign`, or use \"ignore\" to accept the event without an effect";
                self.report.error(
                    member.key_span,
                    &path,
                    "missing key `target`",
                    Some(hint.to_owned()),
                );
            }
            if !transitions.is_empty() {
                handlers.push((member.key.clone(), DraftHandler::Transitions(transitions)));
            }
        }
        handlers
    }

    /// Reads the transitions of `always`, `onDone` or a timer, which have no event and no caller.
    pub(crate) fn eventless(
        &mut self,
        member: &Member,
        path: &str,
        source: Option<StateId>,
    ) -> Vec<DraftTransition> {
        let names = Declarations { context: self.context, event: None };
        self.transitions(member, path, source, names, Trigger::Internal)
    }

    /// Reads one transition, or an array of alternative transitions.
    pub(crate) fn transitions(
        &mut self,
        member: &Member,
        path: &str,
        source: Option<StateId>,
        names: Declarations<'_>,
        trigger: Trigger,
    ) -> Vec<DraftTransition> {
        let Value::Array(items) = &member.item.value else {
            return self
                .transition(&member.item, path, source, names, trigger)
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
        let mut transitions = Vec::new();
        let mut always_matches = false;
        for (index, item) in items.iter().enumerate() {
            let path = if items.len() > 1 { format!("{path}[{index}]") } else { path.to_owned() };
            if always_matches {
                let conditions =
                    if trigger == Trigger::Proposal { "`guard` or `roles`" } else { "`guard`" };
                let hint =
                    format!("the previous transition always matches; give it a {conditions}");
                self.report.error(item.span, &path, "unreachable transition", Some(hint));
                break;
            }
            let errors = self.report.error_count();
            let Some(draft) = self.transition(item, &path, source, names, trigger) else {
                continue;
            };
            always_matches = draft.transition.is_unconditional()
                && draft.from.is_empty()
                && self.report.error_count() == errors;
            transitions.push(draft);
        }
        transitions
    }

    fn transition(
        &mut self,
        item: &Item,
        path: &str,
        source: Option<StateId>,
        names: Declarations<'_>,
        trigger: Trigger,
    ) -> Option<DraftTransition> {
        if let Value::String(target) = &item.value {
            let target = Some(self.target(source, target, item.span, path)?);
            let transition = Transition { source, target, ..Transition::default() };
            return Some(DraftTransition { transition, ..DraftTransition::default() });
        }
        let Some(members) = item.value.members() else {
            type_mismatch(item, path, "a state name, \"ignore\" or a transition", self.report);
            return None;
        };
        check_keys(members, path, &TransitionTable::KEYS, self.report);
        let description = description(members, path, self.report);
        let meta = meta(members, path, self.report);
        let guard = find(members, "guard");
        let guard = guard.and_then(|found| {
            self.expression(&found.item, &join(path, "guard"), &[Type::Bool], names)
        });
        let assign =
            find(members, "assign").map_or_else(Vec::new, |found| self.tables(found, path, names));
        let send = find(members, "send").map(|found| self.send_actions(found, path, names.event));
        let mut roles = Vec::new();
        let mut from = Vec::new();
        for found in members.iter().filter(|it| it.key == "roles" || it.key == "from") {
            if trigger == Trigger::Internal {
                let message = format!("only a transition under `on` can have `{}`", found.key);
                let hint = Some("no caller proposes this transition".to_owned());
                self.report.error(found.key_span, &join(path, &found.key), message, hint);
            } else if found.key == "roles" && trigger == Trigger::BuiltIn {
                let message = "a transition for a built-in event cannot have `roles`";
                let hint = Some("no caller proposes this transition".to_owned());
                self.report.error(found.key_span, &join(path, "roles"), message, hint);
            } else if found.key == "roles" {
                roles = self.roles(found, path);
            } else {
                from = self.sources(found, path, source);
            }
        }
        let reenter =
            find(members, "reenter").is_some_and(|found| boolean(found, path, self.report));
        let mut target = None;
        if let Some(found) = find(members, "target") {
            let path = join(path, "target");
            let text = string(&found.item, &path, self.report)?;
            target = Some(self.target(source, text, found.item.span, &path)?);
        }
        let transition = Transition {
            source,
            target,
            guard,
            assign: assign.into(),
            send: send.map(Arc::from).unwrap_or_default(),
            roles: roles.into(),
            reenter: reenter && target.is_some(),
            description: description.map(Arc::from),
            meta: meta.as_ref().map(|meta| canonical(meta).into()),
        };
        Some(DraftTransition { transition, from, meta })
    }

    /// Reads the key `from`: one or more descendants of the state that declares the transition.
    fn sources(&mut self, found: &Member, path: &str, source: Option<StateId>) -> Vec<StateId> {
        let path = join(path, "from");
        let items = one_or_many(&found.item);
        if items.is_empty() {
            self.report.error(found.item.span, &path, "expected at least one state", None);
        }
        let mut states = BTreeSet::new();
        for item in items {
            let Some(name) = string(item, &path, self.report) else { continue };
            let is_below =
                |state| source.is_none_or(|it| it != state && self.tree.is_within(state, it));
            let (problem, hint) = match self.tree.find(name) {
                None => ("is unknown", self.state_hint(name, "")),
                Some(state) if !is_below(state) => (
                    "is not inside the state that declares the transition",
                    Some("move the transition to the `on` of a common parent".to_owned()),
                ),
                Some(state) if self.tree.get(state).is_final => ("is final", None),
                Some(state) if states.insert(state) => continue,
                Some(_) => ("is listed twice", None),
            };
            let message = format!("source state {} {problem}", quoted(name));
            self.report.error(item.span, &path, message, hint);
        }
        states.into_iter().collect()
    }

    pub(crate) fn roles(&mut self, found: &Member, path: &str) -> Vec<String> {
        let path = join(path, &found.key);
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
                Ok(grant) if grant.role == role => roles.push(role.to_owned()),
                Ok(_) => self.report.error(
                    item.span,
                    &path,
                    "a role cannot be limited to machines here",
                    None,
                ),
                Err(error) => self.report.error(item.span, &path, error.to_string(), None),
            }
        }
        roles
    }

    /// Reads one table of assignments, or an array of them. Empty ones are left out.
    pub(crate) fn tables(
        &mut self,
        found: &Member,
        path: &str,
        names: Declarations<'_>,
    ) -> Vec<Assignments> {
        let path = join(path, &found.key);
        let items = one_or_many(&found.item);
        if items.len() > MAX_TABLES {
            let message = format!("too many tables: {} (limit {MAX_TABLES})", items.len());
            self.report.error(found.key_span, &path, message, None);
            return Vec::new();
        }
        let mut tables = Vec::new();
        for (index, item) in items.iter().enumerate() {
            let path = if items.len() > 1 { format!("{path}[{index}]") } else { path.clone() };
            if matches!(item.value, Value::String(_)) {
                let hint = "map context fields to expressions, as in `{ n = \"ctx.n + 1\" }`";
                let message = "named actions are not supported";
                self.report.error(item.span, &path, message, Some(hint.to_owned()));
                continue;
            }
            tables.push(self.table(item, &path, names));
        }
        tables.retain(|table| !table.is_empty());
        tables
    }

    /// Reads an `assign` that is a single table.
    pub(crate) fn assignments(
        &mut self,
        found: &Member,
        path: &str,
        names: Declarations<'_>,
    ) -> Assignments {
        self.table(&found.item, &join(path, "assign"), names)
    }

    fn table(&mut self, item: &Item, path: &str, names: Declarations<'_>) -> Assignments {
        let mut assignments = Vec::new();
        for member in object(item, path, self.report).unwrap_or_default() {
            let path = join(path, &member.key);
            let Some(index) = self.context.iter().position(|field| field.name == member.key) else {
                if member.key == "TODO" {
                    unfinished(member.key_span, &path, self.report);
                    continue;
                }
                let fields = self.context.iter().map(|field| field.name.as_str());
                let hint = self.report.suggestion(&member.key, fields);
                let hint = hint.unwrap_or_else(|| "declare it under `context`".to_owned());
                let message = format!("unknown context field {}", quoted(&member.key));
                self.report.error(member.key_span, &path, message, Some(hint));
                continue;
            };
            let value = self.field_value(&member.item, &path, &self.context[index], names);
            assignments.extend(value.map(|value| (index, value)));
        }
        assignments.sort_by_key(|(index, _)| *index);
        assignments
    }

    /// Parses an expression for the value of `field`. `null` leaves an optional field unset.
    pub(crate) fn field_value(
        &mut self,
        item: &Item,
        path: &str,
        field: &Field,
        names: Declarations<'_>,
    ) -> Option<Arc<Expression>> {
        let value = self.expression(item, path, &[field.kind.clone(), Type::Null], names)?;
        if let Err(error) = value.check_enums(field) {
            report_compile_error(self.report, item, value.text(), path, error);
        }
        Some(value)
    }

    /// Parses an expression that must have one of the `expected` types. An error names the first.
    pub(crate) fn expression(
        &mut self,
        item: &Item,
        path: &str,
        expected: &[Type],
        names: Declarations<'_>,
    ) -> Option<Arc<Expression>> {
        if let Value::Int(_) | Value::Double(_) | Value::Bool(_) = item.value {
            let message =
                format!("expected a string, found {}", item.value.kind(self.report.format));
            let hint = format!("an expression is quoted, as in \"{}\"", canonical(&item.value));
            self.report.error(item.span, path, message, Some(hint));
            return None;
        }
        let text = string(item, path, self.report)?;
        if text.starts_with("TODO:") {
            unfinished(item.span, path, self.report);
            return None;
        }
        if self.report.meter.is_exhausted() {
            self.report.error(item.span, path, TOO_MUCH_WORK, Some(TOO_MUCH_WORK_HINT.to_owned()));
            return None;
        }
        let variables = self.item_variables.as_ref().map_or(&[][..], |fields| fields);
        match Expression::parse_with(text, names, variables, &self.report.meter) {
            Ok(found) if expected.iter().any(|kind| kind.accepts(&found.kind)) => {
                // A migration also sees the states of an older version.
                if !path.starts_with("migrate.") {
                    self.check_compared_states(&found, item.span, path);
                }
                Some(Arc::new(found))
            }
            Ok(found) => {
                let message =
                    format!("expected {}, found {}", expected[0].name(), found.kind.name());
                let hint = if found.kind.is_scalar()
                    && expected[0].is_scalar()
                    && expected[0] != Type::Bool
                {
                    format!("use another value, or convert it with {}()", expected[0])
                } else {
                    format!("write an expression that yields {}", expected[0].name())
                };
                self.report.error(item.span, path, message, Some(hint));
                None
            }
            Err(mut error) => {
                let (before, rest) = text.split_at_checked(error.start).unwrap_or_default();
                if let Some(hint) = self.event_hint
                    && (before.ends_with("event.")
                        || before.ends_with("event.output.")
                        || rest.starts_with("event."))
                {
                    error.hint = Some(hint.to_owned());
                }
                report_compile_error(self.report, item, text, path, error);
                None
            }
        }
    }

    /// Warns of each literal that `state` is compared with and can never be equal to.
    fn check_compared_states(&mut self, expression: &Expression, span: Span, path: &str) {
        for name in expression.compared_states() {
            let (problem, hint) = match self.tree.find(name) {
                Some(state) if self.tree.get(state).children.is_empty() => continue,
                Some(_) => (
                    "it is always the path of a leaf",
                    Some(format!("for any state inside, write `state.startsWith('{name}.')`")),
                ),
                None => (
                    "there is no such state",
                    self.report.keeps_warnings().then(|| self.state_hint(name, "")).flatten(),
                ),
            };
            let message = format!("`state` is never {}: {problem}", quoted(name));
            self.report.warning(span, path, message, hint);
        }
    }

    /// Reads the key `limit`: how many instances may be in the state.
    pub(crate) fn limit(&mut self, members: &[Member], path: &str, draft: &mut DraftState) {
        let Some(found) = find(members, "limit") else { return };
        let path = join(path, "limit");
        let Some(parts) = object(&found.item, &path, self.report) else { return };
        check_keys(parts, &path, &LimitTable::KEYS, self.report);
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

    /// Resolves the `target` of a transition that `source` declares.
    fn target(
        &mut self,
        source: Option<StateId>,
        target: &str,
        span: Span,
        path: &str,
    ) -> Option<StateId> {
        let state = self.tree.resolve(source, target);
        if state.is_none() {
            let is_child = source.is_some()
                && !target.starts_with(['#', '.'])
                && self.tree.resolve(source, &format!(".{target}")).is_some();
            let hint = if is_child {
                Some(format!("to enter a child of this state, write \".{target}\""))
            } else {
                self.state_hint(target.trim_start_matches(['#', '.']), "#")
            };
            self.unknown_target(target, span, path, hint);
        }
        state
    }

    /// Checks that `target` is the full path of a state.
    pub(crate) fn is_target(&mut self, target: &str, span: Span, path: &str) -> bool {
        let exists = self.names.contains(target);
        if !exists {
            self.unknown_target(target, span, path, self.state_hint(target, ""));
        }
        exists
    }

    fn unknown_target(&mut self, target: &str, span: Span, path: &str, hint: Option<String>) {
        if target == "ignore" {
            let hint = "to ignore the event, set it to \"ignore\" instead of a transition";
            self.report.error(span, path, "`ignore` is not a state", Some(hint.to_owned()));
        } else if target.starts_with("TODO:") {
            unfinished(span, path, self.report);
        } else {
            self.report.error(span, path, format!("unknown target state {}", quoted(target)), hint);
        }
    }

    /// Suggests a state with a similar path, or with a similar name at any depth. `prefix` marks
    /// the path of the latter as a full one.
    fn state_hint(&self, text: &str, prefix: &str) -> Option<String> {
        let name = text.rsplit_once('.').map_or(text, |(_, name)| name);
        let at_any_depth = |name: &str| {
            let state = self.tree.states.iter().find(|state| state.name() == name)?;
            let prefix = if state.parent.is_some() { prefix } else { "" };
            Some(format!("did you mean \"{prefix}{}\"?", state.path))
        };
        let similar = self.report.similar(name, self.tree.states.iter().map(State::name));
        let by_path = || self.report.suggestion(text, self.names.iter().copied());
        if name == text {
            similar.and_then(at_any_depth)
        } else {
            by_path().or_else(|| at_any_depth(similar?))
        }
    }
}

pub(crate) fn one_or_many(item: &Item) -> &[Item] {
    if let Value::Array(items) = &item.value { items } else { std::slice::from_ref(item) }
}

/// Checks a key under `on` or `events`: the name of an event, or a wildcard.
pub(crate) fn check_event_key(
    Member { key, key_span, .. }: &Member,
    path: &str,
    report: &mut Report,
) {
    if key == "*" {
        return;
    }
    if let Err(error) = check_event(key.strip_suffix(".*").unwrap_or(key)) {
        let hint = match key.as_str() {
            "" => Some("use `always` for a transition without an event"),
            _ if key.contains('*') => {
                Some("a wildcard is `*`, or ends in `.*` as in \"invoice.*\"")
            }
            _ => None,
        };
        report.error(*key_span, path, error.to_string(), hint.map(str::to_owned));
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
    let mut rest = text;
    let mut total = 0_u64;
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
