//! Reports transitions through which one region of a parallel state would interfere with another.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::draft::{Draft, DraftState};
use crate::foundation::meter::Meter;
use crate::model::chart::StateId;
use crate::model::definition::Definition;
use crate::model::reachability::{Occasion, moves};
use crate::syntax::diagnostic::Report;
use crate::syntax::wording::{assignment, join};

/// What the transitions of one region for one event can do.
#[derive(Default)]
struct Effects {
    assigned_fields: BTreeSet<usize>,
    leaves_parallel: bool,
}

/// Refuses a transition in a region that would restart the other regions, and warns of a transition
/// further out that does so for a target in one region.
pub(super) fn restarted_regions(definition: &Definition, state: &DraftState, report: &mut Report) {
    for transition in definition.transitions_of(definition.tree.node(state.id)) {
        let Some(target) = transition.target else { continue };
        let Some(region) = definition.region(target) else { continue };
        let parallel = definition.parent(region);
        let domain = definition.domain(transition.source, target, transition.reenter);
        let name = definition.state_name(target);
        let Some(own) = transition.source.and_then(|source| definition.region(source)) else {
            let is_outside = |source| parallel.is_some_and(|it| !definition.is_within(it, source));
            if !transition.reenter && !transition.source.is_some_and(is_outside) {
                let message = format!("the transition to {name:?} restarts all regions");
                let hint = format!(
                    "to move only {:?}, declare it there; to restart all, add {}",
                    definition.state_name(region),
                    assignment(report, "reenter", "true")
                );
                report.warning(state.key_span, &state.key_path, message, Some(hint));
            }
            continue;
        };
        if domain != parallel {
            continue;
        }
        let (problem, hint) = if own == region {
            (
                "would exit its own region",
                "target a state inside the region, and move a `timeout` or `reenter` to a state inside",
            )
        } else {
            (
                "leads into another region",
                "let that region handle the same event, or give it an `always` with a `stateIn` guard",
            )
        };
        let message = format!("the transition to {name:?} {problem}");
        report.error(state.key_span, &state.key_path, message, Some(hint.to_owned()));
    }
}

/// Refuses an event whose result would depend on the order of the regions.
pub(super) fn conflicting_events(definition: &Definition, draft: &Draft, report: &mut Report) {
    for (id, state) in definition.states().zip(&draft.states) {
        if !definition.node(id).is_parallel {
            continue;
        }
        let regions: Vec<_> =
            definition.children(id).iter().map(|it| (*it, effects(definition, *it))).collect();
        for event in definition.events() {
            let keys: Vec<u16> = definition.keys_for(event).collect();
            let all = regions.iter().flat_map(|(region, effects)| {
                keys.iter().filter_map(move |key| Some((*region, effects.get(key)?)))
            });
            if let Some((message, hint)) = conflict(definition, event, all) {
                let path = join(&state.key_path, "states");
                report.error(state.key_span, &path, message, Some(hint.to_owned()));
            }
        }
    }
}

/// Returns the effects of the handlers in `region`, by the number of their event or wildcard.
fn effects(definition: &Definition, region: StateId) -> BTreeMap<u16, Effects> {
    let mut all = BTreeMap::<u16, Effects>::new();
    let is_inside =
        |state: Option<StateId>| state.and_then(|it| definition.region(it)) == Some(region);
    for leaf in definition.leaves(region) {
        for step in moves(definition, leaf, &Meter::default()) {
            if let Occasion::Event(key) = step.occasion
                && is_inside(step.transition.source)
            {
                let effects = all.entry(key).or_default();
                effects.assigned_fields.extend(step.assigned_fields(definition, leaf));
                let domain = step.transition.target.map(|it| step.domain(definition, leaf, it));
                effects.leaves_parallel |= domain.is_some_and(|domain| !is_inside(domain));
            }
        }
    }
    all
}

/// Finds two regions that conflict for `event`, and returns the problem and its solution. `all` is
/// sorted by region.
fn conflict<'a>(
    definition: &Definition,
    event: &str,
    all: impl Iterator<Item = (StateId, &'a Effects)> + Clone,
) -> Option<(String, &'static str)> {
    let name = |region| definition.node(region).name();
    if let Some((leaving, _)) = all.clone().find(|(_, it)| it.leaves_parallel)
        && let Some((other, _)) = all.clone().find(|(region, _)| *region != leaving)
    {
        let (leaving, other) = (name(leaving), name(other));
        return Some((
            format!(
                "{event:?} leaves the parallel state from {leaving:?}, but {other:?} handles it too"
            ),
            "handle it only in the parallel state itself, and test the regions with `stateIn`",
        ));
    }
    let mut assigners = BTreeMap::new();
    for (region, effects) in all {
        for field in &effects.assigned_fields {
            let first = *assigners.entry(field).or_insert(region);
            if first != region {
                let field = &definition.context()[*field].name;
                let (first, second) = (name(first), name(region));
                return Some((
                    format!("{event:?} can assign `ctx.{field}` in both {first:?} and {second:?}"),
                    "assign it in only one region, or give each region a field of its own",
                ));
            }
        }
    }
    None
}
