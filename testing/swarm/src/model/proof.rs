//! The proof that every effect is kept or undone, as `docs/reference/compensation.md` describes it.

use std::collections::BTreeSet;

use super::macrostep::acting_source;
use crate::definitions::chart::{
    CANCEL, Chart, Handler, Invoke, TIMEOUT, Transition, is_within, kept_state, keys_of, lineage,
    parent,
};

/// How far the effects of an invocation have come.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Status {
    Logged,
    /// A compensation has begun, and has not taken its `onDone`.
    Undoing,
    Committed,
    /// The path is a counterexample.
    Unsettled,
}

/// Whether the proof holds for all invocations of a chart.
pub(crate) fn holds(chart: &Chart) -> bool {
    chart.names_with_undo().into_iter().all(|name| is_settled(&after_invocation(chart, name)))
}

/// Whether the proof holds for logged effects, if the instance has `entered` these states on its
/// way to `leaves`. The effects have no `name` if another invocation has taken it.
pub(super) fn holds_from(
    chart: &Chart,
    name: Option<&str>,
    status: Status,
    leaves: &[&str],
    entered: &[&str],
) -> bool {
    let status = enter(chart, name, status, leaves[0], entered);
    let is_own = |leaf: &str| shares_region(chart, leaf, name);
    let has_own = leaves.iter().any(|it| is_own(it));
    let starts = leaves.iter().filter(|it| !has_own || is_own(it)).map(|it| (*it, status));
    is_settled(&reachable(chart, name, starts.collect()))
}

/// Whether the region of `leaf` has the invocation. The proof follows each such region on its own.
fn shares_region(chart: &Chart, leaf: &str, name: Option<&str>) -> bool {
    let Some(region) = chart.region_of(leaf) else { return false };
    chart.paths().any(|it| is_within(it, region) && logged_as(chart, it, name).is_some())
}

/// The invocations whose effects an instance in `leaves` may have in its log.
pub(super) fn logged_names(chart: &Chart, leaves: &[&str]) -> Vec<&'static str> {
    let mut names = chart.names_with_undo();
    names.retain(|name| {
        let places = after_invocation(chart, name);
        places.iter().any(|(it, status)| leaves.contains(it) && *status <= Status::Undoing)
    });
    names
}

/// Like [`logged_names`], without the invocations that start in `leaves` and cannot have run before.
pub(super) fn passed_names(chart: &Chart, leaves: &[&str]) -> Vec<&'static str> {
    let mut names = logged_names(chart, leaves);
    names.retain(|name| {
        leaves
            .iter()
            .flat_map(|it| lineage(it))
            .all(|path| logged_as(chart, path, Some(name)).is_none_or(|it| it.accumulate))
    });
    names
}

/// Leaves, each with the status with which an instance can be there.
type Places<'a> = BTreeSet<(&'a str, Status)>;

fn is_settled(places: &Places<'_>) -> bool {
    places.iter().all(|(_, status)| *status != Status::Unsettled)
}

fn logged_as<'a>(chart: &'a Chart, path: &str, name: Option<&str>) -> Option<&'a Invoke> {
    chart.states[path].invoke.iter().find(|it| it.has_undo && Some(it.name) == name)
}

fn after_invocation<'a>(chart: &'a Chart, name: &str) -> Places<'a> {
    let runs_in = |leaf: &&str| {
        let is_own = shares_region(chart, leaf, Some(name));
        let mut states = chart.paths().filter(|it| logged_as(chart, it, Some(name)).is_some());
        chart.is_leaf(leaf)
            && states.any(|it| is_within(leaf, it) || (is_own && chart.is_beside(it, leaf)))
    };
    let starts = chart.paths().filter(runs_in).map(|leaf| (leaf, Status::Logged));
    reachable(chart, Some(name), starts.collect())
}

