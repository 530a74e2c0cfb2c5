//! Warnings about a valid definition.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::draft::{Draft, DraftHandler, DraftState, DraftTransition};
use crate::check::wording::{assignment, join};
use crate::diagnostic::{Report, Span};
use crate::syntax::tree::{Item, KeyPath, Value};

/// Adds warnings about `draft`. `root` supplies their positions.
pub(crate) fn lint(draft: &Draft, root: &Item, report: &mut Report) {
    let reached = reachable(draft);
    for state in &draft.states {
        let path = join("states", &state.name);
        let Some(span) = key_span(root, &state.name) else { continue };
        if !reached.contains(state.name.as_str()) {
            let message = format!("state {:?} is unreachable from {:?}", state.name, draft.initial);
            report.warning(span, &path, message, None);
        }
        if !state.is_final && targets(draft, state).next().is_none() {
            let message =
                format!("state {:?} has no outgoing transitions but is not final", state.name);
            let hint = Some(format!(
                "add {} if this state is final",
                assignment(report, "type", "\"final\"")
            ));
            report.warning(span, &path, message, hint);
        }
        let never = |transition: &&DraftTransition| {
            transition.guard.as_ref().is_some_and(|guard| guard.is_always_false())
        };
        for transition in transitions(&state.on).chain(&state.on_timeout).filter(never) {
            let message =
                format!("the guard of the transition to {:?} is never true", transition.target);
            report.warning(span, &path, message, None);
        }
    }
    large_integers(root, &mut KeyPath::default(), report);
}

fn reachable(draft: &Draft) -> BTreeSet<&str> {
    let by_name: BTreeMap<&str, &DraftState> =
        draft.states.iter().map(|state| (state.name.as_str(), state)).collect();
    let mut reached = BTreeSet::from([draft.initial.as_str()]);
    let mut waiting = vec![draft.initial.as_str()];
    while let Some(state) = waiting.pop().and_then(|name| by_name.get(name)) {
        for target in targets(draft, state) {
            if reached.insert(target) {
                waiting.push(target);
            }
        }
    }
    reached
}

/// The states that can follow `state`: through its own events, through global events, or through
/// its timeout.
fn targets<'a>(draft: &'a Draft, state: &'a DraftState) -> impl Iterator<Item = &'a str> {
    let own = |event: &String| state.on.iter().any(|(known, _)| known == event);
    let global = draft.on.iter().filter(move |(event, _)| !state.is_final && !own(event));
    let transitions = transitions(state.on.iter().chain(global)).chain(&state.on_timeout);
    transitions.map(|transition| transition.target.as_str())
}

fn transitions<'a>(
    handlers: impl IntoIterator<Item = &'a (String, DraftHandler)>,
) -> impl Iterator<Item = &'a DraftTransition> {
    handlers.into_iter().flat_map(|(_, handler)| match handler {
        DraftHandler::Transitions(all) => all.as_slice(),
        DraftHandler::Ignore => &[],
    })
}

/// The position of a state's name in the source.
fn key_span(root: &Item, state: &str) -> Option<Span> {
    let Value::Object(members) = &root.value else { return None };
    let states = members.iter().find(|member| member.key == "states")?;
    let Value::Object(states) = &states.item.value else { return None };
    Some(states.iter().find(|member| member.key == state)?.key_span)
}

/// Warns of integers that other JSON parsers may round.
fn large_integers(item: &Item, key_path: &mut KeyPath, report: &mut Report) {
    match &item.value {
        Value::Int(number) if number.unsigned_abs() > MAX_EXACT => {
            let message = "many JSON parsers round integers beyond 2^53";
            report.warning(
                item.span,
                &key_path.to_string(),
                message,
                Some("use a string instead".to_owned()),
            );
        }
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                key_path.push_index(index);
                large_integers(item, key_path, report);
                key_path.pop();
            }
        }
        Value::Object(members) => {
            for member in members {
                key_path.push_key(&member.key);
                large_integers(&member.item, key_path, report);
                key_path.pop();
            }
        }
        Value::Int(_)
        | Value::Double(_)
        | Value::Null
        | Value::Bool(_)
        | Value::String(_)
        | Value::Invalid => {}
    }
}

/// 2^53 - 1: the largest integer that every JSON parser keeps exact (RFC 7493, section 2.2).
const MAX_EXACT: u64 = (1 << 53) - 1;
