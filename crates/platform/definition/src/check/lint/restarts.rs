//! Finds cancelled work that can start again before it is undone.
//!
//! A `forEach` over outcomes reads only the latest run. A detour such as `Charging`, `Paused`, `Charging`
//! would charge people twice, and refund them once.

use std::collections::BTreeSet;

use crate::check::draft::Draft;
use crate::model::chart::{StateId, Transition};
use crate::model::definition::Definition;
use crate::model::invocation::Invocation;
use crate::syntax::diagnostic::Report;

/// The most invocations that are examined. Each takes a search through all transitions, and a node checks
/// the definitions of its clients.
const MAX_SEARCHES: usize = 100;

/// `exits` has the leaves that each leaf leads to, indexed by [`StateId`].
pub(super) fn restarts_before_undo(
    definition: &Definition,
    draft: &Draft,
    exits: &[BTreeSet<StateId>],
    report: &mut Report,
) {
    let states = definition.states().zip(&draft.states);
    let all = states.flat_map(|(id, state)| state.invocations.iter().map(move |it| (id, it)));
    let read = all.filter(|(_, it)| definition.outcomes_read().contains(&it.invocation.name));
    for (state, invoke) in read.take(MAX_SEARCHES) {
        let name = &invoke.invocation.name;
        if can_restart_unread(definition, exits, state, name) {
            let message =
                format!("{name:?} can be cancelled and start again before its outcomes are read");
            let hint = "only its last run can be undone; undo the work first, or stay in the state and use `retry` or `quorate task pause`";
            report.warning(invoke.key_span, &invoke.key_path, message, Some(hint.to_owned()));
        }
    }
}

/// Whether an instance can interrupt the invocation `name` of `state`, and start one with that name without
/// looking at the outcomes.
fn can_restart_unread(
    definition: &Definition,
    exits: &[BTreeSet<StateId>],
    state: StateId,
    name: &str,
) -> bool {
    let mut pending: Vec<StateId> = interruptions(definition, state)
        .filter_map(|it| leaf_after_exit(definition, state, it))
        .collect();
    // An inner handler can hide an outer one, which only `exits` accounts for.
    let inner: Vec<_> = definition.states().filter(|it| definition.is_within(*it, state)).collect();
    pending.retain(|to| inner.iter().any(|from| exits[usize::from(from.0)].contains(to)));

    let mut seen = vec![false; exits.len()];
    while let Some(leaf) = pending.pop() {
        if std::mem::replace(&mut seen[usize::from(leaf.0)], true) {
            continue;
        }
        let ids = definition.active(leaf).flat_map(|it| &it.invocations);
        let mut active = ids.map(|id| definition.invocation(*id));
        let is_read = active.clone().filter_map(Invocation::source).any(|it| **it == *name);
        if is_read || definition.reads_stopped(leaf) {
            continue;
        }
        if active.any(|it| *it.name == *name) {
            return true;
        }
        pending.extend(&exits[usize::from(leaf.0)]);
    }
    false
}

/// The transitions for the events, timers and failures that can occur while `state` is active.
fn interruptions(definition: &Definition, state: StateId) -> impl Iterator<Item = &Transition> {
    let related = definition.states().filter(move |other| {
        definition.is_within(*other, state) || definition.is_within(state, *other)
    });
    related.map(|id| definition.node(id)).chain([definition.root()]).flat_map(|node| {
        let events = node.handlers.iter().flat_map(|(_, handler)| handler.transitions());
        let timers = node.timers.iter().flat_map(|id| &definition.timer(*id).transitions);
        let failures = node.invocations.iter().flat_map(|id| &definition.invocation(*id).on_error);
        events.chain(timers).chain(failures)
    })
}

/// The leaf to which a transition leads, if it exits `state`.
pub(super) fn leaf_after_exit(
    definition: &Definition,
    state: StateId,
    transition: &Transition,
) -> Option<StateId> {
    let target = transition.target?;
    // A global transition does not exit its target if that is active.
    let may_be_active = definition.is_within(state, target) || definition.is_within(target, state);
    let source = transition.source.or((may_be_active && !transition.reenter).then_some(target));
    let domain = definition.domain(source, target, transition.reenter);
    let stays = domain.is_some_and(|domain| definition.is_within(domain, state));
    (!stays).then(|| definition.initial_leaf(target))
}
