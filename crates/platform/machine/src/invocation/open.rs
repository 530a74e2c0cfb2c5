//! Opens and closes runs as an instance moves.

use std::sync::Arc;

use quorate_definition::invocation::{Invocation, InvocationId};

use super::changes::RunChanges;
use super::record::{Phase, Run};
use super::{RevisionKind, compensation, undo_log};
use crate::choice::{Choice, RunChoice};
use crate::cost::MACROSTEP_BUDGET;
use crate::events::EndedTask;
use crate::instance::{ActiveRun, Apply, Instance, Runs};
use crate::job::Step;

/// Whether an instance keeps the latest run of an invocation after it has left the state. The outcome
/// of a single task is in the history instead.
pub(super) fn keeps_latest(invocation: &Invocation) -> bool {
    invocation.for_each.is_some() || invocation.work.child().is_some()
}

impl Apply<'_> {
    /// Closes and opens the runs of an instance that has moved, and returns the tasks that the history
    /// should list as cancelled. The caller must then save the instance.
    pub(crate) fn update_runs(
        &mut self,
        instance: &mut Instance<'_>,
        revision: RevisionKind<'_>,
    ) -> Vec<EndedTask> {
        if instance.definition.invocations().is_empty()
            && instance.definition.node(instance.record.state).compensate.is_none()
            && instance.stalled_steps().is_empty()
            && instance.record.runs == Runs::default()
        {
            return Vec::new();
        }
        let definition = Arc::clone(&instance.definition);
        let leaf = instance.record.state;
        let changes = RunChanges::of(&instance.record.runs.active, &definition, leaf, revision);
        instance.record.runs.active = changes.kept;
        let closed = changes.closed.iter();
        let cancelled = closed.filter_map(|run| self.close_run(instance, run.number)).collect();
        if let RevisionKind::Migration { successors, .. } = revision {
            self.migrate_runs(instance, successors);
        }
        if revision.commits() {
            undo_log::clear(self, instance);
        }
        let max_spent = self.meter.spent().saturating_add(MACROSTEP_BUDGET);
        let mut capture = None;
        for &id in &changes.opened {
            let mut run = self.open_run(instance, id);
            (self.on_step)(Choice::Run(run.key.number, RunChoice::Open));
            let zones = Arc::clone(&self.db.zones);
            let actor = revision.actor(self.entry);
            let scope = instance.scope(actor, self.entry.timestamp_ms, &zones, self.meter);
            if definition.invocation(id).reads_actor {
                run.actor = scope.actor.map(str::to_owned);
            }
            if self.meter.spent() < max_spent {
                self.start_first_task(&mut run, &definition, &scope);
            }
            if run.has_unstarted_items() {
                self.capture(&mut run, &scope, &mut capture);
            }
            self.save_run(run);
        }
        if revision.may_change_state() {
            self.lift_stalled(instance, |step| step == Step::Compensation);
        }
        compensation::plan(self, instance);
        cancelled
    }

    /// Closes the runs of an instance that is being deleted, and returns its cancelled tasks.
    pub(crate) fn close_all_runs(&mut self, instance: &mut Instance<'_>) -> Vec<EndedTask> {
        let active = std::mem::take(&mut instance.record.runs.active);
        let mut cancelled: Vec<_> =
            active.iter().filter_map(|run| self.close_run(instance, run.number)).collect();
        if let Some(number) = instance.record.runs.undoing.take() {
            let mut run = self.known_run(instance.run_key(number));
            self.detach_run(instance, &mut run);
            cancelled.extend(run.ended_task.take());
            self.save_run(run);
        }
        for number in std::mem::take(&mut instance.record.runs.latest).into_values() {
            self.release_run(instance.run_key(number));
        }
        undo_log::clear(self, instance);
        cancelled
    }

    fn open_run(&mut self, instance: &mut Instance<'_>, id: InvocationId) -> Run {
        let number = self.db.next_run_number();
        let mut run = Run::new(instance, number, id);
        run.slowed_ms = (instance.loop_pause_ms() > 0).then_some(self.entry.timestamp_ms);
        let declared = instance.definition.invocation(id);
        let runs = &mut instance.record.runs;
        runs.active.push(ActiveRun { id, number, is_finished: false });
        if declared.undo.is_some() {
            undo_log::push(runs, &mut run);
        }
        if keeps_latest(declared) {
            run.references += 1;
            if let Some(earlier) = runs.latest.insert(run.name.clone(), number) {
                self.release_run(run.sibling(earlier));
            }
        }
        run
    }

    /// Takes a run out of the active ones. Returns its only task, if that is cancelled now.
    fn close_run(&mut self, instance: &mut Instance<'_>, number: u64) -> Option<EndedTask> {
        let mut run = self.known_run(instance.run_key(number));
        if matches!(run.phase, Phase::Running | Phase::Failed) {
            self.detach_run(instance, &mut run);
        }
        run.references -= 1;
        let task = run.ended_task.take();
        self.save_run(run);
        task
    }

    /// Cancels a run whose parent no longer waits for its outcome. The parent counts it as cancelled
    /// work until its items have ended.
    pub(super) fn detach_run(&mut self, parent: &mut Instance<'_>, run: &mut Run) {
        self.stop_run(run, Phase::Cancelling);
        if run.have_all_items_ended() {
            self.end_run(run);
        } else {
            parent.record.runs.stopping += 1;
        }
    }
}
