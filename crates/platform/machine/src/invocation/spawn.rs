//! Spawned runs, which belong to an instance instead of a state (`docs/reference/invocations.md`).
//!
//! An instance can have any number of them, so its record only counts them, by [`SpawnGroup`].
//! Deleting it cannot cancel them all in one log entry either. It leaves a tombstone, which makes
//! each of them read as cancelled until a job has cancelled it.
//!
//! | key | value |
//! |---|---|
//! | `TOMBSTONE` parent | nothing |

use std::sync::Arc;

use quorate_definition::expr::Scope;
use quorate_definition::invocation::Invocation;
use quorate_definition::{Definition, TimerKind};
use quorate_store::Slice;

use super::capture::capture_scope;
use super::finish::end_run;
use super::item::stop_run;
use super::record::{Phase, Run, known_item, run_key, save_run, tombstone_key};
use super::start::{default_id, start_first_task};
use crate::catalog::Route;
use crate::chart::{RunningTimer, Spawned};
use crate::cost::{MACROSTEP_BUDGET, SEEK_COST};
use crate::error::Hazard;
use crate::events::SpawnedWork;
use crate::instance::{Apply, Instance, SpawnGroup};
use crate::job::{Job, RunKey};
use crate::storage::broken_invariant;

/// Opens the runs for the `spawns` of the instance's next revision, and describes them for the history.
pub(crate) fn spawn_runs(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    spawns: &[Spawned],
    actor: Option<&str>,
) -> Vec<SpawnedWork> {
    let max_spent = apply.meter.spent().saturating_add(MACROSTEP_BUDGET);
    spawns.iter().map(|spawned| spawn_run(apply, instance, spawned, actor, max_spent)).collect()
}

/// Opens one run. Once the meter has reached `max_spent`, its arguments are left to a background job.
fn spawn_run(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    spawned: &Spawned,
    actor: Option<&str>,
    max_spent: usize,
) -> SpawnedWork {
    let definition = Arc::clone(&instance.definition);
    let declared = definition.invocation(spawned.id);
    let mut run = Run::open(apply, instance, spawned.id, actor);
    let groups = &mut instance.record.runs.spawned;
    match groups.iter_mut().find(|group| group.declaration == run.declaration) {
        Some(group) => group.open += 1,
        None => groups.push(SpawnGroup {
            declaration: run.declaration,
            handlers: Some(spawned.id),
            open: 1,
        }),
    }

    let zones = Arc::clone(&apply.db.zones);
    let scope = Scope {
        context: &spawned.context,
        event: &spawned.event,
        state: &spawned.state,
        streams: &spawned.streams,
        ..instance.scope(actor, apply.entry.timestamp_ms, &zones, apply.meter)
    };
    let is_within_budget = apply.meter.spent() < max_spent;
    if is_within_budget {
        start_first_task(apply, &mut run, &definition, &scope);
    }
    let id = if run.has_unstarted_items() {
        capture_scope(apply, &mut run, &scope, &mut None);
        apply.meter.start_instance();
        let child = declared.work.child().filter(|_| is_within_budget);
        let id = child.and_then(|child| child.eval_id(&scope).ok());
        id.map(|id| id.unwrap_or_else(|| default_id(&run, None)))
    } else {
        known_item(apply, &run, 0).target.id()
    };
    let work = SpawnedWork {
        invocation: run.key.number,
        name: Arc::clone(&run.name),
        task: run.task_name().cloned(),
        machine: declared.work.child().map(|child| Arc::clone(&child.machine)),
        id,
    };
    save_run(apply, run);
    work
}

/// Returns the position of the group that counts the spawned `run` in its `parent`.
pub(super) fn group_of(parent: &Instance<'_>, run: &Run) -> usize {
    let groups = &parent.record.runs.spawned;
    let position = groups.iter().position(|group| group.declaration == run.declaration);
    position.unwrap_or_else(|| broken_invariant("a parent has lost a spawned run"))
}

