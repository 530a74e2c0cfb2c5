//! Migrations, as `docs/reference/deployments.md` describes them.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::bulk::BulkStatus;
use quorate_api::migration::MigrationCounts;
use quorate_machine::{MigrateCommand, RejectionCode};

use super::blocked::Work;
use super::bulk::Job;
use super::coverage::{
    self, MIGRATED_AND_SETTLED, MIGRATED_SPENT_TIMER, MIGRATED_TIMER, MIGRATED_TWICE,
    MIGRATION_FAILED, MIGRATION_FORCED, MIGRATION_LIMITED, REGION_MIGRATED,
};
use super::macrostep::Macrostep;
use super::text::MigrationGroup;
use super::{Instance, Model, RunningTimer};
use crate::definitions::chart::{Chart, RETAIN, Schedule, Timer, is_within, lineage, parent};
use crate::model::observe::JobPosition;

/// A way in which a migration would repeat or drop work.
#[derive(Copy, Clone)]
pub(super) enum Hazard {
    /// The runs do not correspond to the new invocations.
    Mismatch,
    /// A run that would be cancelled has an item that is running or done.
    Started,
    /// An invocation would be repeated or skipped.
    Reordered,
    /// A timer would be overdue, or may repeat one that has fired.
    Timer,
    /// The proof fails for the undo log.
    UndoUnproven,
    /// The instance is past a step that had no `undo` when it ran.
    Unlogged,
    DeferredEvent,
    Message,
    /// Open spawned work would lose its handlers.
    SpawnHandlers,
    /// A new region would begin without the `entry` of its states.
    SkippedEntry,
}

impl Hazard {
    fn is_allowed(self, command: &MigrateCommand) -> bool {
        if matches!(self, Hazard::Mismatch) { command.restart } else { command.force }
    }
}

impl Job {
    fn add_group(&mut self, new: MigrationGroup) {
        self.counts.changed += u64::from(new.to.is_ok());
        self.counts.failed += u64::from(new.to.is_err());
        let alike = self.groups.iter_mut().find(|it| {
            it.version == new.version
                && it.from == new.from
                && it.to.as_ref().ok() == new.to.as_ref().ok()
        });
        let Some(group) = alike else { return self.groups.push(new) };
        group.instances += 1;
        group.items += new.items;
    }
}

impl Model {
    pub(super) fn migrate(
        &mut self,
        command: &MigrateCommand,
        job: &mut Job,
        pause: Option<JobPosition>,
    ) {
        let newest = job.version;
        let accepts = |it: &Instance| {
            it.chart.version < newest && !(command.limit.is_some() && it.has_ended())
        };
        let mut drops_messages = BTreeMap::new();
        for key in job.keys(pause) {
            let Some(old) = self.visit(job, key, command.condition.as_deref(), accepts) else {
                continue;
            };
            let version = old.chart.version;
            let items = self.migrate_instance(&old, command, &mut drops_messages);
            self.count(MIGRATED_TWICE, version + 1 < newest);
            self.count(MIGRATION_FAILED, items.is_none());
            let to = items.map(|_| self.instances[&key].state()).ok_or_else(|| key.id.to_owned());
            let items = items.unwrap_or_default();
            job.add_group(MigrationGroup { version, from: old.state(), to, instances: 1, items });
            if command.limit == Some(job.counts.changed) {
                job.status = BulkStatus::Completed;
                return self.count(MIGRATION_LIMITED, true);
            }
        }
    }

    /// Returns `None`, and changes nothing, if the instance is refused. A step looks at the messages
    /// once for each old version, and keeps the result in `drops_messages`.
    fn migrate_instance(
        &mut self,
        old: &Instance,
        command: &MigrateCommand,
        drops_messages: &mut BTreeMap<u64, bool>,
    ) -> Option<MigrationCounts> {
        let mut instance = old.clone();
        let owner = instance.address();
        for chart in self.versions(instance.key.machine).to_vec() {
            if chart.version > instance.chart.version {
                let new = self.migrate_once(&instance, chart).ok()?;
                let has_place = new.chart.has_label || new.chart.migration.declares_label;
                if instance.chart.has_label && !has_place && !command.allow_data_loss {
                    self.count(coverage::WOULD_LOSE_VALUE, true);
                    return None;
                }
                instance = new;
            }
        }
        for leaf in Vec::from_iter(instance.regions.keys().cloned()) {
            let leaves = self.earlier_leaves(old, &instance, &leaf);
            let earlier = leaves.first().and_then(|it| old.regions.get(*it).copied());
            self.count(REGION_MIGRATED, earlier.is_some());
            instance.regions.insert(leaf, earlier.unwrap_or(self.now_ms));
        }
        let mut hazards = self.find_successors(old, &mut instance, command.restart);
        hazards.extend(self.skips_entry(old, &instance).then_some(Hazard::SkippedEntry));
        let (timers, may_fire) = self.migrate_timers(old, &mut instance);
        hazards.extend(may_fire.then_some(Hazard::Timer));
        let blocked = self.blocked_timers(owner);
        let blocked =
            blocked.map(|it| (it.work(owner), self.successor(old, &instance, it))).collect();
        let step =
            Macrostep::new(&instance, self.now_ms).with_done(self.newly_done(old, &instance));
        let step = step.settle(self).ok()?;
        hazards.extend(self.interrupts_work(&step).then_some(Hazard::Started));

        if !old.has_ended() {
            hazards
                .extend(old.would_drop_deferred(&step.instance).then_some(Hazard::DeferredEvent));
            let may_drop = drops_messages
                .entry(old.chart.version)
                .or_insert_with(|| self.may_drop_messages(&old.chart, &instance.chart));
            hazards.extend(may_drop.then_some(Hazard::Message));
        }
        if !hazards.iter().all(|it| it.is_allowed(command)) {
            for hazard in hazards {
                self.count(coverage::of_hazard(hazard), !hazard.is_allowed(command));
            }
            return None;
        }
        self.count(MIGRATION_FORCED, !hazards.is_empty());
        self.count(MIGRATED_AND_SETTLED, step.has_exited);
        self.move_blocked_timers(blocked);
        Some(MigrationCounts { timers, ..self.commit_migration(step) })
    }