/// Adds all places to which a path leads. A path ends with a finished compensation.
fn reachable<'a>(chart: &'a Chart, name: Option<&str>, mut places: Places<'a>) -> Places<'a> {
    let mut pending = Vec::from_iter(places.clone());
    while let Some((leaf, status)) = pending.pop() {
        if matches!(status, Status::Committed | Status::Unsettled) {
            continue;
        }
        for (source, transition, reenter) in exits(chart, leaf, name) {
            let Some(target) = &transition.target else { continue };
            let kept = kept_state(source, target, reenter);
            let entered = Vec::from_iter(chart.entered(kept, target));
            let status = enter(chart, name, status, chart.initial_leaf(target), &entered);
            let next = entered.iter().copied().filter(|it| chart.is_leaf(it));
            let next = next.chain(entered.is_empty().then_some(leaf));
            pending.extend(next.map(|it| (it, status)).filter(|it| places.insert(*it)));
        }
    }
    places
}

/// The status in `leaf`, after an instance has `entered` these states.
fn enter(
    chart: &Chart,
    name: Option<&str>,
    status: Status,
    leaf: &str,
    entered: &[&str],
) -> Status {
    let repeats = |path: &&str| logged_as(chart, path, name).is_some_and(|it| !it.accumulate);
    if entered.iter().any(|path| chart.states[*path].commit) {
        if status == Status::Logged { Status::Committed } else { Status::Unsettled }
    } else if chart.ends(leaf) || entered.iter().any(repeats) {
        Status::Unsettled
    } else if chart.states[leaf].compensates(name) {
        Status::Undoing
    } else {
        status
    }
}

/// The transitions that an instance in `leaf` can take without finishing the compensation of
/// `name`. Each has the state that acts as its source, and whether it reenters that state.
fn exits<'a>(
    chart: &'a Chart,
    leaf: &'a str,
    name: Option<&str>,
) -> Vec<(&'a str, &'a Transition, bool)> {
    let mut exits = Vec::new();
    for path in chart.active(leaf) {
        let state = &chart.states[path];
        let of_events = handlers(chart, path)
            .filter(|(key, _)| !is_hidden(chart, leaf, path, key))
            .flat_map(|(_, handler)| handler.transitions().unwrap_or_default());
        let of_runs = state.invoke.iter().chain(&state.spawns).flat_map(Invoke::transitions);
        exits.extend(
            of_events.chain(of_runs).map(|it| (acting_source(&[leaf], path, it), it, it.reenter)),
        );
        for timer in &state.timers {
            let is_timeout = timer.name == TIMEOUT;
            exits.extend(timer.transitions.iter().map(|it| (path, it, it.reenter || is_timeout)));
        }
        let can_be_done = if path == leaf {
            !state.compensates(name)
        } else {
            (path == parent(leaf) && chart.states[leaf].is_final)
                || (state.is_parallel && chart.completes_region(leaf))
        };
        let on_done = state.on_done.iter().filter(|_| can_be_done);
        exits.extend(state.always.iter().chain(on_done).map(|it| (path, it, it.reenter)));
    }
    if chart.region_of(leaf).is_some() {
        let leaving = chart.transitions().filter(|(source, it)| {
            chart.is_beside(source, leaf) && chart.leaves_region(source, it)
        });
        exits.extend(leaving.map(|(source, it)| (source, it, it.reenter)));
    }
    exits
}

/// The handlers of one state, each with its key.
fn handlers<'a>(chart: &'a Chart, path: &'a str) -> impl Iterator<Item = (&'a str, &'a Handler)> {
    let cancel =
        chart.cancel.iter().filter(move |(sources, _)| sources.iter().any(|it| it == path));
    let declared = chart.states[path].on.iter().map(|(key, handler)| (*key, handler));
    declared.chain(cancel.map(|(_, handler)| (CANCEL, handler)))
}

/// Whether a state between `leaf` and `path` consumes all events with this `key`. Only a false
/// guard passes an event on.
fn is_hidden(chart: &Chart, leaf: &str, path: &str, key: &str) -> bool {
    let inner = lineage(leaf).filter(|it| !is_within(path, it));
    inner.flat_map(|it| handlers(chart, it)).any(|(other, handler)| {
        let can_pass =
            matches!(handler, Handler::Take(all) if all.iter().all(|it| it.guard.is_some()));
        !can_pass && keys_of(key).any(|it| it == other)
    })
}
