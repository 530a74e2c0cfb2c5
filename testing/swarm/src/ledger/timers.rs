//! Checks that no timer fires early, and that none vanishes.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::instance::Instance;
use quorate_definition::expr::Data;
use quorate_definition::{Repeat, Schedule, Setting, Timer, TimerKind};

use super::feed::{Change, Record};
use super::{Account, Address, Backlog, Check};
use crate::definitions::zones;

const FIRES: &str = "each timer fires, or is an incident";
const NOT_EARLY: &str = "no timer fires before a time that its definition gave";

/// The timers of an instance that can still fire.
#[derive(Clone, Debug, Default)]
pub(super) struct Timers(BTreeMap<Arc<str>, Armed>);

#[derive(Copy, Clone, Debug)]
struct Armed {
    repeats: bool,
    /// Whether it may be off, discarded, or spent on a false guard.
    is_excused: bool,
    /// The earliest time at which it may fire next, or 0 if that is not known.
    earliest_ms: u64,
}

impl Timers {
    pub(super) fn discard(&mut self, name: &str) {
        if let Some(timer) = self.0.get_mut(name) {
            timer.is_excused = true;
        }
    }

    pub(super) fn must_fire(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|it| !it.is_excused)
    }

    /// Forgets the deadlines of repeating timers, which continue from the time of a restore.
    pub(super) fn note_time_reset(&mut self) {
        self.0.values_mut().filter(|it| it.repeats).for_each(|timer| timer.earliest_ms = 0);
    }

    /// Forgets the deadlines of an imported instance, which count from a time in the past.
    pub(super) fn backdate(&mut self) {
        self.0.values_mut().for_each(|timer| timer.earliest_ms = 0);
    }
}

fn arm(timer: &Timer) -> Armed {
    let is_excused = match &timer.schedule {
        Schedule::At(_) => true,
        Schedule::Repeat(_) => false,
        Schedule::Fixed(_) | Schedule::Delay(_) => {
            timer.transitions.iter().all(|it| it.guard.is_some())
        }
    };
    let repeats = matches!(timer.schedule, Schedule::Repeat(_));
    Armed { repeats, is_excused, earliest_ms: 0 }
}

/// The least time between the occurrences of a timer, if it is the same for all instances.
fn period_ms(schedule: &Schedule) -> Option<u64> {
    match schedule {
        Schedule::Repeat(Repeat::Every(Setting::Literal(Data::Int(period_ms)))) => {
            Some(period_ms.unsigned_abs())
        }
        Schedule::Repeat(Repeat::Cron { .. }) => Some(zones::STEP_MS),
        Schedule::Repeat(_) | Schedule::Fixed(_) | Schedule::Delay(_) | Schedule::At(_) => None,
    }
}

impl Account {
    /// `latest_ms` is the latest log time so far. A restore can set the time back before an operator
    /// retries an expired timer.
    pub(super) fn fire_timer(&mut self, name: &str, record: &Record, latest_ms: u64) -> Check {
        let Some(armed) = self.timers.0.get_mut(name) else { return Ok(()) };
        ensure!(armed.earliest_ms <= latest_ms, NOT_EARLY, "it is early: {armed:?} in {record:?}");
        if armed.repeats {
            let mut timers =
                self.definition.timers(&self.states).map(|id| self.definition.timer(id));
            let timer = timers.find(|it| *it.name == *name).expect("it is armed");
            armed.earliest_ms += period_ms(&timer.schedule).unwrap_or(0);
        } else {
            self.timers.0.remove(name);
        }
        Ok(())
    }

    /// When a timer that `change` has started may first fire. `None` if the feed does not show that.
    fn first_deadline_ms(&self, timer: &Timer, change: &Change<'_>) -> Option<u64> {
        let start_ms = change.record.time_ms;
        // The feed has the context at rest, which a later microstep may have changed.
        let is_last = timer.state == Some(self.states.state())
            && self.states.regions().is_empty()
            && !self.definition.may_continue(&self.states);
        let context = change.record.context.as_ref().filter(|_| is_last);
        match &timer.schedule {
            Schedule::Fixed(delay_ms) => Some(start_ms + delay_ms),
            Schedule::Delay(delay) => {
                let step_ms: u64 =
                    delay.text().strip_prefix("(ctx.priority + 1) * ")?.parse().ok()?;
                Some(start_ms + (context?.get("priority")?.as_u64()? + 1) * step_ms)
            }
            Schedule::At(time) => context?.get(time.text().strip_prefix("ctx.")?)?.as_u64(),
            Schedule::Repeat(Repeat::Cron { .. }) => {
                Some(start_ms.next_multiple_of(zones::STEP_MS))
            }
            Schedule::Repeat(Repeat::Every(_)) => Some(start_ms + period_ms(&timer.schedule)?),
        }
    }

    pub(super) fn update_timers(&mut self, change: &Change<'_>) {
        let before = std::mem::take(&mut self.timers.0);
        let definition = &self.definition;
        let old = &change.old_definition;
        for timer in definition
            .timers(&self.states)
            .map(|id| definition.timer(id))
            .filter(|it| it.kind != TimerKind::Retain)
        {
            let new = arm(timer);
            let kept = before.get(&timer.name).map(|it| Armed {
                is_excused: it.is_excused || new.is_excused,

                earliest_ms: it.earliest_ms,
                ..new
            });
            // A migration through several versions can lose a timer, and start it again.
            let previous = || {
                let is_continued = definition.version() == old.version() + 1
                    && change.old_states.name() == self.states.name();
                let mut timers = old.timers(&change.old_states).map(|id| old.timer(id));
                timers.find(|it| {
                    is_continued && it.name == timer.name && arm(it).repeats == new.repeats
                })
            };
            let armed = if change.entered.contains(&timer.state) {
                let earliest_ms = self.first_deadline_ms(timer, change).unwrap_or(0);
                Some(Armed { earliest_ms, ..new })
            } else if !change.is_migration() {
                kept
            } else if let Some(previous) = previous() {
                // A running timer keeps its deadline unless its expression has changed.
                let is_same = previous.schedule == timer.schedule;
                kept.map(|it| Armed { earliest_ms: if is_same { it.earliest_ms } else { 0 }, ..it })
            } else {
                Some(Armed { is_excused: true, ..new })
            };
            self.timers.0.extend(armed.map(|it| (timer.name.clone(), it)));
        }
    }

    pub(super) fn check_timers(
        &self,
        address: &Address,
        instance: &Instance,
        backlog: &Backlog,
    ) -> Check {
        for timer in self
            .definition
            .timers(&self.states)
            .map(|id| self.definition.timer(id))
            .filter(|it| it.kind != TimerKind::Retain)
        {
            let name = &*timer.name;
            let is_running = instance.timers.iter().any(|it| it.name == name);
            let Some(armed) = self.timers.0.get(name) else { continue };
            let always_runs =
                matches!(&timer.schedule, Schedule::Repeat(Repeat::Every(Setting::Literal(_))));
            ensure!(
                is_running || armed.is_excused || (!always_runs && backlog.has(address, name)),
                FIRES,
                "a timer has vanished: {name} of {instance:?}"
            );
        }
        Ok(())
    }
}
