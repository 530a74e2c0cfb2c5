//! Finds timers that read a field which can change while they run.
//!
//! `delay`, `at` and `timeout` are evaluated once, when their state is entered. A heartbeat that only
//! assigns the field therefore does not move the deadline.

use std::collections::BTreeSet;

use super::restarts::leaf_after_exit;
use crate::check::draft::Draft;
use crate::model::chart::{Schedule, StateId, TimerId, TimerKind, Transition};
use crate::model::definition::Definition;
use crate::syntax::diagnostic::Report;
use crate::syntax::wording::{assignment, join};

/// The most timers that are examined. Each takes a search through all transitions, and a node checks the
/// definitions of its clients.
const MAX_SEARCHES: usize = 100;

pub(super) fn stale_timers(definition: &Definition, draft: &Draft, report: &mut Report) {
    let states = draft.states.iter().chain([&draft.root]).filter(|state| !state.is_final);
    let computed = states.flat_map(|state| {
        let node = state.id.map_or(definition.root(), |id| definition.node(id));
        node.timers.iter().filter_map(move |&id| match &definition.timer(id).schedule {
            Schedule::Delay(expression) | Schedule::At(expression) => Some((state, id, expression)),
            Schedule::Fixed(_) | Schedule::Repeat(_) => None,
        })
    });
    for (state, id, expression) in computed.take(MAX_SEARCHES) {
        let mut assigned = assigned_meanwhile(definition, id).into_iter();
        let Some(index) = assigned.find(|index| expression.reads_field(|it| it == *index)) else {
            continue;
        };
        let timer = definition.timer(id);
        let key = if timer.kind == TimerKind::After { "after" } else { "timeout" };
        let message = format!(
            "timer {:?} reads `ctx.{}` only when it starts, but that can change while it runs",
            timer.name,
            definition.context()[index].name
        );
        let reenter = assignment(report, "reenter", "true");
        let hint = format!("to move the timer, enter its state again with a target and {reenter}");
        report.warning(state.key_span, &join(&state.key_path, key), message, Some(hint));
    }
}

/// Returns the fields that are assigned by the transitions that leave a timer running.
fn assigned_meanwhile(definition: &Definition, timer: TimerId) -> BTreeSet<usize> {
    let own = definition.timer(timer).state;
    let is_related = |other: &StateId| {
        own.is_none_or(|own| definition.is_within(*other, own) || definition.is_within(own, *other))
    };
    let keeps_timer = |transition: &&Transition| match own {
        Some(own) => leaf_after_exit(definition, own, transition).is_none(),
        None => !transition.target.is_some_and(|target| definition.is_final(target)),
    };
    // `always` or `onDone` may exit the state within the same step.
    let comes_to_rest = |transition: &&Transition| {
        transition.target.is_none_or(|it| !definition.may_continue(definition.initial_leaf(it)))
    };
    let nodes = definition.states().filter(is_related).map(|id| definition.node(id));
    let transitions = nodes.chain([definition.root()]).flat_map(|node| {
        let events = node.handlers.iter().flat_map(|(_, handler)| handler.transitions());
        let others = node.timers.iter().map(|id| (*id, definition.timer(*id)));
        // A timeout exits its state even without `reenter`.
        let others = others.filter(|(id, it)| *id != timer && it.kind == TimerKind::After);
        let outcomes =
            node.invocations.iter().flat_map(|id| definition.invocation(*id).transitions());
        events.chain(others.flat_map(|(_, it)| &it.transitions)).chain(outcomes)
    });
    let tables = transitions
        .filter(keeps_timer)
        .filter(comes_to_rest)
        .flat_map(|it| it.actions.assign.iter());
    tables.flatten().map(|(index, _)| *index).collect()
}
