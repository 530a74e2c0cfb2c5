//! Opens and closes runs as an instance moves.

use std::sync::Arc;

use quorate_api::relations::EventCauseKind;
use quorate_definition::Definition;
use quorate_definition::invocation::{ForEach, Invocation, InvocationId};

use super::RevisionKind;
use super::changes::{RunChanges, path_of};
use super::record::{Phase, Run, RunWork, Source};
use crate::chart::Cause;
use crate::choice::{Choice, RunChoice};
use crate::cost::MACROSTEP_BUDGET;
use crate::events::EndedTask;
use crate::instance::{ActiveRun, Apply, Instance, Runs};
use crate::job::{Declaration, Step};

/// Whether an instance keeps the latest run of an invocation after it has left the state. The outcome
/// of a single task is in the history, so its run is kept only for a `forEach` that reads it.
pub(super) fn keeps_latest(definition: &Definition, invocation: &Invocation) -> bool {
    invocation.for_each.is_some()
        || invocation.work.child().is_some()
        || definition.outcomes_read().contains(&invocation.name)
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
            && !instance.definition.has_stopped_event()
            && instance.record.runs == Runs::default()
        {
            return Vec::new();
        }
        let definition = Arc::clone(&instance.definition);
        let leaf = instance.record.state;
        let changes = RunChanges::of(&instance.record.runs.active, &definition, leaf, revision);
        if matches!(revision, RevisionKind::Transition { cause: Cause::Stopped, .. }) {
            self.consume_stopped(instance);
        }
        let awaits_stopped = changes.closed.iter().any(|run| !run.is_finished)
            || revision.begins_to_await_stopped(&definition, leaf);
        let is_listed = awaits_stopped
            && (definition.collects_stopped() || definition.handles_stopped(leaf))
            && !instance.is_final();

        instance.record.runs.active = changes.kept;
        let cancelled = changes
            .closed
            .iter()
            .filter_map(|run| self.close_run(instance, run.number, is_listed))
            .collect();
        match revision {
            RevisionKind::Migration { old, successors, .. } => {
                self.migrate_runs(instance, old, successors)
            }
            RevisionKind::Creation { is_import: true }
                if leaf != definition.initial_leaf(definition.initial()) =>
            {
                mark_lost(instance, |_| true)
            }
            RevisionKind::Creation { .. } | RevisionKind::Transition { .. } => {}
        }
        let max_spent = self.meter.spent().saturating_add(MACROSTEP_BUDGET);
        let mut capture = None;
        let kept = instance.record.runs.active.len();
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
        if !changes.opened.is_empty() {
            self.stop_runs_after_errors(instance, &instance.record.runs.active[..kept]);
        }
        if revision.may_change_state() || awaits_stopped {
            self.lift_stalled(instance, |step| step == Step::Stopped);
        }
        self.plan_stopped(instance, awaits_stopped);
        cancelled
    }

    /// An instance can move among nested states while one of its `kept` runs waits to take `onError`.
    /// The work of those states is cancelled too, before anybody can begin it.
    fn stop_runs_after_errors(&mut self, instance: &Instance<'_>, kept: &[ActiveRun]) {
        for active in kept.iter().filter(|it| !it.is_finished) {
            let run = self.known_run(instance.run_key(active.number));
            if let Some(on_error) = self.chosen_on_error(&run, instance) {
                self.stop_overtaken_runs(&run, instance, on_error);
            }
        }
    }

    /// Closes the runs of an instance that is being deleted, and returns its cancelled tasks.
    pub(crate) fn close_all_runs(&mut self, instance: &mut Instance<'_>) -> Vec<EndedTask> {
        let active = std::mem::take(&mut instance.record.runs.active);
        let cancelled =
            active.iter().filter_map(|run| self.close_run(instance, run.number, false)).collect();
        for number in std::mem::take(&mut instance.record.runs.latest).into_values().flatten() {
            self.release_run(instance.run_key(number));
        }
        self.consume_stopped(instance);
        cancelled
    }

    fn open_run(&mut self, instance: &mut Instance<'_>, id: InvocationId) -> Run {
        let definition = Arc::clone(&instance.definition);
        let declared = definition.invocation(id);
        let work = RunWork::of(&definition, declared);
        let mut run = Run {
            key: instance.run_key(self.db.next_run_number()),
            parent: instance.next_origin(EventCauseKind::Parent),
            ancestors: instance.ancestors().to_vec(),
            machine_id: instance.machine_id,
            declaration: Declaration { version: definition.version(), id },
            is_migrated: false,
            capture: None,
            actor: None,
            name: Arc::clone(&declared.name),
            state: path_of(&definition, declared),
            work,
            max_running: declared.max_concurrency.unwrap_or(u32::MAX),
            fail_fast: declared.fail_fast,
            slowed_ms: (instance.loop_pause_ms() > 0).then_some(self.entry.timestamp_ms),
            source: self.refer_to_source(instance, declared),
            phase: Phase::Running,
            is_closed: false,
            error: None,
            total: None,
            started: 0,
            incidents: 0,
            ended: [0; 4],
            completed: 0,
            cancelled: 0,
            only_item: None,
            ended_task: None,
            hold: None,
            is_queued: false,
            references: 1,
            previous_stopped: None,
            counted_version: None,
            bytes: 0,
        };
        instance.record.runs.active.push(ActiveRun {
            id,
            number: run.key.number,
            is_finished: false,
        });
        if keeps_latest(&definition, declared) {
            run.references += 1;
            if let Some(Some(earlier)) =
                instance.record.runs.latest.insert(run.name.clone(), Some(run.key.number))
            {
                self.release_run(run.sibling(earlier));
            }
        }
        run
    }

    fn refer_to_source(&mut self, instance: &Instance<'_>, declared: &Invocation) -> Source {
        let Some(ForEach::Outcomes { invocation, .. }) = &declared.for_each else {
            return Source::None;
        };
        match instance.record.runs.latest.get(invocation) {
            None => Source::None,
            Some(None) => Source::Lost,
            Some(&Some(number)) => {
                let mut source = self.known_run(instance.run_key(number));
                source.references += 1;
                self.save_run(source);
                Source::Run { number, next: 0 }
            }
        }
    }

    /// `is_listed` says whether the next `invoke.stopped` lists the items of the run.
    fn close_run(
        &mut self,
        instance: &mut Instance<'_>,
        number: u64,
        is_listed: bool,
    ) -> Option<EndedTask> {
        let mut run = self.known_run(instance.run_key(number));
        run.is_closed = true;
        if run.phase != Phase::Ended {
            self.stop_run(&mut run);
            if run.can_finish() {
                instance.note_closed_run(&run);
                self.end_run(&mut run);
            } else {
                instance.record.runs.stopping += 1;
            }
        }
        if is_listed {
            run.previous_stopped = instance.record.runs.last_stopped.replace(number);
        } else {
            run.references -= 1;
        }
        let task = run.ended_task.take();
        self.save_run(run);
        task
    }
}

/// Notes that invocations may have run without a trace: in an older version, or in another system. A
/// `forEach` must not take that for a run without items.
pub(super) fn mark_lost(instance: &mut Instance<'_>, is_lost: impl Fn(&str) -> bool) {
    for name in instance.definition.outcomes_read().iter().filter(|name| is_lost(name)) {
        instance.record.runs.latest.entry(Arc::clone(name)).or_insert(None);
    }
}
