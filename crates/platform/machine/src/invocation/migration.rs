//! Matches the runs of an instance with the invocations of a new version (ADR 20).
//!
//! A run keeps the items and output type of the version that opened it. A migration either gives
//! the run the `onDone` and `onError` of the new invocation with the same name, or cancels it.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::migration::MigrationCounts;
use quorate_definition::Definition;
use quorate_definition::invocation::{Invocation, InvocationId, MAX_COLLECTED_ITEMS, OutcomeKind};
use quorate_definition::meter::Meter;

use super::RunChanges;
use super::changes::path_of;
use super::open::keeps_latest;
use super::record::{ItemStatus, Run, Target, declaration_of, known_run, release_run, update_run};
use super::spawn::migrated_groups;
use super::start::open_item_count;
use crate::catalog::Route;
use crate::cost::MACROSTEP_BUDGET;
use crate::error::{Hazard, Mismatch};
use crate::instance::{ActiveRun, Apply, Instance, MigratingInstance, SpawnGroup};

/// Maps the runs of a migrating instance to the invocations of the new version.
#[derive(Debug)]
pub(crate) struct Successors<'a> {
    route: &'a Route<'a>,
    /// The new invocation of each kept run, by run number. Runs that are absent are cancelled.
    runs: BTreeMap<u64, InvocationId>,
    spawned: Vec<SpawnGroup>,
}

impl Successors<'_> {
    pub(crate) fn of(&self, run: &ActiveRun) -> Option<InvocationId> {
        self.runs.get(&run.number).copied()
    }
}

/// Whether instances keep the latest run of an invocation called `name` after leaving its state.
fn keeps_outcomes(definition: &Definition, name: &str) -> bool {
    definition.invocations().iter().any(|it| *it.name == *name && keeps_latest(it))
}

/// Matches the runs of a migrating instance by name with the invocations that are active in the
/// states `to` of `new`. With `restart`, runs that have an incident stay unmatched, and so are cancelled. Also
/// returns the hazards, which are reasons to refuse the migration.
pub(crate) fn find_successors<'a>(
    apply: &Apply<'_>,
    instance: &Instance<'_>,
    (new, to): (&Definition, &MigratingInstance),
    route: &'a Route<'a>,
    restart: bool,
) -> (Successors<'a>, Vec<Hazard>) {
    let Instance { definition: old, record, .. } = instance;
    let mut hazards = Vec::new();
    let spawned = migrated_groups(apply, instance, new, route, &mut hazards);
    let mut successors = Successors { route, runs: BTreeMap::new(), spawned };
    // A run stays in its region, because several regions can use the same name.
    let changes_region = |earlier: &Invocation, later: &Invocation| {
        let before = earlier.state.and_then(|it| old.region(it));
        let after = later.state.and_then(|it| new.region(it));
        let (Some(before), Some(after)) = (before, after) else { return false };
        !to.kept_regions.iter().any(|(leaf, it)| *it == after && old.is_within(*leaf, before))
    };
    let runs = &record.runs;
    // Match from the outermost state inward, because nested states can use the same name.
    let mut unmatched = new.active_invocations(&to.configuration);
    let mut active: Vec<_> = runs.active.iter().collect();
    active.sort_by_key(|run| (old.invocation(run.id).state, run.id));
    for active in active {
        apply.meter.charge(route.cost() + unmatched.len());
        let run = known_run(apply, instance.run_key(active.number));
        let earlier = old.invocation(active.id);
        let name = route.invocation(&earlier.name);
        let position = unmatched
            .iter()
            .map(|id| new.invocation(*id))
            .position(|later| Some(&*later.name) == name && !changes_region(earlier, later));
        let successor = position.ok_or(Mismatch::Removed).and_then(|position| {
            let id = unmatched.remove(position);
            check_handlers(apply, &run, active, earlier, new, new.invocation(id)).map(|()| id)
        });
        let invocation = earlier.name.to_string();
        match successor {
            Ok(id) if !(restart && run.has_incident()) => {
                successors.runs.insert(active.number, id);
                continue;
            }
            Ok(_) => {}
            Err(cause) => hazards.push(Hazard::Mismatch { invocation: invocation.clone(), cause }),
        }
        if has_begun_work(apply, &run) {
            hazards.push(Hazard::Started { invocation });
        }
    }
    hazards.extend(unmatched.into_iter().map(|id| Hazard::Mismatch {
        invocation: new.invocation(id).name.to_string(),
        cause: Mismatch::Added,
    }));
    (successors, hazards)
}

/// Returns a hazard if an `always` transition of the new version would cancel a run that has begun
/// work, although the run matches an invocation of that version.
pub(crate) fn interrupted_run(
    apply: &Apply<'_>,
    instance: &Instance<'_>,
    changes: &RunChanges,
    successors: &Successors<'_>,
) -> Option<Hazard> {
    let left = changes.closed.iter().filter(|it| !it.is_finished && successors.of(it).is_some());
    let mut runs = left.map(|it| known_run(apply, instance.run_key(it.number)));
    let run = runs.find(|run| has_begun_work(apply, run))?;
    Some(Hazard::Started { invocation: run.name.to_string() })
}