    /// The leaves of `old` that lead into the region of `path` in `new`.
    pub(super) fn earlier_leaves<'a>(
        &self,
        old: &'a Instance,
        new: &Instance,
        path: &str,
    ) -> Vec<&'a str> {
        let region = new.chart.region_of(path);
        let leads_there = |leaf: &&str| {
            let path = self.renamed_path(&old.chart, leaf);
            stand_in(&new.chart, &path)
                .zip(region)
                .is_some_and(|(it, region)| is_within(it, region))
        };
        old.leaves().into_iter().filter(leads_there).collect()
    }

    fn skips_entry(&self, old: &Instance, new: &Instance) -> bool {
        let chart = &new.chart;
        new.active().into_iter().any(|path| {
            chart.region_of(path).is_some()
                && self.earlier_leaves(old, new, path).is_empty()
                && (chart.has_journal || !chart.states[path].entry.is_empty())
        })
    }

    /// The states of `new` that are done, unless `old` has already tried the same `onDone`.
    fn newly_done(&self, old: &Instance, new: &Instance) -> Vec<String> {
        let done_state = |instance: &Instance, path: &str| {
            let state = &instance.chart.states[path];
            let is_done = self.is_leaf_done(instance, path)
                || (state.is_parallel && instance.are_regions_done());
            state.is_final.then(|| parent(path)).or(is_done.then_some(path)).map(str::to_owned)
        };
        let paths = new.regions.keys().chain([&new.leaf]).filter_map(|path| {
            let done = done_state(new, path)?;
            let outer = (*path == new.leaf || old.regions.is_empty()).then_some(old.leaf.as_str());
            let earlier = self.earlier_leaves(old, new, path).first().copied().or(outer);
            let is_handled = earlier.and_then(|it| done_state(old, it)).is_some_and(|earlier| {
                let (before, after) =
                    (&old.chart.states[&earlier].on_done, &new.chart.states[&done].on_done);
                before.iter().any(|it| it.target.is_none())
                    || before.iter().map(|it| it.guard).eq(after.iter().map(|it| it.guard))
            });
            (!is_handled).then_some(done)
        });
        paths.collect()
    }

    /// Maps each blocked timer to its counterpart in the new version, or cancels it if it has none.
    fn move_blocked_timers(&mut self, timers: Vec<(Work, Option<RunningTimer>)>) {
        // One timer can take the place of another, so all are removed first.
        let mut kept = Vec::new();
        for (work, timer) in timers {
            let blocked = self.blocked.remove(&work).expect("it is blocked");
            let id = self.incident_ids.remove(&work);
            kept.extend(timer.map(|timer| (timer, blocked, id)));
        }
        for (timer, blocked, id) in kept {
            let work = timer.work(blocked.owner);
            self.incident_ids.remove(&work);
            self.incident_ids.extend(id.map(|id| (work.clone(), id)));
            self.expired_timers.insert(work.clone(), timer);
            self.blocked.insert(work, blocked);
        }
    }

    fn migrate_once(
        &mut self,
        old: &Instance,
        chart: Arc<Chart>,
    ) -> Result<Instance, RejectionCode> {
        let paths: Vec<_> = old.leaves().iter().map(|it| chart.migration.translate(it)).collect();
        let states: Option<Vec<_>> = paths.iter().map(|it| stand_in(&chart, it)).collect();
        let mut new = Instance { chart, timers: Vec::new(), ..old.clone() };
        states.and_then(|it| new.place(&it, self.now_ms)).ok_or(RejectionCode::NoTransition)?;
        if let Some(assignment) = new.chart.migration.assign {
            assignment.apply(&mut new.context, None)?;
        }
        if !old.has_ended() {
            new.ended_ms = self.now_ms;
        }
        Ok(new)
    }

    /// Gives `new` its timers. Returns how many start or move, and whether one may fire by surprise.
    fn migrate_timers(&mut self, old: &Instance, new: &mut Instance) -> (u64, bool) {
        let now_ms = self.now_ms;
        let (mut changed, mut is_overdue, mut has_added) = (0, false, false);
        let mut spent: Vec<_> = (old.active().into_iter())
            .flat_map(|path| old.chart.states[path].timers.iter().map(move |it| (path, it.name)))
            .filter(|(path, name)| {
                old.timers.iter().all(|it| it.state != *path || it.name != *name)
            })
            .collect();
        let mut timers = Vec::new();
        for path in new.active() {
            for timer in &new.chart.states[path].timers {
                let previous = self.predecessor(old, new, path, timer.name);
                has_added |= previous.is_none();
                spent.retain(|it| Some(*it) != previous.map(|state| (state, timer.name)));
                let running = old
                    .timers
                    .iter()
                    .find(|it| Some(&*it.state) == previous && it.name == timer.name);
                self.count(MIGRATED_TIMER, running.is_some());
                if previous.is_some() && running.is_none() && !timer.schedule.repeats() {
                    self.count(MIGRATED_SPENT_TIMER, true);
                    continue;
                }
                let timer = carry_over(old, running, new, (path, timer), now_ms);
                if timer.deadline_ms != running.and_then(|it| it.deadline_ms) {
                    changed += 1;
                    is_overdue |= timer.deadline_ms.is_some_and(|it| it <= now_ms);
                }
                let deadline_ms = timer.deadline_ms.map(|it| it.max(now_ms));
                timers.push(RunningTimer { deadline_ms, ..timer });
            }
        }
        let may_repeat = has_added && !spent.is_empty();
        new.timers = timers;
        (changed, is_overdue || may_repeat)
    }
}

