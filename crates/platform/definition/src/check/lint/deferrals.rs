//! Finds deferred events that no later state takes care of.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::draft::{Draft, DraftHandler, DraftState};
use crate::foundation::names::is_wildcard;
use crate::model::chart::{Handler, StateId};
use crate::model::definition::Definition;
use crate::model::reachability::{Move, Occasion, consumes};
use crate::syntax::diagnostic::Report;
use crate::syntax::wording::join;

/// Warns of a deferred event for which no state has a transition.
pub(super) fn unhandled_deferrals(
    definition: &Definition,
    state: &DraftState,
    report: &mut Report,
) {
    for (event, handler) in &state.on {
        if matches!(handler, DraftHandler::Defer)
            && !is_wildcard(event)
            && definition.transitions_anywhere(event).next().is_none()
        {
            let message = format!("{event:?} is deferred, but no state has a transition for it");
            let hint = "handle it in a later state, or use \"ignore\"".to_owned();
            let path = join(&join(&state.key_path, "on"), event);
            report.warning(state.key_span, &path, message, Some(hint));
        }
    }
}

/// Warns, once for each event, of a path from a state that defers it to one that rejects it.
/// `exits` has the leaves that each leaf leads to, indexed by [`StateId`].
pub(super) fn rejected_deferrals(
    definition: &Definition,
    draft: &Draft,
    exits: &[BTreeSet<StateId>],
    report: &mut Report,
) {
    let defers = |leaf: &StateId| definition.handlers(*leaf).any(|(_, it)| *it == Handler::Defer);
    let next: BTreeMap<_, _> = definition
        .states()
        .filter(defers)
        .map(|leaf| (leaf, resting_states(definition, &exits[usize::from(leaf.0)])))
        .collect();
    let all_next: BTreeSet<StateId> = next.values().flatten().copied().collect();
    for event in definition.events().filter(|event| definition.knows_event(event)) {
        let rejects = |leaf: &StateId| {
            let others = definition.tree.other_regions(*leaf).flat_map(|it| definition.leaves(it));
            others.chain([*leaf]).all(|leaf| definition.matching(leaf, event).next().is_none())
        };
        let rejecting: BTreeSet<StateId> = all_next.iter().copied().filter(rejects).collect();
        let mut deferring = next.iter().filter(|(leaf, _)| may_defer(definition, **leaf, event));
        let path =
            deferring.find_map(|(from, to)| Some((*from, *to.intersection(&rejecting).next()?)));
        // An event without any transition has its own warning.
        if let Some((from, to)) = path
            && definition.transitions_anywhere(event).next().is_some()
        {
            let state = &draft.states[usize::from(to.0)];
            let message = format!(
                "{event:?} is deferred in {:?}, and then rejected in {:?}",
                definition.state_name(from),
                state.name
            );
            let hint =
                "that is an incident; handle the event here too, or use \"ignore\" or \"defer\"";
            report.warning(state.key_span, &state.key_path, message, Some(hint.to_owned()));
        }
    }
}

fn may_defer(definition: &Definition, leaf: StateId, event: &str) -> bool {
    let mut handlers = definition.matching(leaf, event).map(|(_, handler)| handler);
    handlers.find(|handler| consumes(handler)) == Some(&Handler::Defer)
}

/// Returns the leaves in which an instance can wait for events after it has entered one of `leaves`.
fn resting_states(definition: &Definition, leaves: &BTreeSet<StateId>) -> BTreeSet<StateId> {
    let mut seen = leaves.clone();
    let mut pending = Vec::from_iter(leaves.iter().copied());
    while let Some(leaf) = pending.pop() {
        let always = definition.enclosing(leaf).flat_map(|state| &state.always);
        for transition in always.chain(definition.raised_on_done(leaf)) {
            let next =
                Move { occasion: Occasion::Always, transition }.next_leaves(definition, leaf);
            pending.extend(next.iter().filter(|it| seen.insert(**it)));
            if !next.contains(&leaf) && definition.is_always_enabled(leaf, transition) {
                break;
            }
        }
    }
    seen.retain(|leaf| !definition.is_final(*leaf) && definition.may_rest(*leaf));
    seen
}
