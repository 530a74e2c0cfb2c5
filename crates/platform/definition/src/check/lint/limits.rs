//! Reports lists of transitions whose result for a full state is missing, or probably unintended.

use crate::check::draft::{Draft, DraftState};
use crate::foundation::names::SEND_REJECTED_EVENT;
use crate::model::chart::{StateId, TimerKind, Transition};
use crate::model::definition::Definition;
use crate::syntax::diagnostic::{Report, Span};
use crate::syntax::wording::{assignment, join};

/// Requires a fallback in each `onDone`, `onError`, timer and `send.rejected` of `state` that enters a
/// state with a `limit`.
pub(super) fn missing_fallbacks(
    definition: &Definition,
    draft: &Draft,
    state: &DraftState,
    report: &mut Report,
) {
    let mut check = |span, path: String, what: &str, transitions: &[Transition]| {
        accidental_fallback(definition, transitions, span, &path, report);
        let Some(limited) = limit_without_fallback(definition, transitions) else { return };
        let name = definition.state_name(limited);
        let message = format!("{what} has no fallback for when {name:?} is at its `limit`");
        let hint = format!(
            "to wait for a slot, target a queue state with {}; to go elsewhere, add a fallback, \
             as in [{name:?}, \"Full\"]",
            assignment(report, "always", &format!("{name:?}"))
        );
        report.error(span, &path, message, Some(hint));
    };
    let node = definition.tree.node(state.id);
    let key = |key| join(&state.key_path, key);
    check(state.key_span, key("onDone"), "`onDone`", &node.on_done);
    let drafts = state.invocations.iter().chain(&draft.spawns);
    for (draft, id) in drafts.zip(definition.invocations_of(node)) {
        let invocation = definition.invocation(id);
        check(draft.key_span, join(&draft.key_path, "onDone"), "`onDone`", &invocation.on_done);
        check(draft.key_span, join(&draft.key_path, "onError"), "`onError`", &invocation.on_error);
    }
    for timer in node.timers.iter().map(|id| definition.timer(*id)) {
        let (path, what) = if timer.kind == TimerKind::After {
            (join(&key("after"), &timer.name), format!("timer {:?}", timer.name))
        } else {
            (key("onTimeout"), "`onTimeout`".to_owned())
        };
        check(state.key_span, path, &what, &timer.transitions);
    }
    if let Some(handler) = definition.event(SEND_REJECTED_EVENT).and_then(|it| node.handler(it)) {
        let path = join(&key("on"), SEND_REJECTED_EVENT);
        check(state.key_span, path, "`send.rejected`", handler.transitions());
    }
    for (event, handler) in &node.handlers {
        let event = definition.event_name(*event);
        if event != SEND_REJECTED_EVENT {
            let path = join(&key("on"), event);
            accidental_fallback(definition, handler.transitions(), state.key_span, &path, report);
        }
    }
    accidental_fallback(definition, &node.always, state.key_span, &key("always"), report);
}

/// Warns if the "else" branch of a guard is also the fallback for the limit of its target.
fn accidental_fallback(
    definition: &Definition,
    transitions: &[Transition],
    span: Span,
    path: &str,
    report: &mut Report,
) {
    for (index, transition) in transitions.iter().enumerate() {
        let Some((guard, limited)) =
            transition.guard.as_ref().zip(entered_limit(definition, transition))
        else {
            continue;
        };
        let follows_guard =
            |it: &&Transition| it.guard.as_ref().is_none_or(|it| it.has_tokens_of(guard));
        if transitions[index + 1..].iter().find(follows_guard).is_some_and(|it| it.guard.is_none())
        {
            let name = definition.state_name(limited);
            let message = format!(
                "while {name:?} is at its `limit`, the transition without a guard is taken even if `{}` is true",
                guard.text()
            );
            let hint =
                format!("target a queue state for {name:?}, or add a fallback with the same guard");
            return report.warning(span, path, message, Some(hint));
        }
    }
}

/// Returns a state with a `limit` that `transition` enters.
fn entered_limit(definition: &Definition, transition: &Transition) -> Option<StateId> {
    let mut entered = definition.tree.newly_entered(transition.source, transition.target?);
    entered.find(|state| definition.declared_limit(*state).is_some())
}

/// Returns a state with a `limit` that one of `transitions` enters, unless the list has a transition
/// that has no guard and enters no such state.
fn limit_without_fallback(definition: &Definition, transitions: &[Transition]) -> Option<StateId> {
    let limited = |transition| entered_limit(definition, transition);
    let has_fallback = transitions.iter().any(|it| it.guard.is_none() && limited(it).is_none());
    transitions.iter().find_map(limited).filter(|_| !has_fallback)
}
