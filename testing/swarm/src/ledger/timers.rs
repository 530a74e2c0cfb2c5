//! Accounts for timers.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::instance::Instance;
use quorate_definition::{Repeat, Schedule, Setting, Timer, TimerKind};

use super::feed::{Change, Record};
use super::{Account, Address, Backlog, Check};

const FIRES_ONCE: &str = "each timer fires once";

/// The timers of an instance that can still fire.
#[derive(Clone, Debug, Default)]
pub(super) struct Timers(BTreeMap<Arc<str>, Armed>);

#[derive(Copy, Clone, Debug)]
struct Armed {
    repeats: bool,
    /// Whether it may be off, discarded, or spent on a false guard.
    is_excused: bool,
    /// The incident of an occurrence that has failed, until an operator repairs it.
    incident: Option<u64>,
}

impl Timers {
    pub(super) fn discard(&mut self, name: &str) {
        if let Some(timer) = self.0.get_mut(name) {
            timer.is_excused = true;
        }
    }

    pub(super) fn set_incident(&mut self, name: &str, incident: Option<u64>) {
        if let Some(timer) = self.0.get_mut(name).filter(|it| it.repeats) {
            timer.incident = incident;
        }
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
    Armed { repeats: matches!(timer.schedule, Schedule::Repeat(_)), is_excused, incident: None }
}

impl Account {
    pub(super) fn fire_timer(&mut self, name: &str, record: &Record) -> Check {
        let armed = self.timers.0.get(name).copied();
        ensure!(armed.is_some(), FIRES_ONCE, "a spent timer has fired: {record:?}");
        if armed.is_some_and(|it| !it.repeats) {
            self.timers.0.remove(name);
        }
        Ok(())
    }

    pub(super) fn update_timers(&mut self, change: &Change<'_>) {
        let before = std::mem::take(&mut self.timers.0);
        let definition = &self.definition;
        let old = &change.old_definition;
        for timer in definition
            .timers(self.leaf)
            .map(|id| definition.timer(id))
            .filter(|it| it.kind != TimerKind::Retain)
        {
            let new = arm(timer);
            let kept = before.get(&timer.name).map(|it| Armed {
                is_excused: it.is_excused || new.is_excused,
                incident: it.incident,
                ..new
            });
            // A migration through several versions can lose a timer, and start it again.
            let is_continued = || {
                definition.version() == old.version() + 1
                    && old.state_name(change.old_leaf) == definition.state_name(self.leaf)
                    && old
                        .timers(change.old_leaf)
                        .map(|id| old.timer(id))
                        .any(|it| it.name == timer.name && arm(it).repeats == new.repeats)
            };
            let armed = if change.entered.contains(&timer.state) {
                Some(new)
            } else if !change.is_migration() || is_continued() {
                kept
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
            .timers(self.leaf)
            .map(|id| self.definition.timer(id))
            .filter(|it| it.kind != TimerKind::Retain)
        {
            let name = &*timer.name;
            let is_running = instance.timers.iter().any(|it| it.name == name);
            let Some(armed) = self.timers.0.get(name) else {
                ensure!(!is_running, FIRES_ONCE, "a spent timer runs: {name} of {instance:?}");
                continue;
            };
            ensure!(
                armed.incident.is_none_or(|id| backlog.incidents.iter().any(|it| it.id == id)),
                FIRES_ONCE,
                "a failed occurrence has vanished: {name} of {instance:?}"
            );
            let always_runs =
                matches!(&timer.schedule, Schedule::Repeat(Repeat::Every(Setting::Literal(_))));
            ensure!(
                is_running || armed.is_excused || (!always_runs && backlog.has(address, name)),
                FIRES_ONCE,
                "a timer has vanished: {name} of {instance:?}"
            );
        }
        Ok(())
    }
}
