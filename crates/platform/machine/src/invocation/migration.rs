//! Matches the runs of an instance with the invocations of a new version (ADR 101).
//!
//! A run belongs to the version that has opened it. A migration only gives it the `onDone` and `onError`
//! of the invocation with the same name, or cancels it.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::cost::MACROSTEP_BUDGET;
use quorate_api::migration::MigrationCounts;
use quorate_definition::invocation::{Invocation, InvocationId, MAX_COLLECTED_ITEMS, OutcomeKind};
use quorate_definition::meter::Meter;
use quorate_definition::{Definition, StateId};

use super::RunChanges;
use super::changes::path_of;
use super::open::keeps_latest;
use super::record::{ItemStatus, Run, Target};
use crate::catalog::Route;
use crate::error::{Hazard, Mismatch};
use crate::instance::{ActiveRun, Apply, Instance};

/// What becomes of the runs of one instance in a migration.
#[derive(Debug)]
pub(crate) struct Successors<'a> {
    route: &'a Route<'a>,
    /// The new invocation of each run that is kept, by the run's number. The others are cancelled.
    runs: BTreeMap<u64, InvocationId>,
}

impl Successors<'_> {
    pub(crate) fn of(&self, run: &ActiveRun) -> Option<InvocationId> {
        self.runs.get(&run.number).copied()
    }
}

/// Whether an instance keeps the outcomes of some invocation with this name.
fn keeps_outcomes(definition: &Definition, name: &str) -> bool {
    definition.invocations().iter().any(|it| *it.name == *name && keeps_latest(it))
}

