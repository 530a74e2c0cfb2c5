//! What a migration does to runs and their items, and which of them it would repeat or drop
//! (ADR 20).

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_api::migration::MigrationCounts;

use super::open::{is_kept, keeps_name};
use super::{Declaration, Run};
use crate::definitions::chart::{Chart, Invoke, ROOT, is_within, kept_state, parent};
use crate::definitions::data::Effect;
use crate::model::blocked::Work;
use crate::model::coverage::{RUN_MIGRATED, RUN_RENAMED};
use crate::model::macrostep::Macrostep;
use crate::model::migration::Hazard;
use crate::model::{Instance, Model, proof};

/// The source of each transition, and the states that it enters. One that leaves a region can be taken
/// anywhere in the parallel state.
fn edges(chart: &Chart) -> Vec<(&str, BTreeSet<&str>)> {
    let all = chart.transitions().filter_map(|(source, transition)| {
        let target = transition.target.as_ref()?;
        let entered = chart.entered(kept_state(source, target, transition.reenter), target);
        let left = chart.region_of(source).filter(|_| chart.leaves_region(source, transition));
        Some((left.map_or(source, parent), entered))
    });
    all.collect()
}

/// The states that an instance may have left so far, and those that it is in or may enter later, to judge
/// by its chart without the guards.
fn past_and_future(instance: &Instance) -> [BTreeSet<&str>; 2] {
    let edges = edges(&instance.chart);
    let active: BTreeSet<&str> = instance.active().into_iter().chain([ROOT]).collect();
    let (mut past, mut future) = (active.clone(), active.clone());
    loop {
        let len = past.len() + future.len();
        for (source, entered) in &edges {
            if !past.is_disjoint(entered) {
                past.extend(
                    instance
                        .chart
                        .paths()
                        .filter(|it| is_within(it, source) || is_within(source, it)),
                );
            }
            if future.contains(source) {
                future.extend(entered);
            }
        }
        if past.len() + future.len() == len {
            return [&past - &active, future];
        }
    }
}

/// Whether an invocation with this name may be behind an instance, and whether one may be ahead of it.
fn position(instance: &Instance, states: &[BTreeSet<&str>; 2], name: &str) -> [bool; 2] {
    states.each_ref().map(|paths| {
        paths.iter().flat_map(|path| &instance.chart.states[*path].invoke).any(|it| it.name == name)
    })
}

/// # Names
impl Model {
    fn later_versions(&self, old: &Chart) -> impl Iterator<Item = &Arc<Chart>> {
        self.versions(old.machine).iter().filter(|it| it.version > old.version)
    }

    /// What the newest version calls an invocation of `old`. `None` if another has taken its name.
    pub(super) fn new_name(&self, old: &Chart, name: &'static str) -> Option<&'static str> {
        self.later_versions(old).try_fold(name, |name, it| it.migration.translate_name(name))
    }

    pub(in crate::model) fn renamed_path(&self, old: &Chart, path: &str) -> String {
        self.later_versions(old).fold(path.to_owned(), |path, it| it.migration.translate(&path))
    }
}

/// # Before a migration
impl Model {
    /// Whether the `always` transitions after a migration cancel work that has begun.
    pub(in crate::model) fn interrupts_work(&self, step: &Macrostep) -> bool {
        let (kept, _) = self.match_runs(&step.instance, &step.entered);
        let numbers = step.instance.invocations.successors.keys();
        let left = numbers.filter(|number| kept.iter().all(|(it, _)| it != *number));
        left.map(|number| &self.runs[number]).any(|run| !run.is_finished && self.has_begun(run))
    }

