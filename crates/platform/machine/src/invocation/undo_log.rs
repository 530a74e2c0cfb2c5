//! The undo log of an instance: the runs whose effects are neither committed nor undone
//! (`docs/reference/compensation.md`).
//!
//! The log has no records of its own. Its entries are the items of those runs, and the runs of one
//! invocation form a linked list whose head is in the instance's record. Adding a run, popping the
//! newest one and emptying the log therefore take bounded work.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_definition::invocation::OutcomeKind;
use quorate_definition::meter::Meter;
use quorate_definition::{Configuration, Definition, StateId};

use super::record::{LogLink, Run, RunWork, Target, update_run};
use crate::cost::MACROSTEP_BUDGET;
use crate::instance::{Apply, Database, Instance, Runs, UndoStack};
use crate::job::{Job, RunKey};
use crate::storage::broken_invariant;

/// Adds a newly opened run to the undo log in `runs`.
pub(super) fn push(runs: &mut Runs, run: &mut Run) {
    let log = &mut runs.undo_log;
    let index = log.iter().position(|stack| stack.name == run.name).unwrap_or_else(|| {
        log.push(UndoStack { name: Arc::clone(&run.name), top: None, is_undoing: false });
        log.len() - 1
    });
    run.logged = Some(LogLink { previous: log[index].top.replace(run.key.number) });
}

/// Empties the undo log, for a commit or a deletion. The newest run of each invocation is released
/// immediately, and older runs by a background job.
pub(super) fn clear(apply: &mut Apply<'_>, instance: &mut Instance<'_>) {
    for top in
        std::mem::take(&mut instance.record.runs.undo_log).into_iter().filter_map(|it| it.top)
    {
        if let Some((machine, previous)) = release(apply, instance.run_key(top)) {
            apply.jobs_mut().push(&machine, &Job::DropUndoLog(previous));
        }
    }
}

/// Runs [`Job::DropUndoLog`]: removes the run `key` and the older runs of its invocation from the
/// undo log. Requeues the job if the budget runs out.
pub(crate) fn drop_logged_runs(apply: &mut Apply<'_>, mut key: RunKey) {
    while let Some((machine, previous)) = release(apply, key) {
        if apply.meter.is_exhausted() {
            return apply.jobs_mut().push(&machine, &Job::DropUndoLog(previous));
        }
        key = previous;
    }
}

/// Removes a run from the undo log. Returns the machine's name and the key of the next older run of
/// the same invocation, if there is one.
pub(super) fn release(apply: &mut Apply<'_>, key: RunKey) -> Option<(Arc<str>, RunKey)> {
    update_run(apply, key, |_, run| {
        let link =
            run.logged.take().unwrap_or_else(|| broken_invariant("a run has left the log twice"));
        link.previous.map(|it| (Arc::clone(&run.parent().machine), run.sibling(it)))
    })
}

/// A run in the undo log, as reported to queries.
pub(super) struct Logged {
    pub(super) run: Run,
    /// How many of the run's ended items have yet to be undone.
    pub(super) entries: u32,
}

/// Iterates over the undo log: first the run that is being undone, then all others, newest first.
pub(super) fn iter(
    db: &Database,
    instance: &Instance<'_>,
    meter: &Meter,
) -> impl Iterator<Item = Logged> {
    let read = |number| {
        let run = Run::read(&db.storage, instance.run_key(number), meter);
        run.unwrap_or_else(|| broken_invariant("a logged run is missing"))
    };
    let runs = &instance.record.runs;
    let undoing = runs.undoing.map(read).map(|undo| {
        let RunWork::Undo { source, .. } = undo.work else {
            broken_invariant("an undo run has no source")
        };
        let run = read(source);
        Logged { entries: run.begun - undo.ended, run }
    });
    let mut tops: BTreeMap<_, _> =
        runs.undo_log.iter().filter_map(|it| Some((it.top?, &it.name))).collect();
    undoing.into_iter().chain(std::iter::from_fn(move || {
        let (number, name) = tops.pop_last()?;
        let mut run = read(number);
        tops.extend(run.logged.and_then(|link| link.previous).map(|previous| (previous, name)));
        // Take the invocation's name from the undo log, because a migration renames it only there.
        if !name.is_empty() {
            run.name = Arc::clone(name);
        }
        Some(Logged { entries: run.begun, run })
    }))
}

/// Whether the undo log of `instance` contains work that has begun, and so may need undoing. Also
/// returns true if the log is too long to search within the budget.
pub(crate) fn has_undo_entries(
    db: &Database,
    instance: &Instance<'_>,
    entry_meter: &Meter,
) -> bool {
    let meter = &Meter::new(MACROSTEP_BUDGET);
    let tasks = db.tasks.reader(&db.storage, meter);
    let has_begun_open_item = |run: &Run| {
        (0..run.started).filter(|_| run.ended < run.started).any(|index| {
            meter.is_exhausted()
                || match run.read_item(&db.storage, index, meter).target {
                    Target::Task { number, .. } => tasks
                        .read_task(number)
                        .is_some_and(|it| it.outcome() != OutcomeKind::NotStarted),
                    Target::Child { .. } => true,
                    Target::None => false,
                }
        })
    };
    let has_entries = instance.record.runs.undoing.is_some()
        || iter(db, instance, meter).any(|Logged { run, entries }| {
            entries > 0 || meter.is_exhausted() || has_begun_open_item(&run)
        });
    entry_meter.charge(meter.spent());
    has_entries
}

/// Returns an invocation in the undo log that `definition` is not proved to undo or commit after an
/// operator puts the instance in the states `to`. `rename` maps invocation names to those of `definition`,
/// and `is_entered` says which states the move enters.
pub(crate) fn unproven_entries<'a>(
    instance: &'a Instance<'_>,
    definition: &Definition,
    to: &Configuration,
    rename: impl Fn(&'a str) -> Option<&'a str>,
    is_entered: impl Fn(StateId) -> bool,
    entry_meter: &Meter,
) -> Option<String> {
    // Use a fresh budget, so that the result does not depend on other work in the same log entry.
    let meter = &Meter::default();
    let unproven = instance.record.runs.undo_log.iter().find(|stack| {
        let name = rename(&stack.name).unwrap_or_default();
        !definition.proves_undo(name, stack.is_undoing, to, &is_entered, meter)
    });
    entry_meter.charge(meter.spent());
    unproven.map(|stack| stack.name.to_string())
}

/// Returns the name of a step with `undo` that can precede the states `to`. An instance that is imported
/// there would lack that step in its undo log.
pub(crate) fn unlogged_step(
    definition: &Definition,
    to: &Configuration,
    entry_meter: &Meter,
) -> Option<String> {
    let meter = &Meter::default();
    let step = definition.undo_steps_before(to, meter).first().map(|name| (*name).to_owned());
    entry_meter.charge(meter.spent());
    step
}
