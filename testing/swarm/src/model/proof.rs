//! The proof that every effect is kept or undone, as `docs/reference/compensation.md` describes it.

use std::collections::BTreeSet;

use super::macrostep::{acting_source, kept_state};
use crate::definitions::chart::{
    CANCEL, Chart, Handler, Invoke, TIMEOUT, Transition, is_within, keys_of, lineage, parent,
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
/// way to `leaf`. The effects have no `name` if another invocation has taken it.
pub(super) fn holds_from(
    chart: &Chart,
    name: Option<&str>,
    status: Status,
    leaf: &str,
    entered: &[&str],
) -> bool {
    let start = (leaf, enter(chart, name, status, leaf, entered));
    is_settled(&reachable(chart, name, BTreeSet::from([start])))
}

/// The invocations whose effects an instance in `leaf` may have in its log.
pub(super) fn logged_names(chart: &Chart, leaf: &str) -> Vec<&'static str> {
    let mut names = chart.names_with_undo();
    names.retain(|name| {
        let places = after_invocation(chart, name);
        places.contains(&(leaf, Status::Logged)) || places.contains(&(leaf, Status::Undoing))
    });
    names
}

/// Like [`logged_names`], without the invocations that start in `leaf` and cannot have run before.
pub(super) fn passed_names(chart: &Chart, leaf: &str) -> Vec<&'static str> {
    let mut names = logged_names(chart, leaf);
    names.retain(|name| {
        lineage(leaf).all(|path| logged_as(chart, path, Some(name)).is_none_or(|it| it.accumulate))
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
        chart.is_leaf(leaf) && lineage(leaf).any(|it| logged_as(chart, it, Some(name)).is_some())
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
            let next = chart.initial_leaf(target);
            let entered: Vec<&str> = lineage(next).take_while(|path| *path != kept).collect();
            let place = (next, enter(chart, name, status, next, &entered));
            if places.insert(place) {
                pending.push(place);
            }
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
        let of_runs = state.invoke.iter().flat_map(|it| it.on_done.iter().chain(&it.on_error));
        exits.extend(
            of_events.chain(of_runs).map(|it| (acting_source(leaf, path, it), it, it.reenter)),
        );
        for timer in &state.timers {
            let is_timeout = timer.name == TIMEOUT;
            exits.extend(timer.transitions.iter().map(|it| (path, it, it.reenter || is_timeout)));
        }
        let can_be_done = if path == leaf {
            !state.compensates(name)
        } else {
            path == parent(leaf) && chart.states[leaf].is_final
        };
        let on_done = state.on_done.iter().filter(|_| can_be_done);
        exits.extend(state.always.iter().chain(on_done).map(|it| (path, it, it.reenter)));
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