/// Checks that `run` can switch from the `onDone` and `onError` of the old invocation `earlier` to
/// those of the new invocation `later`.
fn check_handlers(
    apply: &Apply<'_>,
    run: &Run,
    active: &ActiveRun,
    earlier: &Invocation,
    new: &Definition,
    later: &Invocation,
) -> Result<(), Mismatch> {
    // Require `undo` on both invocations or on neither. The static check that all effects are
    // undone assumes that only a run without `undo` can outlast a commit.
    if earlier.undo.is_some() != later.undo.is_some() {
        return Err(Mismatch::Shape);
    }
    if active.is_finished {
        let has_target = |it: &Invocation| {
            let transitions = if run.error.is_some() { &it.on_error } else { &it.on_done };
            transitions.iter().any(|transition| transition.target.is_some())
        };
        let has_on_done = later.state.is_some_and(|state| !new.node(state).on_done.is_empty());
        let is_stuck = has_target(later) && !has_target(earlier) && !has_on_done;
        return if is_stuck { Err(Mismatch::Finished) } else { Ok(()) };
    }
    let shape = |it: &Invocation| (it.for_each.is_some(), it.fail_fast);
    if shape(earlier) != shape(later) {
        return Err(Mismatch::Shape);
    }
    if later.collects_results() && run.total > Some(MAX_COLLECTED_ITEMS) {
        return Err(Mismatch::Field("event.outputs".to_owned()));
    }
    // The new `onDone` and `onError` must be able to read two output types: workers report the type
    // of the version that opened the run, and operators that of the instance's version.
    let own = declaration_of(apply, run).expect("the parent exists");
    let field = later.unreadable_collected_item(own, apply.meter).or_else(|| {
        [own, earlier].into_iter().find_map(|it| later.unreadable_output(it, apply.meter))
    });
    field.map_or(Ok(()), |field| Err(Mismatch::Field(field)))
}

/// Whether any item of `run` is running or may have had side effects. Also returns true if the run
/// is too large to examine within the budget.
fn has_begun_work(apply: &Apply<'_>, run: &Run) -> bool {
    let may_be_done = |kind| match kind {
        OutcomeKind::NotStarted => false,
        // A failed item counts only if the step has `undo`, which implies effects even on failure.
        OutcomeKind::Failed | OutcomeKind::Refused => run.logged.is_some(),
        OutcomeKind::Unknown | OutcomeKind::Completed | OutcomeKind::Cancelled => true,
    };
    let meter = &Meter::new(MACROSTEP_BUDGET);
    let tasks = apply.db.tasks.reader(&apply.db.storage, meter);
    let has_begun = (0..run.started).any(|index| {
        let item = run.read_item(&apply.db.storage, index, meter);
        meter.is_exhausted()
            || match (item.status, item.target) {
                (ItemStatus::Ended(outcome), _) => may_be_done(outcome.kind),
                (_, Target::Task { number, .. }) => {
                    let task = tasks.indexed_task(number);
                    task.lease().is_some() || may_be_done(task.effect)
                }
                (ItemStatus::Incident(outcome), _) => may_be_done(outcome.kind),
                (ItemStatus::Running, _) => true,
            }
    });
    apply.meter.charge(meter.spent());
    has_begun
}

/// Calls `migrate`, and counts the tasks and children that the migration keeps, cancels and starts.
pub(crate) fn count_migrated_items(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    changes: &RunChanges,
    migrate: impl FnOnce(&mut Apply<'_>, &mut Instance<'_>),
) -> MigrationCounts {
    let [kept, cancelled] =
        [&changes.kept, &changes.closed].map(|runs| count_items_of(apply, instance, runs));
    migrate(apply, instance);
    let opened = &instance.record.runs.active[changes.kept.len()..];
    MigrationCounts { kept, cancelled, started: count_items_of(apply, instance, opened), timers: 0 }
}

fn count_items_of(apply: &mut Apply<'_>, instance: &Instance<'_>, runs: &[ActiveRun]) -> u64 {
    runs.iter().map(|run| open_item_count(apply, instance.run_key(run.number))).sum()
}

/// Updates the invocation names in the instance's runs and undo log to those of the new version.
pub(super) fn migrate_runs(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    successors: &Successors<'_>,
) {
    let new = Arc::clone(&instance.definition);
    instance.record.runs.spawned.clone_from(&successors.spawned);
    for (name, number) in std::mem::take(&mut instance.record.runs.latest) {
        let name = successors.route.invocation(&name).filter(|it| keeps_outcomes(&new, it));
        let key = instance.run_key(number);
        if let Some(name) = name {
            instance.record.runs.latest.insert(name.into(), number);
            update_run(apply, key, |_, run| run.name = name.into());
        } else {
            release_run(apply, key);
        }
    }
    for stack in &mut instance.record.runs.undo_log {
        stack.name = successors.route.invocation(&stack.name).unwrap_or_default().into();
    }
    for ActiveRun { id, number, .. } in instance.record.runs.active.clone() {
        let declared = new.invocation(id);
        update_run(apply, instance.run_key(number), |_, run| {
            run.is_migrated = true;
            run.name = Arc::clone(&declared.name);
            run.state = path_of(&new, declared);
            if keeps_latest(declared) && !instance.record.runs.latest.contains_key(&run.name) {
                run.references += 1;
                instance.record.runs.latest.insert(run.name.clone(), number);
            }
        });
    }
}
