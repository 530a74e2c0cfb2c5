//! Migrations, as `docs/reference/machines.md` describes them.

use std::sync::Arc;

use quorate_machine::{RejectionCode, Reply};

use super::blocked::Work;
use super::coverage::{
    MIGRATED_AND_SETTLED, MIGRATED_SPENT_TIMER, MIGRATED_TIMER, MIGRATED_TWICE, MIGRATION_FAILED,
    MIGRATION_RESUMED,
};
use super::macrostep::Macrostep;
use super::{Instance, Model, Outcome, RunningTimer, text};
use crate::declared::random::chart::{Chart, RETAIN, Schedule, Timer, lineage, parent};

/// Where a migration continues: after the instance of this version with this `entered`.
pub(super) type MigrationCursor = (u64, u64);

impl Model {
    /// Migrates one batch: version by version, and within each the oldest instance first.
    pub(super) fn migrate(&mut self, machine: &str, after: Option<&str>, reply: &Reply) -> Outcome {
        let newest = self.newest(machine)?.version;
        let cursor_key = |cursor: &str| format!("{machine} {cursor}");
        let mut cursor = after.map_or((0, 0), |after| self.migration_cursors[&cursor_key(after)]);
        self.count(MIGRATION_RESUMED, after.is_some());
        let old = self.instances_of(machine).map(|it| ((it.chart.version, it.entered), it.key));
        let mut old: Vec<_> = old.filter(|(at, _)| *at > cursor && at.0 < newest).collect();
        old.sort();
        let (batch, rest) =
            old.split_at(old.len().min(self.limits.max_instances_per_migration_step));
        let mut moved = 0;
        let mut failed = 0;
        for (at, key) in batch {
            cursor = *at;
            self.fire_timers(*key);
            let Some(instance) = self.instances.get(key).cloned() else { continue };
            self.count(MIGRATED_TWICE, instance.chart.version + 1 < newest);
            if let Ok(step) = self.migrate_to_newest(instance) {
                self.count(MIGRATED_AND_SETTLED, step.has_exited);
                self.commit(step);
                moved += 1;
            } else {
                failed += 1;
            }
        }
        self.count(MIGRATION_FAILED, failed > 0);
        if let Some(((version, _), _)) = rest.first()
            && let Reply::Migrated(migrated) = reply
            && let Some(next) = &migrated.next
        {
            self.migration_cursors.insert(cursor_key(next), cursor.max((*version, 0)));
        }
        Ok(text::migrated(newest, moved, failed, !rest.is_empty()))
    }

    fn migrate_to_newest(&mut self, mut instance: Instance) -> Result<Macrostep, RejectionCode> {
        let has_on_done = |path: &str| !instance.chart.states[path].on_done.is_empty();
        let has_handled_done = if instance.chart.states[&instance.leaf].is_final {
            has_on_done(parent(&instance.leaf))
        } else {
            has_on_done(&instance.leaf) && self.is_leaf_done(&instance)
        };
        let owner = instance.address();
        let mut blocked: Vec<_> =
            self.blocked_timers(owner).map(|it| (it.work(owner), Some(it.clone()))).collect();
        for chart in self.versions(instance.key.machine).to_vec() {
            if chart.version > instance.chart.version {
                let new = self.migrate_once(&instance, chart)?;
                for (_, timer) in &mut blocked {
                    *timer = timer.as_ref().and_then(|timer| successor(&instance, &new, timer));
                }
                instance = new;
            }
        }
        let step = Macrostep::new(&instance, self.now_ms)
            .with_leaf_done(self.is_leaf_done(&instance))
            .resume(has_handled_done)?;
        self.move_blocked_timers(blocked);
        Ok(step)
    }

    /// Gives each blocked timer its place in the new version, or cancels it if it has none.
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
        let path = chart.migration.translate(&old.leaf);
        // An ancestor stands in for a missing state only if it has lost all its children.
        let state = lineage(&path).find(|state| chart.has_state(state));
        let state = state.filter(|state| *state == path || chart.is_leaf(state));
        let leaf = chart.initial_leaf(state.ok_or(RejectionCode::NoTransition)?).to_owned();
        let mut new = Instance { chart, leaf, timers: Vec::new(), ..old.clone() };
        if let Some(assignment) = new.chart.migration.assign {
            assignment.apply(&mut new.context, None)?;
        }
        if !old.has_ended() {
            new.ended_ms = self.now_ms;
        }
        let mut timers = Vec::new();
        for path in new.chart.active(&new.leaf) {
            for timer in &new.chart.states[path].timers {
                timers.extend(self.migrate_timer(old, &new, path, timer));
            }
        }
        new.timers = timers;
        new.follow_schedules(self.now_ms);
        Ok(new)
    }

    /// How the `timer` of the state `path` runs in the new version. `None` if it stays spent.
    fn migrate_timer(
        &mut self,
        old: &Instance,
        new: &Instance,
        path: &str,
        timer: &Timer,
    ) -> Option<RunningTimer> {
        let now_ms = self.now_ms;
        let restart = |start_ms| {
            let running = RunningTimer::start(new, path, timer, start_ms);
            RunningTimer { deadline_ms: running.deadline_ms.map(|it| it.max(now_ms)), ..running }
        };
        if timer.name == RETAIN {
            return Some(restart(new.ended_ms));
        }
        let Some(previous) = predecessor(old, new, path, timer.name) else {
            return Some(RunningTimer::start(new, path, timer, now_ms));
        };
        let running = old.timers.iter().find(|it| it.state == previous && it.name == timer.name);
        self.count(MIGRATED_TIMER, running.is_some());
        self.count(MIGRATED_SPENT_TIMER, running.is_none());
        let running = running?;
        let keeps_deadline = !matches!(timer.schedule, Schedule::Fixed(_))
            && schedule_of(old, previous, timer.name) == Some(timer.schedule)
            && new.chart.migration.assign.is_none();
        Some(if keeps_deadline || timer.schedule.repeats() {
            RunningTimer { state: path.to_owned(), ..running.clone() }
        } else {
            restart(if running.deadline_ms.is_some() { running.start_ms } else { now_ms })
        })
    }
}

fn schedule_of(instance: &Instance, path: &str, name: &str) -> Option<Schedule> {
    let timers = &instance.chart.states[path].timers;
    timers.iter().find(|timer| timer.name == name).map(|timer| timer.schedule)
}

/// The old state whose timer `name` continues in the new state `path`: the one that is mapped to it
/// or has the same path, or else the old leaf for the new leaf.
fn predecessor<'a>(old: &'a Instance, new: &Instance, path: &str, name: &str) -> Option<&'a str> {
    let corresponds = |from: &str, to: &str| {
        (from == to || new.chart.migration.translate(from) == to)
            && schedule_of(old, from, name).is_some()
            && schedule_of(new, to, name).is_some()
    };
    old.chart.active(&old.leaf).find(|from| corresponds(from, path)).or_else(|| {
        let moves_with_leaf = path == new.leaf
            && schedule_of(old, &old.leaf, name).is_some()
            && !new.chart.active(&new.leaf).any(|to| corresponds(&old.leaf, to));
        moves_with_leaf.then_some(old.leaf.as_str())
    })
}

fn successor(old: &Instance, new: &Instance, timer: &RunningTimer) -> Option<RunningTimer> {
    let state = new.chart.active(&new.leaf).find(|path| {
        schedule_of(new, path, timer.name).is_some()
            && predecessor(old, new, path, timer.name) == Some(&timer.state)
    })?;
    Some(RunningTimer { state: state.to_owned(), ..timer.clone() })
}
