//! The running timers of an instance. Only the earliest is indexed for the scheduler.

use std::fmt;
use std::ops::Deref;

use quorate_definition::{Definition, TimerId};
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;

use super::exits::Exits;

/// A timer that has neither fired nor been stopped. The derived `Ord` is the firing order.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct RunningTimer {
    /// When the timer expires, in milliseconds since the Unix epoch.
    pub(crate) at_ms: u64,
    pub(crate) id: TimerId,
    /// The log time at which the timer started.
    pub(crate) started_ms: u64,
    /// By how much `at_ms` was postponed from the scheduled time.
    pub(crate) postponed_ms: u64,
}

impl RunningTimer {
    /// The deadline of a disabled timer: its expression was null, or its schedule is invalid.
    /// Disabled timers are stored so that a migration can distinguish them from fired ones.
    pub(crate) const NEVER: u64 = u64::MAX;

    pub(crate) fn new(id: TimerId, started_ms: u64, at_ms: u64) -> RunningTimer {
        RunningTimer { at_ms, id, started_ms, postponed_ms: 0 }
    }

    /// The originally scheduled time, before any postponement.
    pub(crate) fn scheduled_ms(self) -> u64 {
        self.at_ms.saturating_sub(self.postponed_ms)
    }

    /// Returns a timer that never expires.
    pub(crate) fn off(id: TimerId, started_ms: u64) -> RunningTimer {
        RunningTimer::new(id, started_ms, RunningTimer::NEVER)
    }

    /// Returns the same timer, postponed until `earliest_ms` if it expires before that.
    pub(crate) fn not_before(self, earliest_ms: u64) -> RunningTimer {
        let at_ms = self.at_ms.max(earliest_ms);
        RunningTimer { at_ms, postponed_ms: at_ms - self.scheduled_ms(), ..self }
    }

    pub(crate) fn describe(&self, definition: &Definition) -> quorate_api::instance::Timer {
        let timer = definition.timer(self.id);
        let state = timer.state.map(|state| definition.state_name(state).to_owned());
        quorate_api::instance::Timer {
            name: timer.name.to_string(),
            state,
            deadline_ms: self.at_ms,
        }
    }
}

/// An instance's running timers, sorted by deadline. A single timer needs no allocation.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Timers(SmallVec<[RunningTimer; 1]>);

impl Timers {
    /// Iterates over the timers that have a deadline, earliest first.
    pub(crate) fn scheduled(&self) -> impl Iterator<Item = &RunningTimer> {
        self.0.iter().take_while(|timer| timer.at_ms != RunningTimer::NEVER)
    }

    pub(crate) fn find(&self, id: TimerId) -> Option<RunningTimer> {
        self.0.iter().copied().find(|timer| timer.id == id)
    }

    pub(crate) fn stop(&mut self, id: TimerId) {
        self.0.retain(|timer| timer.id != id);
    }

    /// Stops the timers of the states in `exits`.
    pub(crate) fn stop_exited(&mut self, definition: &Definition, exits: &Exits) {
        self.0.retain(|timer| exits.keeps(definition, definition.timer(timer.id).state));
    }

    /// Postpones each timer that expires by `due_ms` until `at_ms`.
    pub(crate) fn postpone(&mut self, due_ms: u64, at_ms: u64) {
        self.0
            .iter_mut()
            .filter(|timer| timer.at_ms <= due_ms)
            .for_each(|timer| *timer = timer.not_before(at_ms));
        self.0.sort_unstable();
    }
}

impl Deref for Timers {
    type Target = [RunningTimer];

    fn deref(&self) -> &[RunningTimer] {
        &self.0
    }
}

/// Adds timers in deadline order. A new timer replaces a running timer with the same id.
impl Extend<RunningTimer> for Timers {
    fn extend<I: IntoIterator<Item = RunningTimer>>(&mut self, timers: I) {
        for timer in timers {
            self.stop(timer.id);
            self.0.insert(self.0.partition_point(|other| *other < timer), timer);
        }
    }
}

impl Serialize for Timers {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        self.0[..].serialize(out)
    }
}

impl<'de> Deserialize<'de> for Timers {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Timers, D::Error> {
        source.deserialize_seq(Timers::default())
    }
}

impl<'de> Visitor<'de> for Timers {
    type Value = Timers;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of timers")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Timers, A::Error> {
        while let Some(timer) = items.next_element()? {
            self.0.push(timer);
        }
        Ok(self)
    }
}
