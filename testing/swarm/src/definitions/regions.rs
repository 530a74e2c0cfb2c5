//! Removes from a random chart what `check` refuses in parallel states.

use quorate_sim::rng::Rng;

use super::chart::{
    Actions, Chart, Handler, TIMEOUT, Transition, is_below, is_within, kept_state, keys_of,
    last_name, parent, state_name,
};
use super::data::{Assignment, FIELDS, Guard};

/// The numbers of the states in regions for which a guard in `source` may ask.
pub(super) fn watched_states(chart: &Chart, source: &str) -> Vec<u64> {
    let is_watched = |path: &&str| {
        chart.is_beside(path, source)
            || chart.region_of(path).is_some_and(|it| is_below(it, source))
    };
    chart.paths().filter(is_watched).filter_map(|it| last_name(it)[1..].parse().ok()).collect()
}

/// Adapts each state to its position among the regions, which a new version may have changed.
pub(super) fn confine(chart: &mut Chart) {
    for (path, mut state) in chart.states.clone() {
        let exists = |number| chart.paths().any(|it| last_name(it) == state_name(number));
        state.for_each_transition(|transition| {
            if matches!(transition.guard, Some(Guard::In(number)) if !exists(number)) {
                transition.guard = Some(Guard::TrailDivides(2));
            }
        });
        let handlers =
            state.spawns.iter_mut().flat_map(|it| it.on_done.iter_mut().chain(&mut it.on_error));
        for target in handlers.flat_map(|it| &mut it.target) {
            *target = chart.parallel_of(target).unwrap_or(target).to_owned();
        }
        let can_end = |region| chart.children(region).any(|it| chart.states[it].is_final);
        if state.is_parallel && !chart.children(&path).all(can_end) {
            state.on_done.clear();
        }
        if let Some(parallel) = chart.region_of(&path).map(parent) {
            (state.limit, state.commit) = (None, false);
            // A transition may restart the regions only by entering their parallel state again.
            let confine = |transition: &mut Transition, is_timeout: bool| {
                let Some(target) = &mut transition.target else { return };
                transition.reenter &= kept_state(&path, target, true) != parallel;
                if kept_state(&path, target, is_timeout) == parallel {
                    parallel.clone_into(target);
                }
            };
            state.for_each_transition(|it| confine(it, false));
            let timeouts = state.timers.iter_mut().filter(|it| it.name == TIMEOUT);
            timeouts.flat_map(|it| &mut it.transitions).for_each(|it| confine(it, true));
        }
        chart.states.insert(path, state);
    }
}

/// Makes the result of each event independent of the order of the regions.
pub(super) fn separate(chart: &mut Chart, rng: &mut Rng) {
    let offset = crate::pick(rng, &[0, 1, 2]);
    for path in chart.paths().map(str::to_owned).collect::<Vec<_>>() {
        let Some(region) = chart.region_of(&path) else { continue };
        let leaves = |it: &Transition| chart.leaves_region(&path, it);
        let handlers = chart.states[&path].on.iter();
        let leaving =
            handlers.filter(|(_, it)| it.transitions().unwrap_or_default().iter().any(leaves));
        let leaving: Vec<_> = leaving.map(|(key, _)| *key).collect();
        let regions: Vec<String> = chart.children(parent(region)).map(Into::into).collect();

        for (other, state) in &mut chart.states {
            if is_below(other, parent(region)) && !is_within(other, region) {
                let overlaps = |one: &str, other: &str| keys_of(one).any(|it| it == other);
                state.on.retain(|key, handler| {
                    handler.transitions().is_none()
                        || !leaving.iter().any(|it| overlaps(it, key) || overlaps(key, it))
                });
            }
        }
        // Events can assign each field in only one region.
        let owned = FIELDS.into_iter().enumerate();
        let owned = owned.filter(|(index, _)| regions[(index + offset) % regions.len()] == region);
        let owned: Vec<_> = owned.map(|(_, field)| field).collect();
        let mut restrict = |actions: &mut Actions| {
            for assignment in &mut actions.assign {
                if assignment.fields().iter().any(|field| !owned.contains(field)) {
                    *assignment = Assignment::Set(owned[0], Some(rng.below(2)));
                }
            }
            if !actions.assign.contains(&Assignment::Spend) {
                actions.send.clear();
            }
        };
        let state = chart.states.get_mut(&path).expect("it is listed");
        [&mut state.entry, &mut state.exit].into_iter().for_each(&mut restrict);
        state
            .on
            .values_mut()
            .flat_map(Handler::transitions_mut)
            .for_each(|it| restrict(&mut it.actions));
    }
}