impl Apply<'_> {
    /// Matches the runs of an instance by name with the invocations that are active in `leaf` of `new`.
    /// With `restart`, the runs that have an incident are left out too. Also returns the reasons to
    /// refuse the instance.
    pub(crate) fn find_successors<'a>(
        &self,
        instance: &Instance<'_>,
        (new, leaf): (&Definition, StateId),
        route: &'a Route<'a>,
        restart: bool,
    ) -> (Successors<'a>, Vec<Hazard>) {
        let Instance { definition: old, record, .. } = instance;
        let mut successors = Successors { route, runs: BTreeMap::new() };
        let mut hazards = Vec::new();
        let runs = &record.runs;
        // Nested states can use the same name, so both sides are matched from the outermost state inward.
        let mut unmatched = new.active_invocations(leaf);
        let mut active: Vec<_> = runs.active.iter().collect();
        active.sort_by_key(|run| (old.invocation(run.id).state, run.id));
        for active in active {
            self.meter.charge(route.cost() + unmatched.len());
            let run = self.known_run(instance.run_key(active.number));
            let earlier = old.invocation(active.id);
            let name = route.invocation(&earlier.name);
            let position = unmatched.iter().position(|id| Some(&*new.invocation(*id).name) == name);
            let successor = position.ok_or(Mismatch::Removed).and_then(|position| {
                let id = unmatched.remove(position);
                self.check_handlers(&run, active, earlier, new, new.invocation(id)).map(|()| id)
            });
            let invocation = earlier.name.to_string();
            match successor {
                Ok(id) if !(restart && run.has_incident()) => {
                    successors.runs.insert(active.number, id);
                    continue;
                }
                Ok(_) => {}
                Err(cause) => {
                    hazards.push(Hazard::Mismatch { invocation: invocation.clone(), cause })
                }
            }
            if self.has_begun_work(&run) {
                hazards.push(Hazard::Started { invocation });
            }
        }
        hazards.extend(unmatched.into_iter().map(|id| Hazard::Mismatch {
            invocation: new.invocation(id).name.to_string(),
            cause: Mismatch::Added,
        }));
        (successors, hazards)
    }

    /// Finds a run that corresponds to an invocation, but whose state an `always` of the new version
    /// leaves while its work is under way.
    pub(crate) fn interrupted_run(
        &self,
        instance: &Instance<'_>,
        changes: &RunChanges,
        successors: &Successors<'_>,
    ) -> Option<Hazard> {
        let left =
            changes.closed.iter().filter(|it| !it.is_finished && successors.of(it).is_some());
        let mut runs = left.map(|it| self.known_run(instance.run_key(it.number)));
        let run = runs.find(|run| self.has_begun_work(run))?;
        Some(Hazard::Started { invocation: run.name.to_string() })
    }

    /// Checks that the `onDone` and `onError` of `later` can replace those of `earlier` for a run.
    fn check_handlers(
        &self,
        run: &Run,
        active: &ActiveRun,
        earlier: &Invocation,
        new: &Definition,
        later: &Invocation,
    ) -> Result<(), Mismatch> {
        // The proof relies on this: only a run that is active without `undo` can outlast a commit.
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
        // Workers report outputs in the type of the run, and operators in that of the instance.
        let own = self.declaration_of(run).expect("the parent exists");
        let field = later.unreadable_collected_item(own, self.meter).or_else(|| {
            [own, earlier].into_iter().find_map(|it| later.unreadable_output(it, self.meter))
        });
        field.map_or(Ok(()), |field| Err(Mismatch::Field(field)))
    }

    /// Whether an item of a run is running, or may have been completed. A run that is too large to
    /// examine counts as such.
    fn has_begun_work(&self, run: &Run) -> bool {
        let may_be_done = |kind| match kind {
            OutcomeKind::NotStarted => false,
            // A step with `undo` is declared to have effects even if it fails.
            OutcomeKind::Failed => run.logged.is_some(),
            OutcomeKind::Unknown | OutcomeKind::Completed | OutcomeKind::Cancelled => true,
        };
        let meter = &Meter::new(MACROSTEP_BUDGET);
        let tasks = self.db.tasks.reader(&self.db.storage, meter);
        let has_begun = (0..run.started).any(|index| {
            let item = run.read_item(&self.db.storage, index, meter);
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
        self.meter.charge(meter.spent());
        has_begun
    }

    /// Counts the items that `changes` keep or cancel. Call this before the instance migrates.
    pub(crate) fn count_old_items(
        &mut self,
        instance: &Instance<'_>,
        changes: &RunChanges,
    ) -> MigrationCounts {
        let [kept, cancelled] =
            [&changes.kept, &changes.closed].map(|runs| self.count_open_items(instance, runs));
        MigrationCounts { kept, cancelled, ..MigrationCounts::default() }
    }

    /// Counts the items that `changes` have started. Call this after the instance has migrated.
    pub(crate) fn count_new_items(&mut self, instance: &Instance<'_>, changes: &RunChanges) -> u64 {
        self.count_open_items(instance, &instance.record.runs.active[changes.kept.len()..])
    }

    fn count_open_items(&mut self, instance: &Instance<'_>, runs: &[ActiveRun]) -> u64 {
        runs.iter().map(|run| self.open_items(instance.run_key(run.number))).sum()
    }

    /// Gives the runs that an instance has kept, and the stacks of its undo log, their new names.
    pub(super) fn migrate_runs(
        &mut self,
        instance: &mut Instance<'_>,
        successors: &Successors<'_>,
    ) {
        let new = Arc::clone(&instance.definition);
        for (name, number) in std::mem::take(&mut instance.record.runs.latest) {
            let name = successors.route.invocation(&name).filter(|it| keeps_outcomes(&new, it));
            let key = instance.run_key(number);
            if let Some(name) = name {
                instance.record.runs.latest.insert(name.into(), number);
                self.save_run(Run { name: name.into(), ..self.known_run(key) });
            } else {
                self.release_run(key);
            }
        }
        for stack in &mut instance.record.runs.undo_log {
            stack.name = successors.route.invocation(&stack.name).unwrap_or_default().into();
        }
        for ActiveRun { id, number, .. } in instance.record.runs.active.clone() {
            let declared = new.invocation(id);
            let mut run = self.known_run(instance.run_key(number));
            run.is_migrated = true;
            run.name = Arc::clone(&declared.name);
            run.state = path_of(&new, declared);
            if keeps_latest(declared) && !instance.record.runs.latest.contains_key(&run.name) {
                run.references += 1;
                instance.record.runs.latest.insert(run.name.clone(), number);
            }
            self.save_run(run);
        }
    }
}
