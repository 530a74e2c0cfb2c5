//! Reads the handlers under `on`, and the transitions of handlers, timers and invocations.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::check::draft::{DraftHandler, DraftTransition, Handlers};
use crate::check::read::annotations::{description, meta};
use crate::check::read::data::expressions::Environment;
use crate::check::read::data::roles;
use crate::check::read::reader::Reader;
use crate::check::schema::keys::{TransitionTable, check_keys};
use crate::expr::Type;
use crate::foundation::limits::MAX_ALTERNATIVES;
use crate::foundation::names::{SEND_REJECTED_EVENT, check_event, is_built_in_event, is_wildcard};
use crate::foundation::quote::quoted;
use crate::model::chart::{StateId, Transition, with_type};
use crate::model::message::SEND_REJECTED_FIELDS;
use crate::syntax::canonical::canonical;
use crate::syntax::diagnostic::Report;
use crate::syntax::members::{boolean, find, object, one_or_many, sorted, string, type_mismatch};
use crate::syntax::tree::{Item, Member, Value};
use crate::syntax::wording::join;

/// What makes an instance try a transition. That decides which keys the transition can have.
#[derive(Copy, Clone, PartialEq, Eq)]
pub(crate) enum Trigger {
    /// An event that a caller proposes.
    Proposal,
    /// `send.rejected`, which is handled under `on` too, but has no caller.
    BuiltIn,
    /// A timer, the outcome of a task, `always` or `onDone`.
    Internal,
}

impl Reader<'_, '_> {
    /// Reads the events under the key `on`, with their transitions.
    pub(crate) fn handlers(
        &mut self,
        on: &Member,
        path: &str,
        source: Option<StateId>,
    ) -> Handlers {
        let Some(members) = object(&on.item, path, self.report) else { return Vec::new() };
        let mut handlers = Vec::with_capacity(members.len());
        for member in sorted(members) {
            let path = join(path, &member.key);
            check_event_key(member, &path, self.report);
            if is_ignore(&member.item) {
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
            let event = typed.as_deref().unwrap_or(payload);
            let env = Environment::new(self.context).with_event(event);
            let errors = self.report.error_count();
            let shortened = without_final_ignore(member);
            let member = shortened.as_ref().unwrap_or(member);
            let transitions = match member.key.as_str() {
                SEND_REJECTED_EVENT => {
                    let env = env.with_event(&*SEND_REJECTED_FIELDS);
                    self.transitions(member, &path, source, env, Trigger::BuiltIn)
                }
                _ => self.transitions(member, &path, source, env, Trigger::Proposal),
            };
            if shortened.is_some() {
                if self.report.error_count() == errors {
                    self.check_final_ignore(member, &path, &transitions);
                }
                handlers.push((member.key.clone(), DraftHandler::TransitionsOrIgnore(transitions)));
                continue;
            }
            if let [DraftTransition { transition: only, .. }] = &transitions[..]
                && only.target.is_none()
                && only.actions.is_empty()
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

    /// Checks the `transitions` that precede an `"ignore"`.
    fn check_final_ignore(&mut self, member: &Member, path: &str, transitions: &[DraftTransition]) {
        let (message, hint) = if transitions.iter().any(|it| !it.from.is_empty()) {
            (
                "a list with `from` cannot end in \"ignore\"",
                "declare the list in each state, or test `state` in a guard",
            )
        } else if transitions.iter().any(|it| it.transition.guard.is_none()) {
            (
                "unreachable \"ignore\"",
                "it applies if all guards are false; give each transition a `guard`",
            )
        } else {
            return;
        };
        self.report.error(member.key_span, path, message, Some(hint.to_owned()));
    }

    /// Reads the transitions of `always` or `onDone`, which have no event and no caller.
    pub(crate) fn eventless(
        &mut self,
        member: &Member,
        path: &str,
        source: Option<StateId>,
    ) -> Vec<DraftTransition> {
        let env = Environment::new(self.context);
        self.transitions(member, path, source, env, Trigger::Internal)
    }

    /// Reads one transition, or an array of alternative transitions.
    pub(crate) fn transitions(
        &mut self,
        member: &Member,
        path: &str,
        source: Option<StateId>,
        env: Environment<'_>,
        trigger: Trigger,
    ) -> Vec<DraftTransition> {
        let Value::Array(items) = &member.item.value else {
            return self.transition(&member.item, path, source, env, trigger).into_iter().collect();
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
            let Some(draft) = self.transition(item, &path, source, env, trigger) else {
                continue;
            };
            always_matches = draft.transition.is_unconditional()
                && draft.from.is_empty()
                && !self.enters_limit(&draft.transition)
                && self.report.error_count() == errors;
            transitions.push(draft);
        }
        transitions
    }

    fn enters_limit(&self, transition: &Transition) -> bool {
        transition.target.is_some_and(|target| {
            self.tree.newly_entered(transition.source, target).any(|it| self.limited.contains(&it))
        })
    }

    fn transition(
        &mut self,
        item: &Item,
        path: &str,
        source: Option<StateId>,
        env: Environment<'_>,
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
            self.expression(&found.item, &join(path, "guard"), &[Type::Bool], env)
        });
        let error = find(members, "error").and_then(|found| {
            let path = join(path, "error");
            if trigger != Trigger::Proposal || find(members, "guard").is_none() {
                let message = "`error` requires a `guard`, and an event that a caller proposes";
                let hint = "it is what the caller is told if the guard is false".to_owned();
                self.report.error(found.key_span, &path, message, Some(hint));
            }
            self.error(found, &path, env).map(Into::into)
        });
        let actions = self.transition_actions(members, path, env);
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
                roles = roles::read(found, path, self.report);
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
            error,
            actions,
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
}

fn is_ignore(item: &Item) -> bool {
    matches!(&item.value, Value::String(word) if word == "ignore")
}

/// If a handler is a list of transitions that ends in `"ignore"`, returns it without that word.
fn without_final_ignore(handler: &Member) -> Option<Member> {
    let (last, others) = one_or_many(&handler.item).split_last()?;
    (is_ignore(last) && (1..MAX_ALTERNATIVES).contains(&others.len())).then(|| Member {
        key: handler.key.clone(),
        key_span: handler.key_span,
        item: Item { value: Value::Array(others.to_vec()), span: handler.item.span },
    })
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
