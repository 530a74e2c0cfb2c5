//! Checks that no timer fires early or twice, and that neither a timer nor its incident vanishes.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::incident::IncidentFilter;
use quorate_api::instance::Instance;
use quorate_definition::expr::Data;
use quorate_definition::{Repeat, Schedule, Setting, Timer, TimerKind};
use quorate_machine::{Definition, View};

use super::feed::{Change, Record};
use super::{Account, Address, Backlog, Check, Ledger, describe, incidents};
use crate::abstentions::{Excuse, Subject};
use crate::definitions::zones;

const FIRES: &str = "each timer fires, or is an incident";
const NOT_EARLY: &str =
    "no timer fires before a time that its definition gave, or its instance showed";
const SPENT: &str = "a timer that has fired stays spent";
const STAYS: &str = "the incident of a timer stays until an operator or a transition ends it";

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
    /// The deadline that the instance has last listed, or 0.
    listed_ms: u64,
    has_incident: bool,
    /// Whether a migration in the current step may have matched it with a spent timer.
    is_unknown: bool,
}

impl Timers {
    pub(super) fn discard(&mut self, name: &str) {
        if let Some(timer) = self.0.get_mut(name) {
            timer.is_excused = true;
        }
    }

    pub(super) fn note_incident(&mut self, name: &str, is_open: bool) {
        if let Some(timer) = self.0.get_mut(name) {
            timer.has_incident = is_open;
        }
    }

    pub(super) fn must_fire(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|it| !it.is_excused)
    }

    /// Forgets the deadlines of repeating timers, which continue from the time of a restore.
    pub(super) fn note_time_reset(&mut self) {
        for timer in self.0.values_mut().filter(|it| it.repeats) {
            (timer.earliest_ms, timer.listed_ms) = (0, 0);
        }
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
    Armed {
        repeats,
        is_excused,
        earliest_ms: 0,
        listed_ms: 0,
        has_incident: false,
        is_unknown: false,
    }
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
    /// retries an expired timer. With `may_retry`, this may be an earlier occurrence than the listed one.
    pub(super) fn fire_timer(
        &mut self,
        name: &str,
        record: &Record,
        latest_ms: u64,
        may_retry: bool,
    ) -> Check {
        let armed = self.timers.0.get_mut(name);
        ensure!(armed.is_some(), SPENT, "it has fired again: {record:?}");
        let armed = armed.expect("it was just checked");
        ensure!(
            armed.earliest_ms <= latest_ms && (armed.listed_ms <= latest_ms || may_retry),
            NOT_EARLY,
            "it is early: {armed:?} in {record:?}"
        );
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

    /// Returns how many timers have started or migrated.
    fn update_timers(&mut self, change: &Change<'_>) -> u64 {
        let before = std::mem::take(&mut self.timers.0);
        let definition = &self.definition;
        let old = &change.old_definition;
        let mut started = 0;
        for timer in definition
            .timers(&self.states)
            .map(|id| definition.timer(id))
            .filter(|it| it.kind != TimerKind::Retain)
        {
            let new = arm(timer);
            started += u64::from(change.is_migration() || change.entered.contains(&timer.state));
            let kept = before.get(&timer.name).map(|it| Armed {
                is_excused: it.is_excused || new.is_excused,
                // Any revision can change the schedule of a repeating timer.
                listed_ms: if new.repeats { 0 } else { it.listed_ms },
                ..*it
            });
            // A migration through several versions can lose a timer, and start it again.
            let previous = || {
                let path = |definition: &Definition, timer: &Timer| {
                    timer.state.map(|it| definition.shared_state(it))
                };
                let is_continued = definition.version() == old.version() + 1
                    && change.old_states.name() == self.states.name();
                let mut timers = old.timers(&change.old_states).map(|id| old.timer(id));
                timers.find(|it| {
                    is_continued
                        && it.name == timer.name
                        && path(old, it) == path(definition, timer)
                        && arm(it).repeats == new.repeats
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
                let forgotten = |it: Armed| Armed { is_excused: it.is_excused, ..new };
                kept.map(|it| if is_same { it } else { forgotten(it) })
            } else {
                Some(Armed { is_unknown: true, ..new })
            };
            self.timers.0.extend(armed.map(|it| (timer.name.clone(), it)));
        }
        started
    }

    pub(super) fn check_timers(
        &self,
        address: &Address,
        instance: &Instance,
        backlog: &Backlog,
        latest_ms: u64,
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
            let may_be_spent = armed.is_excused && (armed.repeats || armed.listed_ms <= latest_ms);
            ensure!(
                is_running || may_be_spent || (!always_runs && backlog.has(address, name)),
                FIRES,
                "a timer has vanished: {name} of {instance:?}"
            );
        }
        Ok(())
    }
}

impl Ledger {
    pub(super) fn update_timers(&mut self, address: &Address, change: &Change<'_>) {
        let started = self.account(address).update_timers(change);
        self.tally.offer(Subject::Timers, started);
    }

    /// Reads the timers of the instances that the current step has changed.
    pub(super) fn follow_timers(&mut self, view: &View) -> Check {
        for address in &self.touched {
            let account = self.instances.get_mut(address);
            let Some(account) =
                account.filter(|it| it.definition.timer_count() > 0 && !it.is_final())
            else {
                continue;
            };
            let instance = describe(view, address);
            for listed in &instance.timers {
                let is_armed = account.timers.0.contains_key(listed.name.as_str());
                ensure!(is_armed, SPENT, "it runs again: {listed:?} of {instance:?}");
            }
            for (name, armed) in &mut account.timers.0 {
                let listed = instance.timers.iter().find(|it| it.name == **name);
                if let Some(listed) = listed {
                    armed.listed_ms = listed.deadline_ms;
                }
                if std::mem::take(&mut armed.is_unknown) && listed.is_none() && !armed.is_excused {
                    self.tally.abstain(Excuse::UnknownPredecessor, 1);
                    armed.is_excused = true;
                }
                let is_blocked = || {
                    let own = IncidentFilter {
                        instance: Some(address.1.clone()),
                        ..IncidentFilter::default()
                    };
                    incidents(view, address.0, &own).iter().any(|it| it.name == **name)
                        || instance.waiting.iter().any(|it| it.name == **name)
                };
                ensure!(
                    !armed.has_incident || is_blocked(),
                    STAYS,
                    "it has vanished: {name} of {instance:?}"
                );
            }
        }
        Ok(())
    }
}
