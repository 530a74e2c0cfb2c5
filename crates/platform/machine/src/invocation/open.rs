//! Opens and closes runs as an instance enters and exits states.

use std::sync::Arc;

use quorate_definition::invocation::{Invocation, InvocationId};

use super::capture::capture_scope;
use super::changes::RunChanges;
use super::finish::end_run;
use super::item::stop_run;
use super::migration::migrate_runs;
use super::record::{Phase, Run, release_run, save_run, update_run};
use super::start::start_first_task;
use super::{RevisionKind, compensation, spawn, undo_log};
use crate::cost::MACROSTEP_BUDGET;
use crate::events::EndedTask;
use crate::instance::{ActiveRun, Apply, Instance, Runs, unblock_steps};
use crate::job::Step;

/// Whether an instance keeps the latest run of `invocation` after leaving its state. True for
/// fan-outs and children; the outcome of a single task is in the history instead.
pub(super) fn keeps_latest(invocation: &Invocation) -> bool {
    invocation.for_each.is_some() || (invocation.work.child().is_some() && !invocation.is_spawned)
}

/// Closes and opens the runs of an instance after a revision, and returns the tasks that the
/// history should list as cancelled.
pub(crate) fn update_runs(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    revision: RevisionKind<'_>,
) -> Vec<EndedTask> {
    if instance.definition.invocations().is_empty()
        && instance.definition.node(instance.record.state).compensate.is_none()
        && instance.blocked_steps().is_empty()
        && instance.record.runs == Runs::default()
    {
        return Vec::new();
    }
    let definition = Arc::clone(&instance.definition);
    let to = &instance.configuration;
    let changes = RunChanges::of(&instance.record.runs.active, &definition, to, revision);
    instance.record.runs.active = changes.kept;
    let closed = changes.closed.iter();
    let cancelled = closed.filter_map(|run| close_run(apply, instance, run.number)).collect();
    if let RevisionKind::Migration { successors, .. } = revision {
        migrate_runs(apply, instance, successors);
    }
    if revision.commits() {
        undo_log::clear(apply, instance);
    }
    let max_spent = apply.meter.spent().saturating_add(MACROSTEP_BUDGET);
    let mut capture = None;
    for &id in &changes.opened {
        let actor = revision.actor(apply.entry);
        let mut run = open_run(apply, instance, id, actor);
        let zones = Arc::clone(&apply.db.zones);
        let scope = instance.scope(actor, apply.entry.timestamp_ms, &zones, apply.meter);
        if apply.meter.spent() < max_spent {
            start_first_task(apply, &mut run, &definition, &scope);
        }
        if run.has_unstarted_items() {
            capture_scope(apply, &mut run, &scope, &mut capture);
        }
        save_run(apply, run);
    }
    if revision.may_change_state() {
        unblock_steps(apply, instance, |step| step == Step::Compensation);
        let compensates = definition.node(instance.record.state).compensate.is_some();
        instance.set_compensation_trace(apply.trace.filter(|_| compensates));
    }
    compensation::schedule_step(apply, instance);
    cancelled
}

/// Closes the runs of an instance that is being deleted, and returns its cancelled tasks.
pub(crate) fn close_all_runs(apply: &mut Apply<'_>, instance: &mut Instance<'_>) -> Vec<EndedTask> {
    let active = std::mem::take(&mut instance.record.runs.active);
    let mut cancelled: Vec<_> =
        active.iter().filter_map(|run| close_run(apply, instance, run.number)).collect();
    if let Some(number) = instance.record.runs.undoing.take() {
        update_run(apply, instance.run_key(number), |apply, run| {
            detach_run(apply, instance, run);
            cancelled.extend(run.ended_task.take());
        });
    }
    for number in std::mem::take(&mut instance.record.runs.latest).into_values() {
        release_run(apply, instance.run_key(number));
    }
    undo_log::clear(apply, instance);
    spawn::cancel_all(apply, instance);
    cancelled
}

fn open_run(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    id: InvocationId,
    actor: Option<&str>,
) -> Run {
    let mut run = Run::open(apply, instance, id, actor);
    let number = run.key.number;
    let declared = instance.definition.invocation(id);
    let runs = &mut instance.record.runs;
    runs.active.push(ActiveRun { id, number, is_finished: false });
    if declared.undo.is_some() {
        undo_log::push(runs, &mut run);
    }
    if keeps_latest(declared) {
        run.references += 1;
        if let Some(earlier) = runs.latest.insert(run.name.clone(), number) {
            release_run(apply, run.sibling(earlier));
        }
    }
    run
}

/// Closes a run whose state is no longer active. If that cancels a run with a single task, returns
/// the task for the history.
fn close_run(apply: &mut Apply<'_>, instance: &mut Instance<'_>, number: u64) -> Option<EndedTask> {
    update_run(apply, instance.run_key(number), |apply, run| {
        if matches!(run.phase, Phase::Running | Phase::Failed) {
            detach_run(apply, instance, run);
        }
        run.references -= 1;
        run.ended_task.take()
    })
}

/// Cancels a run whose parent no longer waits for its outcome. Until all its items have ended, the
/// run is counted in the parent's `runs.stopping`.
pub(super) fn detach_run(apply: &mut Apply<'_>, parent: &mut Instance<'_>, run: &mut Run) {
    stop_run(apply, run, Phase::Cancelling);
    if run.have_all_items_ended() {
        end_run(apply, run);
    } else {
        parent.record.runs.stopping += 1;
    }
}
