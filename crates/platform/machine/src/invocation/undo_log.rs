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
use quorate_definition::{Definition, StateId};

use super::record::{LogLink, Run, RunWork, Target, update_run};
use crate::cost::MACROSTEP_BUDGET;
use crate::instance::{Apply, Database, Instance, Runs, UndoStack};
use crate::job::{Job, RunKey};
use crate::storage::broken_invariant;

/// Adds a run that is being opened to the log.
pub(super) fn push(runs: &mut Runs, run: &mut Run) {
    let log = &mut runs.undo_log;
    let index = log.iter().position(|stack| stack.name == run.name).unwrap_or_else(|| {
        log.push(UndoStack { name: Arc::clone(&run.name), top: None, is_undoing: false });
        log.len() - 1
    });
    run.logged = Some(LogLink { previous: log[index].top.replace(run.key.number) });
}

/// Empties the log, for a commit or a deletion. Jobs release all but the newest run of each stack.
pub(super) fn clear(apply: &mut Apply<'_>, instance: &mut Instance<'_>) {
    for top in
        std::mem::take(&mut instance.record.runs.undo_log).into_iter().filter_map(|it| it.top)
    {
        if let Some((machine, previous)) = release(apply, instance.run_key(top)) {
            apply.jobs_mut().push(&machine, &Job::DropUndoLog(previous));
        }
    }
}

/// Runs [`Job::DropUndoLog`]: releases the runs of a stack, and requeues itself if the budget is
/// spent.
pub(crate) fn drop_logged_runs(apply: &mut Apply<'_>, mut key: RunKey) {
    while let Some((machine, previous)) = release(apply, key) {
        if apply.meter.is_exhausted() {
            return apply.jobs_mut().push(&machine, &Job::DropUndoLog(previous));
        }
        key = previous;
    }
}

/// Removes a run from the log. Returns the next older run of its stack, with the machine of both.
pub(super) fn release(apply: &mut Apply<'_>, key: RunKey) -> Option<(Arc<str>, RunKey)> {
    update_run(apply, key, |_, run| {
        let link =
            run.logged.take().unwrap_or_else(|| broken_invariant("a run has left the log twice"));
        link.previous.map(|it| (Arc::clone(&run.parent().machine), run.sibling(it)))
    })
}

/// A run in the log, as queries see it.
pub(super) struct Logged {
    pub(super) run: Run,
    /// How many of its ended items have yet to be undone.
    pub(super) entries: u32,
}

/// Iterates over the log: first the run that is being undone, and then the others, newest first.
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
        // Use the stack's name, because a migration renames only the stack and not its runs.
        if !name.is_empty() {
            run.name = Arc::clone(name);
        }
        Some(Logged { entries: run.begun, run })
    }))
}

/// Whether some item of a logged run has been begun. A log that is too long to search counts as
/// begun.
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

/// Returns the name of a logged invocation that `definition` cannot be proved to undo or commit, if
/// an operator puts the instance in `leaf`. `rename` translates names for that version, and
/// `is_entered` says which of its states the instance enters.
pub(crate) fn unproven_entries<'a>(
    instance: &'a Instance<'_>,
    definition: &Definition,
    leaf: StateId,
    rename: impl Fn(&'a str) -> Option<&'a str>,
    is_entered: impl Fn(StateId) -> bool,
    entry_meter: &Meter,
) -> Option<String> {
    // Use a fresh budget, so that the result does not depend on the rest of the entry.
    let meter = &Meter::default();
    let unproven = instance.record.runs.undo_log.iter().find(|stack| {
        let name = rename(&stack.name).unwrap_or_default();
        !definition.proves_undo(name, stack.is_undoing, leaf, &is_entered, meter)
    });
    entry_meter.charge(meter.spent());
    unproven.map(|stack| stack.name.to_string())
}

/// Returns the name of a step with `undo` that may precede `leaf`, the state of an import.
pub(crate) fn unlogged_step(
    definition: &Definition,
    leaf: StateId,
    entry_meter: &Meter,
) -> Option<String> {
    let meter = &Meter::default();
    let step = definition.undo_steps_before(leaf, meter).first().map(|name| (*name).to_owned());
    entry_meter.charge(meter.spent());
    step
}
