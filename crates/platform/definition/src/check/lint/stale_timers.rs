//! Finds timers that read a field which can change while they run.
//!
//! `delay`, `at` and `timeout` are evaluated once, when their state is entered. A heartbeat that only
//! assigns the field therefore does not move the deadline.

use std::collections::BTreeSet;

use crate::check::draft::Draft;
use crate::foundation::meter::Meter;
use crate::model::chart::{Schedule, StateId, TimerId, TimerKind};
use crate::model::definition::Definition;
use crate::model::reachability::{Occasion, moves};
use crate::syntax::diagnostic::Report;
use crate::syntax::wording::{assignment, join};

pub(super) fn stale_timers(definition: &Definition, draft: &Draft, report: &mut Report) {
    // A node checks the definitions of its clients, so the searches share one budget.
    let meter = &Meter::default();
    let states = draft.states.iter().chain([&draft.root]).filter(|state| !state.is_final);
    let computed = states.flat_map(|state| {
        let node = state.id.map_or(definition.root(), |id| definition.node(id));
        node.timers.iter().filter_map(move |&id| match &definition.timer(id).schedule {
            Schedule::Delay(expression) | Schedule::At(expression) => Some((state, id, expression)),
            Schedule::Fixed(_) | Schedule::Repeat(_) => None,
        })
    });
    for (state, id, expression) in computed {
        let mut assigned = assigned_meanwhile(definition, id, meter).into_iter();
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

/// Returns the fields that are assigned by the transitions that leave a timer running, including the
/// `exit` and the `entry` of the states below the timer's own, and of those in other regions.
fn assigned_meanwhile(definition: &Definition, timer: TimerId, meter: &Meter) -> BTreeSet<usize> {
    let own = definition.timer(timer).state;
    let regions: Vec<_> =
        own.into_iter().flat_map(|it| definition.tree.other_regions(it)).collect();
    let is_inside = |state: StateId| {
        own.is_none_or(|own| definition.is_within(state, own))
            || definition.region(state).is_some_and(|region| regions.contains(&region))
    };
    let mut assigned = BTreeSet::new();
    for leaf in definition.states().filter(|it| definition.is_leaf(*it) && is_inside(*it)) {
        if meter.is_exhausted() {
            break;
        }
        for step in moves(definition, leaf, meter) {
            // An `always` belongs to the step that has enabled it, which may have started the timer.
            if [Occasion::Timer(timer), Occasion::Always].contains(&step.occasion) {
                continue;
            }
            if let Some(target) = step.transition.target {
                let domain = step.domain(definition, leaf, target);
                let keeps_timer = domain.map_or(own.is_none(), is_inside);
                // `always` or `onDone` may exit the state within the same step.
                let may_continue = definition.may_continue(&definition.configuration(target));
                if !keeps_timer || may_continue || definition.is_final(target) {
                    continue;
                }
            }
            assigned.extend(step.assigned_fields(definition, leaf));
        }
    }
    assigned
}
