//! Compares the counts and lists, which come from indexes, and the histories with a scan of all
//! instances.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::history::HistoryKind;
use quorate_api::instance::{Count, Instance, InstanceSummary};
use quorate_machine::{Filter, View};
use quorate_sim::check::Violation;

use crate::definitions::chart::{is_within, lineage};
use crate::definitions::data::{CONDITIONS, Guard};

const EXACT: &str = "the counts and lists of each state and region equal a scan";

/// How many of the newest revisions of each instance are read.
const CHECKED_REVISIONS: u64 = 8;

/// `machine` must exist.
pub(crate) fn check(view: &View, machine: &str) -> Result<(), Violation> {
    let rows = list(view, machine, &Filter::default());
    let all: Vec<_> =
        rows.iter().map(|row| view.instance(machine, &row.id).expect("it is listed")).collect();
    check_count(&view.count(machine).expect("the machine exists"), &all)?;

    let mut tally = view.tally(machine, "ctx.priority == 0".into(), 0).expect("the machine exists");
    while !tally.is_complete {
        view.count_step(&mut tally).expect("all versions have the field");
    }
    let matching: Vec<_> = all.iter().filter(|it| it.context["priority"] == 0).cloned().collect();
    check_count(&tally.count, &matching)?;
    check_conditions(view, machine, &all)?;
    all.iter().try_for_each(|it| check_history(view, it))?;

    let leaves = all.iter().flat_map(|it| &it.regions).map(|it| it.state.as_str());
    for path in leaves.flat_map(lineage).collect::<BTreeSet<_>>() {
        let expected: BTreeMap<_, _> =
            all.iter().filter_map(|it| Some((it.id.as_str(), since_ms(it, path)?))).collect();
        let by_state = Filter { state: Some(path.to_owned()), ..Filter::default() };
        for order_by in ["id", "entered", "entered desc"] {
            let filter = Filter { order_by: Some(order_by.into()), ..by_state.clone() };
            let mut rows = list(view, machine, &filter);
            if order_by.ends_with("desc") {
                rows.reverse();
            }
            let is_by_age = order_by != "id";
            let found: BTreeMap<_, _> =
                rows.iter().map(|it| (it.id.as_str(), it.since_ms)).collect();
            ensure!(
                found == expected
                    && rows.len() == found.len()
                    && (!is_by_age || rows.is_sorted_by_key(|it| it.since_ms)),
                EXACT,
                "a list is wrong: {rows:?} for {filter:?}, not {expected:?}"
            );
        }
    }
    Ok(())
}

/// Checks the lists that the declared indexes can answer.
fn check_conditions(view: &View, machine: &str, all: &[Instance]) -> Result<(), Violation> {
    for condition in CONDITIONS {
        let Guard::Equals(field, value) = condition else { continue };
        let value = field.to_json(Some(value));
        let matching = all.iter().filter(|it| it.context.get(field.name()) == Some(&value));
        let expected: Vec<_> = matching.map(|it| &it.id).collect();
        let filter = Filter { condition: Some(condition.text()), ..Filter::default() };
        let rows = list(view, machine, &filter);
        let mut found: Vec<_> = rows.iter().map(|it| &it.id).collect();
        found.sort();
        ensure!(
            found == expected,
            "a list with a condition equals a scan",
            "it is wrong: {found:?} for {filter:?}, not {expected:?}"
        );
    }
    Ok(())
}

/// Checks the newest revisions in the history of an instance.
fn check_history(
    view: &View,
    Instance { machine, id, revision, .. }: &Instance,
) -> Result<(), Violation> {
    let from = revision.saturating_sub(CHECKED_REVISIONS) + 1;
    let read = |from| view.history(machine, id, from, usize::MAX);
    // A definition can limit the history to fewer revisions.
    let history = read(Some(from)).or_else(|_| read(None)).expect("the instance exists");
    let changes = history.records.iter().filter(|it| {
        !matches!(it.kind, HistoryKind::Rejected { .. } | HistoryKind::Incident { .. })
    });
    let found: Vec<_> = changes.map(|it| it.revision).collect();
    ensure!(
        found.first().is_some_and(|first| found.iter().copied().eq(*first..=*revision)),
        "a history has each of its revisions once",
        "it is wrong: {found:?} for revision {revision} of {machine}/{id}"
    );
    Ok(())
}

/// The age of an instance in a list for the state `path`, or `None` if that is not active.
fn since_ms(instance: &Instance, path: &str) -> Option<u64> {
    let is_inside = |leaf: &str| is_within(leaf, path);
    let region = instance
        .regions
        .iter()
        .find(|it| is_inside(&it.state) && path.split('.').any(|name| name == it.name));
    let since_ms = region.map_or(instance.since_ms, |it| it.since_ms);
    instance.state.split(',').any(is_inside).then_some(since_ms)
}

fn check_count(count: &Count, instances: &[Instance]) -> Result<(), Violation> {
    let occupants = |holds: &dyn Fn(&str) -> bool| {
        instances.iter().filter(|it| it.state.split(',').any(holds)).count() as u64
    };
    let mut leaves = instances.iter().flat_map(|it| it.state.split(','));
    let is_exact = count.total == instances.len() as u64
        && leaves.all(|leaf| count.states.contains_key(leaf))
        && count.states.iter().all(|(path, sum)| *sum == occupants(&|leaf| leaf == path))
        && count.parents.iter().all(|(path, sum)| *sum == occupants(&|leaf| is_within(leaf, path)));
    let states = || instances.iter().map(|it| (it.version, &it.state)).collect::<Vec<_>>();
    ensure!(is_exact, EXACT, "a count is wrong: {count:?} for {:?}", states());
    Ok(())
}

fn list(view: &View, machine: &str, filter: &Filter) -> Vec<InstanceSummary> {
    crate::all_pages(|cursor| {
        let page = view.list(machine, filter, 1_000, cursor).expect("the filter is valid");
        Some((page.instances, page.cursor))
    })
}
