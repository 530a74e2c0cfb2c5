//! A node's clock, and the ticks that it gives to the running node. As in production, an idle node
//! sleeps until its next deadline or input. Then it gets all elapsed ticks in one batch, before the
//! input.

use crate::world::env::Env;
use crate::world::event::{Event, ProcessId};

/// A clock that may run fast or slow, or freeze for a while. It never goes back.
#[derive(Copy, Clone, Debug)]
pub(crate) struct Clock {
    /// The rate of the clock, in thousandths of true time.
    pub(crate) per_mille: u64,
    /// The reading of the clock at the true time `since_us`.
    reading_us: u64,
    /// The true time at which the clock starts to run. Before that time the clock shows
    /// `reading_us`.
    pub(crate) since_us: u64,
}

impl Clock {
    /// Creates a clock that runs from the start of the simulation. `per_mille` is its rate; 1000 is
    /// an accurate clock.
    pub(crate) fn new(per_mille: u64) -> Clock {
        assert!(per_mille > 0, "the clock rate must be positive");
        Clock { per_mille, reading_us: 0, since_us: 0 }
    }

    /// The reading of the clock at the true time `now_us`, in microseconds.
    pub(crate) fn read(&self, now_us: u64) -> u64 {
        self.reading_us + now_us.saturating_sub(self.since_us) * self.per_mille / 1000
    }

    /// The earliest simulation time at which this clock shows `reading_us`.
    fn when(&self, reading_us: u64) -> u64 {
        self.since_us + (reading_us.saturating_sub(self.reading_us) * 1000).div_ceil(self.per_mille)
    }

    /// Stops the clock until `since_us`. After that the clock runs at the rate `per_mille`.
    pub(crate) fn set(&mut self, now_us: u64, since_us: u64, per_mille: u64) {
        assert!(since_us >= now_us, "a clock is changed now or later");
        assert!(per_mille > 0, "the clock rate must be positive");
        *self = Clock { per_mille, reading_us: self.read(now_us), since_us };
    }
}

/// Generates the ticks of a node, from one start to the next crash.
#[derive(Debug)]
pub(crate) struct Timer {
    pid: ProcessId,
    clock: Clock,
    /// The clock reading at which the node's next tick is due.
    next_tick_us: u64,
    /// The number of upcoming ticks that the node may sleep through. The tick after them is the
    /// node's deadline.
    skips: u64,
    /// The time of the node's scheduled alarm, if there is an alarm.
    alarm_us: Option<u64>,
}

impl Timer {
    /// The first tick comes a whole tick after the start.
    pub(crate) fn start(pid: ProcessId, clock: Clock, now_us: u64) -> Timer {
        Timer { pid, clock, next_tick_us: clock.read(now_us) + TICK_US, skips: 0, alarm_us: None }
    }

    /// Returns the number of ticks that have elapsed since the last call.
    pub(crate) fn take_ticks(&mut self, now_us: u64) -> u64 {
        let reading_us = self.clock.read(now_us);
        if reading_us < self.next_tick_us {
            return 0;
        }
        let ticks = 1 + (reading_us - self.next_tick_us) / TICK_US;
        self.next_tick_us += ticks * TICK_US;
        self.skips = self.skips.saturating_sub(ticks);
        ticks
    }

    /// Sets the node's deadline to `ticks` ticks after the last delivered tick, and schedules an
    /// alarm for it.
    pub(crate) fn set_deadline(&mut self, env: &mut Env, ticks: u64) {
        assert!(ticks > 0, "the deadline must be in the future");
        self.skips = ticks - 1;
        self.set_alarm(env);
    }

    /// Handles an alarm. Returns true if it is the current alarm and the deadline is reached. If
    /// the deadline was postponed, sets a new alarm.
    pub(crate) fn on_alarm(&mut self, env: &mut Env) -> bool {
        if self.alarm_us != Some(env.now_us) {
            return false;
        }
        self.alarm_us = None;
        if self.deadline_us() <= env.now_us {
            return true;
        }
        self.set_alarm(env);
        false
    }

    /// Call this when the node's simulated clock pauses or changes its rate. It stores a copy of
    /// the new clock. If the node's deadline now comes earlier, it schedules an earlier wake-up
    /// event.
    pub(crate) fn on_clock(&mut self, env: &mut Env, clock: Clock) {
        self.clock = clock;
        self.set_alarm(env);
    }

    /// Schedules an alarm for the deadline, unless an earlier alarm is set. Most deadlines are
    /// postponed many times, so this saves events.
    fn set_alarm(&mut self, env: &mut Env) {
        let at_us = self.deadline_us().max(env.now_us);
        if self.alarm_us.is_none_or(|alarm_us| at_us < alarm_us) {
            self.alarm_us = Some(at_us);
            env.at(at_us, Event::Tick(self.pid));
        }
    }

    fn deadline_us(&self) -> u64 {
        self.clock.when(self.next_tick_us.saturating_add(self.skips.saturating_mul(TICK_US)))
    }
}

/// The length of a tick on an accurate clock, in microseconds.
pub const TICK_US: u64 = 10_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;
    use crate::runner::profile::Profile;
    use crate::world::network::{Network, NetworkOptions};
    use crate::world::trace::{Trace, TraceMode};
    use quorate_raft::types::NodeId;

    fn env() -> Env {
        let network = Network::new(NetworkOptions::healthy(), Rng::stream(1, "network"));
        Env::new(1, Profile::draw(1), network, Trace::new(TraceMode::Off))
    }

    /// Runs the simulation's scheduled events until `timer` reaches its deadline. Returns the
    /// number of elapsed ticks and the simulated time in microseconds.
    fn next_due(env: &mut Env, timer: &mut Timer) -> (u64, u64) {
        loop {
            assert!(env.take_before(u64::MAX).is_some(), "there is always an alarm");
            if timer.on_alarm(env) {
                return (timer.take_ticks(env.now_us), env.now_us);
            }
        }
    }

    #[test]
    fn deadlines_follow_clock_changes() {
        let mut env = env();
        let pid = ProcessId { node: NodeId::new(1), number: 1 };
        let mut clock = Clock::new(1000);
        let mut timer = Timer::start(pid, clock, 0);
        timer.set_deadline(&mut env, 20);
        assert_eq!(next_due(&mut env, &mut timer), (20, 200_000));
        // Set a deadline of 5 ticks, and then postpone it. Only the new deadline may be reported as
        // due.
        timer.set_deadline(&mut env, 5);
        assert_eq!(timer.take_ticks(235_000), 3);
        timer.set_deadline(&mut env, 10);
        assert_eq!(next_due(&mut env, &mut timer), (10, 330_000));
        // A clock that runs faster brings the deadline nearer, a clock that is frozen moves it
        // away.
        timer.set_deadline(&mut env, 10);
        clock.set(330_000, 330_000, 2000);
        timer.on_clock(&mut env, clock);
        assert_eq!(next_due(&mut env, &mut timer), (10, 380_000));
        timer.set_deadline(&mut env, 2);
        clock.set(380_000, 500_000, 1000);
        timer.on_clock(&mut env, clock);
        assert_eq!(next_due(&mut env, &mut timer), (2, 520_000));
    }
}