/// Returns `path` if it exists. An ancestor stands in for it only if that has lost all its children.
fn stand_in<'a>(chart: &Chart, path: &'a str) -> Option<&'a str> {
    let state = lineage(path).find(|state| chart.has_state(state));
    state.filter(|state| *state == path || chart.is_leaf(state))
}

/// How a `timer` of the state `path` runs in `new`, given the old one that it continues.
fn carry_over(
    old: &Instance,
    running: Option<&RunningTimer>,
    new: &Instance,
    (path, timer): (&str, &Timer),
    now_ms: u64,
) -> RunningTimer {
    let start = |start_ms| RunningTimer::start(new, path, timer, start_ms);
    let is_kept = |running: &&RunningTimer| {
        if timer.schedule.repeats() {
            return running.schedule_ms == start(now_ms).schedule_ms;
        }
        schedule_of(old, &running.state, timer.name) == Some(timer.schedule)
    };
    if let Some(running) = running.filter(is_kept) {
        return RunningTimer { state: path.to_owned(), ..running.clone() };
    }
    let repeated =
        |it: &RunningTimer| schedule_of(old, &it.state, timer.name).is_some_and(|it| it.repeats());
    let counted =
        running.filter(|it| it.deadline_ms.is_some() && !timer.schedule.repeats() && !repeated(it));
    start(if timer.name == RETAIN {
        new.ended_ms
    } else {
        counted.map_or(now_ms, |it| it.start_ms)
    })
}

fn schedule_of(instance: &Instance, path: &str, name: &str) -> Option<Schedule> {
    let timers = &instance.chart.states[path].timers;
    timers.iter().find(|timer| timer.name == name).map(|timer| timer.schedule)
}

impl Model {
    /// The old state whose timer `name` continues in the new state `path`: the one that is mapped to it
    /// or has the same path, or else the old leaf for the new leaf.
    fn predecessor<'a>(
        &self,
        old: &'a Instance,
        new: &Instance,
        path: &str,
        name: &str,
    ) -> Option<&'a str> {
        let corresponds = |from: &str, to: &str| {
            (from == to || self.renamed_path(&old.chart, from) == to)
                && schedule_of(old, from, name).is_some()
                && schedule_of(new, to, name).is_some()
        };
        old.active().into_iter().find(|from| corresponds(from, path)).or_else(|| {
            let moves_with_leaf = path == new.leaf
                && schedule_of(old, &old.leaf, name).is_some()
                && !new.active().into_iter().any(|to| corresponds(&old.leaf, to));
            moves_with_leaf.then_some(old.leaf.as_str())
        })
    }

    fn successor(
        &self,
        old: &Instance,
        new: &Instance,
        timer: &RunningTimer,
    ) -> Option<RunningTimer> {
        let state = new.active().into_iter().find(|path| {
            schedule_of(new, path, timer.name).is_some()
                && self.predecessor(old, new, path, timer.name) == Some(&timer.state)
        })?;
        Some(RunningTimer { state: state.to_owned(), ..timer.clone() })
    }
}