    /// Notes which invocations continue the runs of `new`, which has just received its chart and its
    /// leaf. Returns the reasons to refuse it.
    pub(in crate::model) fn find_successors(
        &self,
        old: &Instance,
        new: &mut Instance,
        restart: bool,
    ) -> Vec<Hazard> {
        let mut hazards = Vec::new();
        let open = &old.invocations.open;
        let mut unmatched = new.declarations();
        for declaration in old.declarations() {
            let number =
                *open.iter().find(|it| self.runs[it].current == declaration).expect("it is open");
            let run = &self.runs[&number];
            let name = self.new_name(&old.chart, run.name);
            // Several regions can use the same name, so a run stays in its own.
            let stays = |later: &Declaration| {
                let regions =
                    old.chart.region_of(&declaration.state).zip(new.chart.region_of(&later.state));
                regions.is_none_or(|(region, _)| {
                    self.earlier_leaves(old, new, &later.state)
                        .iter()
                        .any(|it| is_within(it, region))
                })
            };
            let position =
                unmatched.iter().position(|it| Some(it.invoke().name) == name && stays(it));
            let successor =
                position.map(|it| unmatched.remove(it)).filter(|it| can_continue(run, it));
            hazards.extend(successor.is_none().then_some(Hazard::Mismatch));
            let has_incident = self.is_incident(&Work::Run(number))
                || self.open_items(number).any(|(_, item)| item.has_failed);
            match successor.filter(|_| !(restart && has_incident)) {
                Some(successor) => drop(new.invocations.successors.insert(number, successor)),
                None if self.has_begun(run) => hazards.push(Hazard::Started),
                None => {}
            }
        }
        hazards.extend((!unmatched.is_empty()).then_some(Hazard::Mismatch));
        let [old_states, new_states] = [old, new].map(past_and_future);
        let is_reordered = old.chart.invocations().any(|it| {
            let before = position(old, &old_states, it.name);
            let after =
                self.new_name(&old.chart, it.name).map(|name| position(new, &new_states, name));
            before[0] != before[1] && after == Some(before.map(|it| !it))
        });
        hazards.extend((is_reordered && !new.has_ended()).then_some(Hazard::Reordered));
        for stack in &mut new.invocations.undo_log {
            stack.name = stack.name.and_then(|name| self.new_name(&old.chart, name));
        }
        hazards.extend((!new.is_log_proven(&BTreeSet::new())).then_some(Hazard::UndoUnproven));
        let logged: Vec<_> = proof::logged_names(&old.chart, &old.leaves())
            .into_iter()
            .filter_map(|name| self.new_name(&old.chart, name))
            .collect();
        let is_unlogged = proof::passed_names(&new.chart, &new.leaves())
            .iter()
            .any(|name| !logged.contains(name));
        hazards.extend(is_unlogged.then_some(Hazard::Unlogged));
        hazards.extend(self.loses_handlers(new).then_some(Hazard::SpawnHandlers));
        hazards
    }

    /// Whether a run has an item that is running, or may have had an effect. With `undo`, a failed
    /// item counts too.
    fn has_begun(&self, run: &Run) -> bool {
        let may_be_done = |effect| {
            effect > Effect::Failed || (effect == Effect::Failed && run.origin.invoke().has_undo)
        };
        run.items.iter().any(|item| match item.task.filter(|_| !item.has_ended) {
            Some(task) => {
                self.tasks.is_leased(task.number) || may_be_done(self.tasks.effect(task.number))
            }
            None => may_be_done(item.effect) || (!item.has_ended && !item.has_failed),
        })
    }
}

/// Whether the `onDone` and `onError` of `new` can take over a run.
fn can_continue(run: &Run, new: &Declaration) -> bool {
    let (earlier, later) = (run.current.invoke(), new.invoke());
    if earlier.has_undo != later.has_undo {
        return false;
    }
    if !run.is_finished {
        return earlier.for_each.is_some() == later.for_each.is_some()
            && earlier.fail_fast == later.fail_fast;
    }
    let has_target = |it: &Invoke| {
        let taken = if run.error.is_some() { &it.on_error } else { &it.on_done };
        taken.iter().any(|it| it.target.is_some())
    };
    !has_target(later) || has_target(earlier) || !new.chart.states[&new.state].on_done.is_empty()
}

/// # The migration
impl Model {
    /// Stores a migrated instance, and counts what that does to its items.
    pub(in crate::model) fn commit_migration(&mut self, step: Macrostep) -> MigrationCounts {
        let open = step.instance.invocations.open.iter();
        let before: Vec<_> = open.map(|number| (*number, self.remaining_items(*number))).collect();
        let mut opened = self.commit(step).invocations.open.clone();
        let mut counts = MigrationCounts::default();
        for (number, items) in before {
            opened.retain(|other| *other != number);
            let run = &self.runs[&number];
            if run.is_closed {
                counts.cancelled += items;
            } else {
                counts.kept += items;
            }
        }
        counts.started = opened.into_iter().map(|number| self.remaining_items(number)).sum();
        counts
    }

    /// How many items are still wanted, including those that have yet to start.
    fn remaining_items(&self, number: u64) -> u64 {
        let run = &self.runs[&number];
        if !run.is_running() {
            return 0;
        }
        let total = run.total.or_else(|| self.count_items(number).ok()).unwrap_or(0);
        (total - run.items.iter().filter(|item| item.has_ended).count()) as u64
    }

    pub(super) fn migrate_runs(
        &mut self,
        old: &Instance,
        new: &mut Instance,
        kept: Vec<(u64, Declaration)>,
    ) {
        new.invocations.successors.clear();
        self.migrate_spawned(new);
        let latest = &mut new.invocations.latest;
        *latest = latest
            .iter()
            .filter_map(|(name, run)| Some((self.new_name(&old.chart, name)?, *run)))
            .collect();
        latest.retain(|name, _| keeps_name(&new.chart, name));
        // A run that the migration has cancelled keeps its name, unless it is the latest of that name.
        for (name, number) in &*latest {
            self.run_mut(*number).name = name;
        }
        for (number, declaration) in kept {
            if is_kept(declaration.invoke()) {
                latest.entry(declaration.invoke().name).or_insert(number);
            }
            self.run_mut(number).name = declaration.invoke().name;
            self.count(RUN_MIGRATED, true);
            self.count(
                RUN_RENAMED,
                self.runs[&number].current.invoke().name != self.runs[&number].name,
            );
            self.run_mut(number).current = declaration;
        }
    }
}