/// Removes a spawned `run` that has ended from the counts of its `parent`. After the last one, a
/// `retain` timer that has waited for it becomes due.
pub(super) fn uncount(apply: &Apply<'_>, parent: &mut Instance<'_>, run: &Run) {
    let index = group_of(parent, run);
    parent.guard.note_change();
    let groups = &mut parent.record.runs.spawned;
    groups[index].open -= 1;
    if groups[index].open == 0 {
        groups.remove(index);
    }
    let Instance { record, definition, .. } = parent;
    let is_waiting = |it: &&RunningTimer| {
        it.at_ms == RunningTimer::NEVER && definition.timer(it.id).kind == TimerKind::Retain
    };
    if record.runs.spawned.is_empty()
        && let Some(&timer) = record.timers.iter().find(is_waiting)
    {
        record.timers.stop(timer.id);
        let now_ms = apply.entry.timestamp_ms;
        record.timers.extend([RunningTimer::new(timer.id, now_ms, now_ms)]);
    }
}

/// Begins to cancel the spawned runs of an instance that is being deleted.
pub(super) fn cancel_all(apply: &mut Apply<'_>, instance: &Instance<'_>) {
    if !instance.record.runs.spawned.is_empty() {
        let first = instance.run_key(0);
        apply.db.storage.insert(tombstone_key(first.owner), Slice::new(&[]));
        apply.jobs_mut().push(&instance.definition.shared_name(), &Job::CancelSpawned(first));
    }
}

/// Runs [`Job::CancelSpawned`]: cancels the open runs of a deleted instance, starting at `first`.
pub(crate) fn cancel_spawned(apply: &mut Apply<'_>, machine: &Arc<str>, first: RunKey) {
    apply.meter.charge(SEEK_COST);
    let end = run_key(RunKey { number: u64::MAX, ..first });
    let records = apply.db.storage.range(&run_key(first), &end);
    let records: Vec<_> = records.take(apply.db.limits().max_items_per_step).collect();
    if records.is_empty() {
        return apply.db.storage.delete(tombstone_key(first.owner));
    }
    let mut next = first;
    for (_, record) in records {
        let mut run = Run::decode(&record, apply.meter);
        next.number = run.key.number + 1;
        if matches!(run.phase, Phase::Running | Phase::Failed) {
            stop_run(apply, &mut run, Phase::Cancelling);
            if run.have_all_items_ended() {
                end_run(apply, &mut run);
            }
            save_run(apply, run);
        }
        if apply.meter.is_exhausted() {
            break;
        }
    }
    apply.jobs_mut().push(machine, &Job::CancelSpawned(next));
}

/// Returns the groups of a migrating instance with their handlers in the version `new`. Adds a
/// hazard for each group that would lose its `onDone` or its `onError`.
pub(super) fn migrated_groups(
    apply: &Apply<'_>,
    instance: &Instance<'_>,
    new: &Definition,
    route: &Route<'_>,
    hazards: &mut Vec<Hazard>,
) -> Vec<SpawnGroup> {
    let machine = apply.db.catalog.known(new.name());
    let migrate = |group: &SpawnGroup| {
        let own = machine.definition(group.declaration.version).invocation(group.declaration.id);
        let earlier = group.handlers.map(|id| instance.definition.invocation(id));
        let successor = earlier.and_then(|earlier| {
            apply.meter.charge(route.cost() + new.spawns().count());
            let name = route.invocation(&earlier.name)?;
            let (id, later) = new.spawns().find(|(_, it)| *it.name == *name)?;
            // Workers report the output of the run's version, and operators that of the instance's.
            let unreadable = later.unreadable_input(own, apply.meter).or_else(|| {
                [own, earlier].into_iter().find_map(|it| later.unreadable_output(it, apply.meter))
            });
            (!has_handlers(later) || unreadable.is_none()).then_some((id, later))
        });
        if let Some(earlier) = earlier.filter(|it| has_handlers(it))
            && !successor.is_some_and(|(_, later)| keeps_handlers(earlier, later))
        {
            hazards.push(Hazard::SpawnHandlers { invocation: earlier.name.to_string() });
        }
        SpawnGroup { handlers: successor.map(|(id, _)| id), ..*group }
    };
    instance.record.runs.spawned.iter().map(migrate).collect()
}

fn keeps_handlers(earlier: &Invocation, later: &Invocation) -> bool {
    (earlier.on_done.is_empty() || !later.on_done.is_empty())
        && (earlier.on_error.is_empty() || !later.on_error.is_empty())
}

fn has_handlers(invocation: &Invocation) -> bool {
    invocation.transitions().next().is_some()
}
